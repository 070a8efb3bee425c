"""The report's checklist: which steps of a failover were done, with the evidence."""

import enum
from collections.abc import Iterator
from typing import NamedTuple

from failoverd.core.readiness.end_to_end import LABELS, Reach
from failoverd.core.state import results
from failoverd.core.state.results import ANSWERS, Result
from failoverd.core.state.states import StateName
from failoverd.journal.records import TimedEntries
from failoverd.observability import end_to_end_report as end_to_end
from failoverd.observability.incident_records import (
    confirmations_of,
    entries_with_result,
    is_unconfigured,
    last_election,
    old_primary_of,
    other_standbys,
)
from failoverd.text import listed, on_one_line


class ProcedureStep(enum.StrEnum):
    """The steps of a failover, worded as in the checklist of the incident report."""

    FENCE = "The old primary is stopped and cannot take writes"
    FREEZE = "The standby was detached from the old primary"
    SALVAGE = "The standby has all the WAL from the old primary's disk"
    PROMOTE = "The standby was promoted"
    READ_LOG = "The new primary's log shows the promotion"
    CONFIRM = "A new timeline and a committed write were seen"
    REDIRECT = "Applications were redirected"
    REPOINT = "The other standbys were pointed at the new primary"
    REJOIN = "The old primary is a standby again"


class StepDone(NamedTuple):
    """Whether a step of the failover checklist was done, with the evidence or the reason."""

    step: ProcedureStep
    done: bool
    evidence: str


def procedure(records: TimedEntries) -> Iterator[StepDone]:
    """Yield the result of each step of the failover checklist, including steps not done."""
    yield _fenced(records)
    yield _checklist_item(records, ProcedureStep.FREEZE, results.FrozenAt)
    yield _salvaged(records)
    yield _checklist_item(records, ProcedureStep.PROMOTE, results.Promoted)
    lines, unreadable = server_log(records)
    evidence = f"{len(lines)} lines, shown below" if lines else unreadable or "not done"
    yield StepDone(ProcedureStep.READ_LOG, bool(lines), evidence)
    yield _checklist_item(records, ProcedureStep.CONFIRM, results.Confirmed)
    yield _redirected(records)
    yield _repointed(records)
    yield _rejoined(records)


def _checklist_item(records: TimedEntries, step: ProcedureStep, result: type[Result]) -> StepDone:
    """Return one item of the report's failover checklist.

    The item is marked as done if the journal has a result of the given type. Its evidence is the
    text of the matching journal entries, without duplicates.
    """
    evidence = dict.fromkeys(
        on_one_line(entry.sentence) for entry in entries_with_result(records, result)
    )
    return StepDone(step, bool(evidence), " / ".join(evidence) or "not done")


def _fenced(records: TimedEntries) -> StepDone:
    confirmations = confirmations_of(records)
    if confirmations:
        return StepDone(ProcedureStep.FENCE, True, on_one_line(confirmations[-1].sentence))
    return _checklist_item(records, ProcedureStep.FENCE, results.Fenced)


def _salvaged(records: TimedEntries) -> StepDone:
    """Return the checklist step for copying missing WAL from the old primary.

    It says what was copied, or why each attempt failed.
    """
    done = _checklist_item(records, ProcedureStep.SALVAGE, results.Salvaged)
    if done.done:
        return done
    failed = _checklist_item(records, ProcedureStep.SALVAGE, results.NotSalvaged)
    if failed.done:
        return failed._replace(done=False)
    if is_unconfigured(records, StateName.SALVAGING):
        return done._replace(evidence="not read: it was unavailable, or salvage is off")
    return done


def _redirected(records: TimedEntries) -> StepDone:
    """Return the report's checklist item that says whether applications were redirected.

    It is based on the latest result for each proxy, virtual IP or DNS name.
    """
    answers = (entry for _, entry in records if entry.answer and not end_to_end.is_result(entry))
    last = {entry.target: entry for entry in answers if entry.target}
    closed = ANSWERS[results.TargetClosed]
    last = {name: entry for name, entry in last.items() if entry.answer != closed}
    step = ProcedureStep.REDIRECT
    silent = [name for _, entry in records for name in entry.owed_targets if name not in last]
    if not (last or silent):
        done = _checklist_item(records, step, results.Redirected)
        is_skipped = not done.done and is_unconfigured(records, StateName.SETTLING)
        return done._replace(evidence="redirect: not configured") if is_skipped else done
    redirected = {name: entry.answer == ANSWERS[results.Redirected] for name, entry in last.items()}
    verdicts = end_to_end.verdicts(records)
    outcomes = [
        ("" if redirected[name] else "NOT YET: ")
        + on_one_line(entry.target_result or entry.sentence)
        + (f" ({LABELS[verdicts.get(name, Reach.UNVERIFIED)]})" if redirected[name] else "")
        for name, entry in sorted(last.items())
    ]
    outcomes += (f"NOT YET: {name} has not been redirected" for name in silent)
    has_failed = any(verdicts.get(name) is Reach.FAILED for name in last)
    is_done = all(redirected.values()) and not (has_failed or silent)
    return StepDone(step, is_done, " / ".join(outcomes))


def _repointed(records: TimedEntries) -> StepDone:
    """Return the checklist step for pointing the other standbys at the new primary.

    It shows that they were reconfigured, not that they are streaming.
    """
    done = _checklist_item(records, ProcedureStep.REPOINT, results.Repointed)
    election = last_election(records)
    is_only_standby = (
        election is not None and election.candidate is not None and not election.refused
    )
    if is_only_standby and not done.done:
        return StepDone(ProcedureStep.REPOINT, True, "there is no other standby")
    repointed = {
        run.node for entry in entries_with_result(records, results.Repointed) for run in entry.runs
    }
    others = other_standbys(records, old_primary_of(records) or "")
    if done.done and (left := [node for node in others if node not in repointed]):
        return StepDone(done.step, False, f"{done.evidence} / not repointed: {listed(left)}")
    return done


def _rejoined(records: TimedEntries) -> StepDone:
    done = _checklist_item(records, ProcedureStep.REJOIN, results.Rejoined)
    return done if done.done else done._replace(evidence="not yet")


def server_log(records: TimedEntries) -> tuple[list[str], str]:
    """Return the new primary's log lines, or the reason why they could not be read."""
    confirmed = entries_with_result(records, results.Confirmed)
    if not confirmed:
        return [], ""
    lines = list(confirmed[-1].server_log)
    why = confirmed[-1].server_log_unreadable
    return lines, "" if lines else f"not readable: {why or 'no matching line was found'}"
