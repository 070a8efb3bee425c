"""Record the results of actions, and schedule retries for background work that is unfinished.

Every reply passes through `record_answer` first. If the current state requested the action,
transitions.py then chooses the next state from the updated cluster state.
"""

from collections.abc import Callable, Mapping
from typing import Any

from failoverd.core.diagnosis.outage import after_releasing_commits
from failoverd.core.diagnosis.restores import highest_flushed
from failoverd.core.facts.backoff import Backoff
from failoverd.core.facts.divergence import DivergenceCount
from failoverd.core.facts.evidence import SavedSettings, WalEnd
from failoverd.core.facts.sync_guarantee import after_overwriting
from failoverd.core.facts.values import Lsn, NodeName, Now, in_seconds
from failoverd.core.failover.power_off import record_power_off
from failoverd.core.failover.salvage import GONE
from failoverd.core.reconcile.crash_restarts import record_failed_unfence, record_restart
from failoverd.core.reconcile.dead_man import lose_dead_man, record_dead_man
from failoverd.core.reconcile.derived import record_refresh
from failoverd.core.reconcile.logical_slots import record_slot_change
from failoverd.core.reconcile.primary_record import record_primary_record
from failoverd.core.reconcile.rebuilds import record_rejoin
from failoverd.core.reconcile.start_gates import record_gate
from failoverd.core.reconcile.wal_retention import record_wal_retention
from failoverd.core.state import effects, results, states
from failoverd.core.state.effect_traits import Awaited, traits_of
from failoverd.core.state.effects import Effect
from failoverd.core.state.events import Replied
from failoverd.core.state.jobs import Job, LossToMeasure, NodeJob, job_after_proof
from failoverd.core.state.machine import Machine, without_known_loss
from failoverd.fast_replace import replace

RETRY_S = 10.0

URGENT_RETRY_S = 2.0
"""The delay before retrying urgent work, such as stopping an old primary whose host was off.

Such a primary may accept writes as soon as it boots. Setting the synchronous standbys is urgent
too, because commits may hang until it is done.
"""

START_STREAMING_S = 12.0
"""How long a standby is given to start streaming after it was pointed at a new primary.

This is twice the default `wal_retrieve_retry_interval`, plus 2 s.
"""

REDIRECT_BACKOFF = Backoff(first_s=1.0, longest_s=30.0)
THAW_BACKOFF = Backoff(first_s=10.0, longest_s=60.0)
DIVERGENCE_BACKOFF = Backoff(first_s=10.0, longest_s=300.0)
LOSS_BACKOFF = Backoff(first_s=10.0, longest_s=600.0)


def record_answer(machine: Machine, reply: Replied, now: Now) -> Machine:
    """Record the result of an action in the cluster state.

    This updates the background job that requested the action, and the failover if it is waiting for
    this result.
    """
    record_job = RECORDER_BY_EFFECT[type(reply.effect)]
    machine = record_job(machine, reply, reply.effect, now)
    return _record_failover_result(machine, reply, now) if is_awaited(reply, machine) else machine


def is_awaited(reply: Replied, machine: Machine) -> bool:
    """Return whether the state machine is still waiting for the result of this action.

    Normally a result counts only in the state that requested it. Detaching a standby is the
    exception: it starts during fencing, and its result still counts during the election. That
    result is ignored if the standby has been reattached in the meantime.
    """
    awaited = traits_of(reply.effect).awaited
    if awaited is Awaited.BY_JOB:
        return False
    if reply.visit == machine.visit:
        return True
    return (
        awaited is Awaited.UNTIL_ELECTION
        and isinstance(reply.effect, effects.OnNode)
        and reply.effect.epoch == machine.epoch
        and reply.visit >= machine.freezes_from
        and isinstance(machine.state, (states.Fencing, states.Electing))
    )


def _record_failover_result(machine: Machine, reply: Replied, now: Now) -> Machine:
    """Store the result of a failover action, such as a detached standby's WAL position.

    This is done before the state machine chooses its next state.
    """
    match reply.effect, reply.result:
        case effects.ReadSettings(node=node), results.SettingsRead(saved):
            # Keep the first reading: a later one may contain the values that the freeze wrote.
            foreign = machine.frozen_by_others - {node}
            return replace(machine, saved={node: saved, **machine.saved}, frozen_by_others=foreign)
        case effects.ReadSettings(node=node), results.EffectFailed(reason=reason) if (
            reason == results.FROZEN_ALREADY
        ):
            return replace(machine, frozen_by_others=machine.frozen_by_others | {node})
        case effects.Checkpoint(), results.Checkpointed(inventory=inventory) if inventory:
            return replace(machine, memory=replace(machine.memory, inventory=inventory))
        case effects.Freeze(node=node), results.FrozenAt(frozen):
            frozen = replace(frozen, at=now.monotonic)
            return replace(machine, frozen={**machine.frozen, node: frozen})
        case effects.FreezeKeeper(), results.KeeperFrozen(wal):
            return replace(machine, keeper_frozen=wal)
        case effects.Salvage(candidate=node), results.NotSalvaged(damaged_at=Lsn() as end) if (
            node in machine.frozen
        ):
            frozen = machine.frozen[node]
            frozen = replace(frozen, position=end, received=frozen.received or frozen.position)
            return replace(machine, frozen={**machine.frozen, node: frozen})
        case effects.Promote(candidate=node), results.StillAlive():
            # The final check failed before the promotion request was sent.
            machine = without_known_loss(machine)
            return machine if _requested_earlier(machine) else machine.without_request(node)
        case effects.Promote(candidate=node), results.EffectFailed(reason="refused"):
            # The promotion's own check refused: the standby is no longer frozen, and this attempt
            # sent no request.
            machine = machine.without_position(node)
            return machine if _requested_earlier(machine) else machine.without_request(node)
        case effects.Retire(node=node), results.Retired():
            machine = without_known_loss(machine).without_position(node).without_request(node)
            return replace(machine, requested_position=None)
        case (
            effects.Salvage(source=source),
            (results.Salvaged(end=WalEnd() as end) | results.NotSalvaged(end=WalEnd() as end)),
        ) if source == machine.memory.primary and end.timeline == machine.memory.timeline:
            # Remember the end of its WAL, so that the full loss is reported if this failover is
            # undone and the primary fails again.
            primary_lsn = machine.memory.primary_lsn or end.end
            return replace(
                machine, memory=replace(machine.memory, primary_lsn=max(primary_lsn, end.end))
            )
        case effects.Fence(), results.StillAlive():
            memory = replace(
                machine.memory, last_alive_at=now.monotonic, failed_rounds=0, doubt=None
            )
            return without_known_loss(replace(machine, memory=memory))
        case _:
            return machine


def _requested_earlier(machine: Machine) -> bool:
    """Return whether an earlier attempt may already have asked the standby to promote.

    Such a request cannot be canceled, so it must be remembered even if this attempt sent none.
    """
    return not isinstance(machine.state, states.Promoting) or machine.state.asked_before


def _note_loss_to_measure(machine: Machine, reply: Replied, *_: object) -> Machine:
    """Schedule a measurement of the data loss if a confirmed failover has only an estimate."""
    match reply.result, machine.state:
        case results.Confirmed(switch_point=at), states.Confirming(loss=loss, end=end) if (
            reply.visit == machine.visit
        ):
            memory, is_proven = machine.memory, loss.proven and not loss.unverified
            if memory.primary is None or at is None or end is not None or is_proven:
                return machine
            if memory.is_primary_abandoned:
                return machine
            pending = LossToMeasure(
                memory.primary,
                machine.epoch,
                memory.timeline,
                at,
                flushed=highest_flushed(memory),
                boot_id=memory.primary_boot_id,
            )
            return machine.with_losses_to_measure((*machine.losses_to_measure, pending))
        case _:
            return machine


def _record_measured_loss(
    machine: Machine, reply: Replied, effect: effects.MeasureLoss, now: Now
) -> Machine:
    should_retry = isinstance(reply.result, results.EffectFailed) and reply.result.reason != GONE
    at = LOSS_BACKOFF.retry_at(now, effect.attempt)
    return machine.with_losses_to_measure(
        replace(loss, attempt=loss.attempt + 1, retry_at=at)
        if loss.incident == effect.incident
        else loss
        for loss in machine.losses_to_measure
        if should_retry or loss.incident != effect.incident
    )


def _record_divergence(
    machine: Machine, reply: Replied, effect: effects.MeasureDivergence, now: Now
) -> Machine:
    if isinstance(reply.result, results.DivergenceMeasured):
        count = DivergenceCount(reply.result.divergence, now.monotonic)
    else:
        at = DIVERGENCE_BACKOFF.retry_at(now, effect.attempt)
        previous = machine.divergences.get(effect.node, DivergenceCount())
        count = replace(previous, attempt=effect.attempt + 1, retry_at=at)
    return replace(machine, divergences={**machine.divergences, effect.node: count})


def _record_redirection(
    machine: Machine, reply: Replied, effect: effects.Redirect, now: Now
) -> Machine:
    job, primary = machine.targets.get(effect.target), machine.memory.primary
    # A reply to an earlier visit is stale: the target may have been closed since.
    if job is None or reply.visit != machine.visit or effect.primary != primary:
        return machine
    if isinstance(reply.result, (results.Redirected, results.NotConfigured)):
        job = replace(job, points_at=primary, failures=0, retry_at=None, since=now.monotonic)
        job = replace(job, is_owed=False)
    else:
        at = REDIRECT_BACKOFF.retry_at(now, job.failures)
        job = replace(job, attempt=job.attempt + 1, failures=job.failures + 1, retry_at=at)
    return machine.with_target(effect.target, job)


def _record_synchronous(
    machine: Machine, reply: Replied, effect: effects.SetSynchronous, now: Now
) -> Machine:
    """Record an attempt to set synchronous_standby_names, and schedule a retry.

    The retry runs only if no probe has shown the new setting in effect by then.
    """
    change = machine.synchronous
    node = None if change is None else change.standby or machine.memory.primary
    if change is None or (node, change.names) != (effect.node, effect.names):
        return machine
    is_set = isinstance(reply.result, results.SynchronousSet)
    if is_set and change.standby is None and machine.memory.promise is not None:
        promise = after_overwriting(machine.memory.promise, change.names)
        machine = replace(machine, memory=replace(machine.memory, promise=promise))
    if is_set and change.standby is None and not change.names:
        machine = replace(machine, memory=after_releasing_commits(machine.memory))
    at = in_seconds(now, RETRY_S if is_set else URGENT_RETRY_S)
    change = replace(change, attempt=change.attempt + 1, retry_at=at)
    return replace(
        machine, synchronous=replace(change, written_at=now.monotonic if is_set else None)
    )


def _record_fence(machine: Machine, reply: Replied, effect: effects.Fence, now: Now) -> Machine:
    match reply.result:
        case results.EffectFailed(reason=results.DEAD_MAN_VOID, evidence=evidence):
            machine = lose_dead_man(machine, effect.node, evidence.sentence, now)
        case _:
            pass
    machine = record_power_off(machine, effect.node, reply.result.evidence, now)
    return _record_node_job(machine, reply, effect, now)


def _record_freeze(machine: Machine, reply: Replied, effect: effects.Freeze, now: Now) -> Machine:
    """Make sure that a standby is reattached if it was detached after the failover moved on.

    When the reply arrives late, the standby's saved settings are kept so that they are restored.
    This applies whether or not detaching it succeeded.
    """
    machine = _record_node_job(machine, reply, effect, now)
    late = reply.visit != machine.visit
    saved = {effect.node: effect.saved, **machine.saved}
    return replace(machine, saved=saved) if late else machine


def _record_slot_salvage(
    machine: Machine, reply: Replied, effect: effects.SalvageSlots, _: Now
) -> Machine:
    """Forget the position of a standby that may have been restarted, so that it is frozen again."""
    return machine.without_position(effect.node) if reply.visit == machine.visit else machine


def _record_unfence(machine: Machine, reply: Replied, effect: effects.Unfence, now: Now) -> Machine:
    machine = record_failed_unfence(machine, reply, effect.node, now)
    return _record_node_job(machine, reply, effect, now)


def _record_node_job(machine: Machine, reply: Replied, effect: Effect, now: Now) -> Machine:
    """Update a node's background job, such as a rejoin, with the result of an action."""
    node = effects.node_of(effect)
    if isinstance(reply.result, results.PrimaryPrepared) and reply.result.archive_gap:
        gaps = machine.memory.archive_gaps | {reply.result.archive_gap}
        machine = replace(machine, memory=replace(machine.memory, archive_gaps=gaps))
    job = machine.jobs.get(node)
    remaining = None if job is None else _job_after(reply, job, now)
    if remaining is job:
        return machine
    # If a failover has begun meanwhile, its freeze comes next, and needs the saved settings.
    if isinstance(reply.result, results.Repointed) and reply.visit >= machine.freezes_from:
        machine = _mark_attached(machine, node, now)
    return machine.without_job(node) if remaining is None else machine.with_job(node, remaining)


def _job_after(reply: Replied, job: NodeJob, now: Now) -> NodeJob | None:
    """Return a node's background job updated with an action's result, or None if the job is done.

    If the action belongs to a different job, the job is returned unchanged.
    """
    match reply.effect, job.job, reply.result:
        case (effects.Unguard() | effects.Unfence()) as asked, Job.OWED_UNGUARD, (
            results.Unguarded() | results.Unfenced()
        ) if asked.epoch >= job.epoch:
            return None
        case effects.PreparePrimary(), Job.EQUIPPING, results.PrimaryPrepared():
            return None
        case effects.Quarantine(), Job.OWED_GUARD, results.Quarantined():
            return NodeJob(Job.QUARANTINED, job.epoch, timeline=job.timeline)
        case effects.Quarantine(), Job.OWED_GUARD, _:
            return _with_retry(job, now, URGENT_RETRY_S)
        case effects.KeepDown(), (Job.QUARANTINED | Job.OWED_FENCE), results.KeptDown():
            return replace(job, told=True)
        case effects.KeepDown(), (Job.QUARANTINED | Job.OWED_FENCE), _:
            # This has its own timer, so that it does not delay fencing a server that has restarted.
            return replace(job, attempt=job.attempt + 1, keep_down_at=in_seconds(now, RETRY_S))
        case effects.Fence(), Job.OWED_FENCE, results.Fenced(proof):
            return NodeJob(job_after_proof(proof), job.epoch)
        case effects.Repoint(), (Job.REPOINTING | Job.DETACHED), results.Repointed():
            # The standby has its new upstream. Give it a few seconds to start streaming.
            return replace(_with_retry(job, now, START_STREAMING_S), job=Job.REPOINTING, told=True)
        case effects.Repoint(), (
            Job.REPOINTING | Job.DETACHED
        ), results.EffectFailed() as failed if failed.reason == results.WAL_GONE:
            detail = failed.evidence.sentence
            return NodeJob(Job.DIVERGED, job.epoch, detail=detail, is_stranded=job.is_stranded)
        case (
            ((effects.Unguard() | effects.Unfence()), _, results.EffectFailed())
            # If the server was started again, its service must be kept down again too.
            | (effects.Fence(), (Job.QUARANTINED | Job.OWED_FENCE), _)
            | (effects.PreparePrimary(), Job.EQUIPPING, _)
            | ((effects.ReadSettings() | effects.Freeze()), Job.DIVERGED, results.EffectFailed())
            | (effects.Repoint(), (Job.REPOINTING | Job.DETACHED), _)
        ):
            return _with_retry(job, now)
        case _:
            return job


def _with_retry(job: NodeJob, now: Now, seconds: float = RETRY_S) -> NodeJob:
    """Return a node's background job with its next attempt scheduled `seconds` from now."""
    # An operator's confirmation that the node is off remains valid.
    told = job.told and job.job is Job.OWED_GUARD
    return replace(job, attempt=job.attempt + 1, retry_at=in_seconds(now, seconds), told=told)


def _record_thaw(machine: Machine, reply: Replied, effect: effects.Thaw, now: Now) -> Machine:
    node, job = effect.node, machine.jobs.get(effect.node)
    match reply.result:
        case results.Thawed():
            # A thaw that was requested before a freeze may be answered after it.
            in_time = reply.visit >= machine.freezes_from
            if not in_time or machine.saved.get(node, SavedSettings(())) != effect.saved:
                return machine
            machine = _mark_attached(machine, node, now)
            done = job is not None and job.job in (Job.DETACHED, Job.OWED_THAW)
            return machine.without_job(node) if done else machine
        case results.EffectFailed(evidence=evidence) if job and node in machine.forgotten_freezes:
            at = THAW_BACKOFF.retry_at(now, job.attempt)
            job = replace(job, attempt=job.attempt + 1, retry_at=at, detail=evidence.sentence)
            return machine.with_job(node, job)
        case results.EffectFailed() if node in machine.saved and not isinstance(
            machine.state, states.Reverting
        ):
            job = job or NodeJob(Job.OWED_THAW, machine.epoch)
            return machine.with_job(node, _with_retry(job, now))
        case _:
            return machine


def _mark_attached(machine: Machine, node: NodeName, now: Now) -> Machine:
    """Record when the standby was reattached.

    Older probes still show it detached, and must not be read as evidence that another daemon
    detached it.
    """
    thawed_at = {**machine.memory.thawed_at, node: now.monotonic}
    memory = replace(machine.memory, thawed_at=thawed_at)
    return replace(machine.without_freeze(node), memory=memory)


def _record_nothing(machine: Machine, *_: object) -> Machine:
    """Leave the result to whatever requested the effect, or to the next probe."""
    return machine


RECORDER_BY_EFFECT: Mapping[type[Effect], Callable[[Machine, Replied, Any, Now], Machine]] = {
    effects.Fence: _record_fence,
    effects.Freeze: _record_freeze,
    effects.Thaw: _record_thaw,
    effects.Confirm: _note_loss_to_measure,
    effects.MeasureLoss: _record_measured_loss,
    effects.MeasureDivergence: _record_divergence,
    effects.Redirect: _record_redirection,
    effects.SetSynchronous: _record_synchronous,
    effects.MaintainSlots: record_slot_change,
    effects.RetainWal: record_wal_retention,
    effects.ArmDeadMan: record_dead_man,
    effects.DisarmDeadMan: record_dead_man,
    effects.SetGate: record_gate,
    effects.WriteRecord: record_primary_record,
    effects.Restart: record_restart,
    effects.Rejoin: record_rejoin,
    effects.Unguard: _record_node_job,
    effects.Unfence: _record_unfence,
    effects.Quarantine: _record_node_job,
    effects.KeepDown: _record_node_job,
    effects.Repoint: _record_node_job,
    effects.PreparePrimary: _record_node_job,
    effects.ReadSettings: _record_node_job,
    effects.FreezeKeeper: _record_nothing,
    effects.Salvage: _record_nothing,
    effects.SalvageSlots: _record_slot_salvage,
    effects.Promote: _record_nothing,
    effects.CloseTarget: _record_nothing,
    effects.Retire: _record_nothing,
    effects.Checkpoint: _record_nothing,
    effects.StopAndStart: _record_nothing,
    effects.Refresh: record_refresh,
}
"""For each type of action, the function that records its result in the cluster state."""
