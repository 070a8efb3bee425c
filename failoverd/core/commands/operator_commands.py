"""The table of operator commands. Each has one function that refuses it and one that applies it."""

from collections.abc import Callable, Mapping
from dataclasses import replace

from failoverd.core.commands import restore
from failoverd.core.commands import rolling_restart as restart_plan
from failoverd.core.commands.applied import Applied
from failoverd.core.commands.confirm_fenced import apply_confirmation, refuse_confirmation
from failoverd.core.commands.failover import apply_failover, refuse_failover
from failoverd.core.commands.modes import (
    apply_ack,
    apply_maintenance,
    apply_pause,
    apply_relax,
    apply_resume,
    refuse_hold,
    refuse_maintenance,
    refuse_pause,
    refuse_relax,
    refuse_resume,
)
from failoverd.core.commands.rejoin import (
    apply_accept,
    apply_rebuild,
    apply_rejoin,
    refuse_accept,
    refuse_rebuild,
    refuse_rejoin,
)
from failoverd.core.commands.roles import (
    apply_adopt,
    apply_fence,
    apply_unfence,
    refuse_adopt,
    refuse_fence,
    refuse_unfence,
)
from failoverd.core.commands.suggestion import Suggestion
from failoverd.core.commands.switchover import apply_cancel, apply_switchover, refuse_cancel
from failoverd.core.facts.values import Now
from failoverd.core.failover.presumed_primary import with_presumed_primary
from failoverd.core.failover.switchover import refuse_switchover
from failoverd.core.policy import Policy
from failoverd.core.state import events
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import (
    Blocked,
    Electing,
    Fencing,
    Paused,
    Promoting,
    Reverting,
    Settling,
    Starting,
    State,
    Suspect,
    Watching,
)

ENDS_OUTAGE = (
    events.OperatorFailover,
    events.OperatorVouches,
    events.OperatorUnfences,
    events.OperatorRejoins,
)
"""The commands with which an operator brings the writes back."""


def command_refusal(machine: Machine, command: events.Command, policy: Policy) -> str | None:
    """Return why a command is refused and what to do instead, or None if it is accepted."""
    refusal = _unchecked_refusal(machine, command, policy)
    if isinstance(refusal, Suggestion) and _unchecked_refusal(machine, refusal.command, policy):
        return refusal.without_command
    return None if refusal is None else str(refusal)


def _unchecked_refusal(machine: Machine, command: events.Command, policy: Policy) -> str | None:
    refuse, _ = COMMANDS[type(command)]
    return refuse(_as_commanded(machine, command, policy), command, policy)


def _as_commanded(machine: Machine, command: events.Command, policy: Policy) -> Machine:
    """Return the state to which a command applies. Those that end an outage need no journal."""
    return with_presumed_primary(machine, policy) if isinstance(command, ENDS_OUTAGE) else machine


def apply_command(machine: Machine, command: events.Command, now: Now, policy: Policy) -> Applied:
    """Apply an operator's command to the cluster state. A refused command changes nothing."""
    refuse, apply = COMMANDS[type(command)]
    subject = _as_commanded(machine, command, policy)
    if refuse(subject, command, policy) is not None:
        return machine, machine.state
    after, state = apply(subject, command, now, policy)
    # A presumed primary comes with a state of its own, which has yet to be entered.
    return (after if subject is machine else replace(after, state=machine.state)), state


COMMANDS: Mapping[
    type[events.Command], tuple[Callable[..., str | None], Callable[..., Applied]]
] = {
    events.OperatorFailover: (refuse_failover, apply_failover),
    events.OperatorSwitchover: (refuse_switchover, apply_switchover),
    events.OperatorCancels: (refuse_cancel, apply_cancel),
    events.OperatorRestarts: (restart_plan.refuse_restart, restart_plan.start_restart),
    events.OperatorCancelsRestart: (restart_plan.refuse_cancelling, restart_plan.cancel_restart),
    events.OperatorReportsProgram: (
        restart_plan.refuse_program_report,
        restart_plan.record_program_report,
    ),
    events.OperatorPause: (refuse_pause, apply_pause),
    events.OperatorResume: (refuse_resume, apply_resume),
    events.OperatorAcknowledges: (lambda *_: None, apply_ack),
    events.OperatorMaintains: (refuse_maintenance, apply_maintenance),
    events.OperatorHolds: (refuse_hold, restore.begin_hold),
    events.OperatorRelaxes: (refuse_relax, apply_relax),
    events.OperatorVouches: (refuse_confirmation, apply_confirmation),
    events.OperatorFences: (refuse_fence, apply_fence),
    events.OperatorUnfences: (refuse_unfence, apply_unfence),
    events.OperatorAdopts: (refuse_adopt, apply_adopt),
    events.OperatorAccepts: (refuse_accept, apply_accept),
    events.OperatorRejoins: (refuse_rejoin, apply_rejoin),
    events.OperatorRebuilds: (refuse_rebuild, apply_rebuild),
}
"""For each command, the function that returns a refusal and the function that applies it."""

COMMANDED: frozenset[tuple[type[State], type[State]]] = frozenset(
    {(Blocked, Settling)}
    | {(source, Paused) for source in (Starting, Watching, Suspect, Blocked)}
    | {(source, Fencing) for source in (Starting, Watching, Suspect, Blocked, Paused)}
    | {(Starting, Watching)}
    | {(Paused, Watching), (Paused, Starting), (Blocked, Watching), (Blocked, Starting)}
    | {(Blocked, Electing), (Blocked, Promoting)}
    | {(source, Reverting) for source in (Starting, Watching, Suspect, Blocked)}
)
"""The state transitions that operator commands can cause."""
