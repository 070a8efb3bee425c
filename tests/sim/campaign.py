"""Run many simulations in parallel and summarize them (`make sim` and `make sim-long`).

A run that violates an invariant is shrunk, and its timeline is printed. With `--groups`, the
violations are only listed by kind.
"""

import argparse
import gc
import multiprocessing
import os
import random
import re
import sys
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from concurrent.futures import Future, ProcessPoolExecutor
from dataclasses import dataclass, field
from itertools import chain, takewhile
from math import inf
from time import monotonic, perf_counter

from tests.explore.explorer import explore
from tests.explore.rules import invariants
from tests.explore.scenarios import SCENARIOS
from tests.sim.model.plan import (
    DEFAULT_SEEDS,
    KEEPER_SEEDS,
    OVERLOAD_SEEDS,
    RECOVERY_SEEDS,
    SHUTDOWN_SEEDS,
    SITE_SEEDS,
    STALL_SEEDS,
    UNFIT_SEEDS,
    Plan,
)
from tests.sim.scenarios.catalog import scenarios
from tests.sim.simulation import Outcome, run_plan, runs_of
from tests.sim.timeline import format_run, kind_of, shrink
from tests.sim.unfrozen_dataclasses import unfreeze_dataclasses

SMALLEST = "a failover by command from a primary with a dead-man"
"""The explorer scenario that `make sim` explores exhaustively."""
BATCH_SIZE = 25
REGRESSION_SEEDS = (
    136, 238, 256, 452, 480, 539, 624, 652, 728, 1144, 1263, 1391, 2028, 2154, 2522, 2620, 2957,
    3139, 3370, 3540, 3601, 3666, 3855, 3876, 4033, 4216, 4221, 4314, 4482, 4539, 4564, 4862, 4868,
    5053, 5226, 5236, 5733, 5799, 5960, 6230, 6262, 6658, 6901, 6916, 7612, 7739, 8107, 8270, 8341,
    8513, 8952, 9226, 9718, 11828, 12142, 12233, 12487, 12981, 13235, 13759, 20004, 20056, 20156,
    20286, 20371, 20441, 20474, 20505, 20650, 20779, 20844, 20915, 20989, 21032, 21335, 21693,
    22061, 82086, 1000301, 1000302, 1000501, 1000553, 1000572, 1000604, 1000723, 1000726, 1005159,
    1020158, 1020353, 1020443, 1020584, 1020922, 1021076, 1021214, 1022043, 2000049, 2000140,
    2000145, 2000256, 2001060, 2004043, 2004150, 2004210, 2004235, 2004327, 2004397, 3000113,
    3000180, 3000193, 3000215, 3000363, 3004053, 3200003, 3200004, 2000506, 4000225, 4000259,
    5137, 1005011, 2001042, 2001196, 2001201, 2001237, 3001178,
    6500, 6530, 6733, 6736, 1006325, 1006400, 1006437, 813, 1000871, 959, 1000925, 5000067,
    5000097, 61, 102,
)  # fmt: skip
"""Seeds that once exposed a bug in the core or in the simulator. They run first."""


@dataclass(slots=True)
class Figures:
    runs: int = 0
    failovers: int = 0
    turns: int = 0
    seconds: float = 0.0
    states: set[str] = field(default_factory=set[str])
    faults: Counter[str] = field(default_factory=Counter[str])
    broken: dict[str, str] = field(default_factory=dict[str, str])

    def add(self, other: Figures) -> None:
        self.runs += other.runs
        self.failovers += other.failovers
        self.turns += other.turns
        self.seconds += other.seconds
        self.states |= other.states
        self.faults += other.faults
        self.broken |= other.broken

    @property
    def line(self) -> str:
        return (
            f"{self.runs} runs, {self.failovers} failovers, {sum(self.faults.values())} faults of"
            f" {len(self.faults)} kinds, {self.turns} turns, {self.seconds / 3600:.1f} simulated"
            f" hours, {len(self.states)} states; {len(self.broken)} broke a rule"
        )


def outcomes_of(name: str, plans: dict[str, Plan]) -> list[Outcome]:
    return [run_plan(plans[name])] if name in plans else runs_of(int(name))


def run_batch(names: list[str], deadline: float = inf) -> Figures:
    """Run the named scenarios or seeds until the deadline, and return their totals."""
    totals, plans = Figures(), {} if all(map(str.isdigit, names)) else dict(scenarios())
    for name in takewhile(lambda _: monotonic() < deadline, names):
        totals.runs += 1
        for outcome in outcomes_of(name, plans):
            broken = {name: outcome.broken} if outcome.broken else {}
            totals.add(Figures(0, outcome.failovers, outcome.turns, outcome.seconds,
                              outcome.states, outcome.faults, broken))  # fmt: skip
    return totals


def batches(names: list[str]) -> Iterator[list[str]]:
    for at in range(0, len(names), BATCH_SIZE):
        yield names[at : at + BATCH_SIZE]


def explore_scenario(name: str) -> str:
    """Explore one scenario exhaustively and return a summary line."""
    one, began = SCENARIOS[name], perf_counter()
    found = explore(
        one.policy, one.budget, invariants,
        standbys=one.standbys, known=one.known, agent=one.agent, gate=one.gate,
    )  # fmt: skip
    took = perf_counter() - began
    return (
        f"{name!r}, whole: {found.states} states, {found.steps} transitions, {found.depth} deep,"
        f" {took:.0f} s"
    )


def stories(broken: Iterable[str], most: int = 3) -> Iterator[str]:
    plans = dict(scenarios())
    for name in list(broken)[:most]:
        small = shrink(outcomes_of(name, plans)[-1].plan)
        yield f"\n{name}, with the fewest faults that still break it:"
        yield format_run(run_plan(small), small)


def groups(broken: dict[str, str], most: int = 8) -> Iterator[str]:
    """Describe each kind of violation with its first runs, the most frequent kind first."""
    by_kind: dict[str, list[str]] = {}
    for name, what in broken.items():
        by_kind.setdefault(kind_of(what), []).append(name)
    for kind, names in sorted(by_kind.items(), key=lambda group: -len(group[1])):
        yield f"\n{len(names)} x {kind}\n    {', '.join(names[:most])}"
        yield f"    {names[0]}: {broken[names[0]].split(' -- ')[-1][:400]}"


def run(names: list[str], workers: int, worlds: list[str], seconds: float) -> Figures:
    """Run as many of the named simulations as fit into `seconds`."""
    figures, deadline = Figures(), monotonic() + seconds
    unfreeze_dataclasses()
    # Imported objects are permanent, so the garbage collector can skip them.
    gc.freeze()
    # Only forked workers inherit both changes, and Python does not fork by default.
    with ProcessPoolExecutor(workers, multiprocessing.get_context("fork")) as pool:
        explored = [pool.submit(explore_scenario, world) for world in worlds]
        waiting = batches(names)
        under_way: deque[Future[Figures]] = deque()
        while True:
            # Submit in order, so that the earliest names run, and keep every worker busy.
            while len(under_way) < 2 * workers and monotonic() < deadline:
                part = next(waiting, None)
                if part is None:
                    break
                under_way.append(pool.submit(run_batch, part, deadline))
            if not under_way:
                break
            figures.add(under_way.popleft().result())
        for one in explored:
            print(one.result(), flush=True)  # noqa: T201
    return figures


def seeds_of(number: int) -> tuple[int, ...]:
    """Return the seeds for a number. Over half of all seeds have the default settings."""
    periods = (
        (DEFAULT_SEEDS, 1),
        (0, 4),
        (RECOVERY_SEEDS, 4),
        (KEEPER_SEEDS, 7),
        (SITE_SEEDS, 10),
        (SHUTDOWN_SEEDS, 25),
        (OVERLOAD_SEEDS, 20),
        (STALL_SEEDS, 20),
        (UNFIT_SEEDS, 10),
    )
    return tuple(first + number // period for first, period in periods if number % period == 0)


def scripted_runs() -> list[str]:
    """Return the regression seeds and the scenarios, mixed so that a time limit omits no family."""
    names = [name for name, _ in scenarios()]
    random.Random(0).shuffle(names)
    return [*map(str, REGRESSION_SEEDS), *names]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, default=1)
    parser.add_argument("--seeds", type=int, default=1000)
    parser.add_argument("--scenarios", action="store_true", help="run all scenarios first")
    parser.add_argument("--only", default="", help="run only the scenarios that match this regex")
    parser.add_argument(
        "--part", type=int, nargs=2, default=(1, 1), metavar=("K", "N"),
        help="run only part K of N of the scenarios",
    )  # fmt: skip
    parser.add_argument("--explore", action="store_true", help="also explore one small scenario")
    parser.add_argument("--workers", type=int, default=os.cpu_count() or 1)
    parser.add_argument("--seconds", type=float, default=1e9, help="start no run after this long")
    parser.add_argument("--groups", action="store_true", help="list violations by kind, unshrunk")
    options = parser.parse_args()
    numbers = range(options.first, options.first + options.seeds // 2)
    seeds = [str(seed) for number in numbers for seed in seeds_of(number)]
    part, parts = options.part
    named = scripted_runs()[part - 1 :: parts] if options.scenarios else []
    named = [name for name in named if re.search(options.only, name)]
    began = perf_counter()
    worlds = [SMALLEST] if options.explore else []
    figures = run([*named, *seeds], options.workers, worlds, options.seconds)
    took = perf_counter() - began
    print(f"{figures.line}; {took:.0f} s")  # noqa: T201
    if omitted := len(named) + len(seeds) - figures.runs:
        print(f"{omitted} runs did not fit into {options.seconds:g} s.")  # noqa: T201
    listed = (f"{name}: {what}" for name, what in figures.broken.items())
    for line in (
        groups(figures.broken) if options.groups else chain(listed, stories(figures.broken))
    ):
        print(line)  # noqa: T201
    return 1 if figures.broken else 0


if __name__ == "__main__":
    sys.exit(main())
