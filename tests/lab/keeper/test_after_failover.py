"""The successor of a lost primary writes without limit, and gets a standby again."""

import time

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.clusters.keeper import WAITING_COMMITS, keeper_name

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(400)]

SMALL = {"keeper": {"max_size": "64MB"}}


def lose_primary(cluster):
    old, (new,) = cluster.primary, cluster.standbys
    cluster.power_off(old)
    cluster.wait_until(
        lambda: cluster.primary is new, 60, "the application writes to the new primary"
    )
    return old, new


def write_twice_max_size(cluster) -> None:
    for _ in range(8):
        cluster.primary.sql("select pg_switch_wal()")
        cluster.wait_for_writes(10)


def test_successor_outlasts_the_keepers_size_and_the_slot_and_the_old_primary_returns(lab):
    cluster = InstalledCluster.build(lab, keeper=True, settings=SMALL)
    old, new = lose_primary(cluster)
    name, slot = keeper_name(new), "select wal_status from pg_replication_slots"
    write_twice_max_size(cluster)
    new.wait_for_sql(f"{slot} where slot_name = 'pg1'", "reserved")
    assert new.sql("show max_slot_wal_keep_size") != "-1"

    new.sql("alter system set max_slot_wal_keep_size = '65MB'")
    new.sql("alter system set wal_keep_size = 0; select pg_reload_conf()")
    write_twice_max_size(cluster)
    new.sql("checkpoint")
    assert new.sql(f"{slot} where slot_name = 'pg1'") == "lost"
    cluster.wait_for_writes(10)
    assert keeper_name(new) == name

    cluster.power_on(old)
    cluster.wait_until_protected()
    lose_primary(cluster)
    cluster.assert_nothing_lost()


def test_status_names_the_command_that_adds_a_second_copy(lab):
    cluster = InstalledCluster.build(lab, keeper=True, settings=SMALL)
    lose_primary(cluster)
    write_twice_max_size(cluster)
    status = cluster.monitor.failoverd_output("status")
    assert "one usable copy of the data, on pg2. To add another: failoverd add HOST" in status
    assert "no space" not in status

    cluster.monitor.failoverd(
        "add", cluster.boot_empty_host(), "--name", "pg3", "--yes", timeout_s=200
    )
    cluster.wait_until(
        lambda: cluster.status()["coverage"]["host_loss"]["node"] == "pg3", 60, "pg3 is ready"
    )
    assert "usable copy" not in cluster.monitor.failoverd_output("status")


def test_old_primary_with_waiting_commits_rejoins_at_once_and_its_wal_is_saved(lab):
    cluster = InstalledCluster.build(lab, keeper=True)
    old = cluster.primary
    old.run(["sh", "-c", "kill -STOP $0", old.sql("select pid from pg_stat_replication")])
    session = old.spawn(["psql", "-Xc", "create table unacknowledged ()"], user="postgres")
    old.wait_for_sql(f"{WAITING_COMMITS} and query ~ '^create table'", "t")
    lose_primary(cluster)
    session.communicate()
    cluster.power_on(old)
    booted_at = time.monotonic()
    cluster.wait_until_recovered()
    assert time.monotonic() - booted_at < 50
    assert list(old.data.with_suffix(".failoverd").glob("wal-*/00000001*"))
    assert any(
        "that pg2 lacks" in r["event"] and "(the last at" in r["event"]
        for r in cluster.log_records()
    )
    cluster.assert_nothing_lost()
