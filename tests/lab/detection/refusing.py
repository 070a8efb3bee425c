"""Conditions in which the server is alive but rejects connections or queries."""

import os
import signal

from tests.lab.detection.again import Again, Pause
from tests.lab.detection.certificates import (
    REQUIRED,
    VERIFIED,
    let_it_expire,
    turn_tls_off,
    with_certificates,
)
from tests.lab.detection.condition import Act, Condition
from tests.lab.detection.crowd import GREEDY, WORKING, Crowd
from tests.lab.detection.held_lock import HeldLock
from tests.lab.detection.recovery import let_it_recover, lose_a_backend, restart_in_immediate_mode
from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.server import MONITOR_ROLE, quoted
from tests.lab.harness.lab import Lab

SLOTS = 20
OUR_SESSIONS_END = (
    f"select pg_terminate_backend(pid) from pg_stat_activity where usename = '{MONITOR_ROLE}'"
)
SUPERUSERS_SLOTS = 3


def sql(statement: str) -> Act:
    return lambda cluster: _each(cluster, statement)


def _each(cluster: QuickCluster, statement: str) -> None:
    # ALTER SYSTEM cannot run in a transaction, so send one statement at a time.
    for part in statement.split(";"):
        cluster.pg1.sql(part)


def setting(name: str, value: str) -> Act:
    return sql(f"alter system set {name} = {quoted(value)}; select pg_reload_conf()")


def no_setting(name: str) -> Act:
    return sql(f"alter system reset {name}; select pg_reload_conf()")


def few_slots(lab: Lab) -> None:
    primary = lab.servers[0]
    primary.configure({"max_connections": str(SLOTS)})
    primary.pg_ctl_stop()
    primary.start()
    lab.servers[1].wait_until_streaming()


def turn_us_away(cluster: QuickCluster) -> None:
    rules = cluster.pg1.data / "pg_hba.conf"
    rules.write_text("host all failoverd all reject\n" + rules.read_text())
    cluster.pg1.reload()


def let_us_in(cluster: QuickCluster) -> None:
    rules = cluster.pg1.data / "pg_hba.conf"
    rules.write_text(rules.read_text().removeprefix("host all failoverd all reject\n"))
    cluster.pg1.reload()


def scratch_database(lab: Lab) -> None:
    lab.servers[0].sql("create database scratch")


def never_finish_shutting_down(cluster: QuickCluster) -> None:
    """Suspend the WAL receiver, for which a fast shutdown waits, and start that shutdown."""
    receiver = next(p for p in cluster.pg2.processes("postgres") if "walreceiver" in p.command)
    os.kill(receiver.outer_pid, signal.SIGSTOP)
    cluster.pg1.pg_ctl("stop", "-m", "fast", "-W", "-s")


def end_our_sessions(cluster: QuickCluster, pause: Pause) -> None:
    cluster.pg1.sql(OUR_SESSIONS_END)
    pause(0.2)


def checkpoint_under_load(cluster: QuickCluster, pause: Pause) -> None:
    cluster.pg1.sql("create table if not exists churn (id bigint)")
    cluster.pg1.sql("insert into churn select generate_series(1, 200000)", timeout_s=60)
    cluster.pg1.sql("checkpoint", timeout_s=60)
    pause(0.01)


def restart(mode: str) -> Act:
    return lambda cluster: cluster.pg1.pg_ctl("restart", "-m", mode, "-w", "-s")


def delay_standby(cluster: QuickCluster, delay: str) -> None:
    cluster.pg2.sql(f"alter system set recovery_min_apply_delay = {quoted(delay)}")
    cluster.pg2.reload()


def delay_standby_and_be_cut_off(cluster: QuickCluster) -> None:
    delay_standby(cluster, "1h")
    cluster.lab.part(cluster.monitor, cluster.pg1)


def heal_and_catch_up(cluster: QuickCluster) -> None:
    cluster.lab.heal()
    delay_standby(cluster, "0")


GREEDY_CROWD = Crowd(GREEDY)
GREEDIEST_CROWD = Crowd(GREEDY, superusers=SUPERUSERS_SLOTS)
WORKING_CROWD = Crowd(WORKING, "60")
SESSIONS_ENDED = Again(end_our_sessions)
ROLES_LOCKED = HeldLock("pg_authid")
CHECKPOINTS = Again(checkpoint_under_load)
STRAINED = frozenset({"busy", "unclear", "half_hung", "partitioned", "unwritable", "blind"})
PASSING = frozenset({"unclear", "busy", "recovering", "stopped", "crashed"})

READS = r"replaying [0-9A-F]{24}\) for \d+ s \(detection\.recovery_limit is 300 s\)"

REFUSING = (
    Condition(
        "every connection slot but the reserved ones is taken",
        "busy",
        GREEDY_CROWD.begin,
        GREEDY_CROWD.end,
        also=frozenset({"blind"}),  # On a busy machine, the crowd also starves the daemon.
        own=True,
        prepare=few_slots,
    ),
    Condition(
        "every connection slot is taken, the reserved ones too",
        "busy",
        GREEDIEST_CROWD.begin,
        GREEDIEST_CROWD.end,
        own=True,
        prepare=few_slots,
    ),
    Condition(
        "a backend is killed, and crash recovery takes long",
        "recovering",
        lose_a_backend,
        let_it_recover,
        serves=False,
        detail=r"recovery_limit is 300 s",
    ),
    Condition(
        "the server is restarted in immediate mode, and crash recovery takes long",
        "recovering",
        restart_in_immediate_mode,
        let_it_recover,
        also=PASSING,
        serves=False,
        detail=READS,
        stops_primary=True,
    ),
    Condition(
        "a fast shutdown never completes",
        "busy",
        never_finish_shutting_down,
        own=True,
        serves=False,
    ),
    Condition(
        "a smart shutdown waits for clients that stay connected",
        "busy",
        lambda cluster: cluster.pg1.pg_ctl("stop", "-m", "smart", "-W", "-s"),
        own=True,
    ),
    Condition(
        "the monitoring role's password was changed",
        "misconfigured",
        sql("alter role failoverd password 'changed'"),
        sql("alter role failoverd password 'the monitor''s word'"),
    ),
    Condition(
        "pg_hba.conf rejects the monitoring role",
        "misconfigured",
        turn_us_away,
        let_us_in,
        detail="pg_hba.conf rejects connection",
    ),
    Condition(
        "the monitoring role may not log in",
        "misconfigured",
        sql("alter role failoverd nologin"),
        sql("alter role failoverd login"),
    ),
    Condition(
        "the monitoring role does not exist",
        "misconfigured",
        sql("alter role failoverd rename to somebody"),
        sql("alter role somebody rename to failoverd"),
    ),
    Condition(
        "the monitoring database does not allow connections",
        "misconfigured",
        sql("alter database scratch with allow_connections false"),
        sections={"sql": {"database": "scratch"}},
        prepare=scratch_database,
    ),
    Condition(
        "the monitoring database is dropped",
        "misconfigured",
        sql("drop database scratch with (force)"),
        sections={"sql": {"database": "scratch"}},
        prepare=scratch_database,
    ),
    Condition(
        "the server's certificate has expired",
        "misconfigured",
        let_it_expire,
        sections=VERIFIED,
        prepare=with_certificates,
    ),
    Condition(
        "TLS is required but turned off on the server",
        "misconfigured",
        turn_tls_off,
        sections=REQUIRED,
        prepare=with_certificates,
    ),
    Condition(
        "the server is set read-only",
        "read_only",
        setting("default_transaction_read_only", "on"),
        no_setting("default_transaction_read_only"),
        serves=False,
    ),
    Condition(
        "the monitoring role has a statement_timeout of 1 ms",
        "healthy",
        sql("alter role failoverd set statement_timeout = 1;" + OUR_SESSIONS_END),
        sql("alter role failoverd reset statement_timeout"),
        also=frozenset({"unclear"}),
    ),
    Condition(
        "sixty sessions run CPU-bound queries",
        "healthy",
        WORKING_CROWD.begin,
        WORKING_CROWD.end,
        also=STRAINED,
        serves=False,
        is_slow=True,
    ),
    Condition(
        "checkpoints run continuously under bulk load",
        "healthy",
        CHECKPOINTS.begin,
        CHECKPOINTS.end,
        also=STRAINED,
    ),
    Condition(
        "the standby replays an hour late",
        "healthy",
        lambda cluster: delay_standby(cluster, "1h"),
        lambda cluster: delay_standby(cluster, "0"),
    ),
    Condition(
        "the standby replays an hour late, and the monitor is cut off from the primary",
        "partitioned",
        delay_standby_and_be_cut_off,
        heal_and_catch_up,
        note="received WAL counts, not replayed WAL",
    ),
    Condition(
        "a lock on pg_authid blocks all logins",
        "busy",
        ROLES_LOCKED.begin,
        ROLES_LOCKED.end,
        also=frozenset({"unclear", "partitioned"}),
        note="open sessions work; the lock is replicated, so no standby can take over",
    ),
    Condition(
        "the daemon's sessions are terminated five times a second",
        "healthy",
        SESSIONS_ENDED.begin,
        SESSIONS_ENDED.end,
        # By chance, both probes of one poll are hit, or the test write is.
        also=frozenset({"busy", "unclear", "partitioned", "unwritable"}),
    ),
    Condition(
        "idle sessions are ended after 0.1 s",
        "healthy",
        setting("idle_session_timeout", "100ms"),
        no_setting("idle_session_timeout"),
        also=frozenset({"busy", "unclear"}),
    ),
    Condition(
        "the server is restarted in fast mode",
        "healthy",
        restart("fast"),
        also=PASSING,
        own=True,
        stops_primary=True,
    ),
    Condition(
        "the server is restarted in immediate mode",
        "healthy",
        restart("immediate"),
        also=PASSING,
        own=True,
        stops_primary=True,
    ),
)
