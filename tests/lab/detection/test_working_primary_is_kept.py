"""Faults that resemble a primary which cannot commit, but must not replace it (rule 36)."""

import time

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.server import PORT

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(400)]

BEYOND_THE_LIMIT_S = 35


def assert_primary_is_kept(cluster):
    pg1 = cluster.servers[0]
    pid = pg1.postmaster.pid
    cluster.assert_holds(lambda: pg1.postmaster, BEYOND_THE_LIMIT_S, "pg1 runs")
    assert pg1.postmaster.pid == pid


def break_temporary_files(server):
    """Point pgsql_tmp at scratch storage that is missing, as after a reboot of a cloud host."""
    link = server.sql("show data_directory") + "/base/pgsql_tmp"
    server.run(["sh", "-ec", f"rm -rf {link}; ln -s /scratch/missing {link}"])


def test_busy_primary_that_only_failoverd_and_the_standby_cannot_reach(lab):
    cluster = InstalledCluster.build(lab)
    pg1, pg2 = cluster.servers
    lab.drop(cluster.monitor, pg1, PORT)
    lab.drop(pg2, pg1, PORT)
    assert_primary_is_kept(cluster)

    cluster.monitor.failoverd("failover", "--yes", timeout_s=40)
    assert not pg2.in_recovery


def test_idle_primary_on_which_only_the_monitoring_role_cannot_log_in(lab):
    cluster = InstalledCluster.build(lab)
    for client in cluster.clients:
        client.stop()
    cluster.primary.sql("alter role failoverd set session_preload_libraries = 'misspelled'")
    assert_primary_is_kept(cluster)
    assert "logins fail on every server" in cluster.monitor.failoverd_output("status")


def test_servers_without_temporary_files_serve_and_take_over(lab):
    cluster = InstalledCluster.build(lab)
    pg2 = cluster.servers[1]
    for server in cluster.servers:
        break_temporary_files(server)
    for client in cluster.clients:
        client.stop()
    assert_primary_is_kept(cluster)

    cluster.monitor.failoverd("switchover", "--yes", timeout_s=60)
    assert (cluster.status()["primary"], pg2.in_recovery) == ("pg2", False)


def test_standby_with_slow_logins_on_the_same_hung_storage_is_not_promoted(lab):
    cluster = InstalledCluster.build(lab)
    pg1, pg2 = cluster.servers
    pg2.sql("alter system set pre_auth_delay = 1")
    pg2.sql("select pg_reload_conf()")
    with pg1.data_disk.frozen(), pg2.data_disk.frozen():
        time.sleep(27)
    assert not any("Failing over" in record["event"] for record in cluster.log_records())
