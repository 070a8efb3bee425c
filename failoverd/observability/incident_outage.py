"""Compute the length of an incident's write outage from its journal entries."""

from __future__ import annotations

from itertools import takewhile
from typing import NamedTuple

from failoverd.core.diagnosis.diagnosis import FINE, Diagnosis
from failoverd.core.facts.cluster import WallTime
from failoverd.core.state import results
from failoverd.core.state.events import Trigger
from failoverd.core.state.results import ANSWERS
from failoverd.core.state.states import StateName
from failoverd.journal.records import COMMITS_RESUMED, Told
from failoverd.observability.incident_records import (
    decision_record,
)


def outage_began(records: Told) -> WallTime:
    """Return when the primary was first suspected or, in a switchover, was told to stop."""
    prepared = [
        at
        for at, entry in records
        if entry.trigger is Trigger.SWITCHOVER
        and entry.to_state is StateName.FENCING
        and (entry.answer == ANSWERS[results.Checkpointed] or entry.target)
    ]
    return prepared[-1] if prepared else records[0][0]


class Outage(NamedTuple):
    """The measured length of a write outage, and its bounds."""

    measured_s: float | None = None
    min_s: float | None = None
    max_s: float | None = None


def outage(records: Told) -> Outage:
    """Return the length of an incident's write outage.

    It includes any time in which the failover was blocked, and any time in which commits hung after
    the promotion.
    """
    confirmed = next((r for r in records if r[1].to_state is StateName.SETTLING), None)
    if confirmed is None:
        return Outage()

    def times(answer: str) -> list[WallTime]:
        return [at for at, entry in records if entry.answer == answer]

    earliest, measured, latest = _outage_start(records)
    ended: float = confirmed[0]
    # The server may accept writes long before failoverd reads the result of the promotion.
    first_end: float = next((at for at, e in records if e.to_state is StateName.PROMOTING), ended)
    redirected = (
        at
        for at, entry in records
        if entry.from_state is StateName.SETTLING and entry.answer == ANSWERS[results.Redirected]
    )
    last_end: float | None = max([ended, *redirected])
    if confirmed[1].commits_hang:
        resumed = times(COMMITS_RESUMED)
        first_end, ended = ended, max([ended, *resumed])
        last_end = max(ended, last_end or ended) if resumed else None
    return Outage(
        round(ended - measured, 3),
        round(max(0.0, first_end - latest), 3),
        None if earliest is None or last_end is None else round(last_end - earliest, 3),
    )


_SERVES_NO_CLIENT = frozenset({Diagnosis.CRASHED, Diagnosis.HUNG, Diagnosis.RECOVERING})
"""Diagnoses in which the primary fails for every client, not only for failoverd."""


def _fence_times(records: Told) -> list[WallTime]:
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


def _outage_start(records: Told) -> tuple[float | None, float, float]:
    """Return when the outage began, as three times: earliest possible, measured, latest possible.

    The earliest is None if it is unknown.
    """
    decided_at, decided = decision_record(records)
    began = outage_began(records)
    fences = _fence_times(records)
    fenced_at = fences[-1] if fences else began
    if decided.diagnosis in FINE:  # The primary served until failoverd stopped it.
        return began, began, max(began, fenced_at)
    worked_s_ago, failed_s_ago = decided.last_worked_s_ago, decided.failed_s_ago
    measured = began if failed_s_ago is None else decided_at - failed_s_ago
    if len(fences) > 1:  # Its peers may have let it start between two fences.
        latest = max(measured, fenced_at)
    elif decided.diagnosis in _SERVES_NO_CLIENT:
        latest = measured
    elif decided.diagnosis == Diagnosis.STOPPED:  # Sessions keep committing in a smart shutdown.
        latest = max(measured, decided_at)
    else:  # It may have served other clients until it was fenced.
        latest = max(measured, fenced_at)
    earliest = None if worked_s_ago is None else min(measured, decided_at - worked_s_ago)
    return earliest, measured, latest
