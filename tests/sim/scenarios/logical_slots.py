"""Failovers of a primary with a logical slot, with a second fault at each of their steps."""

from collections.abc import Callable, Iterator
from dataclasses import replace

from tests.sim.faults.catalog import Fault
from tests.sim.model.plan import NAMES, Plan, setup_policy

AT = 12.0
CRASH = Fault(AT, "crash", "writer", 0.0)
HOST_LOSS = Fault(AT, "power loss", "writer", 20.0)
FIRST = (CRASH, Fault(AT, "order", "switchover"), HOST_LOSS, Fault(AT, "isolated", "writer", 20.0))
SECOND = (
    ("daemon dies", "writer", 0.5),
    ("power loss", "the first node", 15.0),
    ("power loss", "a standby", 5.0),
    ("daemon dies", "writer", 0.1),
    ("crash", "a standby", 0.0),
    ("isolated", "a standby", 5.0),
    ("order", "pause for 5 s", 0.0),
)
"""The kind, subject and duration of each fault."""
VERSIONS = (160004, 170005)


def slot_plan(
    plan: Callable[..., Plan],
    version: int,
    *faults: Fault,
    nodes: int = 2,
    agent: str = "",
    **changes: object,
) -> Plan:
    policy = replace(setup_policy(NAMES[:nodes]), keeps_slots=True, max_unseen_writes_s=30.0)
    settings = {"agents": (agent,) * nodes, "gates": ("attached",) * nodes, "trouble_ends": 60.0}
    return plan(*faults, policy=policy, logical_version=version, **settings, **changes)


def slot_scenarios(plan: Callable[..., Plan], every: int) -> Iterator[tuple[str, Plan]]:
    for version in VERSIONS:
        for number in range(0, 5 * len(FIRST) * len(SECOND), every):
            first, (kind, whom, lasts) = FIRST[number % len(FIRST)], SECOND[number % len(SECOND)]
            second = Fault(round(AT + 0.2 + number * 0.02, 2), kind, whom, lasts)
            nodes = 3 if number % 3 == 2 else 2
            yield (
                f"slot on {version}: {first.kind}, then {kind}, {whom}, at {second.at}",
                slot_plan(plan, version, first, second, nodes=nodes, seed=number),
            )
