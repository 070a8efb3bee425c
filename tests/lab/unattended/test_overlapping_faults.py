"""Overlapping faults from the storms, each played once with exact timing."""

import time

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.operators.safeguards import is_armed, remove_daemon

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(500)]


def test_successor_that_is_lost_as_the_old_primary_comes_back_is_replaced(lab):
    cluster = InstalledCluster.build(lab)
    old, (new,) = cluster.primary, cluster.standbys
    cluster.kill_postmasters(old)
    cluster.wait_until(lambda: cluster.primary is new, RECOVERY_S, "the standby has taken over")
    cluster.wait_until(
        lambda: old.postmaster, RECOVERY_S, "the old primary is starting as a standby"
    )
    started_at = time.time()
    markers = "select count(*) from pg_replication_slots where slot_name ~ '^failoverd_armed_'"
    old.wait_for_sql(markers, "1", 30)
    cluster.wait_until(lambda: is_armed(cluster), RECOVERY_S, "the successor's switch is armed")
    print(f"armed after {time.time() - started_at:.1f} s")  # noqa: T201
    cluster.power_off(new)
    cluster.wait_until(lambda: cluster.primary is old, 30, "the old primary has taken over again")
    cluster.power_on(new)
    cluster.wait_for_writes()
    cluster.assert_never_two_primaries()


def test_primary_that_reboots_while_the_daemon_is_stopped_starts_without_its_standby(lab):
    cluster = InstalledCluster.build(lab)
    primary, (standby,) = cluster.primary, cluster.standbys
    cluster.isolate(standby)
    remove_daemon(cluster, "daemon_stopped")
    cluster.power_off(primary)
    cluster.monitor.systemctl("start", "failoverd")
    cluster.power_on(primary)
    booted_at = time.time()
    cluster.wait_for_writes(20)
    print(f"writes after {time.time() - booted_at:.1f} s")  # noqa: T201
    assert cluster.status()["primary"] == primary.name
    cluster.heal()
    assert cluster.promotions() == []
    cluster.assert_nothing_lost()


def test_primary_waits_for_its_standby_if_the_monitor_lost_power_too(lab):
    cluster = InstalledCluster.build(lab)
    primary, (standby,) = cluster.primary, cluster.standbys
    cluster.isolate(standby)
    cluster.power_off(primary, cluster.monitor)
    cluster.power_on(primary, cluster.monitor)
    cluster.assert_holds(lambda: primary.postmaster is None, 20, "the primary stays down")
    cluster.heal()
    cluster.wait_for_writes(20)
    cluster.assert_nothing_lost()


def test_crash_long_after_the_monitor_was_lost_is_not_left_to_the_daemon(lab):
    cluster = InstalledCluster.build(lab)
    primary = cluster.primary
    remove_daemon(cluster, "monitor_off")
    cluster.assert_holds(lambda: primary.postmaster, 4, "the standby keeps the primary running")
    cluster.kill_postmasters(primary)
    cluster.wait_until(lambda: primary.postmaster, 4.5, "the primary is starting")
    cluster.wait_until_recovered(30)
    cluster.assert_nothing_lost()
