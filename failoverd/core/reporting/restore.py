"""Describe a hold, a restored primary, and the operator's choice between two histories."""

from collections.abc import Iterator

from failoverd.core.commands.restore import (
    finishing_command,
    goes_back,
    returning_step,
    why_not_to_release,
)
from failoverd.core.facts.cluster import GateState, Outcome
from failoverd.core.policy import Policy
from failoverd.core.reconcile.hold import has_responder, hold_obstacles
from failoverd.core.reconcile.repointing import RECONNECT_S
from failoverd.core.reporting.next_steps import WayOut
from failoverd.core.state.events import OperatorFailover, OperatorVouches
from failoverd.core.state.hold import HoldPhase, HoldPurpose, PrimaryHold
from failoverd.core.state.machine import Machine
from failoverd.text import listed, size


def restore_text(machine: Machine) -> str:
    """Say where the primary was restored to and what the standbys have beyond, or return ""."""
    memory, restore = machine.memory, machine.memory.restore
    server = machine.view.server(memory.primary)
    if restore is None or server is None or server.in_recovery:
        return ""
    point = restore.branch if restore.is_exact else f"{restore.branch} or earlier"
    sentences = [f"{memory.primary} was restored to {point} and is on timeline {server.timeline}."]
    for node in sorted(memory.forked):
        standby = machine.view.server(node)
        if standby and standby.received_lsn and standby.received_lsn > restore.branch:
            amount = size(standby.received_lsn - restore.branch)
            sentences.append(f"{node} has {amount} of later WAL.")
    return " ".join(sentences)


def pending_hold(machine: Machine, policy: Policy) -> Iterator[str]:
    """Yield what is missing before the primary may be stopped, or applications are admitted."""
    hold = machine.hold
    if hold is None:
        return
    if obstacles := list(hold_obstacles(machine, policy)):
        yield from filter(None, (*obstacles, hold.failure))
    elif hold.phase is not HoldPhase.READY:
        yield "the nodes are being probed"


def pending_adopt(machine: Machine, policy: Policy) -> Iterator[str]:
    """Yield why applications do not reach an adopted primary yet."""
    if machine.is_held:
        yield f"{machine.memory.primary} is not adopted"
    elif machine.hold is not None:
        yield from pending_hold(machine, policy)
    else:
        yield from (f"{name} does not point at it" for name in machine.targets_to_redirect)
        yield from pending_responder(machine)


def pending_reattachment(machine: Machine) -> Iterator[str]:
    """Yield the standbys that are about to stream again after a cancelled hold."""
    for node, report in sorted(machine.view.nodes.items()):
        server, thawed_at = report.server, machine.memory.thawed_at.get(node)
        if server is None or not server.in_recovery or server.streams or node in machine.jobs:
            continue
        if node in machine.saved or (thawed_at and server.seen_at < thawed_at + RECONNECT_S):
            yield f"{node} is not streaming yet"


def pending_responder(machine: Machine) -> Iterator[str]:
    record = machine.primary_record
    if record is not None and not record.confirmed and has_responder(machine):
        yield f"{record.node} may still fail the health checks of load balancers"


def _abandons_restore(machine: Machine, hold: PrimaryHold, way: WayOut) -> bool:
    """Return whether a step returns to the standbys' data."""
    return hold.purpose is HoldPurpose.RESTORE and any(
        isinstance(step.event, (OperatorFailover, OperatorVouches))
        and goes_back(machine, step.event)
        for step in way.steps
    )


def hold_lines(
    machine: Machine, hold: PrimaryHold, policy: Policy, way: WayOut, suffix: str
) -> list[str]:
    """Return what a hold is waiting for, or else the commands that end it, beside the steps.

    `suffix` is appended to each command.
    """
    if waiting := "; ".join(pending_hold(machine, policy)):
        return [f"Waiting: {waiting}."]
    finish, lines = finishing_command(hold), [restore_text(machine)]
    if all(step.command != finish for step in way.steps):
        lines.append(f"Once {hold.node} runs with the right data: {finish}{suffix}")
    if _abandons_restore(machine, hold, way):
        warning = "Promoting a standby abandons the restore."
        lines.insert(1, f"{warning} To finish it, bring {hold.node} back.")
    elif machine.saved:
        standbys = listed(sorted(machine.saved))
        lines.append(f"To return to the data of {standbys}: {returning_step(hold, suffix)}")
    facts = machine.view.report(hold.node).host.facts
    if facts and facts.start_requested and facts.start_gate is GateState.OPEN:
        lines.append(f"The start gate held {hold.node} back, and is open now. Start it again.")
    if why_not_to_release(machine) is None:
        cancel = f"To cancel: failoverd maintenance off{suffix}"
        if hold.has_stopped:  # pg_upgradecluster starts the old server again when it fails.
            lines.insert(0, f"{hold.node} is running with its earlier data again. {cancel}")
        else:
            lines.append(cancel)
    lines += (
        f"{node} is not running. Start it yourself, or you cannot return to its data."
        for node in sorted(policy.nodes.keys() - {hold.node})
        if machine.view.report(node).fresh.outcome is Outcome.REFUSED and not machine.kept_out(node)
    )
    return list(filter(None, lines))
