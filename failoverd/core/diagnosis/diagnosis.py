"""Diagnose the primary. `ROWS` is an ordered table of predicates, and the first match wins.

A refused port, a lost connection, a missing postmaster and a standby that has lost its stream are
different evidence, so each has its own predicate. Predicates read the latest probe results (the
view) and what is remembered from all rounds so far, including this one (the memory). A probe counts
only in its own round: what a host reported before the primary was last probed says nothing about
the present.

Each row also states whether and when its diagnosis calls for a failover, and holds the text that
appears in the log, the reports and the documentation.
"""

import enum
import functools
import itertools
from collections.abc import Callable
from dataclasses import dataclass

from failoverd.core.diagnosis.calibration import calibrated_host
from failoverd.core.diagnosis.memory import Memory, writable_servers
from failoverd.core.diagnosis.other_cluster import other_cluster_at
from failoverd.core.diagnosis.overload import SLOW_SILENCE_S, is_overloaded
from failoverd.core.diagnosis.signs_of_life import (
    awaits_other_daemons,
    last_heard_by,
    other_daemon_hears,
)
from failoverd.core.diagnosis.streaming import streams_directly
from failoverd.core.facts.cluster import (
    CANNOT_FORK,
    SILENT,
    SPOKE,
    ClusterView,
    ControlState,
    Guard,
    HostFacts,
    NodeReport,
    Outcome,
)
from failoverd.core.facts.commits import SLOW_COMMIT_S
from failoverd.core.facts.dead_man import FIRED
from failoverd.core.facts.sync_guarantee import SYNCHRONOUS
from failoverd.core.facts.values import Instant
from failoverd.core.policy import Choice, Policy


@dataclass(frozen=True)
class PrimaryView:
    """The input for diagnosing the primary: the latest probes, their history and the settings."""

    view: ClusterView
    memory: Memory
    policy: Policy

    @functools.cached_property
    def primary(self) -> NodeReport:
        assert self.memory.primary is not None
        return self.view.report(self.memory.primary)

    @functools.cached_property
    def standbys(self) -> tuple[NodeReport, ...]:
        return self.view.others(self.primary.name)

    @functools.cached_property
    def host(self) -> HostFacts | None:
        """Return what this round's probe found on the primary's host, or None if unreliable.

        A host probe is trusted only if it has seen this server running before (rule 3).
        """
        return calibrated_host(self.memory, self.primary)

    @property
    def local_socket(self) -> Outcome:
        """Return the outcome of this round's connection attempt on the host's own Unix socket."""
        look = self.primary.host.local_socket
        return look.outcome if look.began_at >= self.primary.began_at else Outcome.NOT_TRIED

    @property
    def doubted_since(self) -> Instant:
        doubt = self.memory.doubt
        return self.primary.began_at if doubt is None else doubt.heard_after


NO_ANSWER = SILENT | {Outcome.FAILING}
WRITE_FAILURES = NO_ANSWER | {Outcome.REJECTED}
REFUSALS = frozenset({Outcome.TOO_MANY_CONNECTIONS, Outcome.SHUTTING_DOWN, Outcome.REJECTED})


def sql_is_silent(view: PrimaryView) -> bool:
    """Return whether PostgreSQL answers neither the open session nor a new connection."""
    return not view.primary.heard and view.primary.fresh.outcome in NO_ANSWER


def blind(view: PrimaryView) -> bool:
    if view.primary.our_fault or view.view.our_network_down or view.view.journal_failing:
        return True
    # A host that finds no data directory has answered too.
    return not any(
        r.heard or r.host_answers or (r.lacks_data_directory and r.host_of_now)
        for r in view.view.nodes.values()
    )


def split_brain(view: PrimaryView) -> bool:
    """Return whether two nodes were seen accepting writes during overlapping periods.

    The probes of one round are up to a second apart. If the primary is stopped and a standby is
    promoted in between, both appear writable although there is no split brain.
    """
    since = view.memory.writable_since
    servers = writable_servers(view.view, view.memory).items()
    periods = [(since[name], server.seen_at) for name, server in servers if name in since]
    return any(
        first[1] >= second[0] and second[1] >= first[0]
        for first, second in itertools.combinations(periods, 2)
    )


def demoted(view: PrimaryView) -> bool:
    """Return whether something other than failoverd has turned the primary into a standby.

    The evidence is that it is in recovery, or has a standby.signal that failoverd did not write.
    """
    if view.primary.held_by_our_guard or other_cluster_at(view.memory, view.primary):
        return False
    if view.primary.server is not None:
        return view.primary.server.in_recovery
    return view.host is not None and view.host.guard is Guard.FOREIGN


def misconfigured(view: PrimaryView) -> bool:
    if other_cluster_at(view.memory, view.primary):
        return True
    if view.primary.server is not None and view.memory.system_identifier is None:
        return False
    if Outcome.MISCONFIGURED in (view.primary.held.outcome, view.primary.fresh.outcome):
        return True
    # Our role lacks a privilege. Ignore the last write check if the server no longer answers.
    return view.primary.serves and view.primary.write.outcome is Outcome.MISCONFIGURED


def stalled(view: PrimaryView) -> bool:
    stall = view.memory.commit_stall
    if stall is None or not stall.is_due:
        return False
    # The failover for a silent primary is cancelled by its next answer, as on a flapping link.
    if not stall.has_relapsed and (hung(view) or unreachable(view)):
        return False
    # A stall may be refused its failover, which must not lift the older limit.
    return not (recovering(view) and stall.lasted_s > view.policy.recovery_limit_s)


def read_only(view: PrimaryView) -> bool:
    server = view.primary.server
    return view.primary.serves and server is not None and server.read_only


def sync_blocked(view: PrimaryView) -> bool:
    return view.primary.serves and waits_without_receiver(view.primary)


def waits_without_receiver(primary: NodeReport) -> bool:
    """Return whether commits are seen waiting while no synchronous receiver is connected."""
    server = primary.server
    if server is None or not server.sync_waiters:
        return False
    return not any(sender.sync_state in SYNCHRONOUS for sender in server.senders)


def has_write_failed(primary: NodeReport, policy: Policy) -> bool:
    write = primary.write
    is_slow = write.ok and write.ended_at - write.began_at > max(SLOW_COMMIT_S, policy.timeout_s)
    return is_slow or write.outcome in WRITE_FAILURES


def unwritable(view: PrimaryView) -> bool:
    """Return whether the test write has failed, or was too slow to end a stall."""
    primary = view.primary
    is_slow = view.memory.is_stalled and has_write_failed(primary, view.policy)
    return primary.serves and (is_slow or primary.write.outcome in WRITE_FAILURES)


def healthy(view: PrimaryView) -> bool:
    return view.primary.serves and not (read_only(view) or sync_blocked(view) or unwritable(view))


def busy(view: PrimaryView) -> bool:
    if view.primary.held.outcome in REFUSALS or view.primary.fresh.outcome in REFUSALS:
        return True
    doubt = view.memory.doubt
    is_suspended = doubt is not None and doubt.stopped_at is not None
    if is_suspended:
        return False
    if view.primary.logins_wait or is_slow_but_alive(view.primary, view.memory):
        return True
    if not is_overloaded(view.memory.overload, view.primary):
        return False
    return not partitioned(view) and ((hung(view) and connections_hang(view)) or unreachable(view))


def is_slow_but_alive(primary: NodeReport, memory: Memory) -> bool:
    """Return whether the primary's timeouts are those of a slow server that shows signs of life."""
    silent_s = primary.began_at - (memory.last_alive_at or 0.0)
    return primary.is_merely_late and (not memory.failed_rounds or silent_s < SLOW_SILENCE_S)


def still_works(view: PrimaryView) -> bool:
    """Return whether a standby hears from the primary, or its host shows new WAL."""
    doubt = view.memory.doubt
    return somebody_hears(view) or (doubt is not None and doubt.is_writing)


def recovering(view: PrimaryView) -> bool:
    return Outcome.STARTING_UP in (view.primary.held.outcome, view.primary.fresh.outcome)


def somebody_hears(view: PrimaryView) -> bool:
    return any(
        last_heard_by(r, view.primary, view.memory, view.policy) is not None for r in view.standbys
    )


def is_heard_by_others(view: PrimaryView) -> bool:
    """Return whether any other host shows the primary to be alive, whatever our own probes say."""
    if somebody_hears(view) or other_daemon_hears(view.view, view.primary.name, view.doubted_since):
        return True
    ages = (
        report.server.receiver.message_age_s
        for report in view.standbys
        if report.server and report.server.receiver
        if streams_directly(report, view.primary.name, view.policy)
    )
    return any(age_s is not None and age_s < view.policy.threshold_s for age_s in ages)


def partitioned(view: PrimaryView) -> bool:
    """Return whether our new connections fail although others can still reach the primary."""
    if view.primary.fresh.outcome not in SILENT:
        return False
    since = view.doubted_since
    looks = [r.reach_primary for r in view.standbys]
    if any(look.outcome in SPOKE and look.began_at >= since for look in looks):
        return True
    if view.local_socket in SPOKE or other_daemon_hears(view.view, view.primary.name, since):
        return True
    if view.primary.heard:
        return False
    return somebody_hears(view) and view.local_socket is not Outcome.TIMED_OUT


def nothing_runs(view: PrimaryView) -> HostFacts | None:
    """Return the host's probe result if all probes agree that the primary is down, else None."""
    facts = view.host
    if facts is None or facts.processes or facts.listener or not sql_is_silent(view):
        return None
    connected = (standby for standby in view.standbys if not _is_cut_off(standby, view))
    streams = any(streams_directly(r, view.primary.name, view.policy) for r in connected)
    return None if streams else facts


def _is_cut_off(standby: NodeReport, view: PrimaryView) -> bool:
    """Return whether a standby cannot notice a crash, because its link to the primary is down.

    It keeps showing a stream until `wal_receiver_timeout`.
    """
    receiver = None if standby.server is None else standby.server.receiver
    has_no_route = standby.reach_primary.outcome in (Outcome.TIMED_OUT, Outcome.HOST_UNREACHABLE)
    silent_s = 0.0 if receiver is None else receiver.message_age_s or 0.0
    return has_no_route and silent_s >= view.policy.threshold_s


SHUT_DOWN = frozenset({ControlState.SHUT_DOWN, ControlState.SHUT_DOWN_IN_RECOVERY})


def crashed(view: PrimaryView) -> bool:
    facts, server = nothing_runs(view), view.primary.server
    if facts is not None and facts.control_state not in SHUT_DOWN:
        return True
    # Or the dead-man switch stopped it, and it has only been restarted as a standby since.
    fired = view.host is not None and view.host.dead_man == FIRED and view.primary.held_by_our_guard
    return fired and server is not None and server.in_recovery and server.receiver is None


def stopped(view: PrimaryView) -> bool:
    facts = nothing_runs(view)
    return facts is not None and facts.control_state in SHUT_DOWN


def connections_hang(view: PrimaryView) -> bool:
    """Return whether new connections time out both from here and on the host's Unix socket."""
    return {view.primary.fresh.outcome, view.local_socket} == {Outcome.TIMED_OUT}


def half_hung(view: PrimaryView) -> bool:
    if view.primary.fresh.code == CANNOT_FORK:
        return True  # The sessions that applications already have keep working.
    return connections_hang(view) and (view.primary.held.ok or still_works(view))


def hung(view: PrimaryView) -> bool:
    """Return whether all connections time out, or the postmaster has died and left backends.

    Orphaned backends that are busy keep committing. A refused port or socket while the postmaster
    is alive is not a hang: the server is listening elsewhere.
    """
    facts = view.host
    if facts is None or not facts.processes or not sql_is_silent(view) or still_works(view):
        return False
    if view.policy.max_commit_stall_s is not None and "D" in dict(facts.processes).values():
        return False  # A stall of the disk may be brief, and has its own limit.
    orphans = not facts.listener and facts.postmaster_pid not in dict(facts.processes)
    return connections_hang(view) or orphans


def unreachable(view: PrimaryView) -> bool:
    """Return whether the primary is unreachable: neither PostgreSQL nor its host answers.

    A host that rejects our login counts as not answering.
    """
    look = view.primary.host.look
    host_failed = look.outcome in SILENT | {Outcome.MISCONFIGURED, Outcome.REJECTED}
    if not sql_is_silent(view) or not host_failed or not view.primary.host_of_now:
        return False
    if not any(r.answers for r in view.standbys) or somebody_hears(view):
        return False
    if awaits_other_daemons(view.view, view.primary.name, view.doubted_since):
        return False
    tried_by_standby_host = any(
        r.reach_primary.outcome in SILENT and r.reach_primary.began_at >= view.doubted_since
        for r in view.standbys
    )
    alive_at = view.memory.last_alive_at
    silence_s = 0.0 if alive_at is None else view.primary.began_at - alive_at
    return tried_by_standby_host or silence_s > WAL_RECEIVER_TIMEOUT_S


WAL_RECEIVER_TIMEOUT_S = 60.0
"""PostgreSQL's default `wal_receiver_timeout`, after which a standby drops a silent connection."""


class Diagnosis(enum.StrEnum):
    BLIND = "blind"
    SPLIT_BRAIN = "split_brain"
    DEMOTED = "demoted"
    MISCONFIGURED = "misconfigured"
    STALLED = "stalled"
    HEALTHY = "healthy"
    READ_ONLY = "read_only"
    SYNC_BLOCKED = "sync_blocked"
    UNWRITABLE = "unwritable"
    BUSY = "busy"
    RECOVERING = "recovering"
    PARTITIONED = "partitioned"
    CRASHED = "crashed"
    STOPPED = "stopped"
    HALF_HUNG = "half_hung"
    HUNG = "hung"
    UNREACHABLE = "unreachable"
    UNCLEAR = "unclear"


class FailsOver(enum.StrEnum):
    """Whether, and when, a diagnosis calls for failover."""

    NEVER = "never"
    AT_ONCE = "at_once"
    AFTER_TWO_LOOKS = "after_two_looks"
    AFTER_THRESHOLD = "after_threshold"
    AFTER_RECOVERY_LIMIT = "after_recovery_limit"
    BY_CLEAN_STOP_POLICY = "by_clean_stop_policy"
    BY_HALF_HUNG_POLICY = "by_half_hung_policy"
    BY_UNWRITABLE_POLICY = "by_unwritable_policy"
    WHEN_SHUTTING_DOWN_FOR_EVER = "when_shutting_down_for_ever"


Predicate = Callable[[PrimaryView], bool]


@dataclass(frozen=True, slots=True)
class Row:
    diagnosis: Diagnosis
    predicate: Predicate
    fails_over: FailsOver
    summary: str
    """The diagnosis in words, phrased to follow the primary's name, as in "has crashed"."""
    detail: str = ""
    """An optional explanation of the diagnosis."""

    @property
    def sentence(self) -> str:
        """Describe this diagnosis in a full sentence that refers to the primary as "It"."""
        return f"It {self.summary}: {self.detail}." if self.detail else f"It {self.summary}."


ROWS: tuple[Row, ...] = (
    Row(Diagnosis.BLIND, blind, FailsOver.NEVER,
        "cannot be assessed", "failoverd cannot reach any server, or has a problem of its own"),
    Row(Diagnosis.SPLIT_BRAIN, split_brain, FailsOver.NEVER,
        "is not the only server that accepts writes"),
    Row(Diagnosis.DEMOTED, demoted, FailsOver.NEVER,
        "was turned into a standby outside failoverd"),
    Row(Diagnosis.MISCONFIGURED, misconfigured, FailsOver.NEVER,
        "cannot be monitored",
        "the role, password, address or certificate is wrong, or the server belongs to another"
        " cluster"),
    Row(Diagnosis.STALLED, stalled, FailsOver.AT_ONCE,
        "cannot commit", "logins or commits have kept failing for `failover.max_commit_stall`"),
    Row(Diagnosis.HEALTHY, healthy, FailsOver.NEVER,
        "is healthy"),
    Row(Diagnosis.READ_ONLY, read_only, FailsOver.NEVER,
        "is up, but set to read-only"),
    Row(Diagnosis.SYNC_BLOCKED, sync_blocked, FailsOver.NEVER,
        "is up, but its commits are waiting for a missing synchronous standby"),
    Row(Diagnosis.UNWRITABLE, unwritable, FailsOver.BY_UNWRITABLE_POLICY,
        "answers queries, but a test write failed"),
    Row(Diagnosis.BUSY, busy, FailsOver.WHEN_SHUTTING_DOWN_FOR_EVER,
        "is running, but does not accept new sessions"),
    Row(Diagnosis.RECOVERING, recovering, FailsOver.AFTER_RECOVERY_LIMIT,
        "is starting up or recovering from a crash"),
    Row(Diagnosis.PARTITIONED, partitioned, FailsOver.NEVER,
        "is alive", "it answered locally or to another host, but not to failoverd"),
    Row(Diagnosis.CRASHED, crashed, FailsOver.AFTER_TWO_LOOKS,
        "has crashed", "its PostgreSQL processes are gone, and it was not shut down"),
    Row(Diagnosis.STOPPED, stopped, FailsOver.BY_CLEAN_STOP_POLICY,
        "was shut down cleanly"),
    Row(Diagnosis.HALF_HUNG, half_hung, FailsOver.BY_HALF_HUNG_POLICY,
        "accepts no new connections, but existing sessions or replication still work"),
    Row(Diagnosis.HUNG, hung, FailsOver.AFTER_THRESHOLD,
        "is hung", "its processes exist, but the server does not answer even on its own host"),
    Row(Diagnosis.UNREACHABLE, unreachable, FailsOver.AFTER_THRESHOLD,
        "is unreachable",
        "no connection to it works, the SSH probe of its host failed, and no standby can reach it"),
    Row(Diagnosis.UNCLEAR, lambda _: True, FailsOver.NEVER,
        "is not responding normally, and the cause is unclear"),
)  # fmt: skip

ROW_OF = {row.diagnosis: row for row in ROWS}

_SETTING_OF = {
    FailsOver.BY_CLEAN_STOP_POLICY: "on_clean_stop",
    FailsOver.WHEN_SHUTTING_DOWN_FOR_EVER: "on_clean_stop",
    FailsOver.BY_HALF_HUNG_POLICY: "on_half_hung",
    FailsOver.BY_UNWRITABLE_POLICY: "on_unwritable",
}


def governing_setting(condition: FailsOver, policy: Policy) -> tuple[str, Choice]:
    """Return the key that allows a failover on this condition, or "", and the choice in force."""
    name = _SETTING_OF.get(condition)
    return (f"failover.{name}", getattr(policy, name)) if name else ("", Choice.FAILOVER)


def describe(node: str, diagnosis: Diagnosis) -> str:
    """Describe the diagnosis as a clause that starts with the node's name, without a full stop."""
    row = ROW_OF[diagnosis]
    # Where no failover follows, the detail is the reason, and tells the operator where to look.
    has_reason = row.detail and row.fails_over is FailsOver.NEVER
    return f"{node} {row.summary}: {row.detail}" if has_reason else f"{node} {row.summary}"


def was_stopped_by_switch(primary: NodeReport, diagnosis: Diagnosis | None) -> bool:
    facts = primary.host.facts
    return diagnosis is Diagnosis.CRASHED and facts is not None and facts.dead_man == FIRED


def is_between_starts(primary: NodeReport, diagnosis: Diagnosis | None) -> bool:
    """Return whether a primary only seems cut off, because a round straddled its start or stop."""
    facts = primary.current_host_facts
    if diagnosis is not Diagnosis.PARTITIONED or facts is None:
        return False
    is_unready = not facts.processes or facts.postmaster_status in ("starting", "stopping")
    return is_unready and primary.fresh.outcome is Outcome.REFUSED


def how_it_stopped(primary: NodeReport, diagnosis: Diagnosis | None, memory: Memory) -> str:
    """Describe a primary whose diagnosis alone would mislead, or return ""."""
    if memory.shut_down_primary == primary.name and not primary.heard:
        state = "is shutting down" if primary.host_answers else "was shut down"
        return f"{primary.name}'s host {state}"
    if primary.lacks_data_directory and diagnosis in (Diagnosis.UNREACHABLE, Diagnosis.UNCLEAR):
        return f"{primary.name} has no data directory"
    is_silent = {primary.fresh.outcome, primary.host.look.outcome} <= SILENT and not primary.heard
    if diagnosis is Diagnosis.UNCLEAR and is_silent:
        return f"{primary.name} and its host do not respond"
    if is_between_starts(primary, diagnosis):
        return f"{primary.name} is starting or stopping"
    facts = primary.host.facts
    if diagnosis is not Diagnosis.CRASHED or facts is None:
        return ""
    if was_stopped_by_switch(primary, diagnosis):
        return f"{primary.name} was stopped by its dead-man switch"
    if facts.is_restoring:
        return f"{primary.name} is down, and is being restored from a backup"
    ran_as_standby = facts.control_state is ControlState.IN_ARCHIVE_RECOVERY
    return f"{primary.name} is down, and last ran as a standby" if ran_as_standby else ""


def fault_text(node: str | None, diagnosis: Diagnosis | None) -> str:
    """Return a short text such as "pg1 has crashed" if the diagnosis can lead to a failover.

    Return "" for any other diagnosis.
    """
    if node is None or diagnosis is None or ROW_OF[diagnosis].fails_over is FailsOver.NEVER:
        return ""
    return f"{node} {ROW_OF[diagnosis].summary}"


def diagnose(view: ClusterView, memory: Memory, policy: Policy) -> Diagnosis:
    """Diagnose the primary: return the diagnosis of the first entry in `ROWS` that matches.

    `memory` must already have been updated with `view`.
    """
    global _latest  # noqa: PLW0603 - one value, replaced whole
    arguments, diagnosis = _latest
    if arguments[0] is view and arguments[1] is memory and arguments[2] is policy:
        return diagnosis
    situation = PrimaryView(view, memory, policy)
    diagnosis = next(row.diagnosis for row in ROWS if row.predicate(situation))
    _latest = ((view, memory, policy), diagnosis)
    return diagnosis


_latest: tuple[tuple[ClusterView, Memory, Policy] | tuple[None, None, None], Diagnosis]
_latest = ((None, None, None), Diagnosis.UNCLEAR)
"""A cache of the last call to `diagnose`, which runs several times for each event."""

FINE = frozenset({Diagnosis.HEALTHY, Diagnosis.READ_ONLY, Diagnosis.SYNC_BLOCKED})
"""Diagnoses in which the primary is up and not suspected of having failed."""

SEEN_DEAD = frozenset({Diagnosis.CRASHED, Diagnosis.STOPPED})
"""Diagnoses in which the host shows that no process of the server is running."""

GONE = SEEN_DEAD | {Diagnosis.HUNG, Diagnosis.UNREACHABLE}

UNKNOWN_PRIMARY = frozenset({Diagnosis.BLIND, Diagnosis.SPLIT_BRAIN, Diagnosis.DEMOTED})
"""Diagnoses in which failoverd cannot be sure which node has the latest commits."""


def past_threshold(
    diagnosis: Diagnosis | None, memory: Memory, policy: Policy, now: Instant
) -> bool:
    """Return whether the primary has been silent for long enough to count as failed.

    Enough rounds of probes must have failed, and its last sign of life must be old enough.
    """
    early = early_failure_at(diagnosis, memory, policy)
    is_early = early is not None and now >= early
    if memory.last_alive_at is None or (memory.failed_rounds < policy.failures and not is_early):
        return False
    return now - memory.last_alive_at >= policy.threshold_s


LAST_ROUND_FRACTION = 0.25
"""The fraction of its timeout for which the last probe of an unreachable primary is awaited."""

RECENT_CONTACT_FRACTION = 0.95
"""The fraction of a probe interval within which a sign of life counts as recent.

If the primary's last sign of life came this shortly before the first failed probe, it is newer than
the last successful probe. A standby or another observer must have provided it.
"""


def early_failure_at(diagnosis: Diagnosis | None, memory: Memory, policy: Policy) -> Instant | None:
    """Return when the primary counts as failed although a probe has yet to time out, or None.

    That applies if its host is unreachable and a failover would lose no commit. The fence then
    probes it until the threshold has certainly passed, which a power-off would not.

    It also applies if two probes have seen all its processes stopped by a signal. A standby must
    then have heard from the primary after our last successful probe. Otherwise the time of the
    suspension is uncertain by up to one round, and a short one could be mistaken for a failure.
    """
    doubt = memory.doubt
    if doubt is None or memory.last_alive_at is None:
        return None
    silent_at = memory.last_alive_at + policy.threshold_s
    if diagnosis is Diagnosis.UNREACHABLE and memory.are_commits_protected:
        last_round_at = doubt.began_at + max(policy.interval_s, policy.timeout_s)
        if memory.failed_rounds == policy.failures - 1 > 1 and not policy.fences_without_host:
            return Instant(max(silent_at, last_round_at + LAST_ROUND_FRACTION * policy.timeout_s))
    if doubt.stopped_at is None or doubt.began_at <= doubt.stopped_at:
        return None
    if doubt.since - memory.last_alive_at > RECENT_CONTACT_FRACTION * policy.interval_s:
        return None
    return Instant(max(silent_at, doubt.stopped_at + policy.threshold_s - policy.interval_s))


def calls_for_failover(
    diagnosis: Diagnosis, memory: Memory, policy: Policy, suspect_since: Instant, now: Instant
) -> bool:
    """Return whether the primary's diagnosis has lasted long enough to start a failover.

    The diagnosis has held since `suspect_since`. A crash also starts a failover as soon as two
    rounds of probes agree, but the caller checks that case.
    """
    lasted = now - max(suspect_since, memory.seen_since)
    condition = ROW_OF[diagnosis].fails_over
    if governing_setting(condition, policy)[1] != Choice.FAILOVER:
        return False
    match condition:
        case FailsOver.NEVER | FailsOver.AT_ONCE:
            return condition is FailsOver.AT_ONCE
        case FailsOver.AFTER_TWO_LOOKS | FailsOver.AFTER_THRESHOLD:
            return past_threshold(diagnosis, memory, policy, now)
        case FailsOver.AFTER_RECOVERY_LIMIT:
            return lasted >= policy.recovery_limit_s
        case FailsOver.BY_CLEAN_STOP_POLICY:
            return past_threshold(diagnosis, memory, policy, now)
        case FailsOver.BY_HALF_HUNG_POLICY:
            return lasted >= policy.half_hung_after_s
        case FailsOver.BY_UNWRITABLE_POLICY:
            return lasted >= policy.threshold_s
        case FailsOver.WHEN_SHUTTING_DOWN_FOR_EVER:
            began_at = memory.shutting_down_since
            return began_at is not None and now - began_at >= policy.recovery_limit_s
