"""Watching a slow or stalled primary does not make it worse (rule 35)."""

import contextlib
import os
import re
import signal
import time

import pytest

from tests.lab.harness.clients.pgbench import start_pgbench, wait_for_pgbench
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.server import APPLICATION_PASSWORD, APPLICATION_ROLE
from tests.lab.harness.operators.safeguards import is_armed, suspended

pytestmark = [pytest.mark.lab, pytest.mark.timeout(900)]

MOST_EXTRA_SESSIONS = 5
OURS = re.compile(r"postgres: (\S+ )?(failoverd\w*|replicator|postgres) \S+ \S+[])]")
OPEN_TRANSACTION = ["begin", "select count(*) from pg_tables", "select pg_sleep(900)"]


def our_sessions(server):
    """Return the titles of the sessions and logins that are not an application's."""
    return [p.command.strip() for p in server.processes("postgres") if OURS.match(p.command)]


def in_background(server, statements):
    options = [word for statement in statements for word in ("-c", statement)]
    return server.spawn([f"{server.bin_dir}/psql", "-X", *options], user="postgres")


def lock_catalog(server, vacuum=("psql", "-X", "-c", "vacuum full pg_class")):
    """Let a VACUUM FULL wait for an open transaction. That takes two sessions."""
    in_background(server, OPEN_TRANSACTION)
    server.wait_for_sql("select count(*) from pg_stat_activity where wait_event = 'PgSleep'", "1")
    server.spawn([f"{server.bin_dir}/{vacuum[0]}", *vacuum[1:]], user="postgres")


def keep_logging_in(cluster, server, seconds, most_sessions):
    """Fail if a login to the database shop fails, or if too many sessions are failoverd's."""
    shop = f"host={server.address} user={APPLICATION_ROLE} dbname=shop connect_timeout=30"
    command = [f"{server.bin_dir}/psql", "-X", shop, "-c", "select"]
    until = time.monotonic() + seconds
    while time.monotonic() < until:
        cluster.lab.app.run(command, env={"PGPASSWORD": APPLICATION_PASSWORD}, timeout_s=60)
        assert len(sessions := our_sessions(server)) <= most_sessions, sessions
        time.sleep(2)


def healthy_sessions(server):
    return min(len(our_sessions(server)) for _ in range(5))


def follow_first_step(cluster, text):
    def step():
        steps = cluster.status()["next_steps"]
        return steps and text in steps[0]["detail"].lower() and steps[0]

    first = cluster.wait_until(step, 60, "status names the statement")
    assert "pg_sleep" in first["detail"]
    cluster.server(first["run_on"]).run(["sh", "-c", first["command"]])
    cluster.wait_until(lambda: cluster.status()["diagnosis"] == "healthy", 60, "logins work")


def with_shop(lab):
    lab.servers[0].sql(f"create database shop owner {APPLICATION_ROLE}")


@pytest.mark.parametrize(
    ("vacuum", "seconds"),
    [
        pytest.param(("vacuumdb", "--full", "postgres"), 12, id="vacuumdb"),
        pytest.param(
            ("psql", "-X", "-c", "vacuum full pg_class"), 75, id="long", marks=pytest.mark.campaign
        ),
    ],
)
@pytest.mark.campaign
def test_locked_catalog_leaves_connections_for_applications_and_is_named(lab, vacuum, seconds):
    cluster = QuickCluster.build(lab, synchronous=False, rate=20, prepare=with_shop)
    most_sessions = healthy_sessions(cluster.pg1) + MOST_EXTRA_SESSIONS + 2
    lock_catalog(cluster.pg1, vacuum)
    keep_logging_in(cluster, cluster.pg1, seconds, most_sessions)
    follow_first_step(cluster, "vacuum")
    assert cluster.failovers_begun() == 0


@pytest.mark.campaign
@pytest.mark.parametrize("has_session", [True, False], ids=["session", "restarted daemon"])
def test_lock_on_pg_authid_fails_over_no_primary_that_commits(lab, has_session):
    cluster = QuickCluster.build(lab, synchronous=False, rate=20)
    pg1, pg2 = cluster.servers
    pg2.sql("alter system set primary_conninfo = ''")
    pg2.reload()
    most_sessions = healthy_sessions(pg1) + MOST_EXTRA_SESSIONS + 1
    in_background(pg1, ["begin", "lock pg_authid", "select pg_sleep(40)"])
    if not has_session:
        cluster.restart()
    cluster.wait_until(lambda: cluster.status()["diagnosis"] == "busy", 20, "the lock is noticed")
    until = time.monotonic() + 15
    while time.monotonic() < until:
        cluster.ledger.wait_for(10, 10)
        assert cluster.status()["diagnosis"] == "busy"
        assert len(sessions := our_sessions(pg1)) <= most_sessions, sessions
    assert "lock" in cluster.monitor.failoverd("status", check=False).stdout
    assert cluster.failovers_begun() == 0


@pytest.mark.campaign
def test_each_network_cut_during_a_lock_adds_one_login_at_most(lab):
    cluster = QuickCluster.build(lab, synchronous=False, rate=20)
    pg1 = cluster.pg1

    def logins_of_daemon():
        titles = our_sessions(pg1)
        return sum(f" {cluster.monitor.address}(" in t and t.endswith("waiting") for t in titles)

    in_background(pg1, ["begin", "lock pg_authid", "select pg_sleep(900)"])
    cluster.wait_until(lambda: logins_of_daemon() == 2, 30, "two logins wait")
    for cuts in (1, 2):
        lab.drop(cluster.monitor, pg1, port=5432)
        time.sleep(6)
        lab.heal()
        time.sleep(12)
        assert logins_of_daemon() == 2 + cuts, our_sessions(pg1)
    (holder,) = (p for p in pg1.processes("postgres") if p.command.strip().endswith("] SELECT"))
    os.kill(holder.outer_pid, signal.SIGINT)
    cluster.wait_until(lambda: cluster.status()["diagnosis"] == "healthy", 10, "logins work")
    assert cluster.failovers_begun() == 0


@contextlib.contextmanager
def throttled(server, cores):
    server.limit_cpu(cores)
    try:
        yield
    finally:
        server.limit_cpu(None)


@pytest.mark.campaign
@pytest.mark.systemd
def test_first_cluster_is_left_alone_while_throttled_and_then_locked(lab):
    cluster = InstalledCluster.build(lab)
    primary = cluster.primary
    primary.sql(f"create database shop owner {APPLICATION_ROLE}")
    start_pgbench(cluster)
    wait_for_pgbench(cluster)
    most_sessions = healthy_sessions(primary) + MOST_EXTRA_SESSIONS
    with throttled(primary, 0.05):
        keep_logging_in(cluster, primary, 300, most_sessions)
        lock_catalog(primary)
        keep_logging_in(cluster, primary, 120, most_sessions + 2)
    follow_first_step(cluster, "vacuum full pg_class")
    cluster.wait_until_protected()
    assert cluster.promotions() == []


@pytest.mark.campaign
@pytest.mark.systemd
def test_switch_is_armed_on_a_tenth_of_a_core_and_replaces_that_host_when_lost(lab):
    cluster = InstalledCluster.build(lab)
    primary = cluster.primary
    cluster.monitor.failoverd("pause")
    cluster.wait_until(lambda: not is_armed(cluster), 30, "the switch is disarmed")
    primary.limit_cpu(0.1)
    cluster.monitor.failoverd("resume", check=False, timeout_s=120)
    cluster.wait_until(lambda: is_armed(cluster), 120, "the switch is armed")
    cluster.power_off(primary)
    cluster.ledger.wait_for_node("pg2", 30)
    cluster.assert_never_two_primaries()


@pytest.mark.campaign
@pytest.mark.systemd
@pytest.mark.parametrize(
    ("cores", "is_saturated"), [(0.1, True), (0.05, False), (0.05, True)], ids=str
)
def test_crash_of_a_slow_primary_loses_no_commit_that_is_on_its_disk(lab, cores, is_saturated):
    cluster = InstalledCluster.build(lab)
    pg1, pg2 = cluster.servers
    pg1.sql("create table saved (n int)")
    if is_saturated:
        start_pgbench(cluster)
        wait_for_pgbench(cluster)
    with throttled(pg1, cores):
        time.sleep(20)
        (sender,) = (p for p in pg1.processes("postgres") if "streaming" in p.command)
        os.kill(sender.outer_pid, signal.SIGSTOP)
        pg1.sql("insert into saved values (1)")
        os.kill(pg1.postmaster.outer_pid, signal.SIGKILL)
        os.kill(sender.outer_pid, signal.SIGKILL)
        cluster.ledger.wait_for_node("pg2", 90)
    assert pg2.sql("select count(*) from saved") == "1", cluster.evidence()


@pytest.mark.campaign
@pytest.mark.systemd
def test_single_freeze_of_the_host_does_not_count_as_overload(lab):
    cluster = InstalledCluster.build(lab)
    with suspended(cluster.primary):
        time.sleep(2.8)
    time.sleep(6)
    cluster.wait_until(lambda: is_armed(cluster), 6, "the switch is armed")


@pytest.mark.campaign
@pytest.mark.systemd
def test_host_that_is_lost_after_a_reload_during_a_lock_is_replaced(lab):
    cluster = InstalledCluster.build(lab)
    primary = cluster.primary
    lock_catalog(primary)
    cluster.wait_until(lambda: cluster.status()["diagnosis"] == "busy", 30, "the lock is noticed")
    cluster.reconfigure({"failover": {"cooldown": "11min"}})
    time.sleep(15)
    assert "systemctl start" not in cluster.monitor.failoverd("check", check=False).stdout
    cluster.power_off(primary)
    cluster.ledger.wait_for_node("pg2", 30)
