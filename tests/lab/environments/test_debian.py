"""Servers run by Debian's postgresql-common, which keeps their configuration in /etc."""

import pytest

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.faults.last_candidate_lost import old_primary_takes_writes_again
from tests.lab.harness.hosts.debian import CLUSTER, ETC, DebianHost, DebianWithoutSystemd

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]

DEBIAN = {"pg1": {"postgres": {"debian_cluster": CLUSTER}}}


class HostOfSeveralClusters(DebianHost):
    """A host whose server owner may stop the umbrella unit of all clusters."""

    service = "postgresql"
    wants = f"{DebianHost.wants} dbus.service"


def start_conf(host):
    lines = host.run(["cat", f"{ETC}/start.conf"]).stdout.splitlines()
    return [line for line in lines if line and not line.startswith("#")]


def assert_reverts_to_pg1(lab, cluster):
    """Fence pg1, lose the only candidate, and verify that pg1 restarts with its configuration."""
    old_primary_takes_writes_again(lab, cluster, cluster.pg1.kill9_all)
    assert cluster.pg1.sql("show config_file") == f"{ETC}/postgresql.conf"


@pytest.mark.campaign
def test_old_debian_primary_is_disabled_across_reboot(lab):
    cluster = QuickCluster.build(lab, rate=50, kind=DebianHost, nodes=DEBIAN, rejoin="manual")
    cluster.pg1.kill9_postmaster()
    cluster.wait_until_failed_over()
    cluster.wait_until(
        lambda: "pg1 is kept stopped (" in cluster.daemon.log_text, 30, "pg1 is kept stopped"
    )
    assert f"pg1 is kept stopped (disabled in {ETC}/start.conf" in cluster.daemon.log_text
    assert start_conf(cluster.pg1) == ["disabled"]
    refused = cluster.pg1.run(["pg_ctlcluster", "15", "main", "start"], check=False)
    assert "Cluster is disabled" in refused.stderr
    cluster.pg1.reboot(lab.network)
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg1"]["host"] == "ok", 20, "its host answers again"
    )
    assert cluster.pg1.postmaster is None
    cluster.pg1.run(["sh", "-c", f"echo auto >{ETC}/start.conf"])
    cluster.pg1.start()
    assert cluster.pg1.in_recovery
    cluster.ledger.wait_for(20)
    cluster.assert_nothing_lost(cluster.pg2, enough=20)


@pytest.mark.campaign
def test_unit_shared_with_other_clusters_fails_check_and_is_not_stopped(lab):
    servers = lab.pair(synchronous=False, kind=HostOfSeveralClusters)
    servers[0].run(["pg_createcluster", "15", "other", "-p", "5433", "--start"])
    named = {"pg1": {"postgres": {"service": "postgresql"}}}
    cluster = planned(lab, servers=servers, rate=50, nodes=named)
    rows = lab.monitor.failoverd("check", check=False).stdout.splitlines()
    (finding,) = [row for row in rows if "which a failover would stop too" in row]
    assert finding.startswith("FAIL")
    assert "postgresql@15-main" in finding
    other = ["cat", "/var/lib/postgresql/15/other/postmaster.pid"]
    before = cluster.pg1.run(other).stdout
    lab.monitor.failoverd("switchover", "--yes", timeout_s=120)
    wait_until_all_stream(cluster)
    assert cluster.pg1.run(other).stdout == before
    assert cluster.pg1.run(["systemctl", "is-enabled", "postgresql"]).stdout.strip() == "enabled"


@pytest.mark.campaign
def test_reverted_failover_restarts_primary_through_its_unit(lab):
    cluster = QuickCluster.build(
        lab, rate=50, kind=DebianHost, nodes=DEBIAN, rejoin="manual", dead_man=False
    )
    assert_reverts_to_pg1(lab, cluster)
    cluster.wait_until(
        lambda: cluster.pg1.show("ActiveState") == "active", 20, "its unit is active"
    )


@pytest.mark.campaign
def test_reverted_failover_restarts_primary_with_pg_ctlcluster(lab):
    cluster = QuickCluster.build(
        lab, rate=50, kind=DebianWithoutSystemd, nodes=DEBIAN, rejoin="manual", dead_man=False
    )
    assert_reverts_to_pg1(lab, cluster)


@pytest.mark.campaign
def test_suggested_commands_stop_debian_server(lab):
    cluster = QuickCluster.build(
        lab, rate=50, kind=DebianWithoutSystemd, nodes=DEBIAN, rejoin="manual", dead_man=False
    )
    lab.drop(lab.monitor, cluster.pg1, 22)
    cluster.pg1.sigstop_all()
    advice = lab.monitor.wait_for_state("blocked", 60)["blocked"]["advice"]
    commands = advice.partition("data directory: ")[2].partition(").")[0]
    assert commands.endswith("; pg_ctlcluster 15 main stop -m immediate")
    assert advice.startswith("power off the host of pg1")
    cluster.pg1.sigcont_all()
    cluster.pg1.run(["sh", "-c", commands], user="postgres")
    assert cluster.pg1.postmaster is None
