"""A node that returns to an obstacle does no harm, and comes back once the obstacle is gone."""

import pytest

from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.faults.standby_lag import hold_back
from tests.lab.harness.hosts.server import DATA_DIR, HOME
from tests.lab.harness.operators.rebuild import (
    assert_has_all_rows,
    base_backups,
    mount_disk,
    rebuild,
    reconfigure,
    shell,
    wait_for_progress,
)

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(400)]

SPACE = f"{HOME}/space"


def remove_wal_of_stopped_standby(cluster):
    cluster.pg2.sql("alter system set primary_slot_name = ''")
    cluster.pg2.pg_ctl_stop()
    cluster.pg1.sql("select pg_drop_replication_slot(slot_name) from pg_replication_slots")
    cluster.pg1.sql("alter system set wal_keep_size = 0")
    cluster.pg1.reload()
    for _ in range(4):
        cluster.pg1.sql(
            "select pg_logical_emit_message(true, 'x', 'y'), pg_switch_wal(); checkpoint"
        )


def wait_for_log(cluster, words, timeout_s=90):
    cluster.wait_until(
        lambda: words in cluster.daemon.log_text, timeout_s, f"the log says {words!r}"
    )


def test_delayed_standby_whose_wal_is_gone_is_rebuilt_and_stays_delayed(lab):
    cluster = planned(lab, rate=5)
    cluster.pg2.sql("alter system set recovery_min_apply_delay = '5s'")
    remove_wal_of_stopped_standby(cluster)
    cluster.pg2.start()
    wait_for_log(cluster, "started from a new base backup")
    wait_until_all_stream(cluster)
    assert cluster.pg2.sql("show recovery_min_apply_delay") == "5s"


def test_automatic_rebuild_is_cancelled_and_waits_for_the_end_of_maintenance(lab):
    cluster = planned(lab, rate=5, rebuild={"max_rate": "100kB"}, rejoin_delay="8s")
    remove_wal_of_stopped_standby(cluster)
    cluster.pg2.start()
    wait_for_progress(cluster, "pg2")
    cancelled = rebuild(cluster, "pg2", "--cancel")
    assert cancelled.returncode == 0, cancelled.stdout + cancelled.stderr
    lab.monitor.failoverd("maintenance", "on", "pg2")
    assert not base_backups(cluster.pg2)
    reconfigure(cluster)
    lab.monitor.failoverd("maintenance", "off", "pg2")
    wait_until_all_stream(cluster)


def test_slot_of_a_copy_that_finds_no_room_cannot_fill_the_disk_of_the_primary(lab):
    cluster = planned(lab, rate=5)
    remove_wal_of_stopped_standby(cluster)
    disk = DATA_DIR.rpartition("/")[0]
    shell(cluster.pg2, f"cp -a {disk} /tmp/moved", user="root")
    mount_disk(
        cluster.pg2, disk, int(shell(cluster.pg2, "du -sm /tmp/moved", user="root").split()[0]) + 40
    )
    shell(cluster.pg2, f"cp -a /tmp/moved/. {disk}", user="root")
    cluster.pg2.start()
    wait_for_log(cluster, "a full copy needs")
    assert cluster.pg1.sql("select active, safe_wal_size > 0 from pg_replication_slots") == "f|t"


@pytest.mark.parametrize("volume", [SPACE, f"{DATA_DIR}/pg_wal"], ids=["tablespace", "wal"])
def test_old_primary_waits_for_a_volume_that_is_not_mounted(lab, volume):
    failover = {"salvage": False, "max_data_loss": "1GB"}
    cluster = planned(lab, rate=5, failover=failover, rejoin="manual")
    for host in (cluster.pg1, cluster.pg2):
        shell(host, f"mkdir {SPACE}")
    cluster.pg1.sql(f"create tablespace space location '{SPACE}'")
    cluster.pg1.sql("create table spaced tablespace space as select generate_series(1, 1000) n")
    cluster.pg1.sql("checkpoint")
    cluster.pg2.wait_for_sql("select to_regclass('spaced')", "spaced")
    hold_back(cluster.pg1, cluster.pg2)
    cluster.pg1.sql("insert into spaced values (0)")
    cluster.pg1.kill9_all()
    cluster.wait_until_failed_over(60)
    mount_disk(
        cluster.pg1, volume, 200
    )  # An empty file system hides the data as a missing mount does.
    reconfigure(cluster, failover=failover)

    wait_for_log(cluster, "Is its file system mounted?", 40)
    assert "failoverd rebuild pg1" in cluster.daemon.log_text
    assert shell(cluster.pg1, f"ls {volume}") == "lost+found"
    shell(cluster.pg1, f"umount {volume}", user="root")
    wait_until_all_stream(cluster, 120)
    assert "it started from a new base backup" in cluster.daemon.log_text
    assert_has_all_rows(cluster.pg1, cluster.pg2, "spaced")
