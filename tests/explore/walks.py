"""Samples deep states of a scenario, which a breadth-first search reaches only after minutes."""

import random
from collections.abc import Iterator

from tests.explore.moves import moves
from tests.explore.node import Node, first
from tests.explore.rules import invariants
from tests.explore.scenarios import Scenario

MOST_MOVES = 30


def random_walk(scenario: Scenario, seed: str) -> Iterator[tuple[str, Node]]:
    """Yield the moves of one path. It begins with a fault or a command, and spreads the others."""
    policy, chance = scenario.policy, random.Random(seed)
    node = first(
        policy, scenario.budget, scenario.standbys,
        known=scenario.known, agent=scenario.agent, gate=scenario.gate,
    )  # fmt: skip
    fault_share = chance.choice((0.1, 0.2, 0.5))
    for number in range(MOST_MOVES):
        possible = list(moves(node, policy))
        if not possible:
            return
        faults = [move for move in possible if move[1].budget != node.budget]
        others = [move for move in possible if move[1].budget == node.budget]
        is_fault_due = number == 0 or chance.random() < fault_share
        before = node
        what, node = chance.choice((faults if is_fault_due else others) or possible)
        yield what, node
        invariants(before, node)
