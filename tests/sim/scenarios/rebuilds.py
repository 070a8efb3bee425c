"""Rebuilds of a standby, with a fault before, during and after the copy."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from tests.sim.faults.catalog import Fault
from tests.sim.model.plan import Plan
from tests.sim.scenarios.rolling_restarts import AT, FAULTS, rolling_restart_plan


def rebuild_scenarios(plan: Callable[..., Plan], every: int) -> Iterator[tuple[str, Plan]]:
    for number in range(0, 4 * len(FAULTS), every):
        kind, whom, lasts = FAULTS[number % len(FAULTS)]
        fault = Fault(round(AT + 0.1 + number * 0.3, 1), kind, whom, lasts)
        yield (
            f"rebuild: {kind}, {whom}, at {fault.at}",
            rolling_restart_plan(plan, "rebuild", fault, nodes=2 + number % 2, seed=number),
        )
