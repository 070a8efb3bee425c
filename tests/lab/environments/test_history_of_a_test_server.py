"""Failovers work even if a restored test server has left a history file in the archive."""

import pytest

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.clusters.several_standbys import new_primary, watched_with
from tests.lab.harness.faults.standby_lag import fill, hold_back
from tests.lab.harness.hosts.server import HOME

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]


def with_an_archive(lab):
    pg2 = lab.servers[1]
    pg2.run(["mkdir", f"{HOME}/archive"], user="postgres")
    pg2.sql(f"alter system set restore_command = 'cp {HOME}/archive/%f %p'")
    pg2.reload()


def leave_history(lab, pg2):
    lab.allow_two_primaries("a test server has begun the next timeline")
    (pg2.home / "archive/00000002.history").write_text("1\t0/2000000\ttest\n")


def test_foreign_history_file_does_not_affect_failover(lab):
    cluster = QuickCluster.build(lab, synchronous=False, rate=100, prepare=with_an_archive)
    leave_history(lab, cluster.pg2)
    hold_back(cluster.pg1, cluster.pg2)
    fill(cluster.pg1, 20)
    cluster.ledger.wait_for(100, 20)
    cluster.pg1.kill9_all()
    cluster.wait_until_failed_over(90)
    cluster.ledger.wait_for(100, 30)
    cluster.assert_nothing_lost(cluster.pg2, enough=200)


def test_foreign_history_file_does_not_make_hung_candidate_look_promoted(lab):
    names = "ANY 2 (pg2, pg3)"
    pg1, pg2, (pg3,), ledger = watched_with(lab, 2, synchronous=names, limits={"promote": "2s"})
    with_an_archive(lab)
    leave_history(lab, pg2)
    # A standby searches for newer timelines whenever its stream ends.
    pg1.sql("select pg_terminate_backend(pid) from pg_stat_replication")
    lab.monitor.wait_until(
        (pg2.data / "pg_wal/00000002.history").exists, 30, "pg2 has fetched the history file"
    )
    streaming = "select count(*) from pg_stat_replication where state = 'streaming'"
    pg1.wait_for_sql(streaming, "2")
    ledger.wait_for(50)
    pg2.sigstop_replay()
    pg1.kill9_postmaster()
    assert new_primary(lab, 60) is pg3
    ledger.wait_for_node("pg3", 15)
