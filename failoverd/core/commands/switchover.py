"""Begin, schedule and cancel a switchover."""

from dataclasses import replace

from failoverd.core.commands.applied import Applied
from failoverd.core.commands.suggestion import suggesting
from failoverd.core.facts.values import Now, WallTime
from failoverd.core.failover.switchover import is_preparing, start_switchover
from failoverd.core.policy import Policy
from failoverd.core.state import events
from failoverd.core.state.jobs import Scheduled
from failoverd.core.state.machine import Machine


def refuse_cancel(machine: Machine, *_: object) -> str | None:
    if (plan := machine.scheduled) is not None:
        has_begun = plan.home is None and is_preparing(machine.state)
        return "the switchover has already begun" if has_begun else None
    problem, primary = "no switchover is scheduled", machine.memory.primary
    if primary is None or not machine.in_procedure:
        return problem
    return suggesting(problem, "To abort the failover", events.OperatorUnfences("", primary), "")


def apply_switchover(
    machine: Machine, command: events.OperatorSwitchover, now: Now, policy: Policy
) -> Applied:
    by, to, at = command.by, command.to, command.at
    state = machine.state if at is not None else start_switchover(machine, command, now, policy)
    if command.drill or at is not None:
        home = machine.memory.primary if command.drill else None
        when = at if at is not None else WallTime(now.wall)
        plan = Scheduled(by, to, when, home, command.lose_slots, command.site, command.force)
        plan = replace(plan, allow_other_collation=command.allow_other_collation)
        machine = replace(machine, scheduled=plan, plan_ended="")
    return machine, state


def apply_cancel(machine: Machine, *_: object) -> Applied:
    return replace(machine, scheduled=None), machine.state
