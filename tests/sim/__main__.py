"""`python -m tests.sim SEED [COUNT]` runs seeds. A single seed prints its timeline.

A failing seed is first shrunk to its fewest faults, unless `--whole` is given. The digest in the
summary covers all timelines, so it shows whether a change to the simulator altered any run.
"""

import hashlib
import sys
from collections import Counter
from time import perf_counter

from tests.sim.simulation import run, run_plan
from tests.sim.timeline import format_run, shrink
from tests.sim.unfrozen_dataclasses import unfreeze_dataclasses


def main() -> int:
    numbers = [int(word) for word in sys.argv[1:] if word != "--whole"]
    first, count = numbers[0], numbers[1] if len(numbers) > 1 else 1
    unfreeze_dataclasses()
    began = perf_counter()
    failovers, turns, seconds = 0, 0, 0.0
    broken: Counter[str] = Counter()
    ends: Counter[str] = Counter()
    stories = hashlib.sha256()
    for seed in range(first, first + count):
        outcome = run(seed)
        failovers += outcome.failovers
        turns += outcome.turns
        seconds += outcome.seconds
        ends[outcome.ends] += 1
        stories.update(repr((seed, outcome.broken, outcome.story, outcome.turns)).encode())
        if outcome.broken:
            broken[outcome.broken] += 1
            if len(broken) <= 12:
                print(f"seed {seed}: {outcome.broken}", flush=True)  # noqa: T201
        if count == 1:
            if outcome.broken and "--whole" not in sys.argv:
                outcome = run_plan(shrink(outcome.plan))
            print(format_run(outcome, outcome.plan))  # noqa: T201
    took = perf_counter() - began
    print(  # noqa: T201
        f"{count} runs, {failovers} failovers, {turns} turns, {seconds:.0f} virtual seconds,"
        f" {took:.1f} s; {sum(broken.values())} broken; {dict(ends)};"
        f" stories {stories.hexdigest()[:16]}"
    )
    return 1 if broken else 0


if __name__ == "__main__":
    sys.exit(main())
