"""Three daemons manage two clusters. A fault in one cluster does not affect the other."""

import signal

import pytest

from tests.lab.harness.clusters.quick import FIRST_FAILOVER
from tests.lab.harness.clusters.several_daemons import LEASE_S, of_cluster, several
from tests.lab.harness.lab import make_synchronous

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]


@pytest.fixture
def both(lab):
    """Return the clusters `main` (pg1, pg2) and `shop` (db1, db2), each with a writing client."""
    shop = lab.database_host("db1", "192.0.2.21"), lab.database_host("db2", "192.0.2.22")
    shop[0].initdb_primary()
    shop[1].clone_from(shop[0], slot="db2")
    make_synchronous(shop[0], "db2")
    main = several(lab, more={"shop": shop})
    second = of_cluster(main, "shop", shop)
    leader = second.leader()
    second.wait_until(
        lambda: second.status(leader)["outlook"]["obstacles"] == [], 30, "a failover would work"
    )
    leader.wait_for_dead_man("shop")
    return main, second


def wait_until_healthy(cluster, monitors):
    """Wait until the cluster is healthy and all `monitors` show its primary. Return the leader."""
    leader = cluster.leader(monitors)
    cluster.wait_until(lambda: cluster.status(leader)["state"] == "watching", 20, "it is watched")
    assert cluster.status(leader)["diagnosis"] == "healthy"
    name = cluster.status(leader)["primary"]
    for monitor in monitors:
        cluster.wait_until(
            lambda monitor=monitor: cluster.status(monitor)["primary"] == name and monitor.metric(
                "failoverd_primary", cluster=cluster.name, node=name
            ) == 1, 20, f"{monitor.name} shows it",
        )  # fmt: skip
    return leader


def test_leader_killed_during_one_failover_hands_over_both_clusters(both):
    main, shop = both
    leader = main.leader()
    main.crash_and_wait_until(leader, "fencing").kill()
    survivors = main.others(leader)
    next_leader = main.next_leader_fails_over(leader)
    assert main.status(next_leader)["epoch"] == FIRST_FAILOVER
    wait_until_healthy(main, survivors)
    shop_leader = wait_until_healthy(shop, survivors)
    assert shop.fenced_by() == []
    assert shop.status(shop_leader)["epoch"] < FIRST_FAILOVER
    assert shop.writable() == [shop.pg1]
    main.assert_failed_over_without_loss()
    # The other cluster can still fail over.
    shop.crash()
    shop.wait_until_failed_over(shop_leader)
    shop.assert_failed_over_without_loss()
    assert len(main.fenced_by()) <= 2


def test_both_clusters_fail_over_once_if_primaries_and_leader_die(both):
    main, shop = both
    leader = main.leader()
    daemon = main.daemon_of(leader)
    shop.crash()
    main.crash()
    main.until(daemon, "fencing")
    daemon.kill()
    survivors = main.others(leader)
    for cluster in both:
        finished = cluster.leader(survivors)
        cluster.wait_until_failed_over(finished)
        assert cluster.status(finished)["epoch"] == FIRST_FAILOVER
        account = cluster.assert_failed_over_without_loss()
        assert account.outage_ms < (2 * LEASE_S + 20) * 1000


def test_resumed_old_leader_acts_on_neither_cluster(both):
    main, shop = both
    leader = main.leader()
    sleeper = main.crash_and_stop_at(leader, "fencing")
    next_leader = main.next_leader_fails_over(leader)
    wait_until_healthy(shop, main.others(leader))
    sleeper.signal(signal.SIGCONT)
    main.follows(leader, next_leader)
    for cluster in both:
        wait_until_healthy(cluster, cluster.monitors)
    assert shop.fenced_by() == []
    main.assert_failed_over_without_loss()
    shop.assert_nothing_lost(shop.pg1, enough=100)
