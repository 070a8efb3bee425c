"""Rebuilds and other ways back for a node, with a fault before, during and after them."""

from collections.abc import Callable, Iterator
from dataclasses import replace

from tests.sim.faults.catalog import Fault
from tests.sim.model.plan import NAMES, Plan, setup_policy
from tests.sim.scenarios.rolling_restarts import AT, FAULTS, rolling_restart_plan


def rebuild_scenarios(plan: Callable[..., Plan], every: int) -> Iterator[tuple[str, Plan]]:
    for number in range(0, 4 * len(FAULTS), every):
        kind, whom, lasts = FAULTS[number % len(FAULTS)]
        fault = Fault(round(AT + 0.1 + number * 0.3, 1), kind, whom, lasts)
        yield (
            f"rebuild: {kind}, {whom}, at {fault.at}",
            rolling_restart_plan(plan, "rebuild", fault, nodes=2 + number % 2, seed=number),
        )


def ladder_scenarios(plan: Callable[..., Plan], every: int) -> Iterator[tuple[str, Plan]]:
    """Yield runs in which a node needs more than one step, or more than three tries, to return."""

    def unattended(*faults: Fault, nodes: int = 2, **changes: object) -> Plan:
        settings = {"agents": ("",) * nodes, "gates": ("attached",) * nodes, "trouble_ends": 90.0}
        policy = setup_policy(NAMES[:nodes])
        return plan(*faults, policy=policy, unattended=True, **settings, **changes)

    away, crash = Fault(AT, "power loss", "a standby", 10.0), Fault(AT + 3.0, "crash")
    yield (
        "ladder: a standby is away until the old primary has rejoined",
        unattended(replace(away, lasts=50.0), crash, nodes=3, failovers=1),
    )
    yield (
        "ladder: the old primary fails to start for longer than the quick attempts last",
        unattended(Fault(AT, "starts fail", "writer", 60.0), failovers=1),
    )
    for number in range(0, 2 * len(FAULTS), every):
        kind, whom, lasts = FAULTS[number % len(FAULTS)]
        fault = Fault(round(AT + 10.0 + number * 0.7, 1), kind, whom, lasts)
        run = unattended(away, Fault(AT + 5.0, "WAL removed"), fault, nodes=2 + number % 2)
        yield (
            f"ladder: a stranded standby, {kind}, {whom}, at {fault.at}",
            replace(run, seed=number, unattended=False),
        )
