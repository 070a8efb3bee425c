"""Fill in the journal entry of a step from the cluster state before and after it."""

from collections.abc import Sequence
from dataclasses import replace

from failoverd.core.diagnosis.commit_wait import ended_commit_wait
from failoverd.core.diagnosis.diagnosis import Diagnosis, diagnose, was_stopped_by_switch
from failoverd.core.diagnosis.memory import Outage
from failoverd.core.diagnosis.outage import is_gap
from failoverd.core.facts.divergence import Divergence
from failoverd.core.facts.unreplicated import Inventory
from failoverd.core.facts.values import Instant, NodeName
from failoverd.core.failover.adoption import had_recovery_target, promoted_node
from failoverd.core.failover.guarantee_holders import guarantee_holders, guarantees_to_honor
from failoverd.core.failover.kept_wal import frozen_keeper
from failoverd.core.failover.slot_fates import slot_fates
from failoverd.core.policy import Policy
from failoverd.core.reconcile.losses import loss_of_change
from failoverd.core.reconcile.split_brain import stale_writers
from failoverd.core.reporting.change_table import Change, StepFacts
from failoverd.core.reporting.changes import as_judged, was_restarted_while_away
from failoverd.core.reporting.durable_change import DURABLE_MEMORY, learnt_text
from failoverd.core.reporting.event_sentences import event_text
from failoverd.core.reporting.fallback_causes import fallback_cause
from failoverd.core.reporting.journal_entry import ADOPTED, EntryKind, IncidentOutcome, JournalEntry
from failoverd.core.reporting.lock_wait import new_lock_wait
from failoverd.core.reporting.observation_lines import observation_lines
from failoverd.core.reporting.outage import lacks_receivers, lacks_synchronous_standbys
from failoverd.core.reporting.recovery import hold_of, restart_results
from failoverd.core.reporting.step_incident import (
    became_due_in_passive_mode,
    bypasses_of,
    earlier_incident,
    ended_outage,
    incident_of_step,
    loss_of,
    salvaged_bytes_of,
    trigger_of,
)
from failoverd.core.reporting.synchronous import bytes_from_keeper
from failoverd.core.state import effects, events, results, states
from failoverd.core.state.effect_traits import traits_of
from failoverd.core.state.jobs import Job
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import name_of


def build_entry(step: StepFacts, kind: EntryKind, changes: Sequence[Change]) -> JournalEntry:
    """Return the journal entry of a step, given what the table of changes has found."""
    before, after, policy, outcome = step.before, step.after, step.policy, step.outcome
    event = as_judged(step.event, before)
    # Alerts quote this entry. That a new state also disarms the switch is left to the log.
    has_moved = any(part.is_state for part in changes)
    parts = [p for p in changes if p.is_state or not has_moved or p.kind != EntryKind.DEAD_MAN]
    # The advice comes last, because it ends with a command and is cut off in reports.
    parts.sort(key=lambda part: bool(part.message.hint))
    is_held = before.incident is not None or isinstance(before.state, states.Blocked)
    result = event.result if isinstance(event, events.Replied) else None
    confirmed = result if isinstance(result, results.Confirmed) else None
    promoted = result if isinstance(result, results.Promoted) else None
    effect = event.effect if isinstance(event, events.Replied) else None
    target = effect.target if isinstance(effect, (effects.Redirect, effects.CloseTarget)) else ""
    number = incident_of_step(before, event, after)
    succeeded = outcome is IncidentOutcome.SUCCEEDED
    entry = JournalEntry(
        kind=kind,
        from_state=name_of(before.state),
        to_state=name_of(after.state),
        trigger=trigger_of(before, event, after),
        sentence=" ".join(part.text for part in parts) or _bookkeeping_text(before, event, after),
        runs=() if result is None else result.evidence.runs,
        diagnosis=diagnose(after.view, after.memory, policy) if after.looked_at else "",
        outcome=outcome,
        election=step.election,
        undo_incomplete=outcome is IncidentOutcome.CANCELLED and not _is_undone(before, after),
        target=target,
        target_result=result.evidence.sentence if result is not None and target else "",
        answer="" if result is None else results.ANSWERS[type(result)],
        loss=result.loss if isinstance(result, results.LossMeasured) else loss_of(before, after),
        of_incident=earlier_incident(event),
        salvaged_bytes=salvaged_bytes_of(event),
        keeper_bytes=bytes_from_keeper(event),
        bypasses=bypasses_of(before, after),
        server_log=() if confirmed is None else confirmed.server_log,
        server_log_unreadable="" if confirmed is None else confirmed.server_log_unreadable,
        split=number is not None and number in (before.split_brain, after.split_brain),
        divergence=_with_waiting_commits(result.divergence, after, policy)
        if isinstance(result, results.DivergenceMeasured)
        else None,
        observations=_observation_lines(before, after),
        old_primary=_old_primary(before, after, outcome),
        old_primary_hold=hold_of(after, before.memory.primary) if succeeded else None,
        left_behind=_lost_objects(before, result, after),
        slot_fates=slot_fates(before) if succeeded else (),
        owed_targets=tuple(after.targets_to_redirect) if succeeded else (),
        archive_note="" if promoted is None else promoted.archive_note,
        may_reuse_timeline=promoted is not None and promoted.may_reuse_timeline,
        lock_wait=new_lock_wait(before, after),
        fallback_cause=fallback_cause(before, event, after, policy),
        ends_fallback=before.fallback is not None and after.fallback is None,
        promoted_node=_promoted_node(after, outcome),
        restarts=restart_results(before, after),
        switch_fired=before.incident is None
        and after.incident is not None
        and was_stopped_by_switch(after.primary_report, after.diagnosis),
        lacks_data_directory=before.incident is None
        and after.incident is not None
        and after.primary_report.lacks_data_directory,
        is_host_shutdown=before.incident is None
        and (after.incident is not None or outcome is IncidentOutcome.REFUSED)
        and after.memory.shut_down_primary is not None,
        leaves_hold=before.is_held and before.incident is None and after.incident is not None,
        command=event_text(event)
        if number and isinstance(event, events.Command) and is_held
        else "",
        commits_hang=confirmed.prolongs_outage if confirmed else lacks_synchronous_standbys(after),
        is_read_only=confirmed is not None and confirmed.is_read_only,
    )
    old, new = before.memory.primary, after.memory.primary or after.only_writer
    if before.is_upgrading and before.memory.system_identifier != after.memory.system_identifier:
        entry = replace(entry, upgraded_to=after.memory.version // 10_000)
    has_changed = new != old or entry.upgraded_to or _is_restore_news(before, after)
    if old and new and has_changed and not succeeded:
        server = before.view.server(new) or after.view.server(new)
        entry = replace(entry, is_read_only=server is not None and server.read_only)
        hangs = entry.commits_hang or lacks_receivers(before.view.server(new)) or entry.is_read_only
        entry = replace(entry, answer=ADOPTED, target=new, old_primary=old, commits_hang=hangs)
        if new == old and after.memory.restore and after.memory.restore.was_announced:
            entry = replace(entry, is_announced_restore=True)
    entry = _with_outage(entry, before, after, policy)
    if was_restarted_while_away(before, after) and not entry.adopted:
        return _with_unseen_outage(entry, before, after)
    return replace(entry, down_s_ago=0.0) if _was_restarted_unseen(before, after) else entry


def _lost_objects(before: Machine, result: results.Result | None, after: Machine) -> Inventory:
    """Return what a change of primary has lost, or what the new primary has named afterwards."""
    if isinstance(result, results.PrimaryPrepared):
        return result.emptied or Inventory()
    loss = loss_of_change(before, after)
    return Inventory() if loss is None else loss.objects


def _promoted_node(after: Machine, outcome: IncidentOutcome | None) -> NodeName | None:
    """Return the node that someone else has promoted, if a failover or its refusal is about it."""
    adopted = None if after.incident is None else after.incident.adopted
    if outcome is IncidentOutcome.SUCCEEDED:
        return adopted if adopted == after.memory.primary else None
    is_concerned = outcome or after.incident or isinstance(after.state, states.Suspect)
    node = (promoted_node(after) or adopted) if is_concerned else None
    return None if node == after.memory.primary else node


def _with_waiting_commits(divergence: Divergence, machine: Machine, policy: Policy) -> Divergence:
    """Add how many of a node's commits are known to have waited for a receiver in vain."""
    if _has_no_receiver_beyond_fork(divergence, machine, policy):
        return replace(divergence, waiting_commits=divergence.commits)
    server = machine.view.report(divergence.node).last_server
    if server is None or not lacks_receivers(server):
        return divergence
    return replace(divergence, waiting_commits=min(server.sync_waiters, divergence.commits))


def _has_no_receiver_beyond_fork(divergence: Divergence, machine: Machine, policy: Policy) -> bool:
    """Return whether the primary's commits waited, and no receiver got any of those counted."""
    memory, view, fork = machine.memory, machine.view, divergence.fork
    promise, kept = memory.promise, frozen_keeper(machine)
    if divergence.node != memory.primary or promise is None or promise.bypasses:
        return False
    ends = {node: frozen.position for node, frozen in machine.frozen.items()}
    if had_recovery_target(machine, divergence.against):
        return False
    ends[divergence.against] = fork
    holders = (
        guarantee_holders(guarantee, view, memory, policy, ends, kept)
        for guarantee in guarantees_to_honor(memory)
    )
    is_lacking = any(named and named.refusal(fork, is_final=True) for named in holders)
    return promise.is_dependable and not is_lacking


def _was_restarted_unseen(before: Machine, after: Machine) -> bool:
    """Return whether a primary that was never seen down has come back as a new process."""
    outage, primary = before.memory.outage, before.memory.primary
    if outage is None or primary is None or primary != after.memory.primary:
        return False
    old, new = before.view.report(primary).last_server, after.view.server(primary)
    is_unseen = outage.failed_by is None or outage.is_only_unreachable
    return bool(is_unseen and old and new and old.postmaster_started != new.postmaster_started)


def _with_unseen_outage(entry: JournalEntry, before: Machine, after: Machine) -> JournalEntry:
    """Record an outage that lies somewhere between the last probe and the daemon's start."""
    worked_at = before.memory.primary_lsn_at
    if worked_at is None:
        return entry
    unseen_s = round(max(0.0, after.primary_report.held.ended_at - worked_at), 3)
    return replace(
        entry,
        old_primary=after.memory.primary,
        last_worked_s_ago=unseen_s,
        failed_s_ago=unseen_s,
        down_s_ago=0.0,
        last_failed_s_ago=0.0,
        outage_has_gap=True,
    )


def _is_restore_news(before: Machine, after: Machine) -> bool:
    """Return whether the primary was just seen to have been restored, or promoted again by hand."""
    old, new = before.memory, after.memory
    is_promoted = 0 < old.timeline < new.timeline and before.incident is None
    is_same = (old.primary, old.system_identifier) == (new.primary, new.system_identifier)
    return (new.restore is not None or is_promoted) and is_same and old.restore is None


def _bookkeeping_text(before: Machine, event: events.Event, after: Machine) -> str:
    """Describe a step that is journaled although it has no news for an operator."""
    if isinstance(event, events.Replied):
        action = traits_of(event.effect).description.format(node=effects.node_of(event.effect))
        return f"Noted the reply to the request to {action}."
    names, was, now = (*DURABLE_MEMORY, "peak_wal_rate"), before.memory, after.memory
    return learnt_text([name for name in names if getattr(was, name) != getattr(now, name)])


def _is_undone(before: Machine, after: Machine) -> bool:
    """Return whether a failover has been completely undone.

    The primary is unchanged, and no node or redirect target still has to be restored.
    """
    pending = any(job.job is Job.OWED_UNGUARD for job in after.jobs.values())
    same_primary = after.memory.primary == before.memory.primary
    return same_primary and not (pending or after.saved or after.targets_to_redirect)


def _with_outage(
    entry: JournalEntry, before: Machine, after: Machine, policy: Policy
) -> JournalEntry:
    """Add the times of the outage to an entry that starts a failover or ends the outage."""
    if outage := ended_outage(before, after):
        now = after.primary_report.held.ended_at
        has_gap = outage.has_gap or is_gap(outage.last_failed, now, policy)
        # Only a commit that is seen to wait prolongs the outage. A later wait is listed by itself.
        entry = replace(entry, commits_hang=after.diagnosis is Diagnosis.SYNC_BLOCKED)
    elif before.incident is None and after.incident and (outage := after.memory.outage):
        now, has_gap = after.entered_at, outage.has_gap
        outage = replace(outage, last_failed=None)
    elif entry.answer == ADOPTED and (outage := before.memory.outage):
        seen = (m.view.report(NodeName(entry.adopted)).held.ended_at for m in (before, after))
        now, has_gap, outage = max(seen), True, replace(outage, last_failed=None)
    elif after.incident is None and (wait := ended_commit_wait(before.memory, after.memory)):
        now, outage = (
            after.primary_report.held.ended_at,
            Outage(wait.began_after, wait.since, wait.seen_at),
        )
        has_gap = is_gap(wait.began_after, wait.since, policy) or is_gap(wait.seen_at, now, policy)
        entry = replace(entry, ends_commit_wait=True, old_primary=after.memory.primary)
    else:
        return entry
    worked, failed, down, last_failed = (
        None if at is None else round(max(0.0, now - at), 3)
        for at in (outage.last_worked, outage.failed_by, outage.down_by, outage.last_failed)
    )
    return replace(
        entry,
        last_worked_s_ago=worked,
        failed_s_ago=failed,
        down_s_ago=down,
        last_failed_s_ago=last_failed,
        outage_has_gap=has_gap,
    )


def _old_primary(
    before: Machine, after: Machine, outcome: IncidentOutcome | None
) -> NodeName | None:
    if after.split_brain and not before.split_brain:
        return min(stale_writers(after), default=None)
    begins = isinstance(after.state, states.Fencing) and before.incident is None
    suspects = isinstance(after.state, states.Suspect) and before.visit != after.visit
    if begins or outcome is not None:
        return before.memory.primary
    suspects = suspects or Diagnosis.READ_ONLY is after.diagnosis is not before.diagnosis
    return after.memory.primary if suspects else None


def _observation_lines(before: Machine, after: Machine) -> tuple[str, ...]:
    moved = name_of(before.state) is not name_of(after.state)
    if not (
        moved
        or before.diagnosis is not after.diagnosis
        or became_due_in_passive_mode(before, after)
    ):
        return ()
    reports = after.view.nodes.values()
    ends = [look.ended_at for r in reports for look in (r.held, r.fresh, r.host.look)]
    return observation_lines(
        after.view, after.entered_at if moved else max(ends, default=Instant(0))
    )
