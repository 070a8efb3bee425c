"""A consumer misses no committed change, or it fails visibly and failoverd said so."""

import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.lab.harness.clusters.logical_consumers import CONFIRM, LOGICAL_SLOTS, SLOTS, feeding
from tests.lab.harness.clusters.with_rejoin import wait_until_all_stream
from tests.lab.harness.faults.standby_lag import hold_back
from tests.lab.harness.hosts.majors import OF_THE_LAB
from tests.lab.harness.hosts.systemd_host import UNIT, SystemdHost

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(400)]

BEST = {13: "crash", 16: "crash", 18: "host_loss"}
"""For each version, the worst event that a slot can survive."""
BACKLOG = (
    "alter table overlap add column later int",
    "vacuum full pg_class",
    "alter table overlap drop column later",
    "vacuum",
    *("select pg_switch_wal()", "checkpoint") * 3,
)


def assert_reported_as_kept(f):
    report = f.report()
    assert all(f"Slot {slot} continues on {f.primary.name}" in report for slot in SLOTS), report


def switch_over(f, major):
    f.wait_until_slots_survive(BEST.get(major, "crash"))
    f.cluster.wait_until(
        lambda: not f.cluster.status()["switchover_obstacles"], 60, "a switchover is possible"
    )
    f.cluster.monitor.failoverd("switchover", "--yes", timeout_s=180)
    assert_reported_as_kept(f)
    wait_until_all_stream(f.cluster)
    f.cluster.assert_outage_was_reported()


def lose_host(f):
    f.cut_power()
    f.confirm_lost_host()


def assert_consumers_fail_visibly(f):
    assert all(f"Slot {slot} is lost" in f.report() for slot in SLOTS)
    f.cluster.pg2.wait_for_sql(LOGICAL_SLOTS, "0")
    f.cluster.wait_until(
        lambda: '"feed" does not exist' in f.feed_errors(), 60, "pg_recvlogical fails"
    )
    error = '"warehouse" does not exist'
    f.cluster.wait_until(lambda: error in f.reader.server_log_text, 60, "the subscriber fails")


@pytest.mark.parametrize("major", BEST)
def test_switchover_and_back_and_crash_miss_no_change(lab, major):
    f = feeding(lab, major)
    switch_over(f, major)
    switch_over(f, major)
    f.wait_until_slots_survive(BEST[major])
    f.cluster.pg1.kill9_all()
    f.wait_until_replaced(f.cluster.pg1)
    assert_reported_as_kept(f)
    f.assert_nothing_missed()


@pytest.mark.parametrize("major", [16, 18])
def test_offline_consumer_gets_a_backlog_with_catalog_changes(lab, major):
    f = feeding(lab, major)
    f.wait_until_slots_survive(BEST[major])
    f.switch_consumers(on=False)
    for statement in BACKLOG:
        f.cluster.pg1.sql(statement)
        f.cluster.pg2.sql("checkpoint")
    f.reader.sql("alter table overlap add column later int")
    f.cluster.pg1.kill9_all()
    f.wait_until_replaced(f.cluster.pg1)
    assert_reported_as_kept(f)
    f.switch_consumers(on=True)
    f.assert_nothing_missed()


def test_unusable_slots_are_named_beforehand_and_in_the_report(lab):
    f = feeding(lab, 18)
    f.wait_until_slots_survive("host_loss")
    create = "select pg_create_logical_replication_slot('{}', 'pgoutput', failover => false)"
    f.cluster.pg1.sql(create.format("stale"))
    timeout = "alter system set idle_replication_slot_timeout = {}; select pg_reload_conf()"
    f.cluster.pg1.sql(timeout.format(3))
    status = "checkpoint; select wal_status from pg_replication_slots where slot_name = 'stale'"
    f.cluster.pg1.wait_for_sql(status, "lost", 60)
    f.cluster.pg1.sql(timeout.format(0))
    f.cluster.pg1.sql(create.format("plain"))
    f.cluster.pg1.sql(create.format("idle"))
    f.switch("pgbench", on=False)
    f.cluster.pg1.sql("select pg_switch_wal()")

    def slot(name):
        return f.cluster.status()["logical_slots"].get(name, {"sentence": "", "fixes": []})

    # The standby has moved past this slot by the time that the printed fix makes it eligible.
    fix = f.cluster.wait_until(lambda: slot("idle")["fixes"], 30, "status has a fix")[0]
    f.cluster.ledger.wait_for(200, 60)
    f.cluster.pg1.sql("checkpoint")
    f.cluster.pg2.sql("checkpoint")
    f.cluster.pg1.run(
        ["sh", "-c", f"PATH={f.cluster.pg1.bin_dir} PGHOST=/run/postgresql; export PGHOST; {fix}"],
        user="postgres",
    )
    f.cluster.wait_until(
        lambda: "temporary" in slot("idle")["sentence"], 90, "the copy is temporary"
    )
    check = lab.monitor.failoverd("check", check=False).stdout
    assert "not a failover slot" in check
    assert "temporary" in check
    assert "invalidated" in check
    f.cluster.pg1.kill9_all()
    f.wait_until_replaced(f.cluster.pg1)
    assert all(f"Slot {name} is lost" in f.report() for name in ("plain", "idle", "stale"))
    assert_reported_as_kept(f)
    f.assert_nothing_missed()


def test_consumer_does_not_get_ahead_of_a_standby_that_was_cut_off(lab):
    f = feeding(lab, 18, dead_man=False)
    f.wait_until_slots_survive("host_loss")
    lab.network.part(f.cluster.pg1, f.cluster.pg2)
    f.cluster.ledger.wait_for(200, 20)
    lose_host(f)
    assert_reported_as_kept(f)
    f.assert_nothing_missed(may_lose_commits=True)


def test_operators_name_in_synchronized_standby_slots_follows_the_primary(lab):
    f = feeding(lab, 18)
    pg1, pg2, setting = f.cluster.pg1, f.cluster.pg2, "show synchronized_standby_slots"
    f.wait_until_slots_survive("host_loss")
    pg1.sql("select pg_create_physical_replication_slot('backup', true)")
    pg1.sql("alter system set synchronized_standby_slots = 'backup'")
    pg1.sql("select pg_reload_conf()")
    pg1.wait_for_sql(setting, "backup,pg2", 60)

    pg1.kill9_all()
    f.wait_until_replaced(pg1)

    pg2.wait_for_sql(setting, "backup,pg1", 120)
    pg2.sql("select pg_drop_replication_slot('backup')")
    pg2.wait_for_sql(setting, "pg1", 60)
    f.assert_nothing_missed()


def test_slot_with_a_gap_serves_nothing_while_the_daemon_is_down(lab):
    f = feeding(lab, 17, dead_man=False)
    pg2, decoded = (
        f.cluster.pg2,
        "select count(*) from pg_stat_replication where state <> 'startup'",
    )
    f.wait_until_slots_survive("host_loss")
    lab.network.part(f.cluster.pg1, pg2)
    f.cluster.pg1.sql("insert into overlap values (-2)")
    f.reader.wait_for_sql("select count(*) from overlap where id = -2", "1", 60)
    assert "no longer wait for pg2" in f.cluster.daemon.log_text
    # The promotion waits for this command, so the daemon is killed before it can drop the slots.
    pg2.configure({"recovery_end_command": "touch /tmp/promoting; sleep 3"})
    pg2.reload()
    f.cut_power()
    with ThreadPoolExecutor() as pool:
        pool.submit(lab.monitor.failoverd, *CONFIRM, check=False)
        is_promoting = ["test", "-e", "/tmp/promoting"]
        f.cluster.wait_until(
            lambda: not pg2.run(is_promoting, check=False).returncode, 90, "pg2 is promoted"
        )
        f.cluster.daemon.kill()
    pg2.wait_for_sql(decoded, "2", 60)
    pg2.sql("select pg_switch_wal(); insert into overlap values (-3)")
    pg2.sql("select pg_switch_wal(); insert into overlap values (-4)")
    waiting = "select count(*) from pg_stat_activity where wait_event ~ 'StandbyConfirmation'"
    pg2.wait_for_sql(waiting, "2", 30)
    assert f.reader.sql("select count(*) from overlap where id < -2") == "0"
    f.cluster.restart()
    f.confirm_lost_host()
    assert_consumers_fail_visibly(f)
    pg2.wait_for_sql("show synchronized_standby_slots", "")
    pg2.wait_for_sql("select count(*) from pg_replication_slots where slot_name ~ 'hold'", "0")


def test_switchover_and_restart_that_would_lose_a_slot_need_the_option(lab):
    f = feeding(lab, 18)
    f.cluster.pg1.sql("select pg_create_logical_replication_slot('plain', 'pgoutput')")
    f.cluster.wait_until(
        lambda: f.survives() == {"nothing", "host_loss"}, 120, "the other slots are ready"
    )
    for command in ("switchover", "drill"):
        refused = lab.monitor.failoverd(command, "--yes", check=False)
        assert refused.returncode
        assert "--lose-slots" in refused.stdout + refused.stderr
    assert "pg1 stays the primary" in lab.monitor.failoverd("restart", "--dry-run").stdout
    lab.monitor.failoverd("restart", "--yes", "--lose-slots", timeout_s=200)
    assert f.primary is f.cluster.pg2
    assert "Slot plain is lost" in f.report()
    f.assert_nothing_missed()


def test_hung_primary_with_lagging_standbys_keeps_its_slots(lab):
    f = feeding(lab, 16, nodes=3)
    f.wait_until_slots_survive("crash")
    hold_back(*lab.servers)
    f.cluster.ledger.wait_for(100, 30)
    f.cluster.pg1.sigstop_all()
    f.wait_until_replaced(f.cluster.pg1)
    assert_reported_as_kept(f)
    f.assert_nothing_missed()


def test_lost_host_is_reported_as_not_covered(lab):
    f = feeding(lab, 13, dead_man=False)
    f.wait_until_slots_survive("crash")
    assert "but not the loss of pg1's host" in lab.monitor.failoverd("status", check=False).stdout
    lose_host(f)
    assert_consumers_fail_visibly(f)


@pytest.mark.systemd
def test_slots_are_kept_under_a_unit_that_restarts_the_server(lab):
    f = feeding(lab, OF_THE_LAB, kind=SystemdHost, postgres={"service": UNIT})
    switch_over(f, OF_THE_LAB)
    f.wait_until_slots_survive("crash")
    f.cluster.pg2.sigstop_all()
    f.wait_until_replaced(f.cluster.pg2)
    assert_reported_as_kept(f)
    assert f.cluster.pg1.show("ActiveState") == "active"
    f.assert_nothing_missed()


STEPS = {
    "begun": lambda f: "Restarting pg2 with" in f.cluster.daemon.log_text,
    "receiving": lambda f: (f.cluster.pg2.data / "pg_wal/failoverd.slots").exists(),
    "stopped": lambda f: not (f.cluster.pg2.data / "postmaster.pid").exists(),
    "installed": lambda f: (f.cluster.pg2.data / "pg_replslot/feed").exists(),
    "fencing_again": lambda f: "is still stopped" in f.cluster.daemon.log_text,
    "promoting": lambda f: "Promoting pg2" in f.cluster.daemon.log_text,
}


@pytest.mark.parametrize(("step", "major"), list(zip(STEPS, itertools.cycle((13, 16)))))
def test_daemon_killed_during_the_copy_keeps_the_slots(lab, major, step):
    f = feeding(lab, major)
    f.wait_until_slots_survive("crash")
    f.cluster.pg1.sql("select pg_switch_wal()")
    f.cluster.pg1.kill9_all()
    lab.monitor.wait_until(lambda: STEPS[step](f), 60, step, interval_s=0.002)
    f.cluster.daemon.kill()
    f.cluster.restart()
    f.wait_until_replaced(f.cluster.pg1)
    assert_reported_as_kept(f)
    f.assert_nothing_missed()
