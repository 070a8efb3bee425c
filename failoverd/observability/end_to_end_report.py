"""Extracts from an incident's journal entries whether the new primary was seen to work."""

from failoverd.core.readiness.end_to_end import ANSWERS, HANDOVER_ANSWERS, Duty, Reach
from failoverd.core.reporting.journal_entry import JournalEntry
from failoverd.journal.records import TimedEntries
from failoverd.text import listed

_REACH = {answer: reach for reach, answer in ANSWERS.items()}
_HANDOVER = {answer: reach for reach, answer in HANDOVER_ANSWERS.items()}


def is_result(entry: JournalEntry) -> bool:
    """Return whether a journal entry is the result of a verification, and not a decision."""
    return entry.answer in _REACH or entry.answer in _HANDOVER


def _latest(records: TimedEntries) -> dict[str, JournalEntry]:
    """Return the journal entry with the latest connection test through each redirect target.

    The test of the application's own login is included under an empty name.
    """
    latest = {entry.target: entry for _, entry in records if entry.answer in _REACH}
    return dict(sorted(latest.items()))


def verdicts(records: TimedEntries) -> dict[str, Reach]:
    """Return the outcome of the latest connection test through each redirect target, by name."""
    return {name: _REACH[entry.answer] for name, entry in _latest(records).items()}


def sentences(records: TimedEntries) -> list[str]:
    """Return one sentence on the latest connection test of each target and of the application."""
    return [entry.sentence for entry in _latest(records).values()]


def next_steps(records: TimedEntries) -> list[str]:
    """Return what an operator should do about each verification that has failed."""
    steps = [
        f"{entry.sentence} {_ADVICE[Duty(entry.target)]}"
        for entry in _duties(records)
        if _HANDOVER[entry.answer] is Reach.FAILED
    ]
    results = {(entry.target, _HANDOVER[entry.answer]) for entry in _duties(records)}
    if (Duty.SLOTS, Reach.UNVERIFIED) in results:
        steps.append("Check in `failoverd status` that the consumer of each slot has resumed.")
    if Reach.FAILED in verdicts(records).values():
        steps.append(
            "Applications may not be working: see below, and run `failoverd check` for the fix."
        )
    return steps


_ADVICE = {
    Duty.DATA: "Save that data first: docs/repairs.md#data-that-the-new-primary-lacks.",
    Duty.SLOTS: "A consumer that cannot resume where it stopped needs a new copy or base backup.",
    Duty.ARCHIVE: "The server logs give the cause. Take a new base backup after the repair.",
}


def _duties(records: TimedEntries) -> list[JournalEntry]:
    """Return the latest result for each duty that the new primary has taken over."""
    latest = {entry.target: entry for _, entry in records if entry.answer in _HANDOVER}
    return [latest[duty] for duty in Duty if duty in latest]


def handover(records: TimedEntries) -> list[dict[str, str]]:
    """Return as JSON whether the new primary has the old one's data and slots, and archives."""
    return [
        {"duty": entry.target, "result": _HANDOVER[entry.answer], "sentence": entry.sentence}
        for entry in _duties(records)
    ]


def has_failed_duty(records: TimedEntries) -> bool:
    """Return whether the new primary lacks data or slots, or fails a backup or the archive."""
    return any(_HANDOVER[entry.answer] is Reach.FAILED for entry in _duties(records))


def missing_data(records: TimedEntries) -> str:
    return listed(filter(None, (entry.target_result for entry in _duties(records))), "")


def with_missing_data(exceptions: str, records: TimedEntries) -> str:
    """Add the data that the new primary was found to lack to a list of what was not replicated."""
    return listed(filter(None, [missing_data(records), exceptions]), "")


def document(records: TimedEntries) -> list[dict[str, str | None]]:
    """Return an incident's latest connection test results as JSON, one for each redirect target.

    The test of the application's own login has None as its `target`.
    """
    return [
        {"target": name or None, "result": _REACH[entry.answer], "sentence": entry.sentence}
        for name, entry in _latest(records).items()
    ]
