"""The records that are written to the journal, and the values that are read back from it.

A suspected failure that never became an incident is kept as a false alarm, and is identified by the
ID of its first record. A journaled decision can be recomputed from its recorded inputs (`Basis`).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from failoverd.core.facts.cluster import ClusterView, Epoch, Now, WallTime
from failoverd.core.policy import Policy
from failoverd.core.reporting.explanation import Explanation, explain
from failoverd.core.reporting.journal_entry import EntryKind, JournalEntry, journal_entry
from failoverd.core.state.events import Event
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
    """Return a report entry saying that commits no longer wait for a synchronous standby.

    It has the time of the probe that showed this.
    """
    entry, sentence = probed.entry, "Commits no longer wait for a missing synchronous standby."
    marker = JournalEntry(
        EntryKind.DIAGNOSIS, entry.to_state, entry.to_state, entry.trigger, sentence
    )
    return TimedEntry(probed.at, replace(marker, answer=COMMITS_RESUMED))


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
    failovers and restarts are listed in the same way. The result is oldest first. A suspicion that
    led to an incident belongs to that incident and is skipped.
    """
    alarms: list[FalseAlarm] = []
    first, suspected = 0, tuple[TimedEntry, ...]()
    for number, in_incident, timed in records:
        if in_incident:
            suspected = ()
            continue
        first = first if suspected else number
        if timed.entry.to_state is StateName.SUSPECT:
            suspected = (*suspected, timed)
        elif suspected or timed.entry.outcome is not None or timed.entry.restarts:
            alarms.append(FalseAlarm(first, (*suspected, timed)))
            suspected = ()
        elif alarms and _ends_outage_of(alarms[-1], timed.entry):
            alarms[-1] = replace(alarms[-1], told=(*alarms[-1].told, timed))
    return (*alarms, *([FalseAlarm(first, suspected)] if suspected else []))


def _ends_outage_of(alarm: FalseAlarm, entry: JournalEntry) -> bool:
    """Return whether writes resume after a refused failover, or after a return that hung."""
    last = alarm.told[-1].entry
    was_open = last.to_state is StateName.BLOCKED or (last.ends_outage and last.commits_hang)
    return entry.ends_outage and was_open and entry.from_state is last.to_state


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
    entry = journal_entry(basis.before, basis.event, after, basis.policy, owed=True)
    differs = _differing_fields(_without_view(after), _without_view(record.machine))
    if entry is not None:
        differs += _differing_fields(entry, replace(record.entry, repeated=0, repeated_until=None))
    why = explain(basis.before, basis.event, after, basis.now, basis.policy)
    return Replayed(record, why, tuple(dict.fromkeys(differs)))


def _without_view(machine: Machine) -> Machine:
    return replace(machine, view=ClusterView({}))


SENTENCES = frozenset(
    {"advice", "failed", "plan_ended", "refused", "said", "seen", "sentence", "why", "would"}
)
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
            same = len(now) == len(then)
            return same and (is_prose or all(map(_is_same, [""] * len(now), now, then)))
        case {"_kind": _}, {"_kind": _}:
            # A field that an earlier release did not write is not a difference.
            return all(_is_same(field, now.get(field), value) for field, value in then.items())
        case dict(), dict():
            same = now.keys() == then.keys()
            return same and (is_prose or all(_is_same("", now[key], then[key]) for key in then))
        case _:
            return bool(now == then)
