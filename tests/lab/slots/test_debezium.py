"""Debezium, configured as in the manual, delivers every committed row or stops with an error."""

import pytest

from tests.lab.harness.clusters.debezium import start_capture
from tests.lab.harness.clusters.logical_consumers import LOGICAL_SLOTS
from tests.lab.harness.clusters.with_rejoin import wait_until_all_stream
from tests.lab.harness.services.balancer import ADDRESS
from tests.support.written import block

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(600)]

PROPERTIES = block("logical-slots.md", "slot.failover", __file__, PRIMARY=ADDRESS)
BEST = {16: "crash", 18: "host_loss"}
"""For each version, the worst event that a slot can survive."""
CREATE_SLOT = "select pg_create_logical_replication_slot('debezium', 'pgoutput')"
DROP_SLOT = "select pg_drop_replication_slot('debezium')"


def start_protected(lab, major, **options):
    capture = start_capture(lab, major, PROPERTIES, **options)
    capture.wait_until_slots_survive(BEST[major])
    return capture


def switch_over(capture):
    cluster = capture.cluster
    cluster.wait_until(
        lambda: not cluster.status()["switchover_obstacles"], 60, "a switchover is possible"
    )
    cluster.monitor.failoverd("switchover", "--yes", timeout_s=180)


def lose_host(capture):
    capture.cluster.lab.network.link_down(capture.cluster.pg1)
    capture.cluster.pg1.kill9_all()
    capture.wait_until_replaced(capture.cluster.pg1)


def kill_connector(capture):
    capture.connector.kill()
    capture.wait_until_stopped()


def assert_continues(capture):
    assert f"Slot debezium continues on {capture.primary.name}" in capture.report()
    capture.wait_for_delivery()
    # A second snapshot would hide a gap.
    assert capture.connector.log_text.count("Snapshot step 1 ") == 1


def assert_fails_visibly(capture):
    capture.wait_until_stopped()
    assert "but this is no longer available on the server" in capture.connector.log_text
    later = {commit.id for commit in capture.cluster.ledger.commits if commit.node == "pg2"}
    assert later
    assert not later & capture.connector.delivered("ledger")


def assert_repair_works(capture):
    capture.cluster.pg2.wait_for_sql(f"{LOGICAL_SLOTS} and active", "0")
    capture.cluster.pg2.sql(DROP_SLOT)
    capture.connector.delete_offsets_and_events()
    capture.connector.start(PROPERTIES)
    capture.wait_for_delivery()
    capture.assert_nothing_missed(may_lose_commits=True)


@pytest.mark.parametrize("major", BEST)
def test_switchover_and_crash_miss_no_row(lab, major):
    capture = start_protected(lab, major)
    switch_over(capture)
    assert_continues(capture)
    wait_until_all_stream(capture.cluster)
    capture.wait_until_slots_survive(BEST[major])
    capture.cluster.pg2.kill9_all()
    capture.wait_until_replaced(capture.cluster.pg2)
    assert_continues(capture)
    capture.assert_nothing_missed()
    assert "lab.message" not in {topic for topic, _ in capture.connector.events}


def test_lost_host_and_connector_restart_miss_no_row_on_18(lab):
    capture = start_protected(lab, 18)
    lose_host(capture)
    assert_continues(capture)
    kill_connector(capture)
    capture.connector.start(PROPERTIES)
    capture.assert_nothing_missed(may_lose_commits=True)
    assert "Snapshot step 1 " not in capture.connector.log_text


def test_lost_host_stops_the_connector_until_it_is_repaired_on_16(lab):
    capture = start_protected(lab, 16)
    lose_host(capture)
    assert "Slot debezium is lost" in capture.report()
    assert_fails_visibly(capture)
    capture.connector.start(PROPERTIES)
    assert_fails_visibly(capture)
    assert capture.cluster.pg2.sql(LOGICAL_SLOTS) == "0"
    capture.cluster.pg2.sql(CREATE_SLOT)
    capture.connector.start(PROPERTIES)
    assert_fails_visibly(capture)
    assert_repair_works(capture)


def test_slot_with_a_gap_stops_the_connector_unless_it_is_recreated_on_18(lab):
    capture = start_protected(lab, 18, dead_man=False)
    pg1, pg2, connector = capture.cluster.pg1, capture.cluster.pg2, capture.connector
    lab.network.part(pg1, pg2)
    position = pg1.sql("select pg_switch_wal()")
    is_ahead = f"{LOGICAL_SLOTS} and confirmed_flush_lsn > '{position}'"
    pg1.wait_for_sql(is_ahead, "1", 90)
    capture.cut_power()
    capture.confirm_lost_host()
    assert "Slot debezium is lost" in capture.report()
    assert_fails_visibly(capture)
    connector.start(PROPERTIES)
    assert_fails_visibly(capture)

    # The manual warns of this: Debezium accepts a new slot that starts before its offset.
    skipped = capture.cluster.ledger.commits[-1]
    pg2.sql(CREATE_SLOT)
    pg2.sql("select txid_current(); select pg_switch_wal();" * 2)
    connector.start(PROPERTIES)
    capture.wait_for_delivery()
    assert skipped.id not in connector.delivered("ledger")
    kill_connector(capture)
    assert_repair_works(capture)


def test_heartbeat_protects_the_slot_of_an_idle_database_after_a_switchover(lab):
    capture = start_capture(lab, 18, PROPERTIES, database="idle")
    for _ in range(2):
        capture.wait_until_slots_survive("host_loss")
        switch_over(capture)
        wait_until_all_stream(capture.cluster)
    assert_continues(capture)


def test_strategies_that_the_manual_warns_of_hide_a_lost_slot(lab):
    capture = start_capture(lab, 16, PROPERTIES)
    pg1, connector = capture.cluster.pg1, capture.connector
    position = pg1.sql("select pg_current_wal_lsn()")
    pg1.wait_for_sql(f"{LOGICAL_SLOTS} and confirmed_flush_lsn > '{position}'", "1", 60)
    for strategy in ("trust_slot", "trust_greater_lsn"):
        kill_connector(capture)
        pg1.wait_for_sql(f"{LOGICAL_SLOTS} and active", "0")
        pg1.sql(DROP_SLOT)
        capture.cluster.ledger.wait_for(5)
        skipped = capture.cluster.ledger.commits[-1]
        connector.start(f"{PROPERTIES}offset.mismatch.strategy={strategy}")
        pg1.wait_for_sql(f"{LOGICAL_SLOTS} and confirmed_flush_lsn is not null", "1", 120)
        capture.wait_for_delivery()
        assert skipped.id not in connector.delivered("ledger")
