"""Under `synchronous: managed`, losing one host neither stops the writes nor loses a commit."""

import time

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.clusters.keeper import (
    assert_failover_loses_nothing,
    asynchronous_commits,
    destroy_primary,
    kept,
    wait_for_receivers,
)
from tests.lab.harness.clusters.with_rejoin import planned
from tests.lab.harness.faults.standby_lag import fill

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(900)]

MANAGED = {"synchronous": "managed", "keeper": {"max_size": "128MB"}}
NAMES = "select current_setting('synchronous_standby_names') <> ''"


def is_in_force(cluster):
    return cluster.status()["synchronous"]["in_force"]


def overflow_keeper(lab):
    """Cut the standby off, and write more WAL than the keeper can hold."""
    cluster = kept(lab, **MANAGED)
    lab.link_down(cluster.pg2)
    cluster.ledger.wait_for(20)
    for _ in range(2):
        fill(cluster.pg1, 100)
    cluster.ledger.wait_for(200, 60)
    assert not is_in_force(cluster)
    return cluster


def test_writes_continue_while_the_standby_is_away_beyond_the_keepers_size(lab):
    cluster = overflow_keeper(lab)
    lab.link_up(cluster.pg2)
    wait_for_receivers(cluster.pg1)
    cluster.wait_until(lambda: is_in_force(cluster), 90, "the fallback has ended")
    destroy_primary(cluster)
    cluster.wait_until_failed_over(90)
    cluster.assert_nothing_lost(cluster.pg2, enough=200)


def test_standby_is_not_promoted_if_the_primary_is_lost_during_a_fallback(lab):
    cluster = overflow_keeper(lab)
    destroy_primary(cluster)
    lab.link_up(cluster.pg2)

    def offers_promotion():
        steps = cluster.status()["next_steps"]
        return [step for step in steps if "--overrule-synchronous" in step["command"]]

    (step,) = cluster.wait_until(offers_promotion, 90, "status offers the promotion")
    assert "can lose acknowledged commits" in step["risk"]
    assert cluster.pg2.in_recovery


def test_isolated_primary_loses_no_commit_and_its_successor_is_synchronous_at_once(lab):
    cluster = kept(lab, **MANAGED)
    cluster.wait_until(lambda: cluster.status()["dead_man"]["armed"], 120, "the switch is armed")
    for host in (cluster.pg2, lab.monitor):
        lab.part(cluster.pg1, host)
    assert_failover_loses_nothing(cluster)


def test_commits_that_need_a_replay_are_released_while_the_standby_is_away(lab):
    cluster = kept(lab, **MANAGED)
    lab.link_down(cluster.pg2)
    cluster.pg1.sql("set synchronous_commit = remote_apply; create table applied ()", timeout_s=30)
    cluster.ledger.wait_for(200, 60)
    assert asynchronous_commits(cluster, cluster.pg1)
    lab.link_up(cluster.pg2)
    cluster.wait_until(lambda: is_in_force(cluster), 90, "the fallback has ended")


def test_standby_that_is_promoted_by_hand_acknowledges_nothing(lab):
    cluster = planned(lab, rate=20, **MANAGED)
    cluster.pg2.wait_for_sql(NAMES, "t", 60)
    lab.allow_two_primaries("the test counts their commits")
    cluster.pg2.pg_ctl("promote", "-w")
    client = lab.app.start_ledger(lab.servers, rate=20, on_every_node=True, write_timeout_s=2)
    client.wait_for(50, 60)
    assert {commit.node for commit in client.commits} == {"pg1"}


@pytest.mark.systemd
def test_reboot_of_the_monitor_stalls_no_commit_with_one_server_left(lab):
    cluster = InstalledCluster.build(lab, keeper=True, settings={"synchronous": "managed"})
    monitor, (pg1, pg2) = cluster.monitor, cluster.servers
    cluster.power_off(pg2)
    warning = "they will wait if failoverd's host fails"
    cluster.wait_until(
        lambda: warning in cluster.status()["synchronous"]["wait_warning"], 90, "status warns"
    )
    cluster.wait_until(lambda: not cluster.status()["dead_man"]["armed"], 90, "it is disarmed")
    with cluster.commits_flowing("the reboot", longest_wait_s=2.5):
        cluster.shut_down(monitor)
        cluster.ledger.wait_for(100, 60)
        cluster.power_on(monitor)
        pg1.wait_for_sql(NAMES, "t", RECOVERY_S)


@pytest.mark.systemd
def test_history_lists_an_outage_in_which_commits_waited_under_strict(lab):
    cluster = InstalledCluster.build(lab, keeper=True)
    monitor, (pg1, pg2) = cluster.monitor, cluster.servers
    cluster.power_off(pg2)
    monitor.data_disk.fill(leave_mb=100)

    def commits_hang():
        pg1.sql("select pg_switch_wal()")
        return "Needs you: Commits hang" in monitor.failoverd_output("status")

    cluster.wait_until(commits_hang, RECOVERY_S, "the keeper is full", interval_s=2)
    began = time.time()
    cluster.assert_holds(lambda: not cluster.ledger.commits_since(began), 5, "commits wait")
    monitor.data_disk.make_room()
    cluster.wait_for_writes()
    listed = "commits on pg1 waited for synchronous replication"
    cluster.wait_until(
        lambda: listed in " ".join(monitor.failoverd_output("history").split()), 30, "it is listed"
    )
