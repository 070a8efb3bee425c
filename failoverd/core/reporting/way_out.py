"""Plan the steps that bring the writes back when failoverd cannot do that by itself."""

from __future__ import annotations

from failoverd.core.facts.cluster import Now
from failoverd.core.policy import Policy
from failoverd.core.reporting.advice import command_to_unblock
from failoverd.core.reporting.next_steps import Action, NextStep, WayOut
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked


def way_out(machine: Machine, now: Now, policy: Policy, *, commits_hang: bool = False) -> WayOut:
    """Return what keeps the writes down, and the steps that an operator must take."""
    del now, commits_hang
    command = command_to_unblock(machine, policy)
    if not command or not isinstance(machine.state, Blocked):
        return WayOut()
    step = NextStep(Action.COMMAND, "Let the failover continue.", command=command)
    return WayOut(machine.state.why, (step,))
