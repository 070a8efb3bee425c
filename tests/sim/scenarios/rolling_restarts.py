"""Rolling restarts, undisturbed and with a fault at each of their steps."""

from collections.abc import Callable, Iterator
from dataclasses import replace

from tests.sim.faults.catalog import Fault
from tests.sim.model.plan import NAMES, Plan, setup_policy

AT = 8.0
ORDERS = ("restart", "restart in place", "reboot")
FAULTS = (
    ("daemon dies", "writer", 0.5),
    ("crash", "writer", 0.0),
    ("crash", "a standby", 0.0),
    ("power loss", "writer", 15.0),
    ("isolated", "writer", 15.0),
    ("order", "pause for 5 s", 0.0),
    ("order", "failover", 0.0),
)
"""The kind, subject and duration of each fault."""


def rolling_restart_plan(
    plan: Callable[..., Plan], order: str, *faults: Fault, nodes: int = 2, **changes: object
) -> Plan:
    """Return a run in which an operator restarts a cluster that `failoverd setup` configured."""
    policy = replace(setup_policy(NAMES[:nodes]), synchronous_managed=nodes > 2)
    settings = {"agents": ("",) * nodes, "gates": ("attached",) * nodes, "trouble_ends": 60.0}
    reboot = Fault(AT, "rolling reboot", "writer", number=2)
    command = reboot if order == "reboot" else Fault(AT, "order", order)
    return plan(command, *faults, policy=policy, **settings, **changes)


def rolling_restart_scenarios(plan: Callable[..., Plan], every: int) -> Iterator[tuple[str, Plan]]:
    for order in ORDERS:
        apart_s = 0.5 if order == "reboot" else 0.3
        for number in range(0, 8 * len(FAULTS), every):
            kind, whom, lasts = FAULTS[number % len(FAULTS)]
            fault = Fault(round(AT + 0.5 + number * apart_s, 1), kind, whom, lasts)
            yield (
                f"{order}: {kind}, {whom}, at {fault.at}",
                rolling_restart_plan(plan, order, fault, nodes=2 + number % 2, seed=number),
            )
