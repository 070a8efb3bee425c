"""Each command says truthfully whether it changes anything, and a repeat changes nothing."""

import json
import signal

import pytest

from tests.lab.harness.hosts.service_monitor import ServiceMonitor
from tests.lab.harness.operators.add_and_remove import Growing

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(900)]

FILES = """
find /etc/failoverd /usr/local/libexec /etc/sudoers.d /etc/systemd/system /var/lib/postgresql \
  -type f '(' -path '/etc/*' -o -path '/usr/*' -o -name pg_hba.conf -o -name authorized_keys ')' \
  -printf '%p %i %T@\n' 2>/dev/null | sort
grep -s work_mem /var/lib/postgresql/*/*/postgresql.auto.conf
systemctl show -p InvocationID failoverd 2>/dev/null
grep -s '"refused": null' /var/lib/failoverd/audit.log
"""
"""Prints the identity of every file that a command writes, and the daemon's accepted commands."""


class Automation(Growing):
    def fingerprint(self):
        hosts = self.monitor, *self.lab.servers
        return [host.run(["sh", "-c", FILES], check=False).stdout.splitlines() for host in hosts]

    def changed(self, words, status=0):
        result = self.types(f"failoverd {words} --json")
        self.checked(result, status)
        return json.loads(result.stdout)["changed"]

    def leaves_all_alone(self, words, status=0):
        """Run a command that must not change anything, and return what it reports."""
        before = self.fingerprint()
        changed = self.changed(words, status)
        assert self.fingerprint() == before, words
        return changed

    def repeats(self, words, dry_run=""):
        assert not dry_run or self.leaves_all_alone(f"{words} {dry_run}"), words
        assert self.changed(words), words
        self.sees(lambda: self.is_settled, "the daemon has nothing left to do")
        assert not self.leaves_all_alone(words), words
        assert not dry_run or not self.leaves_all_alone(f"{words} {dry_run}"), words

    @property
    def is_settled(self):
        status = self.status()
        is_done = all(node["job"] == "ok" for node in status["nodes"].values())
        return is_done and not (status["pending"]["pause"] or status["pending"]["resume"])


def test_repeated_commands_change_nothing_and_say_so(lab):
    operator = Automation(lab, ServiceMonitor)
    operator.repeats("setup --yes --applications direct pg1", "--print")
    assert "After running" not in operator.runs("failoverd setup --yes --print")
    assert operator.leaves_all_alone("setup pg1 pg2 --print")
    operator.repeats("add pg2 --yes")
    assert not operator.leaves_all_alone("add pg1 --yes")
    assert not operator.leaves_all_alone("setup --yes pg1 pg2")
    operator.repeats("set --yes work_mem=8MB", "--dry-run")

    operator.repeats("pause")
    operator.monitor.systemctl("kill", "--kill-who=main", "-s", signal.SIGUSR1.name, "failoverd")
    operator.sees(lambda: "refused_signal" in operator.status(), "the status shows the refusal")
    assert "SIGUSR1 was refused" in operator.runs("failoverd status")
    operator.repeats("resume")
    assert operator.changed("maintenance on pg2 --yes")
    operator.repeats("maintenance off pg2")
    operator.repeats("switchover --yes --to pg2", "--dry-run")

    # No host has this address, which only a check of the candidate itself can notice.
    operator.runs("sed s/192.0.2.11/192.0.2.99/ /etc/failoverd/config.yaml >/tmp/new")
    assert "checked directly" in operator.runs("failoverd -c /tmp/new check", 1)
    differences = operator.runs("cat /tmp/new | failoverd -c /dev/stdin check --config-only")
    assert "clusters.main.nodes.pg1.host: 192.0.2.11 -> 192.0.2.99" in differences
    assert not operator.leaves_all_alone("-c /tmp/new remove pg1 --yes", 3)

    # Dropping a setting whose effect would remain is valid, but a reload would refuse it.
    operator.runs("cp /etc/failoverd/config.yaml /tmp/old")
    operator.config.write_text(operator.config.read_text() + "    synchronous: managed\n")
    operator.runs("failoverd reload")
    lab.servers[1].wait_for_sql("show synchronous_standby_names", 'ANY 1 ("pg1")', 60)
    operator.sees(
        lambda: "would be refused" in operator.runs("failoverd -c /tmp/old check --config-only"),
        "the candidate's refusal is predicted",
    )

    operator.repeats("remove pg1 --yes")
    assert not operator.leaves_all_alone("remove pg11 --yes", 1)
    assert operator.leaves_all_alone("setup --undo --print")
    assert operator.changed("setup --undo --yes")
    assert not (operator.monitor.etc / "removed.json").exists()
