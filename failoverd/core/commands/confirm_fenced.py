"""Validate and apply `failoverd confirm-fenced`, an operator's statement that a node is off.

An unreachable old primary may have kept committing, so the estimated data loss keeps growing. The
size that `failoverd status` suggests for `--accept-loss` does not. See failover/loss_estimate.py.
"""

from dataclasses import replace

from failoverd.core.commands import restore
from failoverd.core.commands.applied import Applied
from failoverd.core.commands.command_line import as_command
from failoverd.core.commands.failover import (
    ANY_LOSS_BYTES,
    accept_loss,
    is_primary_heard_by_others,
    pending_fence,
    refuse_for_rivals,
    taken_over_incident,
)
from failoverd.core.commands.refusals import IN_PROGRESS, refuse_action, refuse_despite_pause
from failoverd.core.commands.suggestion import suggesting
from failoverd.core.diagnosis.calibration import calibrated_host
from failoverd.core.diagnosis.diagnosis import Diagnosis, describe, diagnose
from failoverd.core.facts.cluster import ControlState
from failoverd.core.facts.evidence import Evidence, FenceProof, ProofKind
from failoverd.core.facts.values import Instant, NodeName, Now
from failoverd.core.failover.displaced import is_displaced, why_real_primary_may_run
from failoverd.core.failover.election import Election
from failoverd.core.failover.fence_proof import after_proof, fence_again
from failoverd.core.failover.incident_elections import trial_election
from failoverd.core.failover.loss_estimate import size_to_accept
from failoverd.core.failover.preconditions import new_incident, why_nobody_is_promoted
from failoverd.core.failover.presumed_primary import unconfirmed_rivals
from failoverd.core.failover.switchover import no_such_site
from failoverd.core.policy import Policy
from failoverd.core.state import events
from failoverd.core.state.effects import StopMode
from failoverd.core.state.epochs import with_epoch
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked, BlockReason, Confirming, Fencing, Incident, State
from failoverd.text import span, they


def confirmed_fence(
    machine: Machine, command: events.OperatorVouches, policy: Policy
) -> tuple[FenceProof, Election]:
    """Evaluate an operator's `confirm-fenced` command, which states that the primary is off.

    Return the statement as evidence of a fence, together with the standby that would be promoted.
    """
    proof = _proof_from_confirmation(machine, command)
    return proof, _elect_after_confirmation(machine, command, proof, policy)


def loss_by_confirming(
    machine: Machine, command: events.OperatorVouches, policy: Policy
) -> Election:
    """Return which standby `confirm-fenced` would promote, and its data loss, ignoring limits."""
    any_loss = replace(command, accept_loss_bytes=ANY_LOSS_BYTES)
    return _elect_after_confirmation(
        machine, any_loss, _proof_from_confirmation(machine, command), policy
    )


def _elect_after_confirmation(
    machine: Machine, command: events.OperatorVouches, proof: FenceProof, policy: Policy
) -> Election:
    return trial_election(_confirmed_incident(machine, command, policy), machine, policy, proof)


def _confirmed_incident(
    machine: Machine, command: events.OperatorVouches, policy: Policy
) -> Incident:
    """Return the record of the failover that a `confirm-fenced` command continues or starts.

    The command's `--accept-loss` size and its reason for `--overrule-synchronous` are added to the
    record.
    """
    diagnosis = Diagnosis.MISCONFIGURED if is_displaced(machine) else Diagnosis.UNREACHABLE
    incident = machine.incident or new_incident(
        machine, events.Trigger.COMMAND, diagnosis, command.by
    )
    incident = taken_over_incident(incident, machine, command.by)
    incident = replace(incident, is_site_confirmed=bool(policy.site_of(command.node)))
    if command.overrule_synchronous:
        incident = replace(incident, overrule_synchronous=command.reason)
    return accept_loss(incident, command.accept_loss_bytes)


def _proof_from_confirmation(machine: Machine, command: events.OperatorVouches) -> FenceProof:
    """Turn an operator's confirmation that a node is off into evidence that it is fenced.

    The node counts as off from the time that the operator gave. If none was given, it counts as off
    from when it was seen dead, or else from its last probe.
    """
    off_since, doubt = command.off_since, machine.memory.doubt
    if off_since is None and doubt is not None:
        off_since = doubt.began_at if doubt.dead_at is None else doubt.dead_at
    elif off_since is None and is_displaced(machine):
        off_since = machine.primary_report.began_at
    evidence = f"{command.by} confirmed that {command.node} is off: {command.reason}"
    if command.off_since is not None:
        seconds = machine.primary_report.began_at - command.off_since
        evidence += f" (the loss estimate assumes that it has been off for {span(seconds)})"
    return FenceProof(
        kind=ProofKind.VOUCHED,
        node=command.node,
        epoch=machine.epoch,
        proved_at=machine.primary_report.began_at,
        control_state=ControlState.UNKNOWN,
        shutdown_checkpoint=None,
        evidence=Evidence(evidence),
        off_since=off_since,
    )


def _with_standbys_off(machine: Machine, site: str, at: Instant, policy: Policy) -> Machine:
    """Record that a site's nodes other than the primary are off, and abandon their promotion.

    They count as fenced until their hosts show them to be standbys.
    """
    machine = with_epoch(machine)
    for node in sorted(set(policy.nodes_in(site)) - {machine.memory.primary}):
        job = machine.jobs.get(node)
        if job is None or job.job not in (Job.QUARANTINED, Job.REJOINING):
            machine = machine.with_job(node, NodeJob(Job.OWED_GUARD, machine.epoch, told=True))
        if node in machine.promotion_requested and isinstance(machine.state, (Blocked, Fencing)):
            state = _abandon_promotion(machine, node, at, policy)
            machine = replace(machine.without_request(node), state=state)
        machine = machine.without_position(node)
    return machine


def responding_in(machine: Machine, site: str, policy: Policy) -> list[NodeName]:
    """Return the nodes of a site whose server or host responded when it was last probed."""
    reports = map(machine.view.report, policy.nodes_in(site))
    return [r.name for r in reports if r.heard or (r.host.look.ok and r.host_of_now) or not r.round]


def refuse_confirmation(
    machine: Machine, command: events.OperatorVouches, policy: Policy
) -> str | None:
    if not command.site:
        return _refuse_for_node(machine, command, policy)
    if refusal := no_such_site(command.site, policy):
        return refusal
    if responding := responding_in(machine, command.site, policy):
        return f"site {command.site} is not off: {they(responding, 'responds', 'respond')}"
    primary = machine.memory.primary
    after = _with_standbys_off(machine, command.site, machine.entered_at, policy)
    if primary is not None and policy.site_of(primary) == command.site:
        return _refuse_for_node(after, replace(command, node=primary), policy)
    if after.promotion_requested != machine.promotion_requested:
        return None
    return IN_PROGRESS if machine.in_procedure else refuse_action(machine, policy)


def _refuse_for_node(
    machine: Machine, command: events.OperatorVouches, policy: Policy
) -> str | None:
    node = command.node
    if restore.goes_back(machine, command) and machine.primary_report.heard:
        return f"{node} is responding, so it is not off"
    machine, command = restore.going_back(machine, command)
    if isinstance(machine.state, (Blocked, Fencing)) and node in machine.promotion_requested:
        # The node counts as promoted. No other node may be promoted until it is known to be off.
        responds = machine.view.report(node).heard
        return f"{node} is responding, so it is not off" if responds else None
    if is_unfenced_former_primary(machine, node, policy):
        report = machine.view.report(node)
        if report.heard or report.host.look.ok:
            fence = events.OperatorFences("", node)
            return suggesting(f"{node} or its host responds", "To stop it", fence)
        return None
    if refusal := _why_not_to_confirm_now(machine, policy):
        return refusal
    if node != machine.memory.primary:
        return f"only the primary, {machine.memory.primary}, can be confirmed as off, not {node}"
    if alive := _why_primary_may_run(machine, policy):
        return alive
    if machine.promotion_requested:
        return None
    is_checked_later = machine.in_procedure and not machine.stopped_successor
    if not is_checked_later and (obstacle := why_nobody_is_promoted(machine)) is not None:
        return obstacle[0]
    refusal = refuse_for_rivals(machine, policy) or _refuse_off_since(machine, command)
    return refusal or _refuse_loss(machine, command, policy)


def is_unfenced_former_primary(machine: Machine, node: NodeName, policy: Policy) -> bool:
    """Return whether a node other than the primary may accept writes and is yet to be stopped."""
    job = machine.jobs.get(node)
    is_pending = job is not None and job.job in (Job.OWED_FENCE, Job.SUPERSEDED, Job.OWED_GUARD)
    rivals = (*unconfirmed_rivals(machine, policy), *machine.unfenced_successors)
    is_rival = node in (*rivals, *machine.frozen_elsewhere)
    is_former = node in policy.nodes and node != machine.memory.primary
    is_idle = not machine.in_procedure or isinstance(machine.state, Blocked)
    return (is_pending or is_rival) and is_former and is_idle


def _why_primary_may_run(machine: Machine, policy: Policy) -> str:
    """Return why `confirm-fenced` is refused because the primary may still be running, or ""."""
    diagnosis = diagnose(machine.view, machine.memory, policy)
    report, displaced = machine.primary_report, is_displaced(machine)
    if displaced:
        return why_real_primary_may_run(machine, policy)
    if report.heard or diagnosis in (Diagnosis.PARTITIONED, Diagnosis.HALF_HUNG):
        return describe(report.name, diagnosis)
    if is_primary_heard_by_others(machine, policy):
        return (
            f"{report.name} may be alive: another host heard from it a moment ago. If you have just"
            " turned it off, try again in a few seconds"
        )
    can_verify = calibrated_host(machine.memory, report) is not None
    if can_verify and not (machine.in_procedure or machine.is_held):
        failover = events.OperatorFailover(events.Trigger.COMMAND, "")
        return suggesting(f"failoverd can stop {report.name} itself", "To replace it", failover)
    facts = report.host.facts if report.host_of_now else None
    if facts and facts.processes and facts.control_state is ControlState.IN_PRODUCTION:
        return f"the host of {report.name} shows that its PostgreSQL processes are still running"
    return ""


def _why_not_to_confirm_now(machine: Machine, policy: Policy) -> str | None:
    """Return why the state of the failover leaves no room for an operator's confirmation."""
    if machine.in_procedure or machine.is_redirecting:
        return None if pending_fence(machine) else IN_PROGRESS
    if machine.is_held:  # This is the way back from a hold.
        return refuse_despite_pause(machine, policy)
    if machine.memory.primary is not None and not machine.looked_at:
        return f"{machine.memory.primary} has not been probed yet. Try again"
    return refuse_action(machine, policy)


def _refuse_off_since(machine: Machine, command: events.OperatorVouches) -> str | None:
    """Return a refusal if the node was seen writing after the time the operator says it was off.

    A difference of less than a minute is tolerated.
    """
    seen_at = machine.memory.primary_lsn_at
    if command.off_since is None or seen_at is None or seen_at - command.off_since < MINUTE_S:
        return None
    return (
        f"the time given with --off-since is too early: failoverd saw {command.node} accept writes"
        f" {span(seen_at - command.off_since)} after that time"
    )


MINUTE_S = 60.0


def _refuse_loss(machine: Machine, command: events.OperatorVouches, policy: Policy) -> str | None:
    """Return a refusal if no standby could be promoted.

    If data loss is the only obstacle, the refusal names the size to pass to `--accept-loss`.
    """
    _, election = confirmed_fence(machine, command, policy)
    if election.candidate is not None:
        return None
    at_any_loss = loss_by_confirming(machine, command, policy)
    if at_any_loss.candidate is None or at_any_loss.loss is None:
        return at_any_loss.sentence
    size = size_to_accept(at_any_loss.loss) or 0
    accepting = as_command(replace(command, accept_loss_bytes=size))
    return f"{at_any_loss.loss.sentence}. To accept the loss: {accepting}"


def apply_confirmation(
    machine: Machine, command: events.OperatorVouches, now: Now, policy: Policy
) -> Applied:
    """Continue the failover on the operator's confirmation that the old primary is off."""
    if command.site:
        primary = machine.memory.primary
        machine = _with_standbys_off(machine, command.site, now.monotonic, policy)
        if primary is None or policy.site_of(primary) != command.site:
            return machine, machine.state
        command = replace(command, node=primary)
    node = command.node
    if node in machine.promotion_requested:
        guarded = machine.with_job(node, NodeJob(Job.OWED_GUARD, machine.epoch, told=True))
        after = _abandon_promotion(machine, node, now.monotonic, policy)
        return guarded.without_request(node).without_position(node), after
    if is_unfenced_former_primary(machine, node, policy):
        machine = replace(with_epoch(machine), frozen_by_others=machine.frozen_by_others - {node})
        job = NodeJob(Job.OWED_GUARD, machine.epoch, told=True)
        return machine.with_job(node, job), machine.state
    machine, command = restore.going_back(machine, command)
    proof = replace(confirmed_fence(machine, command, policy)[0], proved_at=now.monotonic)
    fencing, incident = pending_fence(machine), _confirmed_incident(machine, command, policy)
    if fencing is not None:
        return replace(machine, incident=incident), after_proof(fencing, proof, machine, policy)
    why = describe(node, Diagnosis.UNREACHABLE)
    if is_displaced(machine):
        why = f"a server of another cluster now answers at the address of {node}"
    fencing = Fencing(incident, node, StopMode.IMMEDIATE, machine.standbys(policy), why)
    return machine, replace(fencing, confirmed=replace(proof, epoch=incident.epoch))


def _abandon_promotion(machine: Machine, node: NodeName, at: Instant, policy: Policy) -> State:
    """Abandon the promotion of a node that the operator has confirmed to be off.

    The blocked failover is retried at the next poll.
    """
    state = machine.state
    if not isinstance(state, Blocked):
        return state
    pending = state.returns_to
    if isinstance(pending, Confirming):
        why = f"{node} is confirmed to be off"
        pending = fence_again(pending.proof.node, machine, policy, why, pending.attempt + 1)
    if isinstance(pending, Fencing):
        incident = pending.incident
        incident = replace(incident, wanted=None) if incident.wanted == node else incident
        retires = None if pending.retires == node else pending.retires
        pending = replace(pending, incident=incident, retires=retires)
    # The only standbys left may be in another site. No retry then asks for the primary's fence.
    reason = BlockReason.NO_FENCE_PROOF if policy.site_of(node) else state.reason
    return replace(state, reason=reason, returns_to=pending, retry_at=at)
