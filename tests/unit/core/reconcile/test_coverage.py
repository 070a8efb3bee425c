"""The predicted responses to a crash and to a lost host."""

from dataclasses import replace

import pytest

from failoverd.core.policy import OnCrash
from failoverd.core.reconcile.coverage import coverage
from failoverd.core.state.events import OperatorPause
from tests.support.builders import PAIR, PG2, PG3, gone, streaming
from tests.support.dead_man import THREE, armed, watched, well
from tests.support.unattended import UNATTENDED, healthy_cluster, on_host, primary


def actions(cluster):
    predicted = coverage(cluster.machine, cluster.now, cluster.policy)
    return predicted.crash.action, predicted.host_loss.action


@pytest.mark.parametrize(
    ("policy", "expected"),
    [
        (UNATTENDED, ("failover", "failover")),
        (PAIR, ("failover", "wait")),
        (replace(PAIR, fences_without_host=True, power_off_s=20.0), ("failover", "failover")),
        (replace(UNATTENDED, on_crash=OnCrash.RESTART), ("restart", "failover")),
        (replace(UNATTENDED, max_unseen_writes_s=2.0), ("failover", "wait")),
    ],
)
def test_coverage_of_a_healthy_cluster_follows_its_policy(policy, expected):
    assert actions(healthy_cluster(policy)) == expected


def test_during_the_cooldown_a_crash_is_restarted_and_a_lost_host_is_replaced():
    cluster = healthy_cluster()
    cluster.machine = replace(cluster.machine, last_confirmed=cluster.now.wall)
    assert actions(cluster) == ("restart", "failover")


def test_without_a_standby_only_a_crash_is_covered():
    assert actions(healthy_cluster().sees(primary(), gone())) == ("restart", "wait")


def test_nothing_is_covered_during_a_pause():
    assert actions(healthy_cluster().told(OperatorPause("dba"))) == ("wait", "wait")


def test_lost_host_is_not_covered_while_the_switch_is_only_being_armed():
    assert actions(watched())[1] == "wait"
    assert actions(armed())[1] == "failover"


def test_lost_host_is_not_covered_while_one_of_two_witnesses_is_missing():
    cluster = armed(THREE, PG2, PG3)
    assert actions(cluster)[1] == "failover"
    cluster.sees(well(PG2), streaming(), gone())
    predicted = coverage(cluster.machine, cluster.now, cluster.policy).host_loss
    assert (predicted.action, PG3 in predicted.why) == ("wait", True)


@pytest.mark.parametrize(("free_mb", "action"), [(100, "failover"), (60, "wait")])
def test_standby_without_room_for_the_wal_that_it_lacks_is_not_promised(free_mb, action):
    behind = on_host(streaming(50 << 20), free_bytes=free_mb << 20)
    cluster = healthy_cluster().sees(primary(), behind)
    crash = coverage(cluster.machine, cluster.now, cluster.policy).crash
    assert (crash.action, "no room for the WAL" in crash.why) == (action, action == "wait")
