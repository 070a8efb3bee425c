"""A standby lacks table data, has another collation, or would stay read-only (rule 38)."""

from dataclasses import replace

from tests.sim.faults.catalog import Fault
from tests.sim.faults.unfit_standbys import READ_ONLY, UNFIT
from tests.sim.model.plan import NAMES, HostLoss, Plan, default_policy
from tests.sim.scenarios.host_shutdowns import AT, PRIMARY_REBOOTS, shutdown_plan
from tests.sim.scenarios.keeper import Planned, Scenarios

CRASH = Fault(AT, "crash", "writer")


def unfit_standby_scenarios(plan: Planned) -> Scenarios:
    for kind in (*UNFIT, *READ_ONLY):
        for name, scenario in _scenarios(plan, Fault(2.0, kind, "a standby")):
            yield f"unfit standby, {kind}: {name}", scenario


def _scenarios(plan: Planned, defect: Fault) -> Scenarios:
    def planned(*faults: Fault, nodes: int = 2, **changes: object) -> Plan:
        policy = default_policy(NAMES[:nodes])
        return shutdown_plan(plan, defect, *faults, policy=policy, **changes)

    lost = {"losses": (HostLoss(AT),), "trouble_ends": AT + 1.0}
    yield "a crash", planned(CRASH, failovers=0)
    yield "a reboot", planned(PRIMARY_REBOOTS, failovers=0)
    yield "a switchover", planned(Fault(AT, "order", "switchover"), failovers=0)
    yield "a crash of three nodes", planned(CRASH, nodes=3, failovers=1)
    yield "a lost host of three nodes", planned(nodes=3, failovers=1, **lost)
    if defect.kind in READ_ONLY:
        yield "a lost host", planned(failovers=1, **lost)
        return
    yield "a lost host", planned(failovers=0, unattended=False, **lost)
    restart = Fault(AT - 1.0, "daemon dies", "writer", 3.0, 1)
    yield "a crash while the daemon is down", planned(restart, CRASH, failovers=0)
    order = Fault(AT, "order", "failover")
    yield "a failover that names no node", planned(order, failovers=0)
    yield "a power cut", planned(replace(CRASH, kind="power loss", lasts=20.0), failovers=0)
