"""Failovers with what Debian 13 adds: the settings of PostgreSQL 17 and a socket-activated sshd."""

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.hosts.debian_13 import MAJOR, Debian13Server
from tests.lab.harness.hosts.package import PackagedDebian13Cluster
from tests.lab.harness.hosts.server import SSHD

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(900)]

SETTINGS = "summarize_wal = on\nallow_alter_system = off\ntransaction_timeout = 2s\n"


class SocketActivatedServer(Debian13Server):
    wants = Debian13Server.wants.replace("ssh.service", "ssh.socket")

    def run_sshd(self) -> None:
        (self.ssh / "sshd_config").write_text(SSHD.replace("RootLogin no", "RootLogin yes"))


class Debian13Cluster(PackagedDebian13Cluster):
    server_kind = SocketActivatedServer


def test_synchronous_cluster_fails_over_and_back(lab):
    cluster = Debian13Cluster.before_setup(lab)
    cluster.repeat_setup()
    assert cluster.has_keeper
    for server in cluster.servers:
        assert server.show("TriggeredBy", "ssh.service") == "ssh.socket"
        with server.path(f"/etc/postgresql/{MAJOR}/main/postgresql.conf").open("a") as conf:
            conf.write(SETTINGS)
        server.systemctl("reload", server.service)
        server.wait_for_sql("show allow_alter_system", "off")
    cluster.start_clients()
    cluster.wait_until_protected()
    pg1, pg2 = cluster.servers

    cluster.kill_postmasters(pg1)
    cluster.wait_until(lambda: cluster.primary is pg2, RECOVERY_S, "pg2 has taken over")
    cluster.wait_until_protected(240)
    cluster.monitor.failoverd("switchover", "--yes", timeout_s=120)
    cluster.wait_until(lambda: cluster.primary is pg1, RECOVERY_S, "pg1 has taken over")
    cluster.wait_until_protected(240)
    cluster.assert_nothing_lost()
    cluster.assert_never_two_primaries()
