"""Compute the length of an incident's write outage from its journal entries."""

from itertools import pairwise, takewhile
from typing import NamedTuple

from failoverd.core.diagnosis.diagnosis import FINE, Diagnosis
from failoverd.core.facts.values import WallTime
from failoverd.core.state import results
from failoverd.core.state.events import Trigger
from failoverd.core.state.results import ANSWERS
from failoverd.core.state.states import StateName
from failoverd.journal.records import COMMITS_RESUMED, TimedEntries
from failoverd.observability.end_to_end_report import is_result
from failoverd.observability.incident_records import adoption_of, decision_record


class OutageLength(NamedTuple):
    """The length of a write outage, and its bounds."""

    measured_s: float | None = None
    min_s: float | None = None
    max_s: float | None = None
    is_observed: bool = False
    """Whether failoverd watched all of it. If not, only the bounds are reliable."""
    is_open: bool = False
    """Whether failoverd watched all of `measured_s`, at the end of which commits still hung."""


class _Moment(NamedTuple):
    """The start or the end of an outage. A bound is None if it is unknown."""

    measured: float
    earliest: float | None
    latest: float | None
    is_observed: bool


def outage(records: TimedEntries) -> OutageLength:
    """Return the time from the last commit before an incident to the first one after it.

    It includes any time in which the failover was blocked, and any time in which commits hung after
    the promotion.
    """
    if any(entry.leaves_hold for _, entry in records):
        return OutageLength()  # Applications were held back while the server ran.
    if any(entry.to_state is StateName.SETTLING for _, entry in records):
        return _length(_start_of_failover(records), _end_of_failover(records))
    if adoption := adoption_of(records):
        _, entry = adoption
        # Around a restore, applications are also held back while the server runs.
        if entry.last_worked_s_ago is None or entry.adopted == entry.old_primary:
            return OutageLength()
        if entry.commits_hang:
            failed_s = entry.failed_s_ago
            return OutageLength(failed_s, failed_s, is_open=failed_s is not None)
        return OutageLength(entry.last_worked_s_ago, 0.0, entry.last_worked_s_ago)
    ends = [count for count, (_, entry) in enumerate(records, 1) if entry.ends_outage]
    if not ends:
        return OutageLength()
    # If commits hang after a recovery, the next one covers the same outage again.
    earlier = [end for end in ends[:-1] if not records[end - 1][1].commits_hang]
    spans = pairwise((0, *earlier, ends[-1]))
    lengths = [_until_recovery(records[start:end]) for start, end in spans]
    return _combined(lengths) if earlier else lengths[0]


def _combined(lengths: list[OutageLength]) -> OutageLength:
    """Return the range from the longest of several outages in one incident to their sum."""
    limits_s = [length.max_s for length in lengths if length.max_s is not None]
    return OutageLength(
        round(sum(length.measured_s or 0.0 for length in lengths), 3),
        max(length.min_s or 0.0 for length in lengths),
        round(sum(limits_s), 3) if len(limits_s) == len(lengths) else None,
    )


def _until_recovery(records: TimedEntries) -> OutageLength:
    """Return the length of one outage, whose last record ends it without a promotion."""
    at, entry = records[-1]
    start = _start(records, at, entry.last_worked_s_ago, entry.failed_s_ago or 0.0)
    last_failed = at - (entry.last_failed_s_ago or 0.0)
    end = _Moment(at, last_failed, None if entry.commits_hang else at, not entry.outage_has_gap)
    if entry.down_s_ago is not None:
        start = start._replace(latest=at - min(entry.down_s_ago, entry.failed_s_ago or 0.0))
    if not (entry.restarts or entry.ends_commit_wait) and all(
        e.diagnosis not in _SEEN_DOWN for _, e in records
    ):
        # A primary that was only unreachable may have served other clients all the time.
        start = start._replace(latest=at, is_observed=False)
    return _length(start, end)


def _length(start: _Moment, end: _Moment) -> OutageLength:
    most = None if start.earliest is None or end.latest is None else end.latest - start.earliest
    least = 0.0 if start.latest is None or end.earliest is None else end.earliest - start.latest
    is_watched = start.earliest is not None and start.is_observed and end.is_observed
    return OutageLength(
        round(max(0.0, end.measured - start.measured), 3),
        round(max(0.0, least), 3),
        None if most is None else round(most, 3),
        is_observed=is_watched and end.latest is not None,
        is_open=is_watched and end.latest is None,
    )


_SERVES_NO_CLIENT = frozenset({Diagnosis.CRASHED, Diagnosis.HUNG, Diagnosis.RECOVERING})
"""Diagnoses in which the primary fails for every client, not only for failoverd."""
_CANNOT_COMMIT = frozenset({Diagnosis.UNWRITABLE, Diagnosis.STALLED})
_SEEN_DOWN = _SERVES_NO_CLIENT | _CANNOT_COMMIT | {Diagnosis.STOPPED, Diagnosis.BUSY}
_SILENT = _CANNOT_COMMIT | {Diagnosis.HUNG, Diagnosis.UNREACHABLE}
"""Diagnoses of failures that only the next probe notices. Others end failoverd's session."""
_UNSEEN = frozenset({Diagnosis.BLIND, Diagnosis.PARTITIONED})


def _start(
    records: TimedEntries, at: float, worked_s_ago: float | None, failed_s_ago: float
) -> _Moment:
    """Return the start of an outage from the ages that were journaled at the time `at`."""
    failed_at = at - failed_s_ago
    if worked_s_ago is None:
        return _Moment(failed_at, None, failed_at, is_observed=False)
    worked_at = min(failed_at, at - worked_s_ago)
    was_silent = any(entry.diagnosis in _SILENT for when, entry in records if when <= at)
    return _Moment(worked_at if was_silent else failed_at, worked_at, failed_at, is_observed=True)


def _start_of_failover(records: TimedEntries) -> _Moment:
    decided_at, decided = decision_record(records)
    began, fences = _outage_began(records), _fence_times(records)
    fenced_at = fences[-1] if fences else began
    while_fencing = [entry for at, entry in records if decided_at < at < fenced_at]
    is_observed = not any(
        entry.from_state is StateName.STARTING or entry.diagnosis in _UNSEEN or entry.ends_outage
        for entry in while_fencing
    )
    if decided.diagnosis in FINE:  # The primary served until failoverd stopped it.
        was_blocked = any(entry.to_state is StateName.BLOCKED for entry in while_fencing)
        held_at = min([began, *_preparation_times(records)])  # A proxy pauses its clients first.
        return _Moment(began, held_at, max(began, fenced_at), is_observed and not was_blocked)
    failed_s_ago = decided_at - began if decided.failed_s_ago is None else decided.failed_s_ago
    start = _start(records, decided_at, decided.last_worked_s_ago, failed_s_ago)
    served_until: float
    if len(fences) > 1:  # Its peers may have let it start between two fences.
        served_until = fenced_at
    elif decided.diagnosis in _SERVES_NO_CLIENT:
        served_until = 0.0 if decided.down_s_ago is None else decided_at - decided.down_s_ago
    elif decided.diagnosis == Diagnosis.STOPPED:  # Sessions keep committing in a smart shutdown.
        served_until = decided_at
    else:  # It may have served other clients until it was fenced.
        served_until = fenced_at
    is_observed = is_observed and decided.failed_s_ago is not None and not decided.outage_has_gap
    return start._replace(
        latest=max(decided_at - failed_s_ago, served_until), is_observed=is_observed
    )


def _end_of_failover(records: TimedEntries) -> _Moment:
    confirmed_at, confirmed = next(r for r in records if r[1].to_state is StateName.SETTLING)
    promotions = [at for at, entry in records if entry.to_state is StateName.PROMOTING]
    # The server may accept writes long before failoverd reads the result of the promotion.
    earliest = promotions[0] if promotions else confirmed_at
    is_observed = not any(
        entry.to_state in (StateName.STARTING, StateName.BLOCKED)
        or entry.from_state is StateName.STARTING
        or any(run.command.partition(" ")[0] == "bypass_archive" for run in entry.runs)
        for at, entry in records
        if earliest < at < confirmed_at
    )
    redirected = {
        entry.target: at
        for at, entry in records
        if entry.from_state is StateName.SETTLING and entry.answer == ANSWERS[results.Redirected]
    }
    if confirmed.trigger is Trigger.SWITCHOVER:
        redirected |= {name: at for name, at in late_redirects(records).items() if at is not None}
    resumed = [at for at, entry in records if entry.answer == COMMITS_RESUMED]
    ended = max([confirmed_at, *redirected.values(), *resumed])
    targets = {e.target for _, e in records if e.target and not (e.adopted or is_result(e))}
    targets.update(confirmed.owed_targets)
    still_hangs = confirmed.commits_hang and not resumed
    if confirmed.trigger is Trigger.SWITCHOVER and targets - redirected.keys() and not still_hangs:
        return _Moment(ended, earliest, None, is_observed=False)  # Some clients still wait.
    if confirmed.commits_hang:
        return _Moment(ended, confirmed_at, ended if resumed else None, is_observed=True)
    return _Moment(ended, earliest, ended, is_observed)


def late_redirects(records: TimedEntries) -> dict[str, WallTime | None]:
    """Return the targets that missed the end of a failover, each with the time of its redirect.

    They count for the outage of a switchover only. In a failover, a proxy may have been lost with
    the primary's host, and return hours later.
    """
    late: dict[str, WallTime | None] = {n: None for _, entry in records for n in entry.owed_targets}
    for at, entry in records:
        if entry.answer == ANSWERS[results.Redirected] and entry.target in late:
            if entry.from_state is StateName.SETTLING:
                del late[entry.target]
            else:
                late[entry.target] = late[entry.target] or at
    return late


def _outage_began(records: TimedEntries) -> WallTime:
    """Return when the primary was first suspected or, in a switchover, was told to stop."""
    prepared = _preparation_times(records)
    return prepared[-1] if prepared else records[0][0]


def _preparation_times(records: TimedEntries) -> list[WallTime]:
    """Return when a switchover's checkpoint ended, and then when each target was closed."""
    return [
        at
        for at, entry in records
        if entry.trigger is Trigger.SWITCHOVER
        and entry.to_state is StateName.FENCING
        and (entry.answer == ANSWERS[results.Checkpointed] or entry.target)
    ]


def _fence_times(records: TimedEntries) -> list[WallTime]:
    """Return each time at which a fence was proved before a promotion succeeded.

    The last check before a promotion may find the old primary running, which is then fenced again.
    """
    before = takewhile(lambda record: record[1].to_state is not StateName.CONFIRMING, records)
    return [
        at
        for at, entry in before
        if entry.to_state in (StateName.ELECTING, StateName.PROMOTING)
        and entry.from_state in (StateName.FENCING, StateName.BLOCKED)
    ]
