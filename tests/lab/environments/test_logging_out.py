"""When failoverd logs out, logind must not harm the server or the dead-man switch."""

import json
import re

import pytest

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.server import HOME
from tests.lab.harness.hosts.systemd_host import UNIT, SystemdHost
from tests.lab.harness.operators.newcomer import fixes

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]
AT_ONCE = "[Login]\nUserStopDelaySec=0\n"


class HostWithLogind(SystemdHost):
    """A host where `postgres` is a regular user rather than a system user."""

    wants = f"{SystemdHost.wants} dbus.service systemd-logind.service"

    def _install(self):
        super()._install()
        accounts = self._root / "etc/passwd"
        accounts.write_text(
            re.sub("(?m)^postgres:x:[0-9]+", "postgres:x:1500", accounts.read_text())
        )
        settings = self._root / "etc/systemd/logind.conf.d/lab.conf"
        settings.parent.mkdir(exist_ok=True)
        settings.write_text(AT_ONCE)

    def run_sshd(self):
        self.run(["chown", "-R", "postgres", HOME])
        super().run_sshd()

    def start(self):
        self.run(["chown", "-R", "postgres", HOME])
        super().start()


def shared_memory(host):
    return host.run(["ls", "/dev/shm"]).stdout.split()


def test_server_keeps_shared_memory_when_failoverd_logs_out(lab):
    cluster = QuickCluster.build(
        lab, synchronous=False, rate=20, kind=HostWithLogind, dead_man=False
    )
    output = lab.monitor.failoverd("check", check=False).stdout
    assert "loginctl enable-linger postgres" in output
    before = shared_memory(cluster.pg1)
    assert before
    cluster.daemon.stop()
    state = ["loginctl", "show-user", "postgres", "--property=State"]
    cluster.wait_until(
        lambda: cluster.pg1.run(state, check=False).stdout.strip() == "State=closing",
        30,
        "failoverd has logged out",
    )
    assert shared_memory(cluster.pg1) == before


class HardenedHost(HostWithLogind):
    def _install(self):
        super()._install()
        with (self._root / "etc/systemd/logind.conf.d/lab.conf").open("a") as settings:
            settings.write("KillUserProcesses=yes\n")
        (self._root / "etc/sudoers.d/00-hardening").write_text("Defaults requiretty\n")


def test_printed_fixes_resolve_kill_user_processes_and_requiretty(lab):
    cluster = QuickCluster.build(
        lab,
        rate=20,
        kind=HardenedHost,
        nodes={"pg1": {"postgres": {"service": UNIT}}},
    )
    cluster.wait_until(
        lambda: "logind would kill" in json.dumps(cluster.status()), 60, "arming is refused"
    )
    output = lab.monitor.failoverd("check", check=False).stdout
    wanted = [fix for fix in fixes(output, "warn") if re.search("KillExcl|requiretty", fix.words)]
    assert len(wanted) == 2, output
    for fix in wanted:
        cluster.pg1.run(["sh", "-ec", fix.words])
    assert not re.search(
        "KillExcl|requiretty", lab.monitor.failoverd("check", "--direct", check=False).stdout
    )
    cluster.wait_until(
        lambda: "logind would kill" not in json.dumps(cluster.status()), 90, "arming is allowed"
    )
