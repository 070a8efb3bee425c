"""Kill the daemon or cut the power at each step of `restart --reboot` (`make every-step`)."""

import sys

import pytest

from tests.lab.harness.operators.reboot import Reboots

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(1800)]

DEATHS = "/var/lib/failoverd/deaths"
MORTAL = """
program="/opt/failoverd/tests/lab/harness/programs/mortal_daemon.py $0 $1"
sed "s|-m failoverd|-P $program|" /usr/local/bin/failoverd >/usr/local/bin/mortal
chmod 755 /usr/local/bin/mortal
printf '%s\\n' [Service] RestartSec=0 ExecStart= \\
  'ExecStart=mortal run --config /etc/failoverd/config.yaml' \\
  >/etc/systemd/system/failoverd.service.d/mortal.conf
systemctl daemon-reload
systemctl restart failoverd
"""
STEPS = {
    "pg2 program", "pg2 rebooting", "pg2 verifying", "pg2 checking",
    "pg1 switching", "pg1 program", "pg1 rebooting",
}  # fmt: skip


def wait_until_resumable(reboots: Reboots) -> None:
    def is_resumable() -> bool:
        status = reboots.cluster.status()
        step = (status.get("rolling_restart") or {"step": "stopped"})["step"]
        is_calm = status.get("state") == "watching" and not status["switchover_obstacles"]
        return step in ("rebooting", "checking") or (is_calm and step in ("stopped", "finished"))

    reboots.cycle_power_until(is_resumable, "the command can be repeated")


def assert_complete(reboots: Reboots) -> None:
    cluster = reboots.cluster
    cluster.wait_until_protected()
    assert reboots.step == "finished"
    assert not reboots.pooler.paused
    assert cluster.primary.address in reboots.pooler.console("SHOW DATABASES")
    assert all("patched" in server.path("/etc/patches").read_text() for server in cluster.servers)
    cluster.assert_nothing_lost()
    cluster.assert_never_two_primaries()


@pytest.mark.parametrize("moment", ["before", "after"])
def test_daemon_killed_at_each_journal_write_reboots_each_host_once(lab, moment):
    reboots = Reboots(lab)
    reboots.timeout_s = 900  # One command can outlive dozens of daemons.
    monitor = reboots.cluster.monitor
    monitor.run(["sh", "-ec", MORTAL, moment, DEATHS])
    reboots.cluster.wait_until_protected()
    monitor.run(["install", "-o", "failoverd", "/dev/null", DEATHS])
    for _ in range(40):
        wait_until_resumable(reboots)
        if reboots.step == "finished" or reboots.run()[0] == 0:
            break
    writes = monitor.run(["sh", "-c", "cat $0; rm $0", DEATHS]).stdout
    sys.stdout.write(writes)
    assert {" ".join(write.split()[:2]) for write in writes.splitlines()} >= STEPS
    assert_complete(reboots)
    assert (reboots.cluster.primary.timeline, reboots.counts) == (2, {"pg1": 1, "pg2": 1})


def test_power_cut_of_all_hosts_at_each_step_loses_nothing(lab):
    reboots = Reboots(lab)
    cluster, uncut = reboots.cluster, set(STEPS)

    def is_due() -> bool:
        if (step := reboots.step) not in uncut:
            return False
        uncut.remove(step)
        sys.stdout.write(f"Power cut at: {step}\n")
        cluster.power_off(*cluster.hosts)
        cluster.power_on(*cluster.hosts)
        return True

    for _ in range(2 * len(STEPS)):
        wait_until_resumable(reboots)
        if reboots.step == "finished":
            break
        reboots.start()
        reboots.cycle_power_until(lambda: is_due() or reboots.has_ended, "the next step begins")
        reboots.finish()
    assert len(uncut) <= 2, "at most two steps pass while no command runs"
    assert_complete(reboots)
    assert all(count == 1 for count in reboots.counts.values())
