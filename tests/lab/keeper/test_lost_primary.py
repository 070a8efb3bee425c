"""The primary is lost with its disk, and the keeper supplies the commits that the standby lacks."""

import signal

import pytest

from tests.lab.harness.clusters.keeper import (
    IS_KEEPER,
    KeeperDisk,
    assert_commits_wait,
    assert_failover_loses_nothing,
    commit_without_standby,
    destroy_primary,
    empty_keeper_directory,
    keeper_name,
    kept,
)
from tests.lab.harness.hosts.host import signal_all
from tests.lab.harness.hosts.server import HBA
from tests.lab.harness.lab import MONITOR_ADDRESS

pytestmark = [pytest.mark.lab, pytest.mark.timeout(400)]
MEGABYTE = 1 << 20
KEEPER_SENDER = f"select pid from pg_stat_replication where {IS_KEEPER}"


def salvaged_bytes(cluster) -> float:
    return cluster.monitor.metric("failoverd_wal_salvaged_bytes_total")


def test_commits_that_only_the_keeper_has_survive_the_loss_of_the_primary(lab):
    cluster = kept(lab)
    commit_without_standby(cluster, 100)
    destroy_primary(cluster)
    assert_failover_loses_nothing(cluster)
    assert salvaged_bytes(cluster) > 100 * MEGABYTE
    report = cluster.status()["last_incident"]
    assert (report["lost_bytes"], report["loss_proven"]) == (0, True)


@pytest.mark.campaign
def test_new_primary_acknowledges_no_commit_before_the_keeper_has_it(lab):
    cluster = kept(lab)
    (cluster.pg2.data / "pg_hba.conf").write_text(
        f"host replication all {MONITOR_ADDRESS}/32 reject{HBA}"
    )
    cluster.pg2.reload()
    destroy_primary(cluster)
    cluster.wait_until(lambda: not cluster.pg2.in_recovery, 60, "pg2 is promoted")
    assert_commits_wait(cluster, cluster.pg2)
    assert {entry.node for entry in cluster.ledger.commits} == {"pg1"}
    (cluster.pg2.data / "pg_hba.conf").write_text(HBA)
    cluster.pg2.reload()
    assert_failover_loses_nothing(cluster)


def commit_without_keeper(cluster) -> None:
    """Suspend the keeper's WAL sender, and commit rows that only the standby receives."""
    cluster.pg1.run(["sh", "-c", f"kill -STOP {cluster.pg1.sql(KEEPER_SENDER)}"])
    cluster.ledger.wait_for(50)


@pytest.mark.campaign
def test_standby_that_is_ahead_of_the_keeper_keeps_its_commits(lab):
    cluster = kept(lab)
    commit_without_keeper(cluster)
    destroy_primary(cluster)
    assert_failover_loses_nothing(cluster)
    assert salvaged_bytes(cluster) == 0


@pytest.mark.campaign
def test_restarted_standby_that_reports_less_wal_than_it_has_is_not_overwritten(lab):
    """After a restart, a standby reports only the WAL that it has replayed."""
    cluster = kept(lab)
    cluster.pg2.sql("alter system set recovery_min_apply_delay = '20s'; select pg_reload_conf()")
    cluster.ledger.wait_for(50)
    commit_without_keeper(cluster)
    cluster.daemon.signal(signal.SIGSTOP)
    destroy_primary(cluster)
    cluster.pg2.pg_ctl_stop("fast")
    cluster.pg2.start()
    cluster.daemon.signal(signal.SIGCONT)
    assert_failover_loses_nothing(cluster, 120)
    assert salvaged_bytes(cluster) == 0


@pytest.mark.campaign
def test_keeper_refills_its_emptied_directory_and_nothing_is_lost(lab):
    cluster = kept(lab)
    commit_without_standby(cluster, 20)
    old_name = keeper_name(cluster.pg1)
    empty_keeper_directory(lab)
    cluster.wait_until(
        lambda: keeper_name(cluster.pg1) not in ("", old_name), 60, "the keeper has a new name"
    )
    cluster.ledger.wait_for(50, 60)
    # The old name counts until the daemon has seen that the new one has all of its commits.
    cluster.wait_until(
        lambda: cluster.status()["coverage"]["host_loss"]["action"] == "failover", 60, "it is safe"
    )
    cluster.ledger.wait_for(150, 60)
    destroy_primary(cluster)
    assert_failover_loses_nothing(cluster)


def test_failover_is_blocked_if_the_keeper_had_no_time_to_refill_its_directory(lab):
    cluster = kept(lab)
    commit_without_standby(cluster, 1)
    lab.link_down(cluster.pg1)
    empty_keeper_directory(lab)
    destroy_primary(cluster)
    blocked = lab.monitor.wait_for_state("blocked", 60)["blocked"]
    assert "keeper" in blocked["why"]
    assert cluster.pg2.in_recovery
    assert {entry.node for entry in cluster.ledger.commits} == {"pg1"}


@pytest.mark.campaign
def test_keeper_has_every_commit_that_it_acknowledged_after_a_power_cut(lab):
    disk = KeeperDisk(lab, 200)
    cluster = kept(lab)
    commit_without_standby(cluster, 20)
    lab.link_down(lab.monitor)
    for name in {process.name for process in lab.monitor.processes()}:
        signal_all(lab.monitor, name, signal.SIGKILL)
    cluster.wait_until(lambda: not lab.monitor.processes(), 20, "nothing runs on failoverd's host")
    disk.lose_unflushed_writes()
    destroy_primary(cluster)
    lab.link_up(lab.monitor)
    cluster.restart()
    assert_failover_loses_nothing(cluster, 120)


@pytest.mark.campaign
def test_copy_from_the_keeper_continues_beyond_the_salvage_limit(lab):
    cluster = kept(lab, limits={"salvage": "15s"}, failover={"salvage_rate": "1MB"})
    commit_without_standby(cluster, 100)
    destroy_primary(cluster)
    assert_failover_loses_nothing(cluster, 240)
    assert "and the copy continues" in lab.monitor.failoverd("report", "--full").stdout


@pytest.mark.campaign
def test_keeper_sends_its_wal_uncompressed_if_zstd_fails(lab):
    cluster = kept(lab)
    cluster.pg2.run(["mount", "--bind", "/usr/bin/false", "/usr/bin/zstd"])
    commit_without_standby(cluster, 20)
    destroy_primary(cluster)
    assert_failover_loses_nothing(cluster)
