"""Point-in-time restores of the primary, with a fault at each step (rule 31)."""

import itertools
from dataclasses import replace

from failoverd.core.policy import TargetPolicy
from tests.sim.faults.catalog import Fault
from tests.sim.model.plan import TARGET, Plan
from tests.sim.scenarios.images import MODES, image_plan
from tests.sim.scenarios.keeper import Planned, Scenarios

AT = 10.0
CHOICES = {
    "announced restore": ("adopt", "failover", "confirm-fenced"),
    "unannounced restore": ("adopt", "failover"),
}
FAULTS = (
    ("daemon dies", "writer"),
    ("monitor loses power", "writer"),
    ("power loss", "a standby"),
    ("power loss", "the first node"),
)


def restore_plan(plan: Planned, mode: str, *faults: Fault, **changes: object) -> Plan:
    """Return a run that must end with applications on a primary, and every standby streaming."""
    planned = image_plan(plan, mode, *faults, unattended=True, trouble_ends=60.0, **changes)
    policy = replace(planned.policy, targets={TARGET: TargetPolicy(closes=True)})
    return replace(planned, policy=policy)


def restore_scenarios(plan: Planned, every: int) -> Scenarios:
    for kind, mode, nodes in itertools.product(CHOICES, (*MODES, "asynchronous"), (2, 3)):
        for choice in CHOICES[kind] if nodes == 2 or every == 1 else ():
            restore, failovers = Fault(AT, kind, choice, 25.0), int(choice != "adopt")
            planned = restore_plan(plan, mode, restore, nodes=nodes, failovers=failovers)
            yield f"restore: {mode}, {nodes} nodes, {kind}, {choice}", planned
    for choice in CHOICES["unannounced restore"]:
        late = Fault(AT + 6.0, "unannounced restore", choice, 25.0)
        planned = restore_plan(plan, "asynchronous", Fault(AT, "crash"), late, failovers=1)
        policy = replace(planned.policy, quick_rejoin=False, rejoin_delay_s=8.0)
        yield f"restore: of a fenced primary, {choice}", replace(planned, policy=policy)
    yield from itertools.islice(_coincidences(plan), 0, None, every)
    delays = (0.01, 0.5, 1.05, 1.5, 4.0, 12.01, 12.1, 12.3, 13.01, 13.1, 14.0)
    cases = itertools.product(("keeper", "asynchronous"), ("adopt", "failover"), FAULTS, delays)
    for mode, choice, (kind, whom), after_s in itertools.islice(cases, 0, None, 3 * every - 2):
        faults = Fault(AT, "announced restore", choice, 30.0), Fault(AT + after_s, kind, whom, 2.0)
        name = f"restore: {mode}, {choice}, {kind} ({whom}) after {after_s} s"
        yield name, restore_plan(plan, mode, *faults)


def _coincidences(plan: Planned) -> Scenarios:
    for choice in ("adopt", "failover"):
        announced = Fault(AT, "announced restore", choice, 30.0)
        unannounced = replace(announced, kind="unannounced restore")
        too_late = replace(announced, kind="restore announced too late")
        cases: dict[str, tuple[str, tuple[Fault, ...], dict[str, object]]] = {
            "a rejoined node": (
                "asynchronous", (Fault(AT, "crash"), replace(unannounced, at=AT + 15.0)), {},
            ),
            "a late hold": ("keeper", (too_late,), {}),
            "a new leader": (
                "managed",
                (announced, Fault(AT + 4.0, "daemon dies", "writer", 20.0)),
                {"daemons": 2, "lease_s": 5.0},
            ),
            "a standby that is down": (
                "keeper", (Fault(AT - 1.0, "power loss", "a standby", 8.0), announced), {},
            ),
            "a crash before the choice": ("keeper", (unannounced, Fault(AT + 4.0, "crash")), {}),
            "a power cut before the choice": (
                "keeper", (unannounced, Fault(AT + 3.0, "power loss", "writer", 2.0)), {},
            ),
            "a lost monitor": (
                "keeper", (Fault(AT - 1.0, "monitor loses power", "writer", 6.0), unannounced), {},
            ),
        }  # fmt: skip
        for name, (mode, faults, changes) in cases.items():
            yield f"restore: with {name}, {choice}", restore_plan(plan, mode, *faults, **changes)
