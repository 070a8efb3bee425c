"""The next leader takes over a dead leader's dead-man switch, rejoin, switchover and pause."""

import pytest

from tests.lab.harness.clusters.several_daemons import several
from tests.lab.harness.clusters.with_rejoin import REPLICATION, is_over
from tests.lab.harness.hosts.server import REPLICATION_PASSWORD

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]


def planned(lab):
    def secrets(monitor):
        monitor.private_file("replication", REPLICATION_PASSWORD + "\n")

    return several(lab, prepare=secrets, replication=REPLICATION, rejoin_delay="0s")


def armed(monitor):
    switch = monitor.status().get("dead_man") or {}
    return bool(switch.get("armed")) and switch["node"] == "pg1"


def test_next_leader_rearms_dead_man_switch_and_fails_over_with_it(lab):
    cluster = several(lab)
    leader = cluster.leader()
    cluster.wait_until(lambda: armed(leader), 30, "the dead-man switch is armed")
    assert not any(armed(monitor) for monitor in cluster.others(leader))
    cluster.daemon_of(leader).kill()
    next_leader = cluster.leader(cluster.others(leader))
    cluster.wait_until(lambda: armed(next_leader), 40, "the next leader has armed the switch")
    cluster.ledger.wait_for(100)
    assert cluster.writable() == [cluster.pg1]
    lab.link_down(cluster.pg1)
    cluster.wait_until_failed_over(next_leader)
    assert cluster.pg1.processes("postgres") == []
    assert "its dead-man switch has stopped it" in next_leader.failoverd("report", "--full").stdout
    cluster.assert_failed_over_without_loss()


def test_next_leader_fails_over_with_the_directories_that_the_first_one_detected(lab):
    cluster = several(lab, postgres=dict.fromkeys(("bin_dir", "data_dir", "socket_dir")))
    leader = cluster.leader()
    cluster.daemon_of(leader).kill()
    cluster.crash()
    cluster.next_leader_fails_over(leader)
    cluster.assert_failed_over_without_loss()


def test_next_leader_finishes_rejoin(lab):
    cluster = planned(lab)
    leader = cluster.leader()
    daemon = cluster.daemon_of(leader)
    cluster.pg1.kill9_postmaster()
    cluster.wait_until(
        lambda: "rejoining" in str(leader.status()["nodes"]["pg1"]["job"]),
        60,
        "the rejoin has started",
    )
    daemon.kill()
    next_leader = cluster.leader(cluster.others(leader))

    def streams():
        status = next_leader.status()
        node = status["nodes"]["pg1"]
        return is_over(status) and node["job"] == "ok" and node["receiver"] == "streaming"

    cluster.wait_until(streams, 120, "pg1 streams from pg2")
    cluster.assert_failed_over_without_loss()


@pytest.mark.parametrize("step", ["fencing", "promoting"])
def test_leader_killed_during_switchover_leaves_one_primary_and_loses_nothing(lab, step):
    cluster = planned(lab)
    leader = cluster.leader()
    daemon = cluster.daemon_of(leader)
    result = leader.failoverd("switchover", "--yes", "--timeout", "1", check=False)
    assert "refused" not in result.stdout + result.stderr, result.stderr
    cluster.until(daemon, step)
    daemon.kill()
    next_leader = cluster.leader(cluster.others(leader))
    cluster.wait_until(
        lambda: len(cluster.writable()) == 1 and is_over(next_leader.status()), 90, "it is over"
    )
    cluster.ledger.wait_for(100)
    (primary,) = cluster.writable()
    cluster.assert_nothing_lost(primary, enough=100)


def test_pause_survives_leader_change(lab):
    cluster = several(lab)
    leader = cluster.leader()
    leader.failoverd("pause")
    cluster.wait_until(
        lambda: all(monitor.status()["state"] == "paused" for monitor in cluster.monitors),
        15,
        "all daemons show the pause",
    )
    cluster.daemon_of(leader).kill()
    next_leader = cluster.leader(cluster.others(leader))
    cluster.wait_until(lambda: next_leader.status()["state"] == "paused", 20, "it is paused still")
    cluster.pg1.kill9_postmaster()
    cluster.wait_until(
        lambda: next_leader.status()["diagnosis"] == "crashed", 20, "it sees the crash"
    )
    assert cluster.pg2.in_recovery
    next_leader.failoverd("resume")
    cluster.wait_until_failed_over(next_leader)
    cluster.assert_failed_over_without_loss()
