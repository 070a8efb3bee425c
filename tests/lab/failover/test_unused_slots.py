"""After a change of roles, every replication slot on every node is in use."""

from __future__ import annotations

import pytest

from tests.lab.harness.planned import planned, wait_until_all_stream

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]

SLOTS = "select string_agg(slot_name || ' ' || active, ', ' order by 1) from pg_replication_slots"


def with_third(lab, upstream, slot):
    pg3 = lab.database_host("pg3", "192.0.2.13")
    pg3.clone_from(upstream, slot=slot)
    return pg3


def test_promoted_cascading_standby_leaves_no_slot_on_its_former_upstream(lab):
    pg1, pg2 = lab.pair(synchronous=False)
    pg3 = with_third(lab, pg2, "third")
    w = planned(lab, servers=(pg1, pg2, pg3), rate=20, nodes={"pg2": {"priority": "never"}})
    pg1.kill9_postmaster()
    w.wait(lambda: w.status().get("primary") == "pg3", 60, "pg3 is the primary")
    wait_until_all_stream(w)
    assert (pg1.sql(SLOTS), pg2.sql(SLOTS)) == ("", "")
    assert set(pg3.sql(SLOTS).split(", ")) == {"pg1 true", "pg2 true"}
