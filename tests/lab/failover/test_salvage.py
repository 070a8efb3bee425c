"""When salvage over SSH is disrupted, either nothing is lost or the loss is reported."""

import re

import pytest

from tests.lab.harness.clusters.quick import FIRST_FAILOVER, QuickCluster
from tests.lab.harness.faults.standby_lag import fill, hold_back, switch_point, true_end
from tests.lab.harness.lab import Lab

pytestmark = [pytest.mark.lab, pytest.mark.campaign]


def lagging_pair(lab: Lab, megabytes: int, **failover: object) -> QuickCluster:
    """Return an asynchronous pair whose standby lags by `megabytes` of WAL."""
    cluster = QuickCluster.build(lab, synchronous=False, rate=100, failover=failover)
    hold_back(cluster.pg1, cluster.pg2)
    fill(cluster.pg1, megabytes)
    cluster.ledger.wait_for(100, 20)
    return cluster


def assert_all_wal_was_salvaged(cluster: QuickCluster) -> None:
    cluster.wait_until_failed_over(60)
    cluster.ledger.wait_for(100, 30)
    cluster.assert_nothing_lost(cluster.pg2, enough=200)
    assert switch_point(cluster.pg2) == true_end(cluster.pg1, 1)


def salvage_has_progressed(cluster: QuickCluster) -> bool:
    return "may lack (" in cluster.status()["sentence"]  # The progress follows in parentheses.


def test_salvage_resumes_after_daemon_is_killed(lab):
    cluster = lagging_pair(lab, 60, salvage_rate="3MB")
    cluster.pg1.kill9_all()
    cluster.wait_until(lambda: salvage_has_progressed(cluster), 30, "salvage is in progress")
    cluster.daemon.kill()
    cluster.restart()
    assert_all_wal_was_salvaged(cluster)
    assert lab.monitor.metric("failoverd_wal_salvaged_bytes_total") < 50 * 1024 * 1024


def test_salvage_reconnects_after_ssh_connection_is_reset(lab):
    cluster = lagging_pair(lab, 60, salvage_rate="3MB")
    cluster.pg1.kill9_all()
    cluster.wait_until(lambda: salvage_has_progressed(cluster), 30, "salvage is in progress")
    lab.network.cut_sessions(lab.monitor, cluster.pg2, 22)
    assert_all_wal_was_salvaged(cluster)
    assert "is missing WAL up to" in lab.monitor.failoverd("report", "--full").stdout


@pytest.mark.timeout(400)
def test_salvage_at_its_limit_reports_its_progress_and_a_limit_that_suffices(lab):
    """The old primary cannot start again, so only the salvage can end the outage without loss."""
    settings = {"failover": {"salvage_rate": "2MB", "restart": False, "max_data_loss": "1MB"}}
    cluster = QuickCluster.build(
        lab, synchronous=False, rate=100, limits={"salvage": "12s"}, **settings
    )
    cluster.pg2.sql("alter system set wal_receiver_timeout = 0; select pg_reload_conf()")
    hold_back(cluster.pg1, cluster.pg2)
    fill(cluster.pg1, 150)
    cluster.ledger.wait_for(100, 20)
    cluster.pg1.configure({"shared_preload_libraries": "no_such_library"})
    cluster.pg1.kill9_all()
    report = re.compile(
        r"time limit of 12 s after copying (\d+) MB of 15\d MB from pg1\. pg2 keeps that WAL, up to"
        r" \S+, and the other \d+ MB would take about .*? more\. To let such a copy finish, set"
        r" limits\.salvage to (\d+s) or raise the rate limit failover\.salvage_rate, then:"
        r" failoverd reload"
    )
    copied, limit = cluster.wait_until(
        lambda: report.search(cluster.status()["sentence"]), 90, "it is reported"
    ).groups()
    assert (16 <= int(copied) + 1 < 150, cluster.pg2.in_recovery) == (True, True)
    cluster.wait_until(
        lambda: cluster.status()["state"] == "blocked", 90, "the old primary has failed to start"
    )
    lab.monitor.write_config(lab.servers, limits={"salvage": limit}, **settings)
    lab.monitor.failoverd("reload")
    cluster.wait_until_failed_over(180)
    assert_all_wal_was_salvaged(cluster)


def test_estimated_loss_becomes_exact_when_wal_is_readable_again(lab):
    cluster = lagging_pair(lab, 3)
    wal, away = cluster.pg1.data / "pg_wal", cluster.pg1.data / "pg_wal.away"
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg2"]["lag_bytes"] > 3_000_000, 10, "the lag is seen"
    )
    wal.rename(away)
    cluster.pg1.kill9_all()
    cluster.wait_until_failed_over(30)
    assert lab.monitor.metric("failoverd_wal_lost_exact") == 0
    estimated = lab.monitor.metric("failoverd_wal_lost_bytes")
    report = lab.monitor.failoverd("report", "--full").stdout
    assert "Estimated (in bytes of WAL" in report
    assert "could not be read" in report
    away.rename(wal)
    cluster.wait_until(
        lambda: lab.monitor.metric("failoverd_wal_lost_exact") == 1, 40, "the loss is exact"
    )
    lost = true_end(cluster.pg1, 1) - switch_point(cluster.pg2)
    assert 3_000_000 < lost <= estimated
    assert lab.monitor.metric("failoverd_wal_lost_bytes") == lost
    final_report = lab.monitor.failoverd("report", str(FIRST_FAILOVER), "--full").stdout
    assert "Proven (in bytes of WAL, not in commits): " in final_report


def test_zero_max_data_loss_blocks_promotion_while_wal_is_unreadable(lab):
    cluster = lagging_pair(lab, 1, max_data_loss="0", restart=False)
    (cluster.pg1.data / "pg_wal").rename(cluster.pg1.data / "pg_wal.away")
    cluster.pg1.kill9_all()
    cluster.wait_until(
        lambda: (
            (s := cluster.status())["state"] == "blocked"
            and s["blocked"]["reason"] in ("loss_too_large", "no_candidate", "no_fence_proof")
        ),
        40,
        "nothing is promoted",
    )
    assert cluster.pg2.in_recovery
    (cluster.pg1.data / "pg_wal.away").rename(cluster.pg1.data / "pg_wal")
    cluster.wait_until(
        lambda: cluster.status()["state"] == "watching", 60, "the cluster has a primary"
    )
    ledger = cluster.ledger
    ledger.wait_for(50, 30)
    primary = cluster.pg1 if cluster.pg2.in_recovery else cluster.pg2
    assert ledger.check(primary, enough=100).lost == ()
