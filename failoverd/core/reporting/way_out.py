"""Plan the steps that bring the writes back when failoverd cannot do that by itself."""

from __future__ import annotations

from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import Now
from failoverd.core.failover.preconditions import why_nobody_is_promoted
from failoverd.core.policy import Policy
from failoverd.core.reporting.advice import (
    advice_to_unblock,
    command_by_hand,
    command_to_unblock,
    effect_of_unblocking,
    needs_confirmation,
)
from failoverd.core.reporting.all_in_recovery import promotion_advice
from failoverd.core.reporting.next_steps import Action, NextStep, WayOut
from failoverd.core.reporting.outage import may_hang_unseen
from failoverd.core.reporting.synchronous import command_for_waiting_commits
from failoverd.core.state.machine import Machine
from failoverd.core.state.recovery import RestartPhase
from failoverd.core.state.states import Blocked, BlockReason

_RESTARTING = (RestartPhase.REQUESTED, RestartPhase.STARTED, RestartPhase.FAILED)
_REPLAY_STALL_S = 10.0


def way_out(machine: Machine, now: Now, policy: Policy, *, commits_hang: bool = False) -> WayOut:
    """Return what keeps the writes down, and the steps that an operator must take."""
    if isinstance(machine.state, Blocked):
        return _way_out_of_block(machine.state, machine, now, policy)
    if commits_hang or may_hang_unseen(machine):
        return _way_out_of_hang(machine, policy)
    if machine.memory.primary is None and (advice := promotion_advice(machine, policy)):
        return WayOut(steps=(NextStep(Action.PROMOTE, advice),))
    if command := command_by_hand(machine, policy):
        return WayOut(
            steps=(NextStep(Action.COMMAND, "Let a standby take over.", command=command),)
        )
    return WayOut()


def _way_out_of_hang(machine: Machine, policy: Policy) -> WayOut:
    command = command_for_waiting_commits(machine, policy)
    may_be_given_up = machine.memory.restore is not None and machine.memory.forked
    if not command or machine.hold or may_be_given_up:
        return WayOut()
    summary = "If no receiver can come back soon, allow asynchronous commits."
    risk = "A failover can then lose commits."
    return WayOut(steps=(NextStep(Action.COMMAND, summary, command=command, risk=risk),))


def _way_out_of_block(block: Blocked, machine: Machine, now: Now, policy: Policy) -> WayOut:
    obstacle = ""
    if block.reason in (BlockReason.COOLDOWN, BlockReason.TOO_MANY_FAILOVERS):
        if reasons := why_nobody_is_promoted(machine):
            obstacle = reasons[0]
        elif needs_confirmation(machine, policy):
            obstacle = "the old primary cannot be fenced"
    if block.reason is not BlockReason.SPLIT_BRAIN and _is_under_way(block, machine, now):
        return WayOut(obstacle)
    advice, effect = advice_to_unblock(machine, policy), effect_of_unblocking(machine, policy)
    if not advice:
        return WayOut(obstacle, (NextStep(Action.BRING_BACK, "Bring the missing nodes back."),))
    command = command_to_unblock(machine, policy)
    command = command if advice.endswith(command) else ""
    summary = advice.removesuffix(command).rstrip(": ") or "Let the failover continue."
    step = NextStep(Action.COMMAND, summary, command=command, risk=effect and f"This {effect}.")
    return WayOut(obstacle, (step,))


def _is_under_way(block: Blocked, machine: Machine, now: Now) -> bool:
    """Return whether something is under way that is expected to end the block."""
    is_promoted = any(machine.view.report(node).writable for node in machine.promotion_requested)
    replays = (machine.memory.replay_stands.get(node) for node in machine.promotion_requested)
    return (
        (block.reason is BlockReason.PROMOTION_PENDING and is_promoted)
        or machine.diagnosis is Diagnosis.RECOVERING
        or any(restart.phase in _RESTARTING for restart in machine.restarts.values())
        or any(replay and now.monotonic - replay.since < _REPLAY_STALL_S for replay in replays)
    )
