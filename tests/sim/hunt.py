"""`python -m tests.sim.hunt RUN...` prints the first run that violates an invariant.

A run is a scenario name or a seed. An exception in the decision code also counts as a violation.
"""

import sys
from collections.abc import Iterable, Iterator

from tests.explore import pair
from tests.explore.explorer import explore as explored
from tests.explore.rules import healed, in_order, settles
from tests.explore.rules import invariants as explored_invariants
from tests.explore.scenarios import SCENARIOS, Scenario
from tests.explore.world import policy_of
from tests.sim.model.plan import plan_of
from tests.sim.scenarios.catalog import plan, scenarios
from tests.sim.scenarios.dead_man_and_targets import dead_man_and_target_scenarios
from tests.sim.scenarios.effects import effect_scenarios
from tests.sim.scenarios.keeper import keeper_scenarios
from tests.sim.scenarios.leases import lease_scenarios
from tests.sim.scenarios.primary_lease import primary_lease_scenarios
from tests.sim.scenarios.short_lease import short_lease_scenarios
from tests.sim.scenarios.single_safeguard import single_safeguard_scenarios
from tests.sim.scenarios.unattended import unattended_scenarios
from tests.sim.simulation import run_plan

MOST_STATES = 600
"""The state limit for one explorer scenario, since a defect can enlarge the state space.

It does not apply to the first, which is the one that detected the defect before.
"""
IN_ALL = 6_000
"""The state limit for all explorer scenarios together. Small ones are explored first."""
TWO_DAEMONS = "two daemons, a fault of any kind"
MOST_PAIRS = 10_000
"""The state limit for two daemons. Without a defect the search ends before reaching it."""


def runs(names: Iterable[str], every: int, seeds: Iterable[int]) -> Iterator[str]:
    """Yield run names, most promising first: `names`, targeted scenarios, the rest, then seeds."""
    alone, others = single_safeguard_scenarios(plan, every), scenarios(every * 3)
    targets = (*dead_man_and_target_scenarios(plan, every * 3), *lease_scenarios(plan, every * 3))
    all_of_them = [
        *names,
        *(n for n, _ in effect_scenarios(plan)),
        *(n for n, _ in unattended_scenarios(plan, every * 3)),
        *(n for n, _ in primary_lease_scenarios(plan, every)),
        *(n for n, _ in short_lease_scenarios(plan, every)),
        *(n for n, _ in keeper_scenarios(plan, every * 3)),
        *(n for n, _ in targets),
        *(n for n, _ in alone),
        *(n for n, _ in others),
        *map(str, seeds),
    ]
    yield from dict.fromkeys(all_of_them)


def simulated(names: Iterable[str]) -> tuple[str, str] | None:
    """Return the first run that violates an invariant and the violation, or None."""
    plans = dict(scenarios())
    for name in names:
        plan = plans.get(name) or (plan_of(int(name)) if name.isdigit() else None)
        found = run_plan(plan).broken if plan is not None else ""
        if found:
            return name, found
    return None


def size(scenario: Scenario) -> int:
    """Estimate the size of a scenario's state space."""
    budget = scenario.budget
    counts = (budget.crashes, budget.hangs, budget.cuts, budget.losses, budget.restarts,
              budget.standbys_lost, budget.lost_answers, budget.failures, budget.kills,
              budget.pauses, budget.hands, budget.power_cuts, len(budget.orders),
              budget.reconnections, budget.releases, budget.stalled_starts, budget.lost_freezes,
              budget.restores, budget.commits, budget.lost_directories,
              budget.shutdowns, budget.cancellations)  # fmt: skip
    return sum(counts) * scenario.standbys


def explored_in(names: Iterable[str]) -> tuple[str, str] | None:
    """Return the first explorer scenario that violates an invariant and the violation, or None."""
    left = IN_ALL
    for n, name in enumerate(names):
        wrong = None
        try:
            if name == TWO_DAEMONS:
                _explored_with_two()
            elif name in SCENARIOS and left > 0:
                states, wrong = _explored(SCENARIOS[name], MOST_STATES if n else IN_ALL)
                left -= states
        except Exception as broken:  # noqa: BLE001  # any exception would crash the daemon
            text = str(broken) or repr(broken)
            return name, text.splitlines()[0]
        if wrong is not None:
            return name, wrong
    return None


def _explored_with_two() -> None:
    any_fault = pair.any_of(1, orders=False)
    pair.explore(policy_of(1), any_fault, 1, standbys=1, passes=0, most=MOST_PAIRS)


def _explored(scenario: Scenario, limit: int) -> tuple[int, str | None]:
    """Explore a scenario, raising on a violation.

    Return the number of states, and what is still wrong after recovery from the sampled states.
    """
    found = explored(
        scenario.policy, scenario.budget, explored_invariants, standbys=scenario.standbys,
        known=scenario.known, agent=scenario.agent, gate=scenario.gate, limit=limit,
        sample_every=59,
    )  # fmt: skip
    for node in found.sample:
        end = settles(healed(node), scenario.policy)
        by_hand = node.changed_by_hand or node.vouched
        watched = type(end.machine.state).__name__ == "Watching"
        wrong = in_order(end) if watched and not by_hand else None
        if wrong is not None:
            return found.states, wrong
    return found.states, None


def small_worlds(first: Iterable[str]) -> list[str]:
    by_size = sorted(SCENARIOS, key=lambda n: size(SCENARIOS[n]))
    return list(dict.fromkeys([*first, TWO_DAEMONS, *by_size]))


def main() -> int:
    found = simulated(sys.argv[1:])
    print("none" if found is None else f"{found[0]}|{found[1]}")  # noqa: T201
    return 0 if found is None else 1


if __name__ == "__main__":
    sys.exit(main())
