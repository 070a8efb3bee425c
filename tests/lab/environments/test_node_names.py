"""A cluster whose node names have capitals and dots fails over, rejoins and switches back."""

import pytest

from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]

STANDBYS = "select application_name, sync_state from pg_stat_replication"


def test_names_with_capitals_and_dots_work_in_every_role(lab):
    first = lab.database_host("DB1.Example", "192.0.2.11")
    second = lab.database_host("Db-2.example", "192.0.2.12")
    first.initdb_primary()
    second.clone_from(first, slot="db_2_example")
    cluster = planned(
        lab,
        servers=(first, second),
        synchronous="managed",
    )
    first.wait_for_sql(STANDBYS, "Db-2.example|quorum")
    check = lab.monitor.failoverd("check", check=False, timeout_s=100)
    assert check.returncode == 0, check.stdout
    assert lab.monitor.metric("failoverd_primary", node="DB1.Example") == 1

    first.kill9_all()
    lab.monitor.wait_until(lambda: not second.in_recovery, 60, "the standby is promoted")
    wait_until_all_stream(cluster)
    second.wait_for_sql(STANDBYS, "DB1.Example|quorum")
    assert second.sql("select slot_name from pg_replication_slots where active") == "db1_example"

    lab.monitor.failoverd("switchover", "--to", "DB1.Example", "--yes", timeout_s=120)
    wait_until_all_stream(cluster)
    first.wait_for_sql(STANDBYS, "Db-2.example|quorum")
    cluster.ledger.wait_for(100)
    assert cluster.ledger.check(first, enough=100).lost == ()
