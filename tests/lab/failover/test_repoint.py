"""After a failover, the other standbys stream from the new primary with their own settings."""

import pytest

from tests.lab.harness.clusters.several_standbys import (
    new_primary,
    wait_until_all_follow,
    watched_with,
)

pytestmark = pytest.mark.lab


@pytest.mark.campaign
def test_other_standbys_are_repointed_to_new_primary(lab):
    pg1, _, _, ledger = watched_with(lab, 3, synchronous="ANY 1 (pg2, pg3, pg4)")
    pg1.kill9_postmaster()
    primary = new_primary(lab)
    wait_until_all_follow(lab, primary)
    ledger.wait_for_node(primary.name, 15)
    ledger.wait_for(20, 30)
    assert ledger.check(primary, enough=100).lost == ()
    frozen = "select count(*) from pg_settings where setting like 'failoverd_frozen%'"
    assert [server.sql(frozen) for server in lab.servers if server.postmaster] == ["0"] * 3
    assert primary.sql("select timeline_id from pg_control_checkpoint()") == "2"


@pytest.mark.campaign
def test_standby_that_returns_after_failover_is_repointed(lab):
    pg1, _, (pg3,), ledger = watched_with(lab, 2)
    pg3.pg_ctl_stop("fast")
    lab.monitor.wait_until(
        lambda: not lab.monitor.status()["nodes"]["pg3"]["up"], 10, "pg3 is seen to be down"
    )
    pg1.kill9_postmaster()
    primary = new_primary(lab)
    ledger.wait_for_node(primary.name, 15)
    pg3.start()
    wait_until_all_follow(lab, primary)
