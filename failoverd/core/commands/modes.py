"""Validate and apply the commands that change what failoverd may do by itself.

These are `pause`, `resume`, `ack`, `maintenance` and `relax`, and the holds.
"""

from dataclasses import replace

from failoverd.core.commands import restore
from failoverd.core.commands.applied import Applied
from failoverd.core.commands.confirm_fenced import is_unfenced_former_primary
from failoverd.core.commands.refusals import (
    IN_PROGRESS,
    refuse_action,
    refuse_despite_pause,
    refuse_on_node,
)
from failoverd.core.commands.suggestion import suggesting
from failoverd.core.facts.maintenance import Maintenance
from failoverd.core.facts.sync_guarantee import Relaxation
from failoverd.core.facts.values import Now
from failoverd.core.failover.fence_proof import give_up_fence
from failoverd.core.failover.switchover import no_such_node
from failoverd.core.policy import Policy
from failoverd.core.state import events
from failoverd.core.state.hold import HoldPurpose
from failoverd.core.state.machine import Machine
from failoverd.core.state.recovery import RestartPhase
from failoverd.core.state.rolling_restart import RestartMethod, RollingStep
from failoverd.core.state.states import (
    Blocked,
    BlockReason,
    Fencing,
    Paused,
    Settling,
    Starting,
    State,
    Watching,
)
from failoverd.text import shell_word


def refuse_pause(machine: Machine, command: events.OperatorPause, _: Policy) -> str | None:
    if machine.hold is not None and machine.is_held:
        return restore.hold_refusal(machine.hold)
    is_untimed = command.until is None and machine.paused_until is None
    paused = is_untimed and isinstance(machine.state, Paused)
    return f"failoverd is already paused by {machine.paused_by}" if paused else None


def refuse_resume(machine: Machine, *_: object) -> str | None:
    paused = machine.paused_by is not None
    return restore.why_not_to_release(machine) if paused else "failoverd is not paused"


def refuse_maintenance(
    machine: Machine, command: events.OperatorMaintains, policy: Policy
) -> str | None:
    node = command.node
    if node not in policy.nodes:
        return no_such_node(node, policy)
    if command.until is None:
        return None if node in machine.memory.maintenance else f"{node} is not in maintenance"
    if node == machine.memory.primary:
        pause = "Omit the node name to suspend failover for the whole cluster"
        switchover = events.OperatorSwitchover("")
        return suggesting(f"{node} is the primary", f"{pause}, or switch over", switchover, pause)
    if isinstance(machine.state, Settling) or machine.in_procedure:
        return IN_PROGRESS
    return None


def refuse_hold(machine: Machine, command: events.OperatorHolds, policy: Policy) -> str | None:
    if refusal := refuse_on_node(machine, command.node, policy):
        return refusal
    if machine.in_procedure or machine.is_redirecting:
        return IN_PROGRESS
    for node in sorted(policy.nodes) if command.purpose is HoldPurpose.UPGRADE else ():
        is_gated = node in machine.gates and machine.gates[node].holds
        if is_unfenced_former_primary(machine, node, policy) and not is_gated:
            return (
                f"{node} may start as a second primary, and could not be fenced after the upgrade."
                f" Let it rejoin first or, if it is gone: failoverd remove {shell_word(node)}"
            )
    return refuse_despite_pause(machine, policy) or restore.why_not_to_hold(
        machine, command, policy
    )


def refuse_relax(machine: Machine, command: events.OperatorRelaxes, policy: Policy) -> str | None:
    if not policy.synchronous_strict:
        return "synchronous is not strict, so there is nothing to relax"
    if command.until is None:
        return None if machine.relaxed is not None else "synchronous: strict is already in force"
    server = machine.view.server(machine.memory.primary)
    if isinstance(machine.state, Paused) and server and not server.synchronous_standby_names:
        return None  # Commits were released by hand, and would wait again when the pause ends.
    return refuse_action(machine, policy)


def apply_pause(machine: Machine, command: events.OperatorPause, *_: object) -> Applied:
    by = command.by_and_why
    paused = replace(machine, paused_by=by, paused_until=command.until)
    return replace(paused, is_pause_maintenance=command.is_maintenance), _pause_state(machine, by)


def apply_resume(machine: Machine, *_: object) -> Applied:
    after = _resume_monitoring(machine, over=isinstance(machine.state, Paused))
    hold = None if machine.is_held else machine.hold
    resumed = replace(machine, paused_by=None, paused_until=None, is_pause_maintenance=False)
    return replace(resumed, hold=hold), after


def apply_ack(machine: Machine, *_: object) -> Applied:
    blocked = isinstance(machine.state, Blocked) and not machine.in_procedure
    after = _resume_monitoring(machine, over=blocked)
    restarts = {
        node: restart
        for node, restart in machine.restarts.items()
        if restart.phase is not RestartPhase.GAVE_UP
    }
    machine = replace(machine, memory=replace(machine.memory, archive_gaps=frozenset(), losses=()))
    machine = replace(machine, last_confirmed=None, failovers=(), stall_failover_at=None)
    return replace(machine, restarts=restarts), after


def apply_maintenance(
    machine: Machine, command: events.OperatorMaintains, now: Now, _: Policy
) -> Applied:
    node, until, state = command.node, command.until, machine.state
    maintenance = {n: window for n, window in machine.memory.maintenance.items() if n != node}
    if until is not None:
        maintenance[node] = Maintenance(command.by, until, command.reason)
    if isinstance(state, Blocked) and state.reason is BlockReason.NO_CANDIDATE:
        # A standby that leaves maintenance may now be a candidate.
        state = replace(state, retry_at=now.monotonic)
    return replace(machine, memory=replace(machine.memory, maintenance=maintenance)), state


def apply_relax(machine: Machine, command: events.OperatorRelaxes, *_: object) -> Applied:
    relaxed = None if command.until is None else Relaxation(command.by, command.until)
    # A change that a pause has put off was chosen under the other rule.
    change = None if isinstance(machine.state, Paused) else machine.synchronous
    return replace(machine, relaxed=relaxed, synchronous=change), machine.state


def _pause_state(machine: Machine, by: str) -> State:
    """Return the state to enter after `failoverd pause`.

    A failover in progress finishes before the pause begins, and so does a restart of the primary. A
    failover that is blocked because the primary could not be fenced is undone, unless a standby was
    already asked to promote.
    """
    pending = machine.state.returns_to if isinstance(machine.state, Blocked) else None
    if isinstance(pending, Fencing) and not machine.promotion_requested:
        return give_up_fence(pending, machine, by)
    plan = machine.rolling_restart
    is_restarting = plan is not None and plan.is_at(RestartMethod.IN_PLACE, RollingStep.RESTARTING)
    if is_restarting and isinstance(machine.state, Watching):
        return machine.state
    return machine.state if machine.in_procedure or machine.is_redirecting else Paused(by)


def _resume_monitoring(machine: Machine, *, over: bool) -> State:
    """Return the normal monitoring state if `over` is true, or else the current state.

    `over` means that an operator's command has just ended a pause or cleared a blocked failover.
    """
    if not over:
        return machine.state
    return Starting() if machine.memory.primary is None else Watching()
