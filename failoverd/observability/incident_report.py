"""Builds the incident report, in Markdown and JSON, from the incident's journal entries.

The status page and the first part of the report show a short timeline of the incident.
"""

from __future__ import annotations

import enum
import json
import re
from collections.abc import Iterator
from dataclasses import replace
from itertools import takewhile
from pathlib import Path
from typing import Any, NamedTuple

from failoverd.clock import iso_time
from failoverd.core.diagnosis.diagnosis import FINE, Diagnosis
from failoverd.core.facts.cluster import CommandRun, NodeName, SyncBypass, WalLoss, WallTime
from failoverd.core.facts.divergence import Divergence
from failoverd.core.facts.keeper import KEEPER
from failoverd.core.facts.unreplicated import Inventory
from failoverd.core.facts.unreplicated_text import LIST_UNLOGGED, exceptions_text, qualified, repair
from failoverd.core.failover.election import Election
from failoverd.core.readiness.end_to_end import LABELS, Reach
from failoverd.core.reporting.bypassed_commits import with_unflushed
from failoverd.core.reporting.journal_entry import IncidentOutcome, JournalEntry
from failoverd.core.reporting.recovery import RestartResult, hold_text
from failoverd.core.state import results
from failoverd.core.state.events import Trigger
from failoverd.core.state.results import ANSWERS, Fenced, Result
from failoverd.core.state.states import StateName
from failoverd.durable_file import write_file
from failoverd.journal.codec import encode
from failoverd.journal.records import COMMITS_RESUMED, Told
from failoverd.observability import end_to_end_report as end_to_end
from failoverd.observability.documents import (
    IncidentSummary,
    IncidentWithTimeline,
    Milestone,
    Takeover,
)
from failoverd.observability.headline import (
    lost_text,
    outage_text,
    what_happened,
    what_happened_to,
)
from failoverd.observability.timeline_picture import timeline_svg
from failoverd.text import listed, on_one_line, shell_word, size, visible
from failoverd.text import markdown as markdown_text

SPLIT_BRAIN = "split_brain"
"""The outcome of an incident that was a split brain rather than a failover."""


def last_election(records: Told) -> Election | None:
    return next((entry.election for _, entry in reversed(records) if entry.election), None)


def last_loss(records: Told) -> WalLoss | None:
    loss = next((entry.loss for _, entry in reversed(records) if entry.loss), None)
    return loss and with_unflushed(loss, _bypasses(records))


def _bypasses(records: Told) -> list[SyncBypass]:
    """Return the roles and databases that may have lost commits, even by a later measurement."""
    is_measured = any(entry.answer == ANSWERS[results.LossMeasured] for _, entry in records)
    bypasses = (bypass for _, entry in records for bypass in entry.bypasses)
    return [bypass for bypass in bypasses if bypass.skips_flush or not is_measured]


def left_behind(records: Told) -> Inventory:
    """Return the objects, such as unlogged tables, that were not replicated to the new primary."""
    inventories = (entry.left_behind for _, entry in records if entry.left_behind.objects)
    return next(inventories, Inventory())


def _repairs(inventory: Inventory, primary: str) -> Iterator[str]:
    for item in inventory.objects:
        advice, command = repair(item, primary)
        yield f"- {_text(advice)}"
        if command:
            yield from ("", f"      {command}", "")
    if inventory.unlisted_tables:
        yield (
            f"- {inventory.unlisted_tables} more unlogged tables are now empty. To list them, run"
            f" this in each database: `{LIST_UNLOGGED}`"
        )


def is_split(records: Told) -> bool:
    """Return whether the incident is a split brain rather than a failover."""
    return any(entry.split for _, entry in records)


def latest(records: Told) -> list[Divergence]:
    """Return, for each former primary, the latest measurement of the WAL that only it has."""
    by_node: dict[NodeName, Divergence] = {}
    for _, entry in records:
        if entry.divergence is not None:
            by_node.pop(entry.divergence.against, None)  # An operator has kept that side instead.
            by_node[entry.divergence.node] = entry.divergence
    return [by_node[name] for name in sorted(by_node)]


def _stale_nodes(records: Told) -> list[str]:
    """Describe the WAL that exists only on a former primary, with commands to inspect it."""
    text: list[str] = []
    for divergence in latest(records):
        if rejoin := _rejoin_of(divergence.node, records):
            text += [f"- Before the rejoin: {_text(divergence.sentence)}. {_text(rejoin)}", ""]
            continue
        text += [
            f"- {_text(divergence.sentence)}.",
            "  To inspect that WAL, run this on the node's host as the owner of the data"
            " directory:",
            "",
        ]
        text += [f"      {command}" for command in divergence.commands]
        text.append("")
    return text or [
        "No data was found that exists only on this node: either there is none, or the node's host"
        " did not respond."
    ]


def _rejoin_of(node: NodeName, records: Told) -> str:
    """Return the message about a node's rejoin as a standby, or "" if it has not rejoined.

    The message says where the node's old WAL was saved.
    """
    rejoins = _entries_with_result(records, results.Rejoined)
    of_node = (entry for entry in rejoins if entry.runs and entry.runs[-1].node == node)
    return next((on_one_line(entry.statement) for entry in of_node), "")


def _split_brain_steps(records: Told) -> Iterator[str]:
    if records[-1][1].to_state in (StateName.BLOCKED, StateName.PAUSED):
        yield "Only one node may accept writes. Run `failoverd status` for the command to use."
    else:
        yield "Only one node accepts writes now."
    for divergence in latest(records):
        if divergence.complete and not divergence.commits:
            continue
        if rejoin := _rejoin_of(divergence.node, records):
            yield (
                f"{rejoin} The transactions that only {divergence.node} had are no longer in its"
                " data directory. To inspect them, run pg_waldump on the WAL that was kept"
                " (docs/recovery.md)."
            )
        else:
            yield (
                f"Before {divergence.node} is rebuilt, inspect the transactions that only it has"
                " and reapply those you need, because pg_rewind and pg_basebackup discard them. To"
                " inspect them, start the node read-only next to the primary, or read its WAL with"
                " pg_waldump as shown below (docs/recovery.md)."
            )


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


def procedure(records: Told) -> Iterator[StepDone]:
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


def _entries_with_result(records: Told, result: type[Result]) -> list[JournalEntry]:
    return [entry for _, entry in records if entry.answer == ANSWERS[result]]


def _checklist_item(records: Told, step: ProcedureStep, result: type[Result]) -> StepDone:
    """Return one item of the report's failover checklist.

    The item is marked as done if the journal has a result of the given type. Its evidence is the
    text of the matching journal entries, without duplicates.
    """
    evidence = dict.fromkeys(
        on_one_line(entry.sentence) for entry in _entries_with_result(records, result)
    )
    return StepDone(step, bool(evidence), " / ".join(evidence) or "not done")


def _confirmations(records: Told) -> list[JournalEntry]:
    """Return the journal entries in which an operator confirmed that the old primary is down.

    An operator does that when failoverd cannot verify it.
    """
    return [
        entry
        for _, entry in records
        if entry.from_state is StateName.BLOCKED and entry.to_state is StateName.ELECTING
    ]


def _fenced(records: Told) -> StepDone:
    confirmations = _confirmations(records)
    if confirmations:
        return StepDone(ProcedureStep.FENCE, True, on_one_line(confirmations[-1].sentence))
    return _checklist_item(records, ProcedureStep.FENCE, results.Fenced)


def _salvaged(records: Told) -> StepDone:
    """Return the checklist step for copying missing WAL from the old primary.

    It says what was copied, or why each attempt failed.
    """
    done = _checklist_item(records, ProcedureStep.SALVAGE, results.Salvaged)
    if done.done:
        return done
    failed = _checklist_item(records, ProcedureStep.SALVAGE, results.NotSalvaged)
    if failed.done:
        return failed._replace(done=False)
    return _not_configured(records, StateName.SALVAGING, "salvage", done)


def _not_configured(records: Told, state: StateName, section: str, otherwise: StepDone) -> StepDone:
    """Mark an item of the report's failover checklist as "not configured", if that applies.

    `otherwise` is the item, which is returned unchanged unless failoverd skipped the stage `state`
    because it was not configured. `section` is the configuration section to name in the note.
    """
    if not _is_unconfigured(records, state):
        return otherwise
    return otherwise._replace(evidence=NOT_CONFIGURED.format(section))


NOT_CONFIGURED = "{}: not configured"


def _is_unconfigured(records: Told, state: StateName) -> bool:
    """Return whether failoverd skipped a failover stage because it was not configured."""
    return any(
        entry.from_state is state for entry in _entries_with_result(records, results.NotConfigured)
    )


def _redirected(records: Told) -> StepDone:
    """Return the report's checklist item that says whether applications were redirected.

    It is based on the latest result for each proxy, virtual IP or DNS name.
    """
    answers = (entry for _, entry in records if entry.answer and not end_to_end.is_result(entry))
    last = {entry.target: entry for entry in answers if entry.target}
    closed = ANSWERS[results.TargetClosed]
    last = {name: entry for name, entry in last.items() if entry.answer != closed}
    step = ProcedureStep.REDIRECT
    if not last:
        done = _checklist_item(records, step, results.Redirected)
        return done if done.done else _not_configured(records, StateName.SETTLING, "redirect", done)
    redirected = {name: entry.answer == ANSWERS[results.Redirected] for name, entry in last.items()}
    verdicts = end_to_end.verdicts(records)
    outcomes = [
        ("" if redirected[name] else "NOT YET: ")
        + on_one_line(entry.target_result or entry.sentence)
        + (f" ({LABELS[verdicts.get(name, Reach.UNVERIFIED)]})" if redirected[name] else "")
        for name, entry in sorted(last.items())
    ]
    has_failed = any(verdicts.get(name) is Reach.FAILED for name in last)
    return StepDone(step, all(redirected.values()) and not has_failed, " / ".join(outcomes))


def _repointed(records: Told) -> StepDone:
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
        run.node for entry in _entries_with_result(records, results.Repointed) for run in entry.runs
    }
    others = _other_standbys(records, _old_primary(records) or "")
    if done.done and (left := [node for node in others if node not in repointed]):
        return StepDone(done.step, False, f"{done.evidence} / not repointed: {listed(left)}")
    return done


def _rejoined(records: Told) -> StepDone:
    done = _checklist_item(records, ProcedureStep.REJOIN, results.Rejoined)
    return done if done.done else done._replace(evidence="not yet")


def server_log(records: Told) -> tuple[list[str], str]:
    """Return the new primary's log lines, or the reason why they could not be read."""
    confirmed = _entries_with_result(records, results.Confirmed)
    if not confirmed:
        return [], ""
    lines = list(confirmed[-1].server_log)
    why = confirmed[-1].server_log_unreadable
    return lines, "" if lines else f"not readable: {why or 'no matching line was found'}"


FALSE_ALARM = "false_alarm"
UNDER_WAY = "under_way"
RESTARTED, STANDBY_RESTARTED, RESTART_FAILED = "restarted", "standby_restarted", "restart_failed"
RESTARTS = frozenset({RESTARTED, STANDBY_RESTARTED, RESTART_FAILED})

ACKNOWLEDGE = (
    "Automatic failovers are limited until `failover.cooldown` has passed. `failoverd status` says"
    " what would happen now, and `failoverd ack` lifts the limit."
)


def next_steps(head: IncidentSummary, records: Told) -> list[str]:
    """Return what the operator should do next about an incident.

    `head` is the incident's summary. The report may be read much later, so the steps refer to
    `failoverd status` for the current state.
    """
    old, new = head["old_primary"] or "the primary", head["new_primary"] or "the new primary"
    match head["outcome"]:
        case outcome if outcome == SPLIT_BRAIN:
            return list(_split_brain_steps(records))
        case IncidentOutcome.SUCCEEDED:
            skipped = [step for step in procedure(records) if not step.done]
            steps = [_manual_step(step, old, new, records) for step in skipped] + _loss_steps(
                records, old
            )
            steps = [*end_to_end.next_steps(records), *steps]
            if _commits_still_hang(records):
                steps.insert(
                    0,
                    f"Commits on {new} were waiting for a synchronous standby. If they still are,"
                    " bring one back, or follow the advice of `failoverd status`.",
                )
            if left_behind(records).objects:
                steps.append("Repair the data that was not replicated, as this report describes.")
            if any(entry.trigger == "automatic" and entry.outcome for _, entry in records):
                steps.append(ACKNOWLEDGE)
            return [*filter(None, steps)]
        case IncidentOutcome.CANCELLED if any(entry.undo_incomplete for _, entry in records):
            return [
                "The failover was cancelled, but at that time the cluster was not yet back in its"
                " earlier state: some changes may still have to be undone. Run `failoverd status`"
                " to see what is still pending."
            ]
        case IncidentOutcome.CANCELLED:
            return [f"No action is needed: all changes were undone, and {old} was not replaced."]
        case IncidentOutcome.REVERTED | IncidentOutcome.REFUSED | IncidentOutcome.OBSERVED:
            return [f"If {old} is still down, run `failoverd status` for the command to use."]
        case outcome if outcome == RESTART_FAILED:
            return ["Fix the cause that the server logged. To try again, run `failoverd ack`."]
        case outcome if outcome in RESTARTS:
            return [f"Look for the cause in the server log of {listed(head['restarted'])}."]
        case outcome if outcome == FALSE_ALARM:
            return [
                "failoverd took no action. If this happens often, see the full report for the"
                " failed probes. Typical causes are packet loss, a server out of connections, or a"
                " timeout that is too short (`detection`, docs/detection.md)."
            ]
        case _ if head["blocked"]:
            return ["Run `failoverd status` for the command that lets the failover continue."]
        case _:
            return ["The incident is in progress. Run `failoverd status` for its current state."]


def _commits_still_hang(records: Told) -> bool:
    """Return whether commits hung after the promotion, and were not seen to resume."""
    hung = any(entry.commits_hang for entry in _entries_with_result(records, results.Confirmed))
    return hung and all(entry.answer != COMMITS_RESUMED for _, entry in records)


def _manual_step(step: StepDone, old: str, new: str, records: Told) -> str:
    """Return advice to the operator for a failover checklist item that was not done, or ""."""
    match step.step:
        case ProcedureStep.REDIRECT:
            if _is_unconfigured(records, StateName.SETTLING):
                return (
                    f"Check that applications have reconnected to {new}. No `redirect` is"
                    " configured; libpq finds the primary with `target_session_attrs=read-write`."
                )
            return f"Check that applications can reach {new}: {step.evidence}."
        case ProcedureStep.REPOINT:
            others = listed(_other_standbys(records, old), "the other standbys")
            return (
                f"Check in `failoverd status` that {new} is streaming to {others}. If a standby has"
                " diverged, run `failoverd rejoin` with its name."
            )
        case ProcedureStep.REJOIN:
            return (
                f"Do not start {old} by hand or remove a `standby.signal` from it: it may have"
                f" commits that {new} lacks. {_boot_warning(records, old)} `failoverd status` shows"
                " when it will rejoin as a standby; to rejoin it now, run"
                f" `failoverd rejoin {shell_word(old)}`."
            )
        case _:
            return ""


def _boot_warning(records: Told, old: str) -> str:
    """Return a warning about what happens when the old primary's host boots again.

    The journal normally records whether the old primary can still start as a primary. Journals from
    earlier releases do not, so the warning then says that it may. If an operator had to confirm
    that the old primary was down, the warning also states that failoverd did not stop it.
    """
    hold = next((entry.old_primary_hold for _, entry in records if entry.old_primary_hold), None)
    if hold is not None:
        return hold_text(old, hold, past=True)
    risk = "the old primary can start as a second primary when its host boots"
    remedy = "keep PostgreSQL from starting on that host"
    if _confirmations(records):
        return f"failoverd did not stop {old} itself, so {risk}: {remedy}."
    return f"If failoverd could not reach the host, {risk}: in that case, {remedy}."


def _other_standbys(records: Told, old: str) -> list[str]:
    election = last_election(records)
    return sorted(node for node in election.refused if node != old) if election else []


def _loss_steps(records: Told, old: str) -> list[str]:
    loss = last_loss(records)
    if loss is None or loss.nothing:
        return []
    if loss.proven or _bypasses(records):
        return [f"Inform the owners of the data: {loss.sentence}."]
    return [
        f"The amount of data lost is an estimate. This report is updated once the disk of {old} is"
        " readable."
    ]


_STATES_WITH_REASON = frozenset({StateName.BLOCKED, StateName.REVERTING})
_RESULTS_QUOTED = frozenset(
    {ANSWERS[results.Repointed], ANSWERS[results.Rejoined], COMMITS_RESUMED}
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
    decided_at, decided = _decision_record(records)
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


MOST_STEPS = 24
"""Maximum milestones in a timeline. A longer one keeps its beginning and its end."""


def course(records: Told, old: str | None, new: str | None) -> list[Milestone]:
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
    is_confirmation = entry.from_state is StateName.BLOCKED and entry.to_state is StateName.ELECTING
    if entry.restarts:
        yield from (on_one_line(result.sentence) for result in entry.restarts)
    elif first and entry.to_state is StateName.SUSPECT:
        yield f"{old} does not respond normally"
    elif first or (moved and (entry.to_state in _STATES_WITH_REASON or is_confirmation)):
        yield on_one_line(entry.statement)
    elif moved and entry.from_state is StateName.SUSPECT and entry.to_state is StateName.FENCING:
        yield f"Failover started: {what_happened_to(old, entry.diagnosis)}"
    elif entry.answer == ANSWERS[results.Fenced]:
        yield f"{old} is fenced"
    elif entry.answer == ANSWERS[results.Salvaged] and entry.salvaged_bytes:
        source = KEEPER if entry.keeper_bytes else old
        yield f"Copied {size(entry.salvaged_bytes)} of WAL from {source}"
    elif entry.answer == ANSWERS[results.Promoted]:
        yield f"{new} is promoted"
    elif entry.answer == ANSWERS[results.Confirmed]:
        waits = ", but commits wait for a synchronous standby" if entry.commits_hang else ""
        yield f"{new} accepts writes{waits}"
    elif entry.answer == ANSWERS[results.Redirected]:
        yield f"Applications are redirected to {new}" + (
            f" by {entry.target}" if entry.target else ""
        )
    elif entry.answer in _RESULTS_QUOTED or entry.outcome not in (
        None,
        IncidentOutcome.SUCCEEDED,
    ):
        yield on_one_line(entry.sentence)
    if entry.election is not None and entry.election.candidate is not None:
        yield f"{entry.election.candidate} is elected"


Number = int | str
"""The ID of an incident, such as 3, or of an event without a failover, such as `s41`.

An event's ID is `s` followed by the number of its first journal record.
"""

WITHOUT_PROCEDURE = frozenset({FALSE_ALARM, SPLIT_BRAIN, "observed", "refused", *RESTARTS})

COMMANDS = 50
"""How many commands the report shows from the start, and from the end, of a long incident."""

_TITLES = {
    "switchover": "Switchover",
    "false_alarm": "False alarm",
    "refused": "Refusal",
    RESTARTED: "Restart",
    STANDBY_RESTARTED: "Restart",
    RESTART_FAILED: "Failed restart",
}


def outcome(records: Told) -> str:
    """Return how the incident ended, or `under_way` if it has not.

    The result is a value of `IncidentOutcome`, or one of these:

    - `split_brain`: there were two primaries, and no failover of ours caused that.
    - A value in `RESTARTS`: failoverd restarted a server, or tried to.
    - `false_alarm`: the primary was suspected of failing, but recovered.
    """
    if is_split(records):
        return SPLIT_BRAIN
    ends = [entry.outcome for _, entry in records if entry.outcome is not None]
    if ends:
        return str(ends[-1])
    begun = any(entry.to_state is StateName.FENCING for _, entry in records)
    restarts = [] if begun else _restarts(records)
    if restarts and restarts[-1].gave_up:
        return RESTART_FAILED
    if begun or records[-1][1].to_state is StateName.SUSPECT:
        return UNDER_WAY
    if restarts:
        return RESTARTED if restarts[-1].as_primary else STANDBY_RESTARTED
    return FALSE_ALARM


def _restarts(records: Told) -> list[RestartResult]:
    """Return the result of the primary's last restart in this incident.

    If the primary was not restarted, return the results of the last standby restarts.
    """
    steps = [entry.restarts for _, entry in records if entry.restarts]
    of_primary = [result for step in steps for result in step if result.as_primary]
    return of_primary[-1:] or list(steps[-1] if steps else ())


def summary(cluster: str, number: Number, records: Told) -> IncidentSummary:
    """Return the incident's row in `failoverd history`. Times are UTC, durations are seconds."""
    decided_at, decided = _decision_record(records)
    ended_at, ended = _final_record(records)
    restarts = _restarts(records) if outcome(records) in RESTARTS else []
    restart_text = " ".join(result.sentence for result in restarts)
    block = _lasting_block(records)
    ended = block or ended
    diverged = latest(records) if is_split(records) else []
    is_exact = bool(diverged) and all(node.complete and not node.running for node in diverged)
    return {
        "id": number,
        "cluster": cluster,
        "outcome": outcome(records),
        "blocked": block is not None,
        "trigger": str(decided.trigger),
        "diagnosis": decided.diagnosis,
        "suspected": iso_time(records[0][0]),
        "began": iso_time(decided_at),
        "ended": iso_time(ended_at),
        "duration_s": round(ended_at - records[0][0], 3),
        "sentence": on_one_line(restart_text or ended.sentence),
        "restarted": [result.node for result in restarts],
        "statement": on_one_line(restart_text or ended.statement),
        "diverged_commits": sum(node.commits for node in diverged) if diverged else None,
        "diverged_commits_exact": is_exact,
        **_takeover(records),
    }


def _lasting_block(records: Told) -> JournalEntry | None:
    """Return the journal entry that says why an unfinished failover is blocked, or None.

    The result is None if the failover has advanced since. Retrying the blocked step does not count
    as advancing.
    """
    if outcome(records) != UNDER_WAY:
        return None
    block = None
    for _, entry in records:
        if entry.to_state is StateName.BLOCKED:
            block = block if entry.from_state is StateName.BLOCKED else entry
        elif block is not None and entry.to_state is not block.from_state:
            block = None
    return block


def line(cluster: str, number: Number, records: Told) -> IncidentWithTimeline:
    """Return an incident's summary together with its timeline."""
    head = summary(cluster, number, records)
    return {**head, "course": course(records, head["old_primary"], head["new_primary"])}


def _takeover(records: Told) -> Takeover:
    """Return the names of the old and new primary, the length of the outage, and the data loss."""
    confirmed = next(((a, e) for a, e in records if e.to_state is StateName.SETTLING), None)
    election, loss, length = last_election(records), last_loss(records), outage(records)
    fenced = (entry.runs for _, entry in records if entry.answer == ANSWERS[Fenced] and entry.runs)
    return {
        "old_primary": _old_primary(records) or next((runs[0].node for runs in fenced), None),
        "new_primary": election.candidate if election and confirmed is not None else None,
        "outage_s": length.measured_s,
        "outage_min_s": length.min_s,
        "outage_max_s": length.max_s,
        "lost_bytes": None if loss is None else loss.lost_bytes,
        "loss_proven": loss is not None and loss.proven,
        "synchronous_only": loss is not None and loss.synchronous_only,
        "bypasses": list(map(str, _bypasses(records))),
        "keeper_bytes": _keeper_bytes(records),
        "not_replicated": exceptions_text(left_behind(records)),
    }


def _old_primary(records: Told) -> str | None:
    """Return the name of the incident's old primary, or None if the journal does not name it.

    Entries that only record a suspected failure are consulted last. In a split brain, the suspected
    node is not necessarily the outdated primary.
    """
    if is_split(records) and len(losers := latest(records)) == 1:
        return losers[0].node  # An operator may have kept the side that failoverd did not favor.
    named = [entry for _, entry in records if entry.old_primary]
    named.sort(key=lambda entry: entry.to_state is StateName.SUSPECT)
    return named[0].old_primary if named else None


def _decision_record(records: Told) -> tuple[WallTime, JournalEntry]:
    """Return the journal record of the incident's main decision.

    This is the first record that starts fencing or reports a split brain. If there is none, it is
    the refusal to fail over. If there is no refusal either, it is the incident's first record.
    """
    decided = (
        record for record in records if record[1].to_state is StateName.FENCING or record[1].split
    )
    refused = (record for record in records if record[1].outcome is not None)
    return next(decided, next(refused, records[0]))


def _final_record(records: Told) -> tuple[WallTime, JournalEntry]:
    at, entry = next(
        (record for record in reversed(records) if record[1].outcome is not None), records[-1]
    )
    return entry.repeated_until or at, entry


def document(cluster: str, number: Number, records: Told) -> dict[str, Any]:
    """Return the full incident report as a JSON document.

    Saved PostgreSQL settings are left out, because they may contain passwords.
    """
    loss = last_loss(records)
    election = next((entry.election for _, entry in records if entry.election is not None), None)
    if election is not None and election.loss is not None:
        expected = with_unflushed(election.loss, _bypasses(records))
        sentence = qualified(expected.sentence, left_behind(records))
        election = replace(election, loss=replace(expected, sentence=sentence))
    lines, unreadable = server_log(records)
    head = line(cluster, number, records)
    return {
        **head,
        "seen_first": list(records[0][1].observations),
        "seen": list(_decision_record(records)[1].observations),
        "election": None if election is None else encode(election),
        "loss": None if loss is None else encode(loss),
        "salvaged_bytes": salvaged_bytes(records),
        "unreplicated": [
            {**encode(item), "repair": advice, "command": command or None}
            for item in left_behind(records).objects
            for advice, command in [repair(item, head["new_primary"] or "the new primary")]
        ],
        "divergences": [
            {**encode(divergence), "sentence": divergence.sentence}
            for divergence in latest(records)
        ],
        "procedure": [
            {"step": step, "done": done, "evidence": evidence}
            for step, done, evidence in procedure(records)
        ],
        "end_to_end": end_to_end.document(records),
        "server_log": lines,
        "server_log_unreadable": unreadable,
        "next": next_steps(head, records),
        "entries": [{"at": iso_time(at), **encode(entry, secrets=False)} for at, entry in records],
    }


def salvaged_bytes(records: Told) -> int:
    """Return how many bytes of WAL were copied from the old primary before the promotion."""
    return sum(entry.salvaged_bytes for _, entry in records)


def _keeper_bytes(records: Told) -> int:
    return sum(entry.keeper_bytes for _, entry in records)


def title(cluster: str, number: Number, records: Told) -> str:
    """Return the title of the report."""
    head = summary(cluster, number, records)
    if head["outcome"] in _TITLES:
        return f"{_TITLES[head['outcome']]} {number} of cluster {cluster}"
    called = _TITLES.get(head["trigger"], "Incident")
    result = "blocked" if head["blocked"] else head["outcome"].replace("_", " ")
    return f"{called} {number} of cluster {cluster}: {result}"


def markdown(cluster: str, number: Number, records: Told, *, full: bool = True) -> str:
    """Return the report in Markdown: what happened, what it cost and what to do next.

    `full` adds the probe results, the reasons for each decision, and every command.
    """
    head = summary(cluster, number, records)
    lines = [
        f"# {title(cluster, number, records)}",
        "",
        markdown_text(what_happened(head)),
        "",
        *_figures(head),
    ]
    for heading, content in _first_page(head, records):
        lines += ["", f"## {heading}", "", *content]
    if full:
        lines += ["", f"![Timeline of the incident](./{cluster}-{number}.svg)"]
        for heading, content in _evidence(head["outcome"], records):
            lines += ["", f"## {heading}", "", *content]
    else:
        more = f"failoverd report {number} --full --cluster {cluster}"
        lines += ["", f"For the probe results, the decisions and every command, run `{more}`"]
    return "\n".join(lines) + "\n"


def _figures(head: IncidentSummary) -> Iterator[str]:
    began = head["suspected"][:19].replace("T", " ")
    is_over = head["outcome"] != UNDER_WAY
    took = f"took {head['duration_s']:.1f} s" if is_over else "has not ended"
    yield f"- Began {began} UTC and {took}; {head['trigger']}"
    if head["new_primary"]:
        yield f"- Write outage: {outage_text(head)}"
        yield f"- Lost: {lost_text(head)}"


def _first_page(head: IncidentSummary, records: Told) -> Iterator[tuple[str, list[str]]]:
    yield "What to do next", [f"- {step}" for step in next_steps(head, records)]
    if sentences := end_to_end.sentences(records):
        yield "Applications", [f"- {_text(sentence)}" for sentence in sentences]
    steps = course(records, head["old_primary"], head["new_primary"])
    if (inventory := left_behind(records)).objects:
        new = head["new_primary"] or "the new primary"
        yield "Data that was not replicated", list(_repairs(inventory, new))
    stale = [d.node for d in latest(records) if d.commits or not d.complete]
    if stale or is_split(records):
        yield f"Data that only {listed(stale, 'the stale primary')} has", _stale_nodes(records)
    yield "What happened", [f"- +{step['after_s']:.2f} s {_text(step['what'])}" for step in steps]


def _evidence(ended: str, records: Told) -> Iterator[tuple[str, list[str]]]:
    if records[0][1].observations != _decision_record(records)[1].observations:
        yield "Probe results at the first suspicion", _probe_lines(records[0][1])
    yield "Probe results at the decision", _probe_lines(_decision_record(records)[1])
    if ended not in WITHOUT_PROCEDURE:
        yield (
            "Failover checklist",
            [
                f"- [{'x' if step.done else ' '}] {step.step}: {_text(step.evidence)}"
                for step in procedure(records)
            ],
        )
        yield "Election", _election(records)
        yield "Data loss", _loss(records)
        yield "Server log of the new primary", _log_lines(records)
    yield "Every step, in order", [_entry_line(at, e, records[0][0]) for at, e in records]
    yield "Commands, with their output", list(_commands(records))


def _probe_lines(entry: JournalEntry) -> list[str]:
    lines = [f"- {_text(line)}" for line in entry.observations]
    return lines or ["No probe results were recorded for this step."]


def _election(records: Told) -> list[str]:
    election = last_election(records)
    if election is None:
        return ["No election was held."]
    refused = [f"- Not chosen: {node} {_text(why)}" for node, why in election.refused.items()]
    if election.candidate is None:
        return ["- No standby was eligible.", *refused]
    return [f"- {election.candidate} had the most WAL, up to {election.position}.", *refused]


def _loss(records: Told) -> list[str]:
    loss = last_loss(records)
    if loss is None:
        return ["No promotion was confirmed, so no loss was recorded."]
    kind = "Proven" if loss.proven else "Estimated"
    sentence = loss.sentence
    if _entries_with_result(
        records, results.LossMeasured
    ):  # A later measurement covers only the WAL.
        sentence = qualified(sentence, left_behind(records))
    lost = f"- {kind} (in bytes of WAL, not in commits): {_text(sentence)}."
    kept_bytes = _keeper_bytes(records)
    return [
        lost,
        "- WAL copied from another node's disk before the promotion:"
        f" {size(salvaged_bytes(records) - kept_bytes)}.",
        *([f"- WAL copied from the keeper: {size(kept_bytes)}."] if kept_bytes else []),
    ]


def _log_lines(records: Told) -> list[str]:
    lines, unreadable = server_log(records)
    return _code_block("\n".join(lines)) if lines else [unreadable or "There is no new primary."]


def _entry_line(at: WallTime, entry: JournalEntry, began: WallTime) -> str:
    moved = entry.from_state is not entry.to_state
    states = f"{entry.from_state} -> {entry.to_state}" if moved else str(entry.to_state)
    line = f"- +{at - began:.3f} s `{states}` {_text(entry.sentence)}"
    if entry.repeated_until is None:
        return line
    until = f"until +{entry.repeated_until - began:.3f} s"
    return f"{line} (repeated {entry.repeated} more times, {until})"


def _text(text: str) -> str:
    """Escape text from a server, a program or an operator for use within a line of Markdown."""
    return markdown_text(on_one_line(text))


def _commands(records: Told) -> Iterator[str]:
    runs: list[CommandRun] = [run for _, entry in records for run in entry.runs]
    if not runs:
        yield "No commands were run."
    if len(runs) > 2 * COMMANDS:
        yield f"Showing the first and the last {COMMANDS} of {len(runs)} commands."
        yield ""
        runs = [*runs[:COMMANDS], *runs[-COMMANDS:]]
    for run in runs:
        status = "" if run.exit_status is None else f", exit status {run.exit_status}"
        yield f"{run.node}, {run.duration_s * 1000:.0f} ms{status}:"
        yield ""
        output = run.output.strip() or "(no output)"
        yield from _code_block(f"{run.command.strip()}\n\n{output}")
        yield ""


def _code_block(text: str) -> list[str]:
    """Return the text as a fenced code block that none of its own lines can close."""
    longest = max((len(backticks) for backticks in re.findall("`+", text)), default=0)
    fence = "`" * max(3, longest + 1)
    return [fence, *visible(text).splitlines(), fence]


def svg(cluster: str, number: Number, records: Told) -> str:
    """Return the timeline as an SVG image."""
    return timeline_svg(
        title(cluster, number, records), records, line(cluster, number, records)["course"]
    )


def write(directory: Path, cluster: str, number: Number, records: Told) -> Path:
    """Write the JSON, SVG and Markdown reports, each atomically, and return the Markdown path."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    base = directory / f"{cluster}-{number}"
    written = base.with_name(f"{base.name}.md")
    text = json.dumps(document(cluster, number, records), indent=1)
    write_file(base.with_name(f"{base.name}.json"), text + "\n")
    write_file(base.with_name(f"{base.name}.svg"), svg(cluster, number, records))
    write_file(written, markdown(cluster, number, records))
    return written


def forget_all_but(directory: Path, cluster: str, kept: int) -> None:
    """Delete a cluster's old reports.

    The parameter `kept` is how many of the newest remain. Reports of incidents and reports of
    suspected failures are counted separately.
    """
    for number in (r"\d+", r"s\d+"):
        name = re.compile(rf"{re.escape(cluster)}-{number}\.md")
        reports = sorted(
            (file for file in directory.iterdir() if name.fullmatch(file.name)),
            key=lambda file: file.stat().st_mtime,
        )
        for file in reports[:-kept]:
            for form in (".md", ".json", ".svg"):
                file.with_suffix(form).unlink(missing_ok=True)
