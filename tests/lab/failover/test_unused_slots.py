"""After a change of roles, every replication slot on every node is in use."""

import pytest

from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.operators.rebuild import rebuilt

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]

SLOTS = (
    "select string_agg(slot_name || ' ' || active, ', ' order by 1) from pg_replication_slots"
    " where slot_name !~ '^failoverd_armed_'"  # A marker of the dead-man switch retains no WAL.
)


def with_third(lab, upstream, slot):
    pg3 = lab.database_host("pg3", "192.0.2.13")
    pg3.clone_from(upstream, slot=slot)
    return pg3


def test_promoted_cascading_standby_leaves_no_slot_on_its_former_upstream(lab):
    pg1, pg2 = lab.pair(synchronous=False)
    pg3 = with_third(lab, pg2, "third")
    cluster = planned(lab, servers=(pg1, pg2, pg3), rate=20, nodes={"pg2": {"priority": "never"}})
    pg1.kill9_postmaster()
    cluster.wait_until(lambda: cluster.status().get("primary") == "pg3", 60, "pg3 is the primary")
    wait_until_all_stream(cluster)
    assert (pg1.sql(SLOTS), pg2.sql(SLOTS)) == ("", "")
    assert set(pg3.sql(SLOTS).split(", ")) == {"pg1 true", "pg2 true"}


def test_rebuilt_standby_keeps_its_own_slot_name_before_and_after_a_failover(lab):
    pg1, pg2 = lab.pair(synchronous=False)
    pg3 = with_third(lab, pg1, "third")
    cluster = planned(lab, servers=(pg1, pg2, pg3), rate=20, nodes={"pg3": {"priority": "never"}})
    pg3.pg_ctl_stop()
    cluster.daemon.stop()  # Only the journal still knows the name.
    lab.monitor.start_daemon()
    lab.monitor.wait_ready()
    rebuilt(cluster, "pg3")
    wait_until_all_stream(cluster)
    assert set(pg1.sql(SLOTS).split(", ")) == {"pg2 true", "third true"}

    pg1.kill9_postmaster()
    cluster.wait_until_failed_over(60)
    wait_until_all_stream(cluster)
    rebuilt(cluster, "pg3")
    wait_until_all_stream(cluster)
    assert set(pg2.sql(SLOTS).split(", ")) == {"pg1 true", "third true"}
    assert (pg1.sql(SLOTS), pg3.sql(SLOTS)) == ("", "")


def test_rebuilt_cascading_standby_leaves_no_slot_even_if_its_name_is_taken_on_the_primary(lab):
    pg1, pg2 = lab.pair(synchronous=False)
    pg3 = with_third(lab, pg2, "pg2")
    cluster = planned(lab, servers=(pg1, pg2, pg3), rate=20)
    assert "the unused replication slot pg2 on pg2 was dropped" in rebuilt(cluster, "pg3")
    wait_until_all_stream(cluster)
    assert set(pg1.sql(SLOTS).split(", ")) == {"pg2 true", "pg3 true"}
    assert pg2.sql(SLOTS) == ""
