"""Point-in-time restores of the primary, with a fault at each step (rule 31)."""

from __future__ import annotations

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
    delays = (0.01, 0.5, 1.05, 1.5, 4.0, 12.01, 12.1, 12.3, 13.01, 13.1, 14.0)
    cases = itertools.product(("keeper", "asynchronous"), ("adopt", "failover"), FAULTS, delays)
    for mode, choice, (kind, whom), after_s in itertools.islice(cases, 0, None, 3 * every - 2):
        faults = Fault(AT, "announced restore", choice, 30.0), Fault(AT + after_s, kind, whom, 2.0)
        name = f"restore: {mode}, {choice}, {kind} ({whom}) after {after_s} s"
        yield name, restore_plan(plan, mode, *faults)
