"""Follow one outage of the primary from its last commit, through every change of the diagnosis.

failoverd only samples the primary, so an outage begins between the last probe that worked and the
first that failed. Both times are kept. They are only reported, and affect no decision.
"""

from failoverd.core.diagnosis.diagnosis import (
    FINE,
    GONE,
    Diagnosis,
    waits_without_receiver,
    was_stopped_by_switch,
)
from failoverd.core.diagnosis.memory import CommitStall, Memory, Outage
from failoverd.core.facts.cluster import NodeReport
from failoverd.core.facts.values import Instant
from failoverd.core.policy import Policy
from failoverd.fast_replace import replace

CANNOT_WRITE = GONE | {Diagnosis.RECOVERING, Diagnosis.UNWRITABLE, Diagnosis.STALLED}
"""Diagnoses in which the primary accepts no writes."""

_FELL_SILENT = frozenset({Diagnosis.CRASHED, Diagnosis.HUNG, Diagnosis.UNREACHABLE})

_OUT_OF_SIGHT = frozenset({Diagnosis.BLIND, Diagnosis.PARTITIONED})
"""Diagnoses in which a failed probe says nothing about the clients."""


def accepts_no_writes(diagnosis: Diagnosis | None, memory: Memory) -> bool:
    """Return whether the primary is seen to be down, or to shut down with no application left."""
    is_drained = diagnosis is Diagnosis.BUSY and memory.drained_since is not None
    return diagnosis in CANNOT_WRITE or is_drained or is_stall_in_disguise(diagnosis, memory)


def is_stall_in_disguise(diagnosis: Diagnosis | None, memory: Memory) -> bool:
    """Return whether a primary seems merely busy or cut off, although it is known not to commit."""
    stall = memory.commit_stall
    is_failing = memory.is_stalled and stall is not None and stall.works_since is None
    return is_failing and diagnosis in (Diagnosis.BUSY, Diagnosis.PARTITIONED, Diagnosis.HALF_HUNG)


def is_gap(earlier: Instant | None, later: Instant | None, policy: Policy) -> bool:
    """Return whether two observations are further apart than two rounds of probes take."""
    longest_s = 2 * (policy.interval_s + policy.timeout_s)
    return earlier is None or later is None or later - earlier > longest_s


def track_outage(
    before: Memory, memory: Memory, primary: NodeReport, diagnosis: Diagnosis, policy: Policy
) -> Outage | None:
    """Return the current outage, given the memory before and after the latest probes."""
    known = before.outage
    if diagnosis is Diagnosis.SYNC_BLOCKED and known is not None and known.failed_by is not None:
        # The primary is back, but its commits still hang.
        has_gap = known.has_gap or is_gap(known.last_failed, primary.began_at, policy)
        return replace(known, last_failed=primary.began_at, has_gap=has_gap)
    if diagnosis is Diagnosis.SYNC_BLOCKED:
        is_known = known is not None and known.hangs_since is not None
        return known if is_known else Outage(before.primary_lsn_at, hangs_since=primary.began_at)
    if diagnosis is Diagnosis.READ_ONLY:
        return _while_failing(before, memory, primary, diagnosis, policy)
    if diagnosis in FINE:
        return None
    if not accepts_no_writes(diagnosis, memory):
        if diagnosis is Diagnosis.BUSY and waits_without_receiver(primary):
            return _hang_on_full_server(before, primary.began_at, policy)
        outage = known or Outage(_last_worked(before))
        return _out_of_sight(outage, primary, policy) if diagnosis in _OUT_OF_SIGHT else outage
    outage = _while_failing(before, memory, primary, diagnosis, policy)
    if memory.is_stalled and memory.commit_stall is not None and diagnosis not in GONE:
        outage = _since_stall_began(outage, memory.commit_stall, policy)
    is_unreachable = diagnosis is Diagnosis.UNREACHABLE
    if known is None or known.failed_by is None or known.was_unseen:
        return replace(outage, is_only_unreachable=is_unreachable)
    if known.is_only_unreachable and not is_unreachable:
        # A switch that has fired shows that the primary kept running after it was cut off.
        has_gap = outage.has_gap or was_stopped_by_switch(primary, diagnosis)
        return replace(outage, is_only_unreachable=False, down_by=primary.began_at, has_gap=has_gap)
    return replace(outage, is_only_unreachable=known.is_only_unreachable, down_by=known.down_by)


def _last_worked(memory: Memory) -> Instant | None:
    """Return the time of the primary's last good probe, or else of its confirmation."""
    return memory.primary_lsn_at or memory.primary_since or None


def _since_stall_began(outage: Outage, stall: CommitStall, policy: Policy) -> Outage:
    """Extend the outage to the start of the stall, which stray successes have not ended."""
    began = stall.since - policy.interval_s
    outage = replace(outage, last_worked=Instant(min(outage.last_worked or began, began)))
    if stall.has_relapsed or outage.failed_by is None:
        return outage
    return replace(
        outage, failed_by=Instant(min(outage.failed_by, stall.since + policy.threshold_s))
    )


def after_releasing_commits(memory: Memory) -> Memory:
    """End an outage in which commits only hung. The primary may fail before a probe shows that."""
    only_hangs = memory.outage is not None and memory.outage.hangs_since is not None
    return replace(memory, outage=None) if only_hangs else memory


def inherited_outage(memory: Memory, now: Instant) -> Outage | None:
    """Return what remains of an outage under a new primary that has not been seen to commit."""
    outage = memory.outage
    if outage is None or (outage.failed_by is None and outage.hangs_since is None):
        return None
    return Outage(outage.last_worked, hangs_since=now)


def _while_failing(
    before: Memory, memory: Memory, primary: NodeReport, diagnosis: Diagnosis, policy: Policy
) -> Outage:
    """Return the outage of a primary that has just been seen to accept no writes."""
    known = before.outage
    if known is not None and known.was_unseen:
        return Outage(known.last_worked, primary.began_at, primary.began_at, has_gap=True)
    if known is not None and not is_gap(known.last_failed, primary.began_at, policy):
        return replace(known, last_failed=primary.began_at)
    last_worked: Instant | None
    if diagnosis is Diagnosis.UNWRITABLE:
        # Queries still work, and the test write runs less often than the other probes.
        last_worked = Instant(primary.began_at - policy.write_check_interval_s - policy.interval_s)
        activity = None if primary.server is None else primary.server.activity
        if activity is not None and activity.committed_at is not None:
            poll_s = policy.interval_s + policy.timeout_s
            last_worked = max(last_worked, Instant(activity.committed_at - poll_s))
        failed_by = primary.began_at
    else:
        # An answer such as "starting up" has just ended the doubt in which the outage began.
        evidence = before if memory.doubt is None else memory
        last_worked, failed_by = _start(evidence, primary.began_at, diagnosis, policy)
    if known is not None and known.failed_by is not None and known.last_worked is not None:
        last_worked = min(known.last_worked, last_worked or known.last_worked)
    has_gap = is_gap(last_worked, failed_by, policy)
    if known is not None and known.failed_by is not None and known.has_gap:
        failed_by, has_gap = max(failed_by, known.failed_by), True
    if known is not None and known.hangs_since is not None:
        last_worked, failed_by = known.last_worked, failed_by if has_gap else known.hangs_since
        has_gap = has_gap or is_gap(last_worked, failed_by, policy)
    return Outage(last_worked, failed_by, primary.began_at, has_gap)


def _out_of_sight(outage: Outage, primary: NodeReport, policy: Policy) -> Outage:
    """Record that the primary may have failed or recovered unseen.

    The first such round does not count: a crash or a start in the middle of one looks the same.
    """
    seen_at = outage.last_failed or outage.last_worked
    if seen_at is not None and primary.began_at - seen_at < 1.5 * policy.interval_s:
        return outage
    return replace(outage, has_gap=True, was_unseen=True)


def _hang_on_full_server(before: Memory, now: Instant, policy: Policy) -> Outage:
    """Return the outage of a primary whose commits hang and which refuses new sessions."""
    known = before.outage or Outage(None)
    if known.failed_by is not None:
        if is_gap(known.last_failed, now, policy):  # Commits may have worked in between.
            return replace(known, failed_by=now, last_failed=now, has_gap=True)
        return replace(known, last_failed=now)
    last_worked, failed_by = before.primary_lsn_at, now
    if known.hangs_since is not None:
        last_worked, failed_by = known.last_worked, known.hangs_since
    # Commits may already have hung at the last query before a gap, so that gives no bound.
    has_gap = is_gap(last_worked, failed_by, policy)
    return Outage(None if has_gap else last_worked, failed_by, now, has_gap)


def _start(
    memory: Memory, now: Instant, diagnosis: Diagnosis, policy: Policy
) -> tuple[Instant | None, Instant]:
    """Return when a primary that no longer answers last worked, and by when it had failed."""
    poll_s = policy.interval_s + policy.timeout_s
    worked, alive, doubt = _last_worked(memory), memory.last_alive_at, memory.doubt
    if doubt is None or alive is None:
        return worked, now
    if alive > doubt.since:  # Others heard from it after our probes had begun to fail.
        return worked, min(doubt.began_at, Instant(alive + poll_s))
    # A new daemon counts silence from its first probe, which is no sign of life.
    was_heard = alive < doubt.since and diagnosis in _FELL_SILENT
    if worked is not None and was_heard and alive - worked <= poll_s:
        worked = max(worked, alive)  # A standby heard from it after our last probe.
    return worked, doubt.since
