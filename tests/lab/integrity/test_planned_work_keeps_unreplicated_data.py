"""Planned work destroys nothing that PostgreSQL alone would keep, and a failover names its loss."""

import contextlib
import os
import signal
import threading

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.clusters.keeper import WITH_KEEPER, wait_for_receivers
from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(500)]

WITHOUT_SWITCH = ["--no-auto-recovery"]
"""The dead-man switch plays no part here, and a busy machine cannot arm it."""
UNLOGGED = "create unlogged table staging as select generate_series(1, 1000) as id"
COUNT = "select count(*) from staging"
TABLE = "public.staging (in postgres)"
SLOTS = "select slot_name from pg_replication_slots where slot_type = 'logical'"


def can_switch_over(cluster):
    cluster.wait_until(
        lambda: not cluster.status()["switchover_obstacles"], 90, "a switchover is possible"
    )


def has_loss(cluster):
    return any(p["subject"] == "data_loss" for p in cluster.status()["verdict"]["problems"])


def test_reboot_of_the_primary_keeps_the_rows_of_an_unlogged_table(lab):
    cluster = InstalledCluster.build(lab, keeper=True, setup_options=WITHOUT_SWITCH)
    pg1 = cluster.primary
    pg1.sql(UNLOGGED)  # No check has seen this table.

    cluster.reboot(pg1)
    cluster.wait_until_recovered()

    assert cluster.primary.sql(COUNT) == "1000"
    assert not has_loss(cluster)


def test_reboot_hands_over_although_the_files_of_empty_unlogged_tables_are_not_empty(lab):
    cluster = InstalledCluster.build(lab, keeper=True, setup_options=WITHOUT_SWITCH)
    pg1 = cluster.primary
    pg1.sql(f"{UNLOGGED}; delete from staging; create unlogged table unused (id serial)")

    cluster.reboot(pg1)
    cluster.wait_until_recovered()

    assert cluster.primary is not pg1
    assert not has_loss(cluster)


def delay_checkpoints(server, seconds):
    """Suspend the checkpointer for a while, which stands for a slow disk."""
    [checkpointer] = [p for p in server.processes() if "checkpointer" in p.command]
    os.kill(checkpointer.outer_pid, signal.SIGSTOP)

    def resume():
        with contextlib.suppress(ProcessLookupError):
            os.kill(checkpointer.outer_pid, signal.SIGCONT)

    timer = threading.Timer(seconds, resume)
    timer.start()
    return timer


def test_reboot_keeps_unlogged_rows_although_its_checkpoint_times_out(lab):
    settings = {"switchover": {"checkpoint": "3s"}}
    cluster = InstalledCluster.build(
        lab, keeper=True, setup_options=WITHOUT_SWITCH, settings=settings
    )
    pg1 = cluster.primary
    pg1.sql(UNLOGGED)
    delay_checkpoints(pg1, 25)

    cluster.reboot(pg1)
    cluster.wait_until_recovered()

    assert cluster.primary.sql(COUNT) == "1000"


def test_slow_stop_is_not_interrupted_for_a_failover_that_loses_unlogged_rows(lab):
    cluster = planned(lab, rate=20, detection={"recovery_limit": "8s"})
    pg1 = cluster.pg1
    can_switch_over(cluster)
    pg1.sql(UNLOGGED)  # No check has seen this table.
    delay = delay_checkpoints(pg1, 25)

    pg1.pg_ctl("stop", "-m", "fast", "-W")
    delay.join()

    assert cluster.failovers_begun() == 0
    lab.monitor.wait_until(lambda: not pg1.processes("postgres"), 60, "the shutdown has ended")
    pg1.start()
    assert pg1.sql(COUNT) == "1000"


def linger(server, seconds, first=""):
    """Start a session that delays a fast shutdown for this long, once it has run `first`."""
    statement = f"copy (select) to program 'trap \"\" TERM INT; sleep {seconds}'"
    script = 'psql -X -c "$1" -c "$2" >/dev/null 2>&1 &'
    server.run(["sh", "-c", script, "sh", first or "select", statement], user="postgres")


def test_switchover_keeps_rows_that_arrive_after_its_inspection_although_the_stop_is_slow(lab):
    cluster = planned(lab, rate=20)
    pg1 = cluster.pg1
    can_switch_over(cluster)
    pg1.sql("create unlogged table staging (id int)")
    load = """do $$ begin
      while pg_stat_file('failoverd.guard', true) is null loop perform pg_sleep(0.001); end loop;
      insert into staging select generate_series(1, 1000); end $$"""
    linger(pg1, 30, load)

    result = lab.monitor.failoverd("switchover", "--yes", check=False, timeout_s=150)

    assert (result.returncode, "--lose-slots" in result.stdout + result.stderr) == (1, True)
    pg1.wait_for_sql(COUNT, "1000", 60)


def test_restart_outlasts_a_shutdown_of_minutes_with_unlogged_rows(lab):
    cluster = planned(lab, rate=20)
    pg1 = cluster.pg1
    can_switch_over(cluster)
    pg1.sql(UNLOGGED)
    linger(pg1, 230)

    lab.monitor.failoverd("restart", "--yes", timeout_s=350)

    assert pg1.sql(COUNT) == "1000"


def test_drill_keeps_a_logical_slot_or_refuses(lab):
    servers = lab.pair(synchronous=False)
    for server in reversed(servers):
        server.configure({"wal_level": "logical"})
        server.pg_ctl_stop()
        server.start()
    servers[0].sql("select pg_create_logical_replication_slot('orders', 'pgoutput')")
    servers[1].wait_until_streaming()
    cluster = planned(lab, servers=servers, rate=20, **WITH_KEEPER)
    wait_for_receivers(cluster.pg1)

    lab.monitor.failoverd("drill", "--yes", check=False, timeout_s=200)
    wait_until_all_stream(cluster)

    assert cluster.server(cluster.status()["primary"]).sql(SLOTS) == "orders"


def test_commands_and_a_clean_stop_keep_unlogged_rows_until_their_loss_is_accepted(lab):
    cluster = planned(lab, rate=20)
    pg1, failoverd = cluster.pg1, lab.monitor.failoverd
    can_switch_over(cluster)
    pg1.sql(UNLOGGED)
    for command in (["switchover", "--dry-run"], ["switchover", "--yes"], ["drill", "--yes"]):
        refused = failoverd(*command, check=False)
        assert (refused.returncode, TABLE in refused.stdout + refused.stderr) == (1, True)
    assert cluster.failovers_begun() == 0

    assert "pg1 stays the primary" in failoverd("restart", "--yes", timeout_s=200).stdout
    assert pg1.sql(COUNT) == "1000"

    can_switch_over(cluster)
    pg1.pg_ctl_stop()
    cluster.wait_until(lambda: cluster.status()["blocked"], 60, "the failover is blocked")
    status = failoverd("status", check=False).stdout
    assert "failoverd unfence pg1" in status
    assert "failoverd failover" in status
    failoverd("unfence", "pg1", "--yes", timeout_s=120)
    assert pg1.sql(COUNT) == "1000"

    can_switch_over(cluster)
    output = failoverd("switchover", "--yes", "--lose-slots", timeout_s=120).stdout
    assert TABLE in output.partition("About to stop")[0]
    assert cluster.pg2.sql(COUNT) == "0"
    report = failoverd("report", "--full").stdout
    assert f"{TABLE} is empty on pg2" in report
    assert "succeeded" not in report.splitlines()[0]
    assert "no data" not in (output + report.partition("## Every step")[0]).lower()
    assert has_loss(cluster)
    failoverd("ack")
    assert not has_loss(cluster)

    can_switch_over(cluster)
    cluster.pg2.sql("insert into staging values (1); delete from staging")
    assert "no data" in failoverd("switchover", "--yes", timeout_s=120).stdout.lower()
    assert not has_loss(cluster)


@pytest.mark.parametrize("wal_keep_size", ["32MB", "1GB"])
def test_clean_stop_leaves_no_gap_in_an_archive_that_is_failing(lab, wal_keep_size):
    pg1, pg2 = servers = lab.pair(synchronous=False)
    command = "test -e /tmp/archive/up && cp %p /tmp/archive/%f"
    for server in reversed(servers):
        server.run(["mkdir", "-m", "777", "/tmp/archive"])
        server.configure(
            {"archive_mode": "on", "archive_command": command, "wal_keep_size": "32MB"}
        )
        server.pg_ctl_stop()
        server.start()
    pg2.wait_until_streaming()
    cluster = planned(lab, servers=servers, rate=20)
    can_switch_over(cluster)
    first = pg1.sql("select pg_walfile_name(pg_current_wal_lsn())")
    for _ in range(6):
        pg1.sql("select pg_logical_emit_message(true, 'load', ''); select pg_switch_wal()")
    end = pg1.sql("checkpoint; select pg_current_wal_lsn()").split()[-1]
    pg2.wait_for_sql(f"select pg_last_wal_replay_lsn() >= '{end}'", "t")
    pg2.sql("checkpoint")
    assert not (pg2.data / "pg_wal" / first).exists()
    pg2.configure({"wal_keep_size": wal_keep_size})  # It cannot keep WAL that it no longer has.
    pg2.sql("select pg_reload_conf()")
    lab.monitor.failoverd("check", check=False, timeout_s=100)

    pg1.pg_ctl_stop()

    cluster.wait_until(lambda: cluster.status()["blocked"], 60, "the failover is blocked")
    assert "WAL that a backup still needs" in lab.monitor.failoverd("status", check=False).stdout
    pg1.run(["touch", "/tmp/archive/up"])
    lab.monitor.failoverd("unfence", "pg1", "--yes", timeout_s=120)
    pg1.wait_for_sql(f"select '{first}' in (select pg_ls_dir('/tmp/archive'))", "t", 90)
    assert pg2.in_recovery


def test_table_that_was_last_seen_empty_is_only_a_possible_loss_of_a_lost_host(lab):
    cluster = planned(lab, rate=20, **WITH_KEEPER)
    wait_for_receivers(cluster.pg1)
    cluster.pg1.sql("create unlogged table staging (id int)")
    lab.monitor.failoverd("check", check=False, timeout_s=100)

    for host in (lab.monitor, cluster.pg2, lab.app):
        lab.part(cluster.pg1, host)

    cluster.wait_until(
        lambda: TABLE in lab.monitor.failoverd("report", check=False).stdout, 90, "it is named"
    )
    report = lab.monitor.failoverd("report").stdout
    assert "completed with possible data loss" in report
    assert "If it had rows" in report


def test_failover_names_a_table_that_no_check_has_seen(lab):
    cluster = planned(lab, rate=20)
    can_switch_over(cluster)
    cluster.pg1.sql(f"{UNLOGGED}; create unlogged table unused (id int)")

    cluster.pg1.pg_ctl_stop("immediate")

    cluster.wait_until(
        lambda: TABLE in lab.monitor.failoverd("report", check=False).stdout, 90, "it is named"
    )
    assert "unused" not in lab.monitor.failoverd("report").stdout
    cluster.wait_until(lambda: has_loss(cluster), 30, "the verdict is degraded")
