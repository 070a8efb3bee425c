"""Checks for a way out from whole small scenarios and samples of all, also with a host lost."""

from dataclasses import replace

import pytest

from failoverd.core.facts.values import NodeName
from failoverd.core.reporting.next_steps import Action, NextStep, WayOut
from failoverd.core.state.events import OperatorResume
from tests.explore.explorer import explore_scenario
from tests.explore.node import Budget
from tests.explore.rules import Broken
from tests.explore.scenarios import SCENARIOS, Scenario
from tests.explore.walks import random_walk
from tests.explore.ways_out import BY_STEPS, HOST_NAMED, UNATTENDED, WaysOut, status_steps

QUICK = ("the very beginning", "two manual changes", "a manual change and orders")
SLOW = (
    pytest.param("nothing is done in observe mode", marks=pytest.mark.long),
    pytest.param(
        "a manual change, and an operator who adopts and fences", marks=pytest.mark.campaign
    ),
)
WALKED = [
    pytest.param(name, marks=pytest.mark.campaign if scenario.budget.has_sized_watchers else ())
    for name, scenario in SCENARIOS.items()
]
WALKS = 3
LOST_HOST = Scenario(Budget(losses=1), most_states=10)
"""Without a fence agent or a dead-man switch, only an operator can replace a lost primary."""


@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", [*QUICK, *SLOW])
@pytest.mark.long
def test_way_out_exists_from_every_state(name):
    scenario = SCENARIOS[name]
    ways_out = WaysOut(scenario.policy)
    found = explore_scenario(scenario, ways_out.check_with_losses)
    print(f"\n{name}: {found.states} states; {ways_out.line}")  # noqa: T201
    assert ways_out.outcomes.total() > found.states
    assert ways_out.outcomes[BY_STEPS]


@pytest.mark.long
@pytest.mark.parametrize("name", WALKED)
@pytest.mark.sampled(8)
def test_way_out_exists_along_random_paths(name):
    scenario = SCENARIOS[name]
    ways_out = WaysOut(scenario.policy)
    # The installation that `setup` leaves gets one path more than the others.
    for seed in range(WALKS if scenario.gated else WALKS - 1):
        path = []
        for what, node in random_walk(scenario, f"{name} {seed}"):
            path.append(what)
            try:
                if len(path) % WALKS == seed:
                    ways_out.check_with_losses(node)
            except Broken as error:
                raise Broken(f"{error}\n{' -> '.join(path)}") from None
    print(f"\n{name}: {ways_out.line}")  # noqa: T201
    assert ways_out.outcomes


def explored_with(change):
    """Explore the loss of a host with a planner whose steps are changed."""

    def planner(node, policy):
        return WayOut(steps=tuple(change(status_steps(node, policy).steps)))

    ways_out = WaysOut(LOST_HOST.policy, planner)
    explore_scenario(LOST_HOST, ways_out.check_with_losses)
    return ways_out


@pytest.mark.long
def test_unchanged_planner_reaches_every_outcome():
    assert explored_with(lambda steps: steps).outcomes.keys() == {UNATTENDED, BY_STEPS, HOST_NAMED}


def without(action):
    return lambda steps: (step for step in steps if step.action is not action)


def instead_of(action, other):
    return lambda steps: (other if step.action is action else step for step in steps)


PG1, PG2 = NodeName("pg1"), NodeName("pg2")
RESUME = NextStep(Action.COMMAND, "End the pause.", None, "failoverd resume")


@pytest.mark.parametrize(
    ("change", "complaint"),
    [
        (lambda steps: (), "no step is offered"),
        (without(Action.COMMAND), "a second sequence of steps is needed"),
        (without(Action.KEEP_OFF), "pg1 takes writes"),
        (instead_of(Action.COMMAND, replace(RESUME, event=OperatorResume(""))), "is refused"),
        (instead_of(Action.COMMAND, NextStep(Action.BRING_BACK, "", PG1)), "a host that is lost"),
        (instead_of(Action.KEEP_OFF, NextStep(Action.KEEP_OFF, "", PG2)), "the last survivor"),
        (instead_of(Action.BRING_BACK, RESUME), "no step names a host"),
    ],
)
@pytest.mark.long
def test_broken_planner_is_detected(change, complaint):
    with pytest.raises(Broken, match=complaint):
        explored_with(change)
