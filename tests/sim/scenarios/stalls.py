"""Primaries that run but cannot commit, and the faults that only look like that (rule 36)."""

from collections.abc import Callable, Iterator
from dataclasses import replace

from tests.sim.faults.catalog import Fault
from tests.sim.model.plan import NAMES, Plan, setup_policy

AT = 8.0


def stall_scenarios(plan: Callable[..., Plan]) -> Iterator[tuple[str, Plan]]:
    pair = setup_policy(NAMES[:2])

    def run(*faults: Fault, nodes: int = 2, **changes: object) -> Plan:
        hosts = {"agents": ("",) * nodes, "gates": ("attached",) * nodes}
        changes = {"policy": setup_policy(NAMES[:nodes]), "trouble_ends": 90.0, **changes}
        return plan(*faults, has_real_probes=True, **hosts, **changes)

    def replaced(*faults: Fault, within_s: float = 30.0, **changes: object) -> Plan:
        return run(*faults, failovers=1, by=AT + within_s, **changes)  # type: ignore[arg-type]

    def harmless(*faults: Fault, **changes: object) -> Plan:
        return run(*faults, failovers=0, is_harmless=True, **changes)  # type: ignore[arg-type]

    hang = Fault(AT, "disk hangs", "writer", 70.0)
    strict = replace(pair, keeper=True, synchronous_managed=True, synchronous_strict=True)
    yield "stall: the disk hangs", replaced(hang)
    yield "stall: the disk hangs, with two standbys", replaced(hang, nodes=3)
    yield "stall: the disk hangs, with the keeper", replaced(hang, policy=strict)
    yield "stall: every process waits for the disk", replaced(replace(hang, kind="disk stalls"))
    yield "stall: the disk is full", replaced(replace(hang, kind="disk full"))
    yield (
        "stall: the disk hangs, and SSH is broken",
        replaced(hang, replace(hang, kind="ssh broken"), within_s=35.0),
    )
    yield (
        "stall: the disk hangs, and then the server crashes",
        replaced(hang, Fault(AT + 18.0, "crash", "writer", 60.0)),
    )
    for lasts_s in (20.5, 22.0, 24.0, 26.0):
        yield f"stall: the disk returns after {lasts_s} s", run(replace(hang, lasts=lasts_s))
    yield "stall: a snapshot freezes the disk", harmless(replace(hang, lasts=16.0))
    yield "stall: every process waits briefly", harmless(Fault(AT, "disk stalls", "writer", 16.0))
    yield (
        "stall: the disk works for a moment",
        replaced(replace(hang, lasts=9.0), replace(hang, at=AT + 10.5)),
    )
    for down_s, up_s in ((3.5, 0.4), (6.0, 0.5), (7.0, 2.0)):
        starts = (AT + 0.6 + number * (down_s + up_s) for number in range(8))
        stutter = (replace(hang, at=at, whom=NAMES[0], lasts=down_s) for at in starts)
        yield f"stall: the disk works for {up_s} s in {down_s + up_s} s", replaced(*stutter)
    for offset_s in (0.1, 0.4, 0.8):  # The polls see each burst in one or two of their intervals.
        starts = (AT + offset_s + number * 3.9 for number in range(12))
        stutter = (replace(hang, at=at, whom=NAMES[0], lasts=3.5) for at in starts)
        yield f"stall: the disk stutters {offset_s} s after a poll", replaced(*stutter)
        starts = (AT + offset_s + number * 2.6 for number in range(18))
        pauses = (replace(hang, at=at, whom=NAMES[0], lasts=2.0) for at in starts)
        yield f"stall: the disk pauses briefly {offset_s} s after a poll", harmless(*pauses)
    yield (
        "stall: shared storage hangs",
        harmless(replace(hang, lasts=40.0), Fault(AT, "disk hangs", "a standby", 39.0)),
    )
    yield "stall: a standby's disk hangs", harmless(replace(hang, whom="a standby"))
    yield "stall: only logins hang", harmless(Fault(AT, "half hang", "writer", 40.0))
    yield (
        "stall: the daemon restarts during the fence",
        run(hang, Fault(AT + 23.0, "daemon dies", "writer", 1.0), failovers=1),
    )
    yield (
        "stall: an operator orders the failover",
        replaced(
            hang,
            Fault(AT + 16.0, "order", "failover"),
            policy=replace(pair, max_commit_stall_s=None),
        ),
    )
