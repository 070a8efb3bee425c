"""Decide whether writes are down, by one rule that holds in every state and mode.

Writes are down once failoverd has had no evidence for 15 s that a primary accepts them. The rule
asks for evidence of success, not of failure, so a fault that nobody foresaw falls under it too.
Only announced work excuses an outage. The result is only reported, and affects no decision.
"""

import enum
import math
from collections.abc import Iterator
from dataclasses import dataclass

from failoverd.core.diagnosis.diagnosis import WRITE_FAILURES, Diagnosis, is_between_starts
from failoverd.core.diagnosis.outage import accepts_no_writes
from failoverd.core.diagnosis.signs_of_life import last_heard_by
from failoverd.core.diagnosis.streaming import streams_directly
from failoverd.core.facts.cluster import NodeReport, Outcome
from failoverd.core.facts.values import Instant, Lsn, NodeName, Now
from failoverd.core.policy import Policy
from failoverd.core.reconcile.rolling_restart import is_shutdown_overdue
from failoverd.core.reporting.outage import lacks_receivers
from failoverd.core.state.events import Trigger
from failoverd.core.state.jobs import RECORDED
from failoverd.core.state.machine import Machine
from failoverd.core.state.rolling_restart import RestartMethod, RollingStep
from failoverd.core.state.states import Confirming, Reverting, Settling
from failoverd.text import span

DOWN_AFTER_S = 15.0
"""How long there must be no evidence that a primary accepts writes, before they count as down."""

IN_SIGHT_S = 10.0
"""How much older than a standby's a primary's answer may be. A slow poll can take longer."""


class Excuse(enum.StrEnum):
    """The kinds of announced work that excuse an outage. The values are public."""

    HOLD = "hold"
    MAINTENANCE = "maintenance"
    ROLLING_RESTART = "rolling_restart"
    SWITCHOVER = "switchover"


@dataclass(frozen=True, slots=True)
class WriteOutage:
    lasted_s: float
    sentence: str
    """How long the outage has lasted, claiming no more than was seen. It is "" at first."""
    is_overdue: bool
    """Whether the evidence has been missing for long enough that writes count as down."""
    excuse: Excuse | None = None
    witness: NodeName | None = None
    """A standby which shows that the primary is alive, although failoverd cannot query it."""

    @property
    def is_critical(self) -> bool:
        return self.is_overdue and self.excuse is None


@dataclass(slots=True)
class WriteWatch:
    _accepted_at: Instant | None = None
    """When a primary last accepted writes, or else when this daemon began to watch."""
    _refused_since: Instant | None = None
    """Since when, after that, a primary has been seen to accept none."""
    _is_start_unknown: bool = False
    """Whether no primary has accepted writes since this daemon began to watch."""
    _was_out_of_sight: bool = False
    """Whether the outage was ever counted from `_accepted_at`, because its start was not seen."""
    _wal_end: tuple[Lsn, Instant] | None = None
    """The furthest WAL position that a server has shown, and when that was last confirmed."""
    _confirming_since: Instant | None = None
    """When the test write on a newly promoted node began, until its failover has ended."""

    def stepped(self, machine: Machine, now: Instant, hangs_since: Instant | None) -> None:
        """Collect the evidence. `hangs_since` is set while the primary's commits hang."""
        commits_hang = hangs_since is not None
        may_hang = commits_hang or _may_hang_since_promotion(machine, self._refused_since)
        evidence = [*_acceptances(machine, commits_hang=may_hang), *self._follow_wal(machine)]
        evidence += self._follow_confirmation(machine)
        if self._accepted_at is None:
            self._accepted_at, self._is_start_unknown = max(evidence, default=now), not evidence
        elif evidence and max(evidence) > self._accepted_at:
            self._accepted_at, self._refused_since = max(evidence), None
            self._is_start_unknown = self._was_out_of_sight = False
        known = self._refused_since
        if _is_refusing(machine, commits_hang=commits_hang):
            since = _failed_by(machine) or known or hangs_since or now
            # A commit is only known to hang a few polls after it began to wait.
            self._accepted_at = min(self._accepted_at, hangs_since or self._accepted_at)
            self._refused_since = max(since, self._accepted_at)
            # An unreachable primary may still serve other clients.
            self._was_out_of_sight |= machine.diagnosis is Diagnosis.UNREACHABLE
            self._was_out_of_sight |= known is not None and self._refused_since > known + 1
        elif now - self._accepted_at >= DOWN_AFTER_S:
            self._was_out_of_sight = True

    def _follow_confirmation(self, machine: Machine) -> Iterator[Instant]:
        """Yield a time after which a new primary has committed its test write.

        The result can arrive much later, if the host is lost right after the commit.
        """
        state = machine.state
        if not isinstance(state, Settling):
            self._confirming_since = machine.entered_at if isinstance(state, Confirming) else None
        elif not state.confirmed.prolongs_outage:
            yield self._confirming_since or machine.memory.primary_since

    def _follow_wal(self, machine: Machine) -> Iterator[Instant]:
        """Yield a time after which new WAL has reached a standby, if the primary is out of sight.

        A primary that answers is judged by its answers, because it also writes WAL while its
        commits hang or while it turns every new session away.
        """
        servers = (report.server for report in machine.view.nodes.values())
        ends = [(s.received_lsn, s.seen_at) for s in servers if s and s.streams and s.received_lsn]
        recent = max((seen_at for _, seen_at in ends), default=-math.inf) - IN_SIGHT_S
        for server in map(machine.view.server, machine.writers):
            if server and server.written_lsn and server.seen_at > recent:
                self._wal_end = server.written_lsn, server.seen_at
                return
        if not ends:
            return
        latest, known = max(ends), self._wal_end or max(ends)
        if latest[0] > known[0] and not _turns_sessions_away(machine):
            yield known[1]
        self._wal_end = max(latest[0], known[0]), max(latest[1], known[1])

    def outage(
        self, machine: Machine, now: Now, policy: Policy, *, commits_hang: bool, is_blocked: bool
    ) -> WriteOutage | None:
        """Return the outage if writes are seen to fail or count as down, and otherwise None."""
        # With a long polling interval, a healthy primary must not count as down between two polls.
        limit_s = max(DOWN_AFTER_S, 2 * (policy.interval_s + policy.timeout_s))
        since = self._refused_since or _failed_by(machine)
        if not _is_refusing(machine, commits_hang=commits_hang):
            since = None
        refused_s = 0.0 if since is None else max(0.0, now.monotonic - since)
        unseen_s = refused_s if self._accepted_at is None else now.monotonic - self._accepted_at
        is_overdue, excuse = (
            unseen_s >= limit_s,
            _excuse(machine, now, policy, is_blocked=is_blocked),
        )
        # The stated length must not shrink, so an outage keeps the earlier of its two starts.
        if since is not None and unseen_s - refused_s < limit_s:
            text, seconds = (_UNSEEN, unseen_s) if self._was_out_of_sight else (_DOWN, refused_s)
            return WriteOutage(refused_s, self._lasting(text, seconds), is_overdue, excuse)
        if not is_overdue:
            return None
        is_half_hung = machine.diagnosis is Diagnosis.HALF_HUNG
        if since is None and (is_half_hung or _turns_sessions_away(machine)):
            return WriteOutage(unseen_s, self._lasting(_TURNED_AWAY, unseen_s), is_overdue, excuse)
        if since is None and (witness := _witness(machine, policy)):
            alive = f"{witness} can still reach {machine.memory.primary}."
            sentence = f"{alive} {self._lasting(_UNVERIFIED, unseen_s)}"
            return WriteOutage(unseen_s, sentence, is_overdue, excuse, witness)
        return WriteOutage(unseen_s, self._lasting(_UNSEEN, unseen_s), is_overdue, excuse)

    def _lasting(self, text: str, seconds: float) -> str:
        bound = "at least " if self._is_start_unknown else ""
        return text.format(bound + span(float(int(seconds)))) if seconds >= 1 else ""


_DOWN = "Writes have been down for {}."
_UNSEEN = "No write has been seen for {}."
_TURNED_AWAY = "Writes have been down for {} for new sessions."
_UNVERIFIED = "Writes have been unverified for {}."


def _acceptances(machine: Machine, *, commits_hang: bool) -> Iterator[Instant]:
    """Yield the times at which the latest probes show a primary to have accepted writes."""
    memory = machine.memory
    for node in machine.writers:
        report, job = machine.view.report(node), machine.jobs.get(node)
        is_replaced = job is not None and job.job in RECORDED
        is_read_only = report.server is not None and report.server.read_only
        hangs = commits_hang if node == memory.primary else lacks_receivers(report.server)
        if is_replaced or is_read_only or hangs or _is_shutting_down(report):
            continue
        # A report repeats the last write check, which is rare on an idle server and may be off.
        is_checked = report.write.began_at >= memory.writable_since.get(node, report.began_at)
        if report.serves and not (report.write.outcome in WRITE_FAILURES and is_checked):
            yield report.began_at
        elif report.write.ok:
            yield report.write.began_at


def _may_hang_since_promotion(machine: Machine, refused_since: Instant | None) -> bool:
    """Return whether the end of an outage must await a commit, because the first one may wait."""
    state = machine.state
    is_blocked = isinstance(state, Settling) and state.confirmed.sync_blocked
    is_blocked = is_blocked or machine.diagnosis is Diagnosis.SYNC_BLOCKED
    return refused_since is not None and is_blocked


def _is_refusing(machine: Machine, *, commits_hang: bool) -> bool:
    """Return whether the primary is seen to accept no writes, and no other node has taken over."""
    is_failing = commits_hang or machine.diagnosis is Diagnosis.READ_ONLY or _failed_by(machine)
    if not is_failing or not machine.other_writers:
        return bool(is_failing)
    return not list(_acceptances(machine, commits_hang=commits_hang))


def _failed_by(machine: Machine) -> Instant | None:
    outage = machine.memory.outage
    is_down = outage is not None and accepts_no_writes(machine.diagnosis, machine.memory)
    return outage.failed_by if outage is not None and is_down else None


def _is_shutting_down(report: NodeReport) -> bool:
    """Return whether the server refuses new sessions, although its old ones may still commit."""
    return Outcome.SHUTTING_DOWN in (report.held.outcome, report.fresh.outcome)


def _turns_sessions_away(machine: Machine) -> bool:
    if not machine.looked_at:
        return False
    report = machine.primary_report
    return _is_shutting_down(report) or report.fresh.outcome is Outcome.FAILING


def _witness(machine: Machine, policy: Policy) -> NodeName | None:
    """Return a standby that hears from a primary which failoverd cannot query, or None."""
    if not machine.looked_at or machine.primary_report.server is not None:
        return None
    primary = machine.primary_report
    if is_between_starts(primary, machine.diagnosis):
        return None
    for standby in machine.view.others(primary.name):
        is_streaming = primary.heard and streams_directly(standby, primary.name, policy)
        if is_streaming or last_heard_by(standby, primary, machine.memory, policy) is not None:
            return standby.name
    return None


def _excuse(machine: Machine, now: Now, policy: Policy, *, is_blocked: bool) -> Excuse | None:
    """Return the announced work that is expected to keep the writes down right now, or None."""
    if machine.in_procedure:
        is_planned = machine.incident is not None and machine.incident.trigger is Trigger.SWITCHOVER
        has_failed = is_blocked or isinstance(machine.state, Reverting)
        return Excuse.SWITCHOVER if is_planned and not has_failed else None
    # A hold is announced until `adopt`, after which only the adopted primary's commits may wait.
    if machine.is_held or (machine.hold is not None and machine.memory.primary in machine.writers):
        return Excuse.HOLD
    until = machine.paused_until
    if machine.is_pause_maintenance and until is not None and now.wall < until:
        return Excuse.MAINTENANCE
    plan, steps = machine.rolling_restart, (RollingStep.RESTARTING, RollingStep.VERIFYING)
    if plan is None or not plan.is_at(RestartMethod.IN_PLACE, *steps) or now.wall >= plan.until:
        return None
    if is_shutdown_overdue(machine, now, policy):
        return None
    return None if machine.diagnosis is Diagnosis.UNREACHABLE else Excuse.ROLLING_RESTART
