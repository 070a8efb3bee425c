"""Follows one chosen path through a scenario."""

from tests.explore.moves import moves, replies
from tests.explore.node import Node, first, tick
from tests.explore.rules import invariants
from tests.explore.scenarios import Scenario

ISOLATION = "pg1 is lost to everybody"


def after(scenario: Scenario, *names: str) -> Node:
    """Return the state after the named moves."""
    node = first(scenario.policy, scenario.budget, scenario.standbys, gate=scenario.gate)
    for name in names:
        node = next(moved for what, moved in moves(node, scenario.policy) if what.startswith(name))
    return node


def left_to_daemon(node: Node, scenario: Scenario) -> Node:
    for _ in range(50):
        _, moved = next(replies(node, scenario.policy), None) or tick(node, scenario.policy)
        invariants(node, moved)
        node = moved
    return node
