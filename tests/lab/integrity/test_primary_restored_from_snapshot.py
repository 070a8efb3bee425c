"""A primary that is restored from a snapshot writes a history that differs from its standby's."""

import pytest

from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.hosts.server import DATA_DIR, HOME
from tests.lab.integrity.observing import wait_for_finding

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]

SNAPSHOT = f"{HOME}/snapshot"
# Restore in place: a reverted virtual machine keeps the inode of its data directory.
RESTORE = f"find {DATA_DIR} -mindepth 1 -delete && cp -a {SNAPSHOT}/. {DATA_DIR}/"
ERAS = "select era, count(*) from orders group by era"


def with_restored_primary(lab):
    """Return a pair in which only pg2 has the rows `undone`, and only pg1 the rows `since`."""
    cluster = planned(lab, rate=20)
    cluster.ledger.stop()
    cluster.pg1.sql("create table orders (era text)")
    lab.monitor.failoverd("pause")
    lab.monitor.wait_for_state("paused", 30)
    cluster.pg1.pg_ctl_stop()
    cluster.pg1.run(["cp", "-a", DATA_DIR, SNAPSHOT], user="postgres")
    cluster.pg1.start()
    cluster.pg1.sql("insert into orders values ('undone'); select pg_switch_wal();" * 3)
    cluster.pg2.wait_for_sql("select count(*) from orders", "3", 60)
    cluster.pg1.pg_ctl_stop()
    cluster.pg1.run(["sh", "-c", RESTORE], user="postgres")
    cluster.pg1.start()
    lab.monitor.failoverd("resume")
    cluster.pg1.sql("insert into orders select 'since' from generate_series(1, 100)")
    assert "pg2" in wait_for_finding(lab, "history")["sentence"]
    return cluster


def test_standby_with_undone_history_is_not_promoted_after_crash(lab):
    cluster = with_restored_primary(lab)
    crashed_pid = cluster.pg1.postmaster.pid
    cluster.pg1.kill9_postmaster()

    def is_decided():
        status, postmaster = cluster.status(), cluster.pg1.postmaster
        restarted = postmaster is not None and postmaster.pid != crashed_pid
        return status["state"] == "blocked" or status["primary"] == "pg2" or restarted

    cluster.wait_until(is_decided, 90, "failoverd has reacted to the crash")
    assert cluster.status()["primary"] == "pg1"
    assert cluster.pg2.in_recovery
    assert cluster.pg2.sql(ERAS) == "undone|3"


def test_documented_procedure_keeps_history_of_standby(lab):
    """Follow "To keep the standby's history" in docs/data-loss.md."""
    cluster = with_restored_primary(lab)
    assert cluster.pg1.sql(ERAS) == "since|100"  # This stands in for exporting pg1's new rows.
    lab.monitor.failoverd("pause")
    cluster.pg1.pg_ctl_stop()
    cluster.pg2.pg_ctl("promote")
    lab.monitor.failoverd("adopt", "pg2", "--yes")
    lab.monitor.failoverd("resume")
    lab.monitor.failoverd("rejoin", "pg1", "--yes", timeout_s=180)

    wait_until_all_stream(cluster)
    assert cluster.status()["primary"] == "pg2"
    assert cluster.pg1.in_recovery
    assert (cluster.pg1.sql(ERAS), cluster.pg2.sql(ERAS)) == ("undone|3", "undone|3")
