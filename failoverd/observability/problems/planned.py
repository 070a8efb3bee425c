"""The rules for when announced work explains a problem, whose level is then only pending.

Each row of further.py names one. All of that work has a timeout, so no problem stays pending.
"""

from collections.abc import Callable
from dataclasses import replace

from failoverd.core.reconcile.rolling_restart import is_primary_down_on_purpose
from failoverd.core.state.machine import Machine
from failoverd.core.state.rolling_restart import RollingRestart, RollingStep
from failoverd.observability.problems.problem import Kind, Level, Problem

Rule = Callable[[Problem, Machine], bool]


def apply_rule(is_planned: Rule, problem: Problem, machine: Machine) -> Problem:
    """Return the problem, with the level pending if the rule excuses it."""
    return replace(problem, level=Level.PENDING) if is_planned(problem, machine) else problem


def _active_restart(machine: Machine) -> RollingRestart | None:
    """Return the rolling restart in progress, unless an operator's own program is running."""
    plan = machine.rolling_restart
    return plan if plan and plan.is_active and plan.step is not RollingStep.PROGRAM else None


def never(_problem: Problem, _machine: Machine) -> bool:
    return False


def during_rolling_restart(_problem: Problem, machine: Machine) -> bool:
    return _active_restart(machine) is not None


def while_its_node_restarts(problem: Problem, machine: Machine) -> bool:
    plan = _active_restart(machine)
    return plan is not None and problem.subject in plan.remaining[:1] and not problem.needs_operator


def while_primary_restarts(problem: Problem, machine: Machine) -> bool:
    is_excusable = problem.kind is Kind.PRIMARY and not problem.needs_operator
    is_restarting = is_excusable and during_rolling_restart(problem, machine)
    return is_restarting and is_primary_down_on_purpose(machine)


def while_standby_is_away(problem: Problem, machine: Machine) -> bool:
    """Excuse a problem of the whole cluster during a standby's reboot or a rolling restart."""
    is_away = bool(machine.memory.shut_down_standbys) or during_rolling_restart(problem, machine)
    return is_away and not problem.subject


def while_settings_spread(problem: Problem, machine: Machine) -> bool:
    """Excuse differing settings, which the nodes of a rolling restart take one after the other."""
    is_difference = problem.subject in ("equal_settings", "risky_differences")
    return problem.kind is Kind.CHECK and is_difference and during_rolling_restart(problem, machine)
