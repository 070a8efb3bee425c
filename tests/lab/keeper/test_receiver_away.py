"""What happens to commits while the standby, the keeper or both cannot acknowledge them."""

import time

import pytest

from tests.lab.harness.clusters.keeper import (
    IS_KEEPER,
    KeeperDisk,
    assert_commits_wait,
    assert_failover_loses_nothing,
    assert_guarantee_held,
    asynchronous_commits,
    commit_without_standby,
    destroy_primary,
    keeper_name,
    kept,
    wait_for_receivers,
)
from tests.lab.harness.faults.standby_lag import fill
from tests.lab.harness.hosts.server import SOCKET_DIR
from tests.lab.harness.operators.rolling_restart import gaps

pytestmark = [pytest.mark.lab, pytest.mark.timeout(400)]
NAMES = "show synchronous_standby_names"
NO_PAUSE_MS = 2500
"""Generous for a busy machine, but less than any reaction of the daemon would take."""


def test_commits_continue_without_a_pause_while_either_receiver_is_away(lab):
    cluster = kept(lab, failover={"restart": False})
    cluster.pg2.pg_ctl_stop("immediate")
    cluster.ledger.wait_for(250, 60)
    cluster.pg2.start()
    wait_for_receivers(cluster.pg1)
    lab.link_down(lab.monitor)
    cluster.daemon.kill()
    cluster.ledger.wait_for(100, 60)
    account = assert_guarantee_held(cluster, cluster.pg1)
    assert (gaps(cluster.ledger), account.timelines) == (0, (1,))
    assert account.outage_ms < NO_PAUSE_MS


def fill_disk_without_standby(lab, synchronous):
    disk = KeeperDisk(lab, 200)
    cluster = kept(lab, synchronous=synchronous)
    commit_without_standby(cluster, 1)
    disk.fill()
    fill(cluster.pg1, 40)
    return cluster, disk


@pytest.mark.campaign
def test_strict_commits_wait_until_the_keepers_full_disk_is_freed(lab):
    cluster, disk = fill_disk_without_standby(lab, "strict")
    cluster.wait_until(lambda: not keeper_name(cluster.pg1), 30, "the keeper has disconnected")
    assert_commits_wait(cluster, cluster.pg1)
    disk.free()
    cluster.ledger.wait_for(50, 60)
    destroy_primary(cluster)
    assert_failover_loses_nothing(cluster)


@pytest.mark.campaign
def test_managed_commits_go_on_while_the_keepers_disk_is_full(lab):
    cluster, _ = fill_disk_without_standby(lab, "managed")

    def is_in_force():
        return cluster.status()["synchronous"]["in_force"]

    cluster.wait_until(lambda: not is_in_force(), 60, "failoverd has fallen back")
    cluster.ledger.wait_for(150, 60)
    lab.heal()
    wait_for_receivers(cluster.pg1)
    cluster.wait_until(is_in_force, 90, "the fallback has ended")
    destroy_primary(cluster)
    cluster.wait_until_failed_over(90)
    cluster.assert_nothing_lost(cluster.pg2, enough=200)


@pytest.mark.campaign
def test_strict_without_keeper_lets_commits_wait_until_an_operator_relaxes_it(lab):
    cluster = kept(lab, keeper=None, failover={"restart": False})
    cluster.pg2.pg_ctl_stop("fast")
    assert_commits_wait(cluster, cluster.pg1, 8)
    assert "failoverd relax" in lab.monitor.failoverd("status", check=False).stdout
    lab.monitor.failoverd("relax", "--for", "15s")
    cluster.ledger.wait_for(20, 30)
    assert asynchronous_commits(cluster, cluster.pg1)
    cluster.wait_until(lambda: cluster.pg1.sql(NAMES), 60, "the time is up")
    assert_commits_wait(cluster, cluster.pg1)
    cluster.pg2.start()
    cluster.ledger.wait_for(20, 60)
    cluster.assert_nothing_lost(cluster.pg1, enough=40)


@pytest.mark.campaign
def test_keeper_that_returns_after_the_standby_has_left_releases_the_commits(lab):
    cluster = kept(lab, failover={"restart": False}, dead_man=False)
    cluster.pg1.sql("alter system set wal_keep_size = 0")
    cluster.pg1.reload()
    cluster.daemon.kill()
    for _ in range(3):
        cluster.ledger.wait_for(20, 60)
        cluster.pg1.sql("select pg_switch_wal()")
    cluster.ledger.wait_for(20, 60)
    cluster.pg1.sql("checkpoint")
    cluster.pg2.pg_ctl_stop("immediate")
    assert_commits_wait(cluster, cluster.pg1, 1)
    cluster.restart()
    cluster.ledger.wait_for(50, 40)
    lab.part(cluster.pg1, cluster.pg2)
    cluster.pg2.start()
    destroy_primary(cluster)
    assert_failover_loses_nothing(cluster)


@pytest.mark.campaign
def test_command_that_pause_prints_releases_the_commits_of_a_stopped_keeper(lab):
    cluster = kept(lab, failover={"restart": False})
    cluster.pg2.pg_ctl_stop("fast")
    cluster.wait_until(
        lambda: not cluster.status()["nodes"]["pg2"]["up"], 30, "pg2 is seen to be down"
    )
    warning, advice = lab.monitor.failoverd("pause").stderr.splitlines()
    assert "the keeper stops too, and commits wait" in warning
    cluster.daemon.stop()
    assert_commits_wait(cluster, cluster.pg1, 2)
    command = advice.partition(": ")[2]
    cluster.pg1.run(["sh", "-c", command], user="postgres", env={"PGHOST": SOCKET_DIR})
    cluster.ledger.wait_for(20, 30)


@pytest.mark.campaign
def test_keeper_reconnects_after_a_short_cut_instead_of_waiting_for_tcp(lab):
    cluster = kept(lab, failover={"restart": False}, dead_man=False)
    newest = f"select pid from pg_stat_replication where {IS_KEEPER} order by backend_start desc"
    before = cluster.pg1.sql(newest)
    lab.part(lab.monitor, cluster.pg1)
    time.sleep(3.5)
    lab.heal()
    cluster.wait_until(
        lambda: cluster.pg1.sql(f"{newest} limit 1") not in ("", before), 10, "it has reconnected"
    )
    assert_guarantee_held(cluster, cluster.pg1)
