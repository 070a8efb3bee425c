"""The records that are written to the journal, and the values that are read back from it.

A suspected failure that never became an incident is kept as a false alarm, and is identified by the
ID of its first record. A journaled decision can be recomputed from its recorded inputs (`Basis`).
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from failoverd.core.diagnosis.diagnosis import FINE, Diagnosis
from failoverd.core.facts.cluster import ClusterView
from failoverd.core.facts.values import Epoch, Now, WallTime
from failoverd.core.policy import Policy
from failoverd.core.reporting.explanation import Explanation, explain
from failoverd.core.reporting.journal_entry import ADOPTED, EntryKind, JournalEntry
from failoverd.core.reporting.step_report import report_step
from failoverd.core.state.events import Event, Trigger
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import StateName
from failoverd.core.step import step
from failoverd.journal.codec import encode


@dataclass(frozen=True, slots=True)
class Basis:
    """All inputs of one decision. Passing them to `step` reproduces that decision."""

    before: Machine
    event: Event
    now: Now
    policy: Policy


@dataclass(frozen=True, slots=True)
class Record:
    """One journal record: a description of what happened, and the resulting cluster state."""

    cluster: str
    at: WallTime
    epoch: Epoch
    """The number of the incident that this record belongs to, or 0 if it belongs to none."""
    entry: JournalEntry
    machine: Machine
    """The cluster state after the recorded event. Its probe results are empty if not stored."""
    basis: Basis | None = None
    """The inputs from which this record's decision can be recomputed, or None if not stored.

    They are not stored for a record outside an incident, or for one that another daemon wrote.
    """


class TimedEntry(NamedTuple):
    """The part of a journal record that a report needs: its time and its description."""

    at: WallTime
    entry: JournalEntry


COMMITS_RESUMED = "CommitsResumed"
"""The `answer` code of a report entry that says that synchronous commits work again.

Such an entry is derived from the probe results when an incident is read, and is never stored.
"""


def commits_resumed(probed: TimedEntry) -> TimedEntry:
    """Return a report entry saying that applications can commit on the new primary.

    It has the time of the probe that showed this.
    """
    entry, sentence = probed.entry, "Applications can commit again."
    marker = JournalEntry(
        EntryKind.DIAGNOSIS, entry.to_state, entry.to_state, entry.trigger, sentence
    )
    return TimedEntry(probed.at, replace(marker, answer=COMMITS_RESUMED))


def side_kept(adoption: TimedEntry) -> TimedEntry:
    """Return an entry for a split brain's report, which says only that a node was adopted later."""
    entry, state = adoption.entry, StateName.WATCHING
    marker = JournalEntry(EntryKind.DIAGNOSIS, state, state, entry.trigger, entry.statement)
    return TimedEntry(adoption.at, replace(marker, answer=ADOPTED, target=entry.adopted))


TimedEntries = Sequence[tuple[WallTime, JournalEntry]]
"""The entries of one incident, oldest first."""


@dataclass(frozen=True, slots=True)
class ForeignEntry:
    """An entry that another daemon wrote for an incident that this daemon took over."""

    at: WallTime
    """When the entry was written, by the clock of the daemon that wrote it."""
    epoch: Epoch
    entry: JournalEntry


@dataclass(frozen=True, slots=True)
class FalseAlarm:
    number: int
    told: tuple[TimedEntry, ...]


def false_alarms(records: Iterable[tuple[int, bool, TimedEntry]]) -> tuple[FalseAlarm, ...]:
    """Group journal entries into false alarms: suspected failures that led to no failover.

    Each input is a record ID, whether the record is part of an incident, and its entry. Refused
    failovers, restarts, promotions by hand and read-only periods are listed in the same way. The
    result is oldest first. A suspicion that led to an incident belongs to that incident.
    """
    alarms: list[FalseAlarm] = []
    first, suspected = 0, tuple[TimedEntry, ...]()
    for number, in_incident, timed in records:
        if in_incident:
            suspected = ()
            if timed.entry.adopted and timed.entry.split:  # The incident is about the split brain.
                promotion = TimedEntry(timed.at, replace(timed.entry, split=False))
                alarms.append(FalseAlarm(number, (promotion,)))
            continue
        if timed.entry.adopted and any(entry.outcome for _, entry in suspected):
            alarms.append(FalseAlarm(first, suspected))  # It says what failoverd would have done.
            suspected = ()
        first = first if suspected else number
        if timed.entry.to_state is StateName.SUSPECT or (suspected and _resumes(timed.entry)):
            suspected = (*suspected, timed)
        elif suspected and (index := _alarm_prolonged_by((*suspected, timed), alarms)) is not None:
            alarms[index] = replace(alarms[index], told=(*alarms[index].told, *suspected, timed))
            suspected = ()
        elif suspected or timed.entry.outcome or timed.entry.restarts or timed.entry.adopted:
            alarms.append(FalseAlarm(first, (*suspected, timed)))
            suspected = ()
        elif (index := _alarm_ended_by(timed, alarms)) is not None:
            alarms[index] = replace(alarms[index], told=(*alarms[index].told, timed))
        elif timed.entry.ends_commit_wait or _turns_read_only(timed.entry, alarms):
            alarms.append(FalseAlarm(number, (timed,)))
        elif timed.entry.from_state is StateName.STARTING and timed.entry.down_s_ago is not None:
            alarms.append(FalseAlarm(number, (timed,)))  # It was down while the daemon was away.
    return (*alarms, *([FalseAlarm(first, suspected)] if suspected else []))


FALLBACK = "Fallback"
"""The `answer` code of the entries of a fallback's report, which are derived and never stored."""


def fallbacks(records: Iterable[tuple[int, TimedEntry]]) -> dict[int, list[TimedEntry]]:
    """Return the causes and the end of each fallback, by the ID of its first record.

    The entries say nothing else, because their steps may also belong to an incident.
    """
    periods: dict[int, list[TimedEntry]] = {}
    first: int | None = None
    for number, (at, entry) in records:
        if entry.fallback_cause and first is None:
            first = number
        if first is None or not (entry.fallback_cause or entry.ends_fallback):
            continue
        state, sentence = StateName.WATCHING, entry.fallback_cause or "The fallback has ended."
        news = JournalEntry(EntryKind.SYNCHRONOUS, state, state, Trigger.AUTOMATIC, sentence)
        news = replace(news, answer=FALLBACK, ends_fallback=entry.ends_fallback)
        periods.setdefault(first, []).append(TimedEntry(at, news))
        first = None if entry.ends_fallback else first
    return periods


def _turns_read_only(entry: JournalEntry, alarms: Sequence[FalseAlarm]) -> bool:
    is_known = bool(alarms) and alarms[-1].told[-1].entry.diagnosis == Diagnosis.READ_ONLY
    return entry.diagnosis == Diagnosis.READ_ONLY and not is_known


def _resumes(entry: JournalEntry) -> bool:
    """Return whether a restarted daemon still finds the primary failing, and will suspect it."""
    has_started = (entry.from_state, entry.to_state) == (StateName.STARTING, StateName.WATCHING)
    return has_started and entry.diagnosis not in FINE and not entry.adopted


def _alarm_prolonged_by(told: Sequence[TimedEntry], alarms: Sequence[FalseAlarm]) -> int | None:
    """Return the index of the refusal of whose outage this suspicion is only the end."""
    if any(entry.outcome or entry.restarts or entry.adopted for _, entry in told):
        return None
    index = _alarm_ended_by(told[-1], alarms)
    return index if index is not None and alarms[index].told[-1].entry.outcome else None


def _alarm_ended_by(end: TimedEntry, alarms: Sequence[FalseAlarm]) -> int | None:
    """Return the index of the alarm whose outage ends with this entry, whatever has ended it."""
    for index in reversed(range(len(alarms) if end.entry.ends_outage else 0)):
        at, last = alarms[index].told[-1]
        if last.ends_outage:
            return index if last.commits_hang and end.entry.from_state is last.to_state else None
        if last.restarts and not any(restart.as_primary for restart in last.restarts):
            continue
        is_same_block = last.to_state is end.entry.from_state is StateName.BLOCKED
        age_s = end.entry.last_worked_s_ago or end.entry.failed_s_ago or 0.0
        return index if not last.adopted and (is_same_block or at >= end.at - age_s) else None
    return None


@dataclass(frozen=True, slots=True)
class Replayed:
    record: Record
    explanation: Explanation | None
    """The explanation of the recomputed decision, or None if its inputs were not stored."""
    differs: tuple[str, ...] = ()
    """The fields in which the recomputed decision differs from the one in the journal."""


def replay(record: Record) -> Replayed:
    """Recompute a journaled decision from its recorded cluster state, event, time and settings."""
    basis = record.basis
    if basis is None:
        return Replayed(record, None)
    after = step(basis.before, basis.event, basis.now, basis.policy).machine
    entry = report_step(basis.before, basis.event, after, basis.policy, owed=True).entry
    differs = _differing_fields(_without_view(after), _without_view(record.machine))
    if entry is not None:
        differs += _differing_fields(entry, replace(record.entry, repeated=0, repeated_until=None))
    why = explain(basis.before, basis.event, after, basis.now, basis.policy)
    return Replayed(record, why, tuple(dict.fromkeys(differs)))


def _without_view(machine: Machine) -> Machine:
    return replace(machine, view=ClusterView({}))


SENTENCES = frozenset(
    {
        "advice", "failed", "fallback_cause", "plan_ended", "refused", "said", "seen", "sentence",
        "why", "would",
    }
)  # fmt: skip
"""The names of journaled fields that hold messages for operators.

Another version may word them differently, so they are not compared when a decision is recomputed.
"""


def _differing_fields(now: Machine | JournalEntry, then: Machine | JournalEntry) -> tuple[str, ...]:
    """Return the stored fields that differ, ignoring changes of wording."""
    new, old = encode(now), encode(then)
    return tuple(name for name, value in old.items() if not _is_same(name, new.get(name), value))


def _is_same(name: str, now: Any, then: Any) -> bool:
    """Return whether two journaled values are equal, ignoring the wording of messages.

    For a field that holds messages, only their presence, number and keys are compared.
    """
    is_prose = name in SENTENCES
    match now, then:
        case str(), str() if is_prose:
            return bool(now) == bool(then)
        case list(), list():
            items_are_same = map(_is_same, [""] * len(now), now, then, strict=True)
            return len(now) == len(then) and (is_prose or all(items_are_same))
        case {"_kind": _}, {"_kind": _}:
            # A field that an earlier release did not write is not a difference.
            return all(_is_same(field, now.get(field), value) for field, value in then.items())
        case dict(), dict():
            same = now.keys() == then.keys()
            return same and (is_prose or all(_is_same("", now[key], then[key]) for key in then))
        case _:
            return bool(now == then)
