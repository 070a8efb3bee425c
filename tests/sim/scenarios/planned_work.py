"""Planned work and failovers on a primary whose unlogged table has rows (rule 39)."""

from dataclasses import replace

from tests.sim.faults.catalog import Fault
from tests.sim.model.plan import HostLoss, Plan
from tests.sim.scenarios.host_shutdowns import AT, PRIMARY_REBOOTS, as_set_up, shutdown_plan
from tests.sim.scenarios.keeper import Planned, Scenarios

ROWS = Fault(AT - 0.2, "unlogged rows", "writer")
LATE_ROWS = replace(ROWS, step="guard written")
"""Rows that arrive after a switchover's checkpoint has found the table empty."""
PLANNED = {
    "a reboot": PRIMARY_REBOOTS,
    "a soft reboot": replace(PRIMARY_REBOOTS, kind="soft reboot"),
    "a clean stop": Fault(AT, "clean stop", "writer", 15.0, 1),
    "a switchover": Fault(AT, "order", "switchover"),
}
UNPLANNED = {
    "a crash": Fault(AT, "crash", "writer"),
    "a power cut": Fault(AT, "power loss", "writer", 20.0),
}


def planned_work_scenarios(plan: Planned) -> Scenarios:
    for name, scenario in _scenarios(plan):
        yield f"unlogged rows: {name}", scenario


def _scenarios(plan: Planned) -> Scenarios:
    def planned(*faults: Fault, **changes: object) -> Plan:
        return shutdown_plan(plan, *faults, follows_way_back=True, **changes)  # type: ignore[arg-type]

    accepting = as_set_up(accepted_losses=frozenset({"unreplicated_data"}))
    for name, work in PLANNED.items():
        yield name, planned(ROWS, work, failovers=0)
        yield f"{name} of three nodes", planned(ROWS, work, policy=as_set_up(3), failovers=0)
        yield f"{name}, accepted", planned(ROWS, work, policy=accepting, failovers=1)
        restart = Fault(AT + 5.0, "daemon dies", "writer", 1.0, 1)
        yield f"{name}, and the daemon restarts", planned(ROWS, work, restart, failovers=0)
    for name in ("a reboot", "a switchover"):
        yield f"{name}, and late rows", planned(LATE_ROWS, PLANNED[name], failovers=0)
    for name, fault in UNPLANNED.items():
        yield name, planned(ROWS, fault, failovers=1)
    for name in ("a reboot", "a clean stop"):
        loss = {"losses": (HostLoss(AT + 8.0),), "unattended": False, "failovers": 0}
        yield f"{name}, and the host is lost", planned(ROWS, PLANNED[name], **loss)
    stop = replace(PLANNED["a clean stop"], number=0)
    yield "nobody starts the server", planned(ROWS, stop, unattended=False, failovers=0)
