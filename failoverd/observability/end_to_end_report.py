"""Extracts from an incident's journal entries whether applications reached the new primary."""

from __future__ import annotations

from failoverd.core.readiness.end_to_end import ANSWERS, Reach
from failoverd.core.reporting.journal_entry import JournalEntry
from failoverd.journal.records import Told

_REACH = {answer: reach for reach, answer in ANSWERS.items()}


def is_result(entry: JournalEntry) -> bool:
    """Return whether a journal entry is the result of connecting as an application."""
    return entry.answer in _REACH


def _latest(records: Told) -> dict[str, JournalEntry]:
    """Return the journal entry with the latest connection test through each redirect target.

    The test of the application's own login is included under an empty name.
    """
    latest = {entry.target: entry for _, entry in records if is_result(entry)}
    return dict(sorted(latest.items()))


def verdicts(records: Told) -> dict[str, Reach]:
    """Return the outcome of the latest connection test through each redirect target, by name."""
    return {name: _REACH[entry.answer] for name, entry in _latest(records).items()}


def sentences(records: Told) -> list[str]:
    """Return one sentence on the latest connection test of each target and of the application."""
    return [entry.sentence for entry in _latest(records).values()]


def next_steps(records: Told) -> list[str]:
    """Return what an operator should do if applications did not reach the new primary."""
    if Reach.FAILED not in verdicts(records).values():
        return []
    return ["Applications may not be working: see below, and run `failoverd check` for the fix."]


def document(records: Told) -> list[dict[str, str | None]]:
    """Return an incident's latest connection test results as JSON, one for each redirect target.

    The test of the application's own login has None as its `target`.
    """
    return [
        {"target": name or None, "result": _REACH[entry.answer], "sentence": entry.sentence}
        for name, entry in _latest(records).items()
    ]
