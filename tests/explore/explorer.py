"""A breadth-first search of everything that can happen to a small cluster and its daemon.

A state consists of the machine, the world, the last view of it, the pending effects and the
remaining fault budget. States that differ only in absolute time or in retry counts are merged.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from failoverd.core.facts.cluster import GateState
from failoverd.core.policy import Policy
from failoverd.core.state.states import Starting, State
from tests.explore.moves import moves
from tests.explore.node import Budget, Node, first
from tests.explore.rules import Broken, check_site, invariants
from tests.explore.scenarios import Scenario
from tests.explore.state_keys import key


@dataclass(slots=True)
class Findings:
    states: int = 0
    steps: int = 0
    depth: int = 0
    transitions: set[tuple[type[State], type[State]]] = field(default_factory=set)
    sample: list[Node] = field(default_factory=list)


Check = Callable[[Node, Node], None]


def explore(
    policy: Policy,
    budget: Budget,
    check: Check,
    *,
    standbys: int = 2,
    limit: int = 1_000_000,
    sample_every: int = 197,
    known: bool = True,
    agent: bool = False,
    gate: GateState = GateState.NONE,
    check_state: Callable[[Node], None] = lambda node: None,
) -> Findings:
    """Apply `check` to every transition, and `check_state` once to every distinct state."""
    found = Findings()
    start = first(policy, budget, standbys, known=known, agent=agent, gate=gate)
    check_state(start)
    seen = {key(start)}
    queue = deque([(start, 0)])
    came_from = [
        (0, "")
    ]  # The predecessor and the event of each state, in the order of the visits.
    while queue:
        node, depth = queue.popleft()
        number = found.states
        found.states += 1
        found.depth = max(found.depth, depth)
        if found.states % sample_every == 1:
            found.sample.append(node)
        for what, after in moves(node, policy):
            found.steps += 1
            left = Starting if what == "kill" else type(node.machine.state)
            if type(after.machine.state) is not left:
                found.transitions.add((left, type(after.machine.state)))
            same = key(after)
            is_new = same not in seen and len(seen) < limit
            try:
                check(node, after)
                check_site(after, policy)
                if is_new:
                    check_state(after)
            except AssertionError as error:
                raise Broken(f"{error}\n{story(came_from, number, what)}\n{after}") from error
            if is_new:
                seen.add(same)
                came_from.append((number, what))
                queue.append((after, depth + 1))
    return found


def explore_scenario(scenario: Scenario, check_state: Callable[[Node], None]) -> Findings:
    return explore(
        scenario.policy,
        scenario.budget,
        invariants,
        standbys=scenario.standbys,
        known=scenario.known,
        agent=scenario.agent,
        gate=scenario.gate,
        limit=scenario.most_states,
        check_state=check_state,
    )


def story(came_from: Sequence[tuple[int, str]], at: int, last: str) -> str:
    steps = [last]
    while at:
        at, what = came_from[at]
        steps.append(what)
    return " -> ".join(reversed(steps))
