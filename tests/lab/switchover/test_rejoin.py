"""An old primary rejoins as a standby over SSH, automatically or on request."""

import pytest

from tests.lab.harness.clusters.quick import FIRST_FAILOVER
from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.faults.standby_lag import hold_back
from tests.lab.harness.hosts.server import REPLICATION_PASSWORD

pytestmark = pytest.mark.lab


def crash_with_unreplicated_commit(cluster):
    """Commit a transaction that no standby receives, then crash pg1."""
    cluster.lab.part(cluster.pg1, cluster.pg2)
    cluster.pg1.sql("create table never_seen as select generate_series(1, 1000) n")
    cluster.pg1.kill9_postmaster()
    cluster.lab.heal()


def test_crashed_primary_rejoins_automatically_without_showing_the_password(lab):
    cluster = planned(lab)
    cluster.pg1.kill9_postmaster()
    cluster.wait_until_failed_over()
    wait_until_all_stream(cluster)
    assert cluster.pg1.in_recovery
    assert not (cluster.pg1.data / "failoverd.guard").exists()
    assert cluster.pg1.sql("show cluster_name") == "pg1"
    cluster.ledger.wait_for(100)
    cluster.assert_nothing_lost(cluster.pg2, enough=100)
    assert lab.monitor.metric("failoverd_node_job", node="pg1", job="ok") == 1
    texts = [cluster.daemon.log_text, lab.monitor.failoverd("report", "--full").stdout]
    texts += [process.command for process in cluster.pg1.processes()]
    assert all(REPLICATION_PASSWORD not in text for text in texts)


@pytest.mark.campaign
def test_diverged_primary_is_rewound_on_request(lab):
    cluster = planned(lab, rejoin="manual", failover={"salvage": False})
    crash_with_unreplicated_commit(cluster)
    cluster.wait_until_failed_over()
    assert cluster.status()["nodes"]["pg1"]["job"] == "quarantined"
    lab.monitor.failoverd("rejoin", "pg1", "--yes", "--timeout", "90", timeout_s=120)
    wait_until_all_stream(cluster)
    assert "it was rewound" in cluster.daemon.log_text
    assert cluster.pg1.sql("select to_regclass('never_seen') is null") == "t"


def ahead_of_the_new_primary(cluster):
    """Fail over to pg2 while pg3, which alone has the last commit, is unreachable. Return pg3."""
    pg3 = cluster.lab.servers[2]
    hold_back(cluster.pg1, cluster.pg2)
    cluster.pg1.sql("create table never_seen as select generate_series(1, 1000) n")
    end = cluster.pg1.sql("select pg_current_wal_flush_lsn()")
    pg3.wait_for_sql(f"select pg_last_wal_receive_lsn() >= '{end}'", "t")
    cluster.lab.link_down(pg3)
    cluster.wait_until(lambda: not cluster.status()["nodes"]["pg3"]["up"], 15, "pg3 is unreachable")
    cluster.pg1.kill9_all()
    cluster.wait_until_failed_over(60)
    cluster.lab.link_up(pg3)
    return pg3


@pytest.mark.campaign
def test_standby_ahead_of_new_primary_is_reported_and_rewound(lab):
    cluster = planned(lab, trio=True, rejoin="manual", failover={"salvage": False})
    pg3 = ahead_of_the_new_primary(cluster)
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg3"]["job"] == "diverged", 60, "it is reported"
    )
    detail = cluster.status()["nodes"]["pg3"]["job_detail"]
    assert detail == (
        "pg3 has WAL that the new primary lacks, so it cannot replicate from it."
        " To bring it back: failoverd rejoin pg3"
    )
    assert "never_seen" in pg3.sql("select relname from pg_class where relname = 'never_seen'")
    for name in ("pg3", "pg1"):
        lab.monitor.failoverd("rejoin", name, "--yes", "--timeout", "90", timeout_s=120)
    wait_until_all_stream(cluster, 120)
    counted = [line for line in cluster.daemon.log_text.splitlines() if "pg3 has " in line]
    assert any("transaction" in line for line in counted), counted
    assert "pg3 is a standby of pg2 again: it was rewound" in cluster.daemon.log_text
    assert pg3.sql("select to_regclass('never_seen') is null") == "t"
    assert (pg3.home / "15" / "main.failoverd" / f"wal-{FIRST_FAILOVER}").exists()


@pytest.mark.campaign
def test_standby_with_lost_commits_keeps_its_rows_in_an_automatic_rejoin(lab):
    cluster = planned(lab, trio=True, failover={"salvage": False})
    pg3 = ahead_of_the_new_primary(cluster)
    table = pg3.sql("select pg_relation_filepath('never_seen')")
    wait_until_all_stream(cluster, 240)
    assert pg3.sql("select to_regclass('never_seen') is null") == "t"
    (kept,) = (pg3.home / "15" / "main.failoverd").glob(f"old-*/{table}")
    assert kept.stat().st_size
    assert "pg3 has" in lab.monitor.failoverd("report").stdout


@pytest.mark.campaign
def test_rejoin_finishes_after_daemon_is_killed(lab):
    cluster = planned(lab, failover={"salvage": False})
    crash_with_unreplicated_commit(cluster)
    cluster.wait_until_failed_over()
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg1"]["job"] == "rejoining", 30, "it is rejoining"
    )
    cluster.daemon.kill()
    cluster.restart()
    wait_until_all_stream(cluster)
    assert cluster.pg1.in_recovery


@pytest.mark.campaign
def test_failed_rejoin_leaves_node_fenced_and_reports_why(lab):
    cluster = planned(lab, rejoin="manual")
    cluster.pg2.sql("select pg_reload_conf()")
    cluster.pg1.kill9_postmaster()
    cluster.wait_until_failed_over()
    (cluster.pg1.data / "postgresql.conf").write_text("this is no configuration\n")
    lab.monitor.failoverd("rejoin", "pg1", "--yes", "--no-wait")
    cluster.wait_until(
        lambda: (n := cluster.status()["nodes"]["pg1"])["job"] == "quarantined" and n["job_detail"],
        60,
        "the rejoin has failed",
    )
    assert "could not rejoin and remains stopped" in cluster.status()["nodes"]["pg1"]["job_detail"]
    assert (cluster.pg1.data / "standby.signal").exists()
    assert cluster.pg1.processes("postgres") == []


@pytest.mark.campaign
def test_manual_promotion_is_adopted_and_old_primary_rejoins(lab):
    cluster = planned(lab)
    cluster.pg1.pg_ctl_stop("fast")
    cluster.pg2.sql("select pg_promote()")
    cluster.wait_until(lambda: cluster.status()["primary"] == "pg2", 30, "pg2 is adopted")
    wait_until_all_stream(cluster)
    assert cluster.pg2.server_log_text.count("received promote request") == 1
    assert cluster.pg1.in_recovery
    cluster.ledger.wait_for(100)
    cluster.assert_nothing_lost(cluster.pg2, enough=50)


@pytest.mark.campaign
def test_rejoin_of_a_standby_that_rejects_the_login_ends_once_it_streams(lab):
    cluster = planned(lab)
    hba = cluster.pg2.data / "pg_hba.conf"
    hba.write_text("host all failoverd all reject\n" + hba.read_text())
    cluster.pg2.pg_ctl_stop()
    cluster.wait_until(lambda: not cluster.status()["nodes"]["pg2"]["up"], 15, "pg2 is down")

    lab.monitor.failoverd("rejoin", "pg2", "--yes", "--timeout", "40", timeout_s=60)

    assert cluster.pg1.sql("select state from pg_stat_replication") == "streaming"
    assert "All is well" not in lab.monitor.failoverd("status", check=False).stdout
