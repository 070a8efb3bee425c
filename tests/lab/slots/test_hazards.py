"""Keeping a slot harms no failover, and is not promised where the standby cannot do it."""

import pytest

from tests.lab.harness.clusters.logical_consumers import SLOTS, feeding
from tests.lab.harness.clusters.with_rejoin import wait_until_all_stream
from tests.lab.harness.hosts.majors import OF_THE_LAB
from tests.lab.harness.hosts.server import DATA_DIR, HOME, REPLICATION_PASSWORD, REPLICATION_ROLE
from tests.lab.harness.operators.rebuild import mount_disk, shell

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(400)]

WAL_DISK = "/run/wal"


def with_backlog(lab, major, *, free_megabytes):
    """Start a cluster whose consumers are 240 MB behind, and whose standby has little room."""
    f = feeding(lab, major)
    pg1, pg2 = f.cluster.pg1, f.cluster.pg2
    pg2.configure({"min_wal_size": "32MB", "wal_recycle": "off"})
    pg2.pg_ctl_stop()
    mount_disk(pg2, WAL_DISK, 1000)
    shell(pg2, f"mv {DATA_DIR}/pg_wal {WAL_DISK}; ln -s {WAL_DISK}/pg_wal {DATA_DIR}/pg_wal")
    pg2.start()
    f.wait_until_slots_survive("host_loss" if major >= 17 else "crash")
    f.switch_consumers(on=False)
    pg1.sql("select txid_current(); select pg_switch_wal();" * 15 + "checkpoint")
    end = pg1.sql("select pg_current_wal_flush_lsn()")
    pg2.wait_for_sql(f"select pg_last_wal_replay_lsn() >= '{end}'", "t", 60)
    pg2.sql("checkpoint")
    size = int(shell(pg2, f"du -sm {WAL_DISK}", user="root").split()[0]) + free_megabytes
    shell(pg2, f"mount -o remount,size={size}m {WAL_DISK}", user="root")
    return f


def test_limit_on_retained_wal_spares_the_backlog_of_a_kept_slot(lab):
    f = with_backlog(lab, 18, free_megabytes=200)
    f.cluster.pg1.kill9_all()
    f.wait_until_replaced(f.cluster.pg1)
    assert all(f"Slot {slot} continues" in f.report() for slot in SLOTS)
    f.cluster.pg2.wait_for_sql("select current_setting('max_slot_wal_keep_size') <> '-1'", "t")
    f.cluster.pg2.sql("checkpoint")
    assert (
        f.cluster.pg2.sql("select slot_name from pg_replication_slots where wal_status = 'lost'")
        == ""
    )
    f.switch_consumers(on=True)
    f.assert_nothing_missed()


def test_backlog_does_not_take_most_of_the_room_on_the_standby(lab):
    f = with_backlog(lab, OF_THE_LAB, free_megabytes=600)
    f.cluster.pg1.kill9_all()
    f.wait_until_replaced(f.cluster.pg1)
    assert "Slot feed is lost: the standby has no room" in f.report()


def test_standby_that_is_out_of_connections_is_promoted_without_a_restart(lab):
    f = feeding(lab, OF_THE_LAB)
    pg2 = f.cluster.pg2
    pg2.configure({"superuser_reserved_connections": "90"})
    pg2.pg_ctl_stop()
    pg2.start()
    wait_until_all_stream(f.cluster)
    f.wait_until_slots_survive("crash")
    psql = f"{pg2.bin_dir}/psql -h {pg2.address} -U {REPLICATION_ROLE} postgres"
    client = f"exec >/dev/null 2>&1; while :; do {psql} -c 'select pg_sleep(999)'; sleep 0.5; done"
    for _ in range(14):
        f.reader.run(["setsid", "-f", "sh", "-c", client], env={"PGPASSWORD": REPLICATION_PASSWORD})
    f.cluster.wait_until(
        lambda: "slots are reserved" in pg2.server_log_text, 30, "pg2 refuses clients"
    )
    f.cluster.pg1.kill9_all()
    f.cluster.wait_until(
        lambda: f.cluster.status()["primary"] == "pg2", 90, "pg2 is the primary, although busy"
    )
    assert "Slot feed is lost: the standby has no free connection" in f.cluster.daemon.log_text


def test_missing_plugin_is_known_beforehand(lab):
    f = feeding(lab, OF_THE_LAB)
    folder = f.cluster.pg1.sql("select setting from pg_config where name = 'PKGLIBDIR'")
    install = f"cp {folder}/test_decoding.so {HOME}/mine.so"
    shell(f.cluster.pg1, install)
    for server in lab.servers:
        server.configure({"dynamic_library_path": f"$libdir:{HOME}"})
        server.reload()
    f.cluster.pg1.wait_for_sql("show dynamic_library_path", f"$libdir:{HOME}")
    f.cluster.pg1.sql("select pg_create_logical_replication_slot('own', 'mine')")
    lab.monitor.failoverd("check", check=False)
    f.cluster.wait_until(lambda: f.survives() == {"nothing", "crash"}, 30, "status knows")
    refused = lab.monitor.failoverd("switchover", "--yes", check=False)
    assert "own (the standby lacks its output plugin)" in refused.stdout + refused.stderr
    assert not f.cluster.status()["last_incident"]
    shell(f.cluster.pg2, install)
    lab.monitor.failoverd("check", check=False)
    f.wait_until_slots_survive("crash")


def test_offline_consumer_gets_a_backlog_that_spans_three_timelines(lab):
    f = feeding(lab, OF_THE_LAB)
    f.wait_until_slots_survive("crash")
    f.switch_consumers(on=False)
    f.cluster.pg1.sql("select pg_switch_wal()")
    f.cluster.pg1.kill9_all()
    f.wait_until_replaced(f.cluster.pg1)
    wait_until_all_stream(f.cluster)
    f.cluster.pg2.sql("select pg_switch_wal(); checkpoint; select pg_switch_wal(); checkpoint")
    f.cluster.wait_until(
        lambda: not f.cluster.status()["switchover_obstacles"], 60, "a switchover is possible"
    )
    lab.monitor.failoverd("switchover", "--yes", timeout_s=180)
    assert f.primary is f.cluster.pg1
    f.switch_consumers(on=True)
    f.assert_nothing_missed()
