"""Runs in which a host is restored from an image, or commits do not wait yet (rules 5 and 23)."""

import itertools
import random
from dataclasses import replace

from tests.sim.faults.catalog import Fault
from tests.sim.model.plan import Plan
from tests.sim.scenarios.keeper import Planned, Scenarios, keeper_plan

IMAGES = Fault(6.0, "images taken")
AT = 16.0
HOST_LOST = Fault(AT, "host lost")
KEEPER_AWAY = Fault(8.0, "keeper's disk full", "writer", 30.0)
STANDBY_CUT = Fault(AT - 2.0, "cut from standbys", "writer", 2.5)
DAEMON_AWAY = Fault(5.0, "monitor loses power", "writer", AT - 2.0)
STANDBY_RESTORES = ("restored from its image", "resumed from its snapshot")
MODES: dict[str, dict[str, bool]] = {
    "keeper": {},
    "strict": {"keeper": False},
    "managed": {"keeper": False, "strict": False},
}


def image_plan(plan: Planned, mode: str, *faults: Fault, **changes: object) -> Plan:
    """Return a run that may end blocked, in one of `MODES` or with asynchronous replication."""
    settings = {"unattended": False, **MODES.get(mode, MODES["managed"]), **changes}
    planned = keeper_plan(plan, *faults, **settings)  # type: ignore[arg-type]
    return replace(planned, policy=replace(planned.policy, synchronous_managed=mode in MODES))


def image_scenarios(plan: Planned, every: int) -> Scenarios:
    for name, (mode, faults, failovers) in _stories().items():
        yield f"images: {name}", image_plan(plan, mode, *faults, failovers=failovers)
    outage = Fault(AT, "power loss", "writer", 20.0)
    for nodes, after_s in itertools.product((2, 3), range(5, 12, max(2, every))):
        faults = IMAGES, outage, Fault(AT + after_s, "monitor restored", "writer", 15.0)
        name = f"images: the monitor of {nodes} nodes is restored {after_s} s into a failover"
        yield name, image_plan(plan, "keeper", *faults, nodes=nodes, unattended=True)
    loses_writes = Fault(AT, "power loss with lost writes", "writer", 1.0, 8)
    for mode in (*MODES, "asynchronous"):
        yield f"images: {mode}, the primary loses writes", image_plan(plan, mode, loses_writes)
        faults = HOST_LOST, replace(loses_writes, whom="a standby")
        yield f"images: {mode}, the standby loses writes", image_plan(plan, mode, *faults)
    for seed in range(0, 40, every):
        yield f"images: random restores {seed}", random_restores(plan, seed)


def _stories() -> dict[str, tuple[str, tuple[Fault, ...], int]]:
    stories: dict[str, tuple[str, tuple[Fault, ...], int]] = {}
    for mode in (*MODES, "asynchronous"):
        for kind in STANDBY_RESTORES:
            restored = Fault(AT + 0.1, kind, "a standby", 2.0)
            seen = (IMAGES, KEEPER_AWAY, HOST_LOST, restored)
            stories[f"{mode}, the standby is {kind}"] = mode, seen, 0
            if mode != "asynchronous":
                unseen = (DAEMON_AWAY, IMAGES, HOST_LOST, restored)
                stories[f"{mode}, the standby is {kind} unseen"] = mode, unseen, 1
    primary = Fault(AT, "restored from its image", "writer", 0.5)
    lagging = Fault(10.0, "cut from standbys", "writer", AT - 9.0)
    stories["the primary is restored"] = "asynchronous", (IMAGES, primary), 1
    stories["the primary is restored, the standby lags"] = (
        "asynchronous", (replace(IMAGES, at=9.0), lagging, primary), 0,
    )  # fmt: skip
    stories["the primary is restored, the keeper has its last commits"] = (
        "keeper", (IMAGES, replace(STANDBY_CUT, lasts=2.0), primary), 1,
    )  # fmt: skip
    cut = Fault(5.5, "cut from standbys", "writer", AT + 9.0)
    stays_down = Fault(AT + 0.1, "starts fail", "the first node", 23.0)
    stories["the primary is restored unseen"] = (
        "asynchronous", (DAEMON_AWAY, cut, IMAGES, primary, stays_down), 1,
    )  # fmt: skip
    we_are_cut = Fault(AT - 3.0, "we are cut off", "writer", 4.0)
    standby = Fault(AT + 0.1, STANDBY_RESTORES[1], "a standby", 2.0)
    stories["the standby is restored while the daemon is cut off"] = (
        "strict", (we_are_cut, replace(IMAGES, at=AT - 2.0), HOST_LOST, standby), 1,
    )  # fmt: skip
    monitor = Fault(AT, "monitor restored", "writer", 2.0)
    stories["the monitor is restored"] = "keeper", (IMAGES, STANDBY_CUT, HOST_LOST, monitor), 1
    away = Fault(6.0, "cut from standbys", "writer", 6.0)
    busy = Fault(11.5, "checkpointer busy", "writer", 20.0)
    last_cut = Fault(AT + 2.0, "cut from standbys", "writer", 2.5)
    lost = replace(HOST_LOST, at=AT + 4.0)
    # The setting is back after the fallback, but no commit waits yet, so the failover is blocked.
    stories["the checkpointer is busy"] = "managed", (away, busy, last_cut, lost), 0
    return stories


def random_restores(plan: Planned, seed: int) -> Plan:
    """Restore one or two hosts around the failure of the primary, while receivers lag."""
    rng = random.Random(seed)
    failure = rng.choice(("host lost", "disk lost", "crash", "restored from its image"))
    faults = [replace(IMAGES, at=rng.uniform(5.0, AT - 3.0))]
    faults.append(Fault(AT, failure, "writer", rng.uniform(0.3, 12.0)))
    for _ in range(rng.choice((1, 1, 2))):
        kind = rng.choice((*STANDBY_RESTORES, "monitor restored"))
        whom = rng.choice(("a standby", "another standby"))
        faults.append(Fault(AT + rng.uniform(-2.5, 0.1), kind, whom, rng.uniform(0.3, 3.0)))
    for kind in ("keeper's disk full", "cut from standbys", "monitor loses power"):
        if rng.random() < 0.35:
            lasts = rng.uniform(0.5, 8.0)
            faults.append(Fault(AT - lasts, kind, "writer", lasts + rng.random()))
    mode, ordered = rng.choice((*MODES, "asynchronous")), sorted(faults, key=lambda f: f.at)
    return image_plan(plan, mode, *ordered, nodes=rng.choice((2, 2, 3)), seed=seed)
