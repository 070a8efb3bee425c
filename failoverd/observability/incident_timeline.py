"""The milestones of an incident, for the report and the status page."""

from collections.abc import Iterator

from failoverd.clock import iso_time
from failoverd.core.facts.keeper import KEEPER
from failoverd.core.reporting.journal_entry import IncidentOutcome, JournalEntry
from failoverd.core.reporting.lock_wait import lock_wait_text
from failoverd.core.state import results
from failoverd.core.state.results import ANSWERS
from failoverd.core.state.states import StateName
from failoverd.journal.records import COMMITS_RESUMED, FALLBACK, TimedEntries
from failoverd.observability.documents import Milestone
from failoverd.observability.incident_text import what_happened_to
from failoverd.text import on_one_line, size

_STATES_WITH_REASON = frozenset({StateName.BLOCKED, StateName.REVERTING})


_RESULTS_QUOTED = frozenset(
    {
        ANSWERS[results.Repointed],
        ANSWERS[results.Rejoined],
        ANSWERS[results.LossMeasured],
        COMMITS_RESUMED,
        FALLBACK,
    }
)

_STEP_TEXTS = {
    ANSWERS[results.Fenced]: "{old} is fenced",
    ANSWERS[results.SlotsSalvaged]: "The copy of the logical slots has ended",
    ANSWERS[results.Promoted]: "{new} is promoted",
}

MOST_STEPS = 24
"""Maximum milestones in a timeline. A longer one keeps its beginning and its end."""


def course(records: TimedEntries, old: str | None, new: str | None) -> list[Milestone]:
    """Return the timeline: each milestone with its time and its offset from the first entry."""
    steps: dict[str, Milestone] = {}
    for at, entry in records:
        texts = _milestones(entry, old or "the primary", new or "the new primary", first=not steps)
        for what in (f"T{text[1:]}" if text.startswith("the ") else text for text in texts):
            after_s = round(at - records[0][0], 3)
            steps.setdefault(what, {"at": iso_time(at), "after_s": after_s, "what": what})
    half = MOST_STEPS // 2
    timeline = list(steps.values())
    return timeline if len(timeline) <= MOST_STEPS else [*timeline[:half], *timeline[-half:]]


def _milestones(entry: JournalEntry, old: str, new: str, *, first: bool) -> Iterator[str]:
    moved = entry.from_state is not entry.to_state
    if entry.command and not first:
        yield on_one_line(entry.command)
    if entry.promoted_node:
        yield f"{entry.promoted_node} was found promoted by hand or by another program"
    if entry.adopted:
        yield from _adoption_milestones(entry)
    elif entry.restarts:
        yield from (on_one_line(result.sentence) for result in entry.restarts)
    elif first and entry.to_state is StateName.SUSPECT and entry.answer != FALLBACK:
        yield f"{old} does not respond normally"
    elif first or (moved and entry.to_state in _STATES_WITH_REASON):
        yield on_one_line(entry.statement)
    elif moved and entry.from_state is StateName.SUSPECT and entry.to_state is StateName.FENCING:
        cause = what_happened_to(
            old,
            entry.diagnosis,
            switch_fired=entry.switch_fired,
            lacks_data=entry.lacks_data_directory,
        )
        yield f"Failover started: {cause}"
    elif entry.answer == ANSWERS[results.Promoted] and entry.promoted_node == new:
        pass  # The action has only prepared a node that was already promoted.
    elif entry.answer in _STEP_TEXTS:
        # In a split brain, the fenced node need not be the one that was given up in the end.
        fenced = entry.runs[0].node if entry.split and entry.runs else old
        text = _STEP_TEXTS[entry.answer].format(old=fenced, new=new)
        yield text + on_one_line(entry.archive_note)
    elif entry.answer == ANSWERS[results.Salvaged] and entry.salvaged_bytes:
        source = KEEPER if entry.keeper_bytes else old
        yield f"Copied {size(entry.salvaged_bytes)} of WAL from {source}"
    elif entry.answer == ANSWERS[results.Confirmed]:
        yield _accepts_writes(entry, new)
    elif entry.answer == ANSWERS[results.Redirected]:
        yield f"Applications are redirected to {new}" + (
            f" by {entry.target}" if entry.target else ""
        )
    elif entry.answer in _RESULTS_QUOTED or entry.outcome not in (
        None,
        IncidentOutcome.SUCCEEDED,
    ):
        yield on_one_line(entry.sentence)
    yield from _further_milestones(entry, old)


def _adoption_milestones(entry: JournalEntry) -> Iterator[str]:
    is_restored = entry.adopted == entry.old_primary and not entry.upgraded_to
    news = "has a new history" if is_restored else "is recognized as the primary"
    yield f"{entry.adopted} {news}"
    if entry.answer == ANSWERS[results.Confirmed]:
        yield _accepts_writes(entry, entry.adopted)


def _accepts_writes(entry: JournalEntry, new: str) -> str:
    if entry.is_read_only:
        return f"{new} is the primary, but is read-only"
    waits = ", but commits wait for a synchronous standby" if entry.commits_hang else ""
    return f"{new} accepts writes{waits}"


def _further_milestones(entry: JournalEntry, old: str) -> Iterator[str]:
    if entry.lock_wait is not None:
        yield on_one_line(lock_wait_text(entry.lock_wait))
    if entry.ends_outage and not (entry.restarts or entry.adopted):
        yield f"{old} accepts writes again"
    if entry.election is not None and entry.election.candidate is not None:
        yield f"{entry.election.candidate} is chosen"
