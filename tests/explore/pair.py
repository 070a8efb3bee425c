"""Explores every interleaving of two independent daemons that manage one cluster.

The daemons share the world, the clock and the fault budget. The search never samples. It is reduced
only by these rules:

- Both daemons probe once a second, `a` first. Probes change nothing, so their order does not
  matter. Falling behind by more than one probe is a stall, which counts as a fault.
- A late probe sees the current world and takes no time.
- An effect is answered before its daemon has probed twice. A slower one counts as a fault: it
  failed or its answer was lost. While a daemon waits for an answer and it is not its turn, neither
  daemon probes, and only the other daemon's effects are answered.
- `passes` limits how often the turn passes between the daemons. With 0, one acts while the other
  only probes. Probing does not take a turn.
- `deep` instead limits the number of events, starting from a healthy cluster.
- An answer that the other daemon cannot observe (settings read, nothing to redirect, nothing to
  salvage) arrives at once.
- Any `total` faults and any one command may occur. The budget for each kind of fault is capped at
  the remaining total, which merges equivalent states.
- The daemons are identical, so a state and its mirror image are merged.

Each daemon's moves are computed once per side and world (tests/explore/sides.py).
"""

import argparse
from array import array
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from time import process_time
from typing import NamedTuple

from failoverd.core.facts.cluster import GateState
from failoverd.core.policy import Policy
from failoverd.core.state.states import State
from tests.explore.node import Budget, first
from tests.explore.rules import Broken
from tests.explore.sides import KINDS, Excuses, Move, Numbers, Side, Sides
from tests.explore.world import policy_of

EVERY = 1_000
"""A number of passes that means no limit."""


class FaultsLeft(NamedTuple):
    """The faults and commands that may still occur."""

    budget: Budget
    total: int
    """The limit on faults of all kinds together."""


class Pair(NamedTuple):
    a: Side
    b: Side
    world: int
    left_id: int
    excuses: Excuses
    turn: int = 0
    """The daemon (1 or 2) that most recently got an answer or a command, or was killed."""
    passes: int = EVERY
    """How many more times the turn may pass to the other daemon."""


@dataclass(slots=True)
class Found:
    states: int = 0
    steps: int = 0
    depth: int = 0
    seconds: float = 0.0
    whole: bool = True
    """Whether the search ended without reaching a limit."""
    kinds: set[tuple[type[State], type[State]]] = field(
        default_factory=set[tuple[type[State], type[State]]]
    )

    @property
    def line(self) -> str:
        left = "" if self.whole else " (as far as was asked)"
        return (
            f"{self.states} states, {self.steps} transitions, {self.depth} deep,"
            f" {len(self.kinds)} pairs of states of the two, {self.seconds:.1f} s of one core{left}"
        )


class DaemonPair:
    """Generates the moves of two daemons that share one world."""

    def __init__(self, policy: Policy) -> None:
        self.sides = Sides(policy)
        self.budgets: Numbers[FaultsLeft] = Numbers()
        self._spent: dict[tuple[int, str], int | None] = {}

    def beginning(
        self, budget: Budget, total: int, standbys: int, *, agent: bool, passes: int
    ) -> Pair:
        """Return a healthy cluster. Any dead-man switch has yet to be armed, by either daemon."""
        policy = self.sides.policy
        gate = GateState.NONE if policy.dead_man is None else GateState.OPEN
        node = first(replace(policy, dead_man=None), budget, standbys, agent=agent, gate=gate)
        a, b = (self.sides.side(replace(node, owner=owner)) for owner in (1, 2))
        world, left_id = self.sides.world(node.world), self.budgets(FaultsLeft(budget, total))
        return Pair(a, b, world, left_id, Excuses(), 0, passes)

    def moves(self, pair: Pair) -> Iterator[tuple[int, Move, Pair]]:
        """Yield each move with its daemon (0 for a fault in the world) and the resulting state."""
        sides, world, excuses = self.sides, pair.world, pair.excuses
        for who, me in ((1, pair.a), (2, pair.b)):
            private = sides.private(me, world, excuses)
            if private:
                yield from self._of(pair, who, private)
                return
        a, b = pair.a, pair.b
        left = self.budgets.values[pair.left_id]
        if a.late or not (b.late or a.waits or b.waits):
            yield from self._of(pair, 1, sides.looks(a, world, excuses))
        yield from self._of(pair, 1, sides.acts(a, world, excuses, left.budget), turns=True)
        if left.budget.pauses and not b.late:
            yield from self._of(pair, 1, sides.stalls(a, world, excuses))
        if b.late and not a.late:
            yield from self._of(pair, 2, sides.looks(b, world, excuses))
        yield from self._of(pair, 2, sides.acts(b, world, excuses, left.budget), turns=True)
        if left.total:
            yield from self._of(pair, 0, sides.faults(a, world, excuses, left.budget))

    def _of(
        self, pair: Pair, who: int, moves: tuple[Move, ...], *, turns: bool = False
    ) -> Iterator[tuple[int, Move, Pair]]:
        turn, passes = pair.turn, pair.passes
        if turns and passes < EVERY:
            if turn not in (0, who):
                if not passes:
                    return
                passes -= 1
            turn = who
        for move in moves:
            left_id = self._after(pair.left_id, move.spent) if move.spent else pair.left_id
            if left_id is None:
                continue
            a, b = pair.a, pair.b
            if who == 1:
                a, b = move.side, self.sides.later(b, move.passed_s)
            elif who == 2:
                a, b = self.sides.later(a, move.passed_s), move.side
            yield who, move, Pair(a, b, move.world, left_id, move.excuses, turn, passes)

    def _after(self, left_id: int, spent: str) -> int | None:
        at = (left_id, spent)
        if at not in self._spent:
            after = _less(self.budgets.values[left_id], spent)
            self._spent[at] = None if after is None else self.budgets(after)
        return self._spent[at]

    def key_of(self, pair: Pair) -> int:
        """Return a key that is equal for a state and its mirror image."""
        turn = pair.turn
        straight = (pair.a.same, pair.b.same, pair.world, turn)
        there = (0, 2, 1)[turn]
        image = (pair.b.mirrored, pair.a.mirrored, self.sides.mirrored_worlds[pair.world], there)
        of_a, of_b, world, turn = min(straight, image)
        hands, vouched = pair.excuses
        packed = (of_a << 26 | of_b) << 20 | world
        packed = (packed << 2 | turn) << 10 | pair.passes
        return (packed << 12 | pair.left_id) << 2 | hands << 1 | vouched


def _less(left_id: FaultsLeft, spent: str) -> FaultsLeft | None:
    budget, total = left_id
    if spent == "orders":
        return FaultsLeft(replace(budget, orders=frozenset()), total)
    if not total:
        return None
    counts = {kind: getattr(budget, kind) - (kind == spent) for kind in KINDS}
    # Cap each kind at the remaining total, so that equivalent budgets compare equal.
    least = {kind: min(count, total - 1) for kind, count in counts.items()}
    left = Budget(**least, orders=budget.orders)
    return FaultsLeft(left, total - 1)


def explore(
    policy: Policy,
    budget: Budget,
    total: int,
    *,
    standbys: int = 2,
    agent: bool = False,
    deep: int = 1_000,
    passes: int = EVERY,
    seconds: float = 1e9,
    most: int = 100_000_000,
) -> Found:
    found, began, two = Found(), process_time(), DaemonPair(policy)
    start = two.beginning(budget, total, standbys, agent=agent, passes=passes)
    seen = {two.key_of(start)}
    came_from, by = array("l", [-1]), [""]
    queue = deque([(start, 0)])
    while queue:
        too_long = found.states % 1000 == 0 and process_time() - began > seconds
        if too_long or found.states >= most:
            found.whole = False
            break
        pair, depth = queue.popleft()
        at = found.states
        found.states += 1
        found.depth = max(found.depth, depth)
        found.kinds.add((pair.a.kind, pair.b.kind))
        try:
            for who, move, after in two.moves(pair):
                found.steps += 1
                same = two.key_of(after)
                if same in seen:
                    continue
                if depth + 1 > deep:
                    found.whole = False
                    continue
                seen.add(same)
                came_from.append(at)
                by.append(("", "a: ", "b: ")[who] + move.what)
                queue.append((after, depth + 1))
        except AssertionError as error:
            raise Broken(f"{error}\n{_story(came_from, by, at)}") from error
    found.seconds = process_time() - began
    return found


def _story(came_from: array[int], by: list[str], at: int) -> str:
    steps: list[str] = []
    while at > 0:
        steps.append(by[at])
        at = came_from[at]
    return " -> ".join(reversed(steps))


ORDERS = frozenset({"failover", "pause", "resume", "ack", "adopt", "fence", "unfence", "vouch"})


def any_of(total: int, *, orders: bool) -> Budget:
    """Return a budget for `total` faults of any kind, and optionally one command."""
    counts = dict.fromkeys(KINDS, total)
    return Budget(**counts, orders=ORDERS if orders else frozenset())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--faults", type=int, default=1)
    parser.add_argument("--standbys", type=int, default=1)
    parser.add_argument("--orders", action="store_true")
    parser.add_argument("--passes", type=int, default=EVERY, help="of the turn")
    parser.add_argument("--deep", type=int, default=1_000)
    parser.add_argument("--seconds", type=float, default=1e9)
    options = parser.parse_args()
    budget = any_of(options.faults, orders=options.orders)
    found = explore(
        policy_of(options.standbys), budget, options.faults,
        standbys=options.standbys, deep=options.deep, passes=options.passes,
        seconds=options.seconds,
    )  # fmt: skip
    print(f"{options}: {found.line}")  # noqa: T201


if __name__ == "__main__":
    main()
