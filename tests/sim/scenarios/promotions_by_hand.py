"""Runs in which someone stops, promotes and starts servers beside the daemon (rule 37)."""

from dataclasses import replace
from itertools import product

from tests.sim.faults.catalog import Fault
from tests.sim.model.plan import NAMES, HostLoss, setup_policy
from tests.sim.scenarios.keeper import AT, Planned, Scenarios, keeper_plan

FIRST, SECOND, STANDBY = "the first node", "the second node", "a standby"
STOP, CRASH, LOST = (Fault(AT, kind, FIRST) for kind in ("clean stop", "crash", "host lost"))
LAGS = Fault(AT - 2.0, "cut from standbys", FIRST, 2.5)
WITHOUT_KEEPER = replace(setup_policy(NAMES), synchronous_managed=True, keeper=False)


def _promotion(after_s: float, whom: str = STANDBY) -> Fault:
    return Fault(round(AT + after_s, 2), "promoted by hand", whom)


def promotion_scenarios(plan: Planned, every: int) -> Scenarios:
    clusters: dict[str, dict[str, object]] = {
        "keeper": {"strict": False},
        "three nodes": {"nodes": 3},
        "unmanaged": {"policy": setup_policy(NAMES[:2])},
    }
    for index, (kind, cluster) in enumerate(clusters.items()):
        runs = [*_in_any_order(), *_beside_other_faults()]
        runs += _before_a_lost_host() if kind == "keeper" else []
        runs += _during_a_failover() if kind != "unmanaged" else []
        runs += _with_further_changes() if kind == "three nodes" else []
        for name, faults, changes in runs[index % every :: every]:
            settings = {**cluster, "unattended": False, "follows_way_back": True, **changes}
            yield f"by hand, {kind}: {name}", keeper_plan(plan, *faults, **settings)  # type: ignore[arg-type]


Run = tuple[str, tuple[Fault, ...], dict[str, object]]
ADOPTED: dict[str, object] = {"failovers": 0, "unattended": True}
"""The changes to a plan that must end without an operator, and without a promotion of ours."""


def _in_any_order() -> list[Run]:
    started = replace(STOP, lasts=1.0, number=1)
    return [
        ("stop, promote", (STOP, _promotion(0.5)), ADOPTED),
        ("promote", (_promotion(0.0),), {"is_harmless": True}),
        *((f"promote, stop after {s} s", (_promotion(-s), STOP), {}) for s in (0.3, 1.5, 6.0)),
        *(
            (f"stop, promote, start after {s} s", (replace(started, lasts=s), _promotion(0.3)), {})
            for s in (0.2, 0.6, 1.2, 2.0, 5.0)
        ),
        ("the standby lags, stop, promote", (LAGS, STOP, _promotion(0.2)), {}),
        (
            "stop, promote, stop",
            (STOP, _promotion(0.2), Fault(AT + 1.2, "clean stop", "writer")),
            {},
        ),
    ]


def _before_a_lost_host() -> list[Run]:
    """Return each order of the commands, in haste and slowly, and then lose either host."""
    orders = (
        ("promote",), ("promote", "stop"), ("promote", "stop", "start"), ("stop", "promote"),
        ("stop", "promote", "start"), ("promote", "stop it"), ("stop", "promote", "stop it"),
        ("promote", "stop it", "stop"),
    )  # fmt: skip
    runs: list[Run] = []
    for order, (gap_s, later_s), node in product(orders, ((0.4, 0.4), (1.5, 6.0)), NAMES[:2]):
        times = {command: AT + index * gap_s for index, command in enumerate(order)}
        stop = STOP
        if "start" in times:
            stop = replace(STOP, lasts=times["start"] - times["stop"], number=1)
        faults = {
            "stop": stop,
            "promote": _promotion(0.0, SECOND),
            "stop it": replace(STOP, whom=SECOND),
        }
        timed = tuple(replace(faults[c], at=at) for c, at in times.items() if c in faults)
        lost_at = times[order[-1]] + later_s
        changes = {"losses": (HostLoss(lost_at, node),), "trouble_ends": lost_at + 1.0}
        name = f"{', '.join(order)}, {node} is lost after {later_s} s"
        runs.append((name, timed, {**changes, "follows_way_back": False}))
    return runs


def _beside_other_faults() -> list[Run]:
    pause, away = (
        Fault(AT - 2.0, "order", "pause", 8.0),
        Fault(AT - 2.0, "daemon stops", FIRST, 8.0),
    )
    return [
        ("pause, stop, promote", (pause, STOP, _promotion(0.5)), ADOPTED),
        ("pause, promote, stop", (pause, _promotion(-1.5), STOP), {}),
        ("no daemon, stop, promote", (away, STOP, _promotion(0.5)), ADOPTED),
        ("no daemon, promote, stop", (away, _promotion(-1.5), STOP), {}),
        ("the host is lost, promote", (LOST, _promotion(1.0)), {"failovers": 0}),
        ("the standby lags, the host is lost, promote", (LAGS, LOST, _promotion(1.0)), {}),
        *(
            (
                f"stop, promote, the daemon dies at write {n}",
                (STOP, _promotion(0.5), Fault(AT, "daemon dies at a write", FIRST, 0.0, n)),
                ADOPTED,
            )
            for n in range(1, 9, 2)
        ),
        *(
            (
                f"stop, promote, the new primary is lost at {step}",
                (STOP, _promotion(0.2), Fault(AT, "power loss", "writer", 9.0, step=step)),
                {},
            )
            for step in ("Fence", "Confirm")
        ),
    ]


def _with_further_changes() -> list[Run]:
    both = (STOP, _promotion(0.2), _promotion(0.21, "another standby"))
    switchover = Fault(AT, "order", "switchover")
    refused = (LAGS, CRASH, _promotion(0.0))
    with_etcd: dict[str, object] = {"daemons": 2, "lease_s": 10.0, "policy": WITHOUT_KEEPER}
    return [
        ("two are promoted", both, {}),
        ("two are promoted, one is stopped", (*both, Fault(AT + 2.5, "clean stop", "writer")), {}),
        ("promote during a switchover", (switchover, replace(_promotion(0.0), step="Fence")), {}),
        ("refused, start", (*refused, Fault(AT + 3.0, "started under guard", FIRST)), {}),
        ("refused, reboot", (*refused, Fault(AT + 3.0, "reboot", FIRST, 3.0)), {}),
        (
            "stop, promote, the leader is lost",
            (STOP, _promotion(0.2), Fault(AT, "daemon stops", FIRST, 15.0, step="Fence")),
            with_etcd,
        ),
    ]


def _during_a_failover() -> list[Run]:
    return [
        (
            f"the standby lags, crash, promote {whom} at {step}",
            (LAGS, CRASH, replace(_promotion(0.0, whom), step=step)),
            {},
        )
        for step in ("Fence", "Freeze", "Salvage", "Promote")
        for whom in (STANDBY, "another standby")
    ]
