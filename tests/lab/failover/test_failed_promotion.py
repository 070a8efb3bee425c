"""A candidate whose promotion hangs is stopped before the next standby is promoted."""

import pytest

from tests.lab.harness.clusters.several_standbys import new_primary, watched_with

pytestmark = pytest.mark.lab


@pytest.mark.campaign
def test_hung_candidate_is_stopped_and_next_standby_is_promoted(lab):
    pg1, pg2, (pg3,), ledger = watched_with(
        lab, 2, synchronous="ANY 2 (pg2, pg3)", limits={"promote": "2s"}
    )
    pg2.sigstop_replay()
    pg1.kill9_postmaster()
    assert new_primary(lab, 60) is pg3
    assert pg2.processes("postgres") == []
    assert (pg2.data / "standby.signal").exists()
    pg2.start()
    report = lab.monitor.failoverd("report", "--full").stdout
    assert "stopping pg2 before another standby is promoted" in report
    assert "pg2 is stopped and was not promoted" in report
    ledger.wait_for_node("pg3", 15)
    ledger.wait_for(20, 30)
    assert ledger.check(pg3, enough=60).lost == ()
    pg2.wait_for_sql(
        "select status || ' ' || received_tli || ' ' || sender_host from pg_stat_wal_receiver",
        f"streaming 2 {pg3.address}",
        40,
    )
