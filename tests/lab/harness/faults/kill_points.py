"""Kill the daemon at a chosen point of a procedure, and verify the cluster afterwards."""

import enum
import json
import os
import re
import signal
import time
from collections.abc import Callable
from dataclasses import dataclass

from tests.lab.harness.clusters.keeper import (
    RECORD_SETTING,
    WITH_KEEPER,
    asynchronous_commits,
    keeper_name,
)
from tests.lab.harness.clusters.quick import QuickCluster, would_work
from tests.lab.harness.clusters.with_rejoin import REPLICATION, all_stream, planned
from tests.lab.harness.faults.call_gates import Gate, SqlGate, ssh_gate
from tests.lab.harness.faults.journal_writes import HOLD_AFTER, KILL_BEFORE, intercept_journal_write
from tests.lab.harness.faults.standby_lag import fill, hold_back
from tests.lab.harness.hosts.host import signal_all
from tests.lab.harness.hosts.server import DATA_DIR, DatabaseHost
from tests.lab.harness.lab import Lab

PROOF_IS_STALE_S = 35.0
"""Longer than the 30 s for which a fence proof is valid."""
BEHIND_MB = 40
"""Enough lag that salvage needs more than one transfer."""
NEVER_TOO_SOON = {"cooldown": "1ms", "max_per_day": 1000}
HAS_KEEPER = bool(os.environ.get("EVERY_STEP_KEEPER"))
KEEPER_STAGE = {
    **WITH_KEEPER,
    "replication": {**REPLICATION, "sslmode": "disable"},  # The SQL gate does not speak TLS.
    "rejoin_delay": "3s",  # This is the time in which `_has_ended` returns the hidden WAL.
}
HIDDEN_WAL = "pg_wal.hidden"


class Fate(enum.StrEnum):
    """What happens to the daemon and to its call in flight."""

    BEFORE = "killed, and the call is lost on its way"
    ALONE = "killed, and the call is done without it"
    AFTER = "killed, and the answer is lost on its way"
    SLEEPS = "stopped for longer than a proof lasts, and the call is done meanwhile"


class Way(enum.StrEnum):
    """The channel of a call. The new primary is the node that is about to be promoted."""

    OLD_SSH = "old primary, SSH"
    NEW_SSH = "new primary, SSH"
    OLD_SQL = "old primary, SQL"
    NEW_SQL = "new primary, SQL"
    JOURNAL = "journal"


@dataclass(frozen=True, slots=True)
class Point:
    way: Way
    what: str
    """The host verb, part of the SQL statement, or the number of the journal write."""
    fate: Fate

    @property
    def name(self) -> str:
        return f"{self.way}: {self.what[:60]}: {self.fate}"


LOOKS = frozenset({
    "reach", "status", "settings", "history", "log", "diverged", "rejoin_status", "wal_end",
    "readiness",
})  # fmt: skip
"""The read-only host verbs. Whether they ran before the daemon died makes no difference."""
ASKS_ABOUT_RIGHTS = "has_function_privilege("
"""Identifies the privilege query, which names functions without calling them."""
CHANGES = re.compile(
    r"^checkpoint$|^alter system "
    r"|\bpg_(promote|logical_emit_message|create_\w+|drop_\w+|reload_conf|terminate_backend)(\(|$)"
)


class Kind(enum.StrEnum):
    """The purpose of a call: an action, a journal write or a probe."""

    ACTS = "acts"
    JOURNAL = "journal"
    LOOKS = "looks"


def kind_of(way: Way, what: str) -> Kind:
    if way is Way.JOURNAL:
        return Kind.JOURNAL
    if way in (Way.OLD_SSH, Way.NEW_SSH):
        return Kind.LOOKS if what in LOOKS else Kind.ACTS
    return Kind.ACTS if CHANGES.search(what) and ASKS_ABOUT_RIGHTS not in what else Kind.LOOKS


def comes_by_in_calm(point: Point) -> bool:
    """Return whether routine polls make this call too.

    Such a call must be intercepted only after the procedure has started.
    """
    writes = "pg_logical_emit_message" in point.what and "'confirm'" not in point.what
    return writes or kind_of(point.way, point.what) is Kind.LOOKS


class Procedure(enum.StrEnum):
    FAILOVER = "failover"
    SWITCHOVER = "switchover"
    SALVAGE = "salvage"
    """A failover to a standby that lags by many megabytes of WAL."""
    FROM_KEEPER = "keeper failover"
    """The same, but the old primary's WAL cannot be read until it has been replaced."""


@dataclass(slots=True)
class Stage:
    """A monitored pair of servers on which the daemon's SSH and SQL calls can be intercepted."""

    cluster: QuickCluster
    ssh: dict[str, Gate]
    sql: SqlGate

    @property
    def old(self) -> DatabaseHost:
        return next(
            s for s in self.cluster.lab.servers if s.name == self.cluster.status()["primary"]
        )

    def other(self, server: DatabaseHost) -> DatabaseHost:
        return next(s for s in self.cluster.lab.servers if s is not server)

    def seen(self, old: DatabaseHost) -> list[tuple[Way, str]]:
        """Return all calls since the lab started, in order within each channel."""
        new = self.other(old)
        calls = [(Way.OLD_SSH, verb) for verb in self.ssh[old.name].seen]
        calls += [(Way.NEW_SSH, verb) for verb in self.ssh[new.name].seen]
        for line in self.sql.seen:
            host, _, statement = line.partition(" ")
            calls.append((Way.OLD_SQL if host == old.address else Way.NEW_SQL, statement))
        return calls


def stage(lab: Lab, **sections: object) -> Stage:
    servers = lab.pair(synchronous=False)
    ssh = {server.name: ssh_gate(server) for server in servers}
    sql = lab.keep(SqlGate(lab.monitor))
    cluster = planned(
        lab,
        servers=servers,
        failover=NEVER_TOO_SOON,
        dead_man=False,
        **KEEPER_STAGE if HAS_KEEPER else {},
        **sections,
    )
    if HAS_KEEPER:
        cluster.pg1.sql(RECORD_SETTING)
    return Stage(cluster, ssh, sql)


def recorded(s: Stage, procedure: Procedure) -> list[tuple[Way, str]]:
    """Run the procedure without faults and return its distinct calls, through the rejoin."""
    ready(s)
    old = s.old
    _fall_behind(s, procedure, old)
    before = len(s.seen(old))
    counts = {way: sum(seen is way for seen, _ in s.seen(old)) for way in Way}
    assert before == sum(counts.values())
    begin(s, procedure, old)
    wait_for_the_end(s, procedure, old)
    passed: dict[Way, int] = dict.fromkeys(Way, 0)
    calls: dict[tuple[Way, str], None] = {}
    for way, what in s.seen(old):
        passed[way] += 1
        if passed[way] > counts[way]:
            calls[way, what] = None
    # Every procedure fences over SSH and promotes over SQL.
    acting = {way for way, what in calls if kind_of(way, what) is Kind.ACTS}
    assert {Way.OLD_SSH, Way.NEW_SQL} <= acting, f"the gates missed actions, and saw only {calls}"
    return list(calls)


def tried(
    s: Stage, procedure: Procedure, point: Point, while_away: Callable[[], object] = str
) -> bool:
    """Start the procedure, kill the daemon at `point`, restart it and verify the cluster.

    Return False if the procedure finished without reaching the point.
    """
    ready(s)
    old = s.old
    new = s.other(old)
    s.cluster.ledger.stop()
    ledger = s.cluster.ledger = s.cluster.lab.app.start_ledger([old, new], rate=100)
    ledger.wait_for(100)
    timeline = old.timeline
    _fall_behind(s, procedure, old)
    if point.way is Way.JOURNAL:
        reached = _dies_at_a_write(s, procedure, old, point)
    else:
        reached = _dies_at_a_gate(s, procedure, old, point)
    if s.cluster.daemon.exit_status is not None:
        while_away()
        s.cluster.restart()
        s.cluster.monitor.wait_ready(180)
    wait_for_the_end(s, procedure, old)
    ledger.wait_for(100)
    in_order(s, procedure, old, timeline)
    return reached


def _fall_behind(s: Stage, procedure: Procedure, old: DatabaseHost) -> None:
    if procedure in (Procedure.SALVAGE, Procedure.FROM_KEEPER):
        hold_back(old, s.other(old))
        fill(old, BEHIND_MB)
        s.cluster.ledger.wait_for(100)


def ready(s: Stage) -> None:
    def could_begin() -> bool:
        return (
            all_stream(s.cluster)
            and would_work(s.cluster.lab)
            and not s.cluster.status()["switchover_obstacles"]
        )

    s.cluster.wait_until(could_begin, 120, "another procedure could start")
    s.cluster.wait_until(
        lambda: not HAS_KEEPER or keeper_name(s.old), 60, "commits wait for the keeper"
    )


def begin(s: Stage, procedure: Procedure, old: DatabaseHost) -> None:
    if procedure is Procedure.FAILOVER:
        old.kill9_postmaster()
    elif procedure is Procedure.SALVAGE:
        old.kill9_all()
    elif procedure is Procedure.FROM_KEEPER:
        (old.data / "pg_wal").rename(old.data / HIDDEN_WAL)
        old.kill9_all()
    else:
        # A refusal, for example after a late probe, would look like a point that is never reached.
        s.cluster.wait_until(
            lambda: not _is_switchover_refused(s), 120, "the switchover is accepted"
        )


def _is_switchover_refused(s: Stage) -> bool:
    result = s.cluster.monitor.failoverd("switchover", "--yes", "--timeout", "0", check=False)
    output = result.stdout + result.stderr
    # A daemon that was killed at a routine journal write refuses the connection instead.
    is_running = s.cluster.daemon.exit_status is None
    return result.returncode != 0 and is_running and "refused" in output.lower()


def wait_for_the_end(s: Stage, procedure: Procedure, old: DatabaseHost) -> None:
    """Wait until all nodes stream. A failover must change the primary; a switchover may revert."""
    what = f"the {procedure} is over and everything streams"
    s.cluster.monitor.wait_until(lambda: _has_ended(s, procedure, old), 180, what, interval_s=0.3)


def _gate(s: Stage, old: DatabaseHost, point: Point) -> tuple[Gate, list[str]]:
    new = s.other(old)
    node = old if point.way in (Way.OLD_SSH, Way.OLD_SQL) else new
    moment = "answer" if point.fate is Fate.AFTER else "request"
    if point.way in (Way.OLD_SSH, Way.NEW_SSH):
        return s.ssh[node.name], [moment, point.what]
    return s.sql, [moment, node.address, point.what]


def _dies_at_a_gate(s: Stage, procedure: Procedure, old: DatabaseHost, point: Point) -> bool:
    gate, words = _gate(s, old, point)
    if procedure in (Procedure.FAILOVER, Procedure.FROM_KEEPER) and comes_by_in_calm(point):
        begin(s, procedure, old)
        gate.arm(*words)
    else:
        gate.arm(*words)
        begin(s, procedure, old)
    s.cluster.wait_until(
        lambda: gate.holds or _has_ended(s, procedure, old), 120, f"held at {point.name}"
    )
    reached = gate.holds
    if reached and point.fate is Fate.SLEEPS:
        s.cluster.daemon.signal(signal.SIGSTOP)
        gate.let_go("deliver")
        time.sleep(PROOF_IS_STALE_S)  # this delay is the injected fault
        s.cluster.daemon.signal(signal.SIGCONT)
    elif reached:
        s.cluster.daemon.kill()
        gate.let_go("drop" if point.fate is Fate.BEFORE else "deliver")
    gate.disarm()
    return reached


def _has_ended(s: Stage, procedure: Procedure, old: DatabaseHost) -> bool:
    status = s.cluster.status()
    if (old.data / HIDDEN_WAL).exists() and status["primary"] not in (None, old.name):
        (old.data / HIDDEN_WAL).rename(old.data / "pg_wal")
    if not all_stream(s.cluster):
        return False
    return procedure is Procedure.SWITCHOVER or status["primary"] != old.name


def _dies_at_a_write(s: Stage, procedure: Procedure, old: DatabaseHost, point: Point) -> bool:
    injection = HOLD_AFTER if point.fate is Fate.AFTER else KILL_BEFORE
    monitor, pid = s.cluster.monitor, s.cluster.daemon.pid
    strace = intercept_journal_write(monitor, pid, injection, int(point.what))
    begin(s, procedure, old)
    died = dead_or_over(s.cluster, injection, lambda: _has_ended(s, procedure, old))
    signal_all(monitor, "strace", signal.SIGKILL)
    strace.communicate(timeout=10)
    return died


def dead_or_over(cluster: QuickCluster, injection: str, over: Callable[[], bool]) -> bool:
    """Return True once the daemon has died at the write, or False if it finishes without it."""
    if injection == KILL_BEFORE:
        cluster.wait_until(
            lambda: cluster.daemon.exit_status is not None or over(),
            120, "the daemon is killed or the procedure ends",
        )  # fmt: skip
        return cluster.daemon.exit_status == -signal.SIGKILL
    cluster.wait_until(
        lambda: held(cluster) or over(), 120, "a write is held or the procedure ends"
    )
    if not held(cluster):
        return False
    cluster.daemon.signal(signal.SIGKILL)
    # strace holds the traced process until the delay is over, even against SIGKILL.
    signal_all(cluster.monitor, "strace", signal.SIGKILL)
    return cluster.daemon.wait(10) == -signal.SIGKILL


def held(cluster: QuickCluster) -> bool:
    """Return whether the daemon has given up waiting for a journal write that strace delays."""
    return "all actions are suspended" in cluster.daemon.log_text


# Checks after each run.


def in_order(s: Stage, procedure: Procedure, old: DatabaseHost, timeline: int) -> None:
    """Assert that there is one primary, that no commit is lost and that nothing is left behind."""
    primary = s.old
    standby = s.other(primary)
    assert not primary.in_recovery
    assert standby.in_recovery
    assert primary.timeline - timeline == (primary is not old), "promoted more than once"
    s.cluster.assert_nothing_lost(primary, enough=100)
    assert not HAS_KEEPER or asynchronous_commits(s.cluster, primary) == set()
    assert not (primary.data / "standby.signal").exists()
    for server in (primary, standby):
        ours = [f.name for f in server.data.glob("failoverd*")]
        assert ours == [], f"{server.name}: {ours}"
        left = [
            line for line in (server.data / "postgresql.auto.conf").read_text().splitlines()
            if "failoverd_frozen" in line or line == "primary_conninfo = ''"
            or line.startswith("max_standby_")
        ]  # fmt: skip
        assert left == [], f"{server.name} of {DATA_DIR}: {left}"
    _ended(s, procedure, old)


def _ended(s: Stage, procedure: Procedure, old: DatabaseHost) -> None:
    """Assert that the journal's latest incident has ended with an outcome that fits the servers."""
    history = json.loads(s.cluster.monitor.failoverd("history", "--json").stdout)
    latest = next((incident for incident in history if isinstance(incident["id"], int)), None)
    if procedure is Procedure.SWITCHOVER and s.old is old:
        assert latest is None or latest["outcome"] in ("cancelled", "reverted", "succeeded")
        return
    assert latest is not None
    assert latest["outcome"] == "succeeded"
