"""Validate and apply `failoverd failover`.

A manual failover ignores the failure threshold, the cooldown and the configured mode. It still
requires proof that the old primary is fenced, and still checks each server's identity. It exceeds
`max_data_loss` only if the command accepts that loss. It may risk synchronous commits only if the
command explicitly allows that and gives a reason.
"""

from dataclasses import replace

from failoverd.core.commands import restore
from failoverd.core.commands.applied import Applied
from failoverd.core.commands.command_line import as_command
from failoverd.core.commands.refusals import IN_PROGRESS, OBSERVE_MODE, paused_message
from failoverd.core.diagnosis.diagnosis import (
    UNKNOWN_PRIMARY,
    PrimaryView,
    describe,
    diagnose,
    is_heard_by_others,
)
from failoverd.core.facts.values import Now
from failoverd.core.failover.displaced import is_displaced
from failoverd.core.failover.election import Election
from failoverd.core.failover.incident_elections import trial_election
from failoverd.core.failover.loss_estimate import size_to_accept
from failoverd.core.failover.preconditions import (
    incident_by_order,
    start_failover,
    why_nobody_is_promoted,
)
from failoverd.core.failover.presumed_primary import unconfirmed_rivals
from failoverd.core.failover.stalled_primary import with_stall_terms
from failoverd.core.failover.switchover import no_such_node
from failoverd.core.policy import Mode, Policy
from failoverd.core.state import events
from failoverd.core.state.effects import StopMode
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked, Fencing, Incident, Paused, Settling, Starting

ANY_LOSS_BYTES = 1 << 62


def accept_loss(incident: Incident, accepted: int | None) -> Incident:
    """Store the `--accept-loss` size in a failover's record, keeping the largest one so far."""
    sizes = [size for size in (incident.accept_loss_bytes, accepted) if size is not None]
    return replace(incident, accept_loss_bytes=max(sizes, default=None))


def refuse_failover(
    machine: Machine, command: events.OperatorFailover, policy: Policy
) -> str | None:
    is_resumed = pending_fence(machine) and command.trigger is events.Trigger.COMMAND
    is_resumed = is_resumed and not machine.promotion_requested
    if (machine.in_procedure and not is_resumed) or isinstance(machine.state, Settling):
        return IN_PROGRESS
    if restore.goes_back(machine, command):
        if refusal := restore.why_not_to_go_back(machine, command):
            return refusal
        machine, command = restore.going_back(machine, command)
    elif not is_resumed and (isinstance(machine.state, Paused) or machine.is_held):
        return paused_message(machine, policy)
    if isinstance(machine.state, Starting) or machine.memory.primary is None:
        return "the primary is not known yet"
    if command.to is not None and command.to not in policy.nodes:
        return no_such_node(command.to, policy)
    if command.to == machine.memory.primary:
        return f"{command.to} is already the primary"
    if machine.other_managers_text:
        return f"{machine.other_managers_text}, so failoverd only monitors"
    if policy.mode is Mode.OBSERVE:
        return OBSERVE_MODE
    diagnosis = diagnose(machine.view, machine.memory, policy)
    if diagnosis in UNKNOWN_PRIMARY or is_displaced(machine):
        way_out = ". For the next step: failoverd status" if is_displaced(machine) else ""
        return describe(machine.memory.primary, diagnosis) + way_out
    return refuse_for_rivals(machine, policy) or _refuse_failover_loss(machine, command, policy)


def is_primary_heard_by_others(machine: Machine, policy: Policy) -> bool:
    return is_heard_by_others(PrimaryView(machine.view, machine.memory, policy))


def refuse_for_rivals(machine: Machine, policy: Policy) -> str | None:
    rivals = unconfirmed_rivals(machine, policy)
    if not rivals:
        return None
    confirmation = events.OperatorVouches("", rivals[0], "...")
    return (
        f"{rivals[0]} does not respond, and may be the primary. Make sure that it is off, then:"
        f" {as_command(confirmation)}"
    )


def _ordered_incident(
    machine: Machine, command: events.OperatorFailover, policy: Policy
) -> Incident:
    """Return the record of the failover that a `failover` command starts, or continues."""
    if machine.incident is None:
        return incident_by_order(machine, command, policy)
    incident = taken_over_incident(machine.incident, machine, command.by)
    overrule = command.overrule_synchronous or incident.overrule_synchronous
    incident = replace(incident, wanted=command.to, overrule_synchronous=overrule)
    incident = replace(incident, trigger=command.trigger, by=command.by)
    return accept_loss(incident, command.accept_loss_bytes)


def taken_over_incident(incident: Incident, machine: Machine, by: str) -> Incident:
    """Drop the terms of a blocked failover or switchover that can no longer be met."""
    if incident.wanted is not None and not machine.view.report(incident.wanted).is_standby:
        incident = replace(incident, wanted=None)
    if incident.trigger is events.Trigger.SWITCHOVER and not machine.promotion_requested:
        incident = replace(incident, trigger=events.Trigger.COMMAND, by=by, is_host_shutdown=False)
    return incident


def loss_by_order(machine: Machine, command: events.OperatorFailover, policy: Policy) -> Election:
    """Return which standby a manual failover would promote, and its data loss, ignoring limits."""
    incident = accept_loss(_ordered_incident(machine, command, policy), ANY_LOSS_BYTES)
    return trial_election(incident, machine, policy)


def _refuse_failover_loss(
    machine: Machine, command: events.OperatorFailover, policy: Policy
) -> str | None:
    election = trial_election(_ordered_incident(machine, command, policy), machine, policy)
    obstacle = why_nobody_is_promoted(machine)
    if election.candidate is not None:
        return None if obstacle is None else obstacle[0]
    at_any_loss = loss_by_order(machine, command, policy)
    size = size_to_accept(at_any_loss.loss)
    if at_any_loss.candidate is None or size is None:
        return election.sentence
    if obstacle is not None:
        return obstacle[0]  # Accepting the loss would not help.
    accepting = as_command(replace(command, accept_loss_bytes=size))
    return f"{election.sentence}. To accept the loss: {accepting}"


def pending_fence(machine: Machine) -> Fencing | None:
    """Return the fence that a blocked failover is waiting to retry, or is retrying, or None."""
    match machine.state:
        case Blocked(returns_to=Fencing() as fencing):
            return fencing
        case Fencing(retires=None) as fencing if machine.unproved_since is not None:
            return fencing
        case _:
            return None


def apply_failover(
    machine: Machine, command: events.OperatorFailover, now: Now, policy: Policy
) -> Applied:
    machine, command = restore.going_back(machine, command)
    incident, pending = _ordered_incident(machine, command, policy), pending_fence(machine)
    if pending is not None:
        incident, standbys = with_stall_terms(incident, machine, policy), machine.standbys(policy)
        mode = StopMode.IMMEDIATE if incident.is_forced else pending.mode
        return machine, replace(
            pending, incident=incident, mode=mode, standbys=standbys, attempt=pending.attempt + 1
        )
    return machine, start_failover(incident, machine, now, policy)
