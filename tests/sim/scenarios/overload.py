"""Servers whose logins wait for a lock, and hosts with little of a core left (rule 35)."""

from collections.abc import Callable, Iterator

from tests.sim.faults.catalog import Fault
from tests.sim.faults.overload import CPU_SHARES
from tests.sim.model.plan import NAMES, Plan, setup_policy

AT = 8.0


def overload_scenarios(plan: Callable[..., Plan]) -> Iterator[tuple[str, Plan]]:
    def run(*faults: Fault, nodes: int = 3, **changes: object) -> Plan:
        hosts = {"agents": ("",) * nodes, "gates": ("attached",) * nodes}
        changes = {"policy": setup_policy(NAMES[:nodes]), "trouble_ends": 90.0, **changes}
        return plan(*faults, has_real_probes=True, **hosts, **changes)

    def harmless(*faults: Fault, **changes: object) -> Plan:
        return run(*faults, failovers=0, is_harmless=True, **changes)  # type: ignore[arg-type]

    lock = Fault(AT, "locked catalog", "writer", 40.0)
    standby_lock = Fault(AT, "locked catalog", "a standby", 40.0)
    yield "overload: a brief lock", harmless(Fault(AT, "locked catalog", "writer", 10.0), nodes=2)
    yield "overload: a locked catalog", harmless(lock)
    yield "overload: a locked catalog on a standby", harmless(standby_lock)
    yield (
        "overload: a locked catalog, and no standby streams",
        harmless(Fault(AT - 1.0, "crash and restart", "a standby", 3.0), lock, nodes=2),
    )
    yield (
        "overload: a locked catalog, and the daemon restarts",
        harmless(lock, Fault(AT + 10.0, "daemon dies", "writer", 1.0)),
    )
    yield (
        "overload: a locked catalog on a witness, and the daemon is away",
        harmless(standby_lock, Fault(AT + 10.0, "daemon dies", "writer", 15.0)),
    )
    yield (
        "overload: a locked catalog, and then a crash",
        run(lock, Fault(AT + 12.0, "crash"), failovers=1, by=AT + 18.0),
    )
    yield (
        "overload: a locked catalog, and a failover is ordered",
        run(lock, Fault(AT + 12.0, "order", "failover"), failovers=1, by=AT + 20.0),
    )
    yield (
        "overload: a locked catalog on a standby, and the primary crashes",
        run(standby_lock, Fault(AT + 12.0, "crash")),
    )
    yield (
        "overload: a disk stalls during a pause",
        harmless(Fault(AT, "order", "pause", 50.0), Fault(AT + 3.0, "disk stalls", "writer", 40.0)),
    )
    for number, share in enumerate(CPU_SHARES):
        slow = Fault(AT, "slow host", "writer", 60.0, number)
        yield f"overload: the primary has {share:.0%} of a core", harmless(slow, nodes=2)
    slow = Fault(AT, "slow host", "writer", 60.0, 2)
    yield "overload: a slow host with a locked catalog", harmless(slow, lock)
    yield (
        "overload: a slow standby",
        harmless(Fault(AT, "slow host", "a standby", 60.0, 3), nodes=2),
    )
    slow, crash = Fault(AT, "slow host", "writer", 60.0), Fault(AT + 15.0, "crash")
    yield "overload: a slow primary crashes", run(slow, crash, unattended=True)
    yield (
        "overload: a slow primary crashes, and cannot start",
        run(slow, Fault(crash.at, "starts fail", "writer", 45.0), failovers=1, by=crash.at + 30.0),
    )
