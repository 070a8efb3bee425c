"""The report's section "What to do next"."""

from collections.abc import Iterator

from failoverd.core.facts.values import NodeName
from failoverd.core.reporting.journal_entry import IncidentOutcome
from failoverd.core.reporting.recovery import hold_text
from failoverd.core.state.states import StateName
from failoverd.journal.records import TimedEntries
from failoverd.observability import end_to_end_report as end_to_end
from failoverd.observability.documents import IncidentSummary
from failoverd.observability.end_to_end_report import missing_data
from failoverd.observability.incident_checklist import ProcedureStep, StepDone, procedure
from failoverd.observability.incident_records import (
    are_writes_still_down,
    awaits_names,
    bypasses_of,
    confirmations_of,
    final_divergence,
    is_still_split,
    is_unconfigured,
    last_loss,
    latest,
    left_behind,
    other_standbys,
    rejoin_of,
)
from failoverd.observability.incident_summary import (
    FALLBACK,
    FALSE_ALARM,
    PROMOTED_BY_HAND,
    RESTART_FAILED,
    RESTARTS,
    SPLIT_BRAIN,
    UPGRADED,
)
from failoverd.text import listed

ACKNOWLEDGE = (
    "Automatic failovers are limited until `failover.cooldown` has passed. `failoverd status` says"
    " what would happen now, and `failoverd ack` lifts the limit."
)
_WAY_BACK = "Run `failoverd status` for the way to bring it back."


def next_steps(head: IncidentSummary, records: TimedEntries) -> list[str]:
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
            steps = [*end_to_end.next_steps(records), *steps, _timeline_step(records, new)]
            if are_writes_still_down(records):
                steps.insert(0, _writes_step(head, new))
            steps.append(_repair_step(head, records))
            if any(entry.trigger == "automatic" and entry.outcome for _, entry in records):
                steps.append(ACKNOWLEDGE)
            return [*filter(None, steps)]
        case IncidentOutcome.CANCELLED if any(entry.undo_incomplete for _, entry in records):
            kind = "switchover" if head["trigger"] == "switchover" else "failover"
            return [
                f"The {kind} was cancelled, but at that time the cluster was not yet back in its"
                " earlier state: some changes may still have to be undone. Run `failoverd status`"
                " to see what is still pending."
            ]
        case IncidentOutcome.CANCELLED:
            return [f"No action is needed: all changes were undone, and {old} was not replaced."]
        case IncidentOutcome.REVERTED | IncidentOutcome.REFUSED | IncidentOutcome.OBSERVED:
            return [f"If {old} is still down, run `failoverd status` for the command to use."]
        case outcome if outcome in (PROMOTED_BY_HAND, UPGRADED):
            return [_step_after_promotion_by_hand(records, old, new)]
        case outcome if outcome == RESTART_FAILED:
            return ["Fix the cause that the server logged. To try again, run `failoverd ack`."]
        case outcome if outcome in RESTARTS:
            return [f"Look for the cause in the server log of {listed(head['restarted'])}."]
        case outcome if outcome in (FALSE_ALARM, FALLBACK):
            return [_step_after_recovery(head, old)]
        case _ if head["blocked"]:
            return ["Run `failoverd status` for the command that lets the failover continue."]
        case _:
            return ["The incident is in progress. Run `failoverd status` for its current state."]


def _timeline_step(records: TimedEntries, new: str) -> str:
    if not any(entry.may_reuse_timeline for _, entry in records):
        return ""
    return (
        f"The archive did not answer when {new} chose its timeline. Verify that no other server has"
        " archived a timeline of the same number."
    )


def _step_after_recovery(head: IncidentSummary, primary: str) -> str:
    if head.get("fallback_open"):
        return "Run `failoverd status` for the way to protect the commits again."
    if head["outcome"] == FALLBACK:
        return "If this happens often, find out why the standbys fall behind (docs/keeper.md)."
    if head["diagnosis"] == "read_only":
        return "failoverd took no action, because `default_transaction_read_only` was on."
    if head["diagnosis"] == "sync_blocked":
        return "Find out why too few standbys or keepers acknowledged commits (docs/keeper.md)."
    if head["was_down"]:
        return (
            f"Look for the cause in the server log of {primary}. If that host was cut off, its"
            " dead-man switch may have stopped the server (docs/dead-man.md)."
        )
    return (
        "failoverd took no action. If this happens often, see the full report for the failed"
        " probes. Typical causes are packet loss, overload, a stalled disk, a locked system"
        " catalog, a server out of connections, or a timeout that is too short (docs/detection.md)."
    )


def _step_after_promotion_by_hand(records: TimedEntries, old: str, new: str) -> str:
    if any(entry.upgraded_to for _, entry in records):
        return "Once `failoverd setup` has finished, run `ANALYZE` and take a new base backup."
    if old == new:
        return (
            f"A standby may have commits that {new} lacks. If `failoverd status` still offers both"
            " histories, choose one. Then take a new backup."
        )
    if rejoin_of(NodeName(old), records):
        return f"Check that applications have reconnected to {new}."
    if (loss := last_loss(records)) and loss.nothing:
        return (
            f"Do not start {old} by hand. If it does not rejoin, `failoverd status` has the step."
        )
    return (
        f"{old} may have commits that {new} lacks, and must not start as a primary. Run"
        " `failoverd status` for the way to bring it back."
    )


def _split_brain_steps(records: TimedEntries) -> Iterator[str]:
    if is_still_split(records):
        yield "Only one node may accept writes. Run `failoverd status` for the command to use."
    else:
        yield "Only one node accepts writes now."
    for divergence in latest(records):
        if divergence.complete and not divergence.has_finished_commits:
            continue
        if rejoin_of(divergence.node, records):
            yield (
                f"The transactions that only {divergence.node} had are no longer in its"
                " data directory. Inspect them in the old directory or the WAL that its rejoin has"
                " kept (docs/repairs.md)."
            )
        else:
            yield (
                f"Inspect the transactions that only {divergence.node} has, and reapply those you"
                " need. To do that, start its data read-only, or read its WAL with pg_waldump as"
                " shown below (docs/repairs.md)."
            )


def _repair_step(head: IncidentSummary, records: TimedEntries) -> str:
    if awaits_names(records):
        return (
            f"{head['new_primary']} names the emptied unlogged tables after its first checkpoint."
            f" To repair them, read this report again: `failoverd report {head['id']}`"
        )
    step = "Repair the data that was not replicated, as this report describes."
    return step if left_behind(records).objects else ""


def _writes_step(head: IncidentSummary, new: str) -> str:
    if head.get("read_only"):
        return f"If {new} is still read-only, follow the advice of `failoverd status`."
    return (
        f"Commits on {new} were waiting for a synchronous standby. If they still are, bring one"
        " back, or follow the advice of `failoverd status`."
    )


def _manual_step(step: StepDone, old: str, new: str, records: TimedEntries) -> str:
    """Return advice to the operator for a failover checklist item that was not done, or ""."""
    match step.step:
        case ProcedureStep.REDIRECT:
            if is_unconfigured(records, StateName.SETTLING):
                return f"Check that applications have reconnected to {new}."
            return f"Check that applications can reach {new}: {step.evidence}."
        case ProcedureStep.REPOINT:
            others = listed(other_standbys(records, old), "the other standbys")
            return (
                f"Check in `failoverd status` that {new} is streaming to {others}. If a standby"
                " cannot follow it, the status has the next step."
            )
        case ProcedureStep.REJOIN if missing_data(records):
            return f"Do not start {old} by hand. Save its data first. {_WAY_BACK}"
        case ProcedureStep.REJOIN if any(entry.leaves_hold for _, entry in records):
            return f"Do not start {old} by hand. {_WAY_BACK}"
        case ProcedureStep.REJOIN if any(entry.lacks_data_directory for _, entry in records):
            return f"Mount the data directory of {old}, but do not start it by hand. {_WAY_BACK}"
        case ProcedureStep.REJOIN if any(
            entry.is_host_shutdown and entry.trigger == "switchover" for _, entry in records
        ):
            return f"{old} rejoins by itself when its host has booted."
        case ProcedureStep.REJOIN:
            loss = last_loss(records)
            risk = "" if loss and loss.nothing else f": it may have commits that {new} lacks"
            return (
                f"Do not start {old} by hand or remove a `standby.signal` from it{risk}."
                f" {_boot_warning(records, old)} By default, it rejoins by itself."
                " Otherwise `failoverd status` has the next step."
            )
        case _:
            return ""


def _boot_warning(records: TimedEntries, old: str) -> str:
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
    if confirmations_of(records):
        return f"failoverd did not stop {old} itself, so {risk}: {remedy}."
    return f"If failoverd could not reach the host, {risk}: in that case, {remedy}."


def _loss_steps(records: TimedEntries, old: str) -> list[str]:
    loss = last_loss(records)
    if loss is None or loss.nothing:
        return []
    counted = final_divergence(records, old)
    if loss.unverified:
        if loss.lost_bytes or loss.is_restored:
            return [f"Inform the owners of the data: {loss.sentence}."]
        if not (counted and counted.commits):
            return []  # Nothing shows a loss, and there is no further evidence to collect.
    if loss.proven or bypasses_of(records):
        return [f"Inform the owners of the data: {loss.sentence}."]
    if counted and counted.commits:
        return [f"Inform the owners of the data: {counted.sentence}."]
    figure = "an estimate" if loss.lost_bytes else "unknown"
    if loss.least_bytes is not None:
        figure = "a lower bound" if loss.least_bytes else "unknown"
    if any(entry.of_incident for _, entry in records):
        return [f"The loss remains {figure}, because {old} no longer has its own WAL."]
    return [f"The loss is {figure}. This report is updated once the WAL of {old} is readable."]
