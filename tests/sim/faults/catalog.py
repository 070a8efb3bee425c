"""Draws a run's faults from its seed in advance, so that the list can be shrunk.

A fault names its victim by role ("writer", "a standby"), which is resolved when it strikes. It ends
after `lasts` seconds, or when the run's fault period ends.
"""

import random
from collections.abc import Iterator
from dataclasses import dataclass, replace

from tests.sim.faults.boots import BOOTS, SCRIPTED_BOOTS
from tests.sim.faults.daemons import DAEMONS
from tests.sim.faults.fault import Fault, Injector, Stage
from tests.sim.faults.followers import FOLLOWERS
from tests.sim.faults.hosts import SCRIPTED_STOPS, SERVERS, STALLS, STORAGE
from tests.sim.faults.images import IMAGES
from tests.sim.faults.keepers import KEEPERS, LOST_WAL
from tests.sim.faults.leases import LEASES
from tests.sim.faults.links import LINKS
from tests.sim.faults.operators import MANUAL_CHANGES, ORDERS, OTHERS, SCRIPTED_ONLY
from tests.sim.faults.overload import OVERLOADS
from tests.sim.faults.restores import BACKUP_RESTORES
from tests.sim.faults.safeguards import SAFEGUARDS
from tests.sim.faults.shutdowns import SCRIPTED_SHUTDOWNS, SHUTDOWNS
from tests.sim.faults.sites import SITES
from tests.sim.faults.surprises import SURPRISES
from tests.sim.faults.targets import TARGETS
from tests.sim.faults.unfit_standbys import READ_ONLY, UNFIT
from tests.sim.faults.upkeep import UPKEEP
from tests.sim.faults.watchers import RESTORES, WATCHERS
from tests.sim.model.postgres import Host
from tests.sim.model.world import World

HANDLERS: dict[str, Injector] = {
    **SERVERS, **LINKS, **DAEMONS, **MANUAL_CHANGES, **OTHERS, **SCRIPTED_ONLY, **TARGETS,
    **LEASES, **FOLLOWERS, **SCRIPTED_STOPS,
    **STORAGE, **BOOTS, **SCRIPTED_BOOTS, **WATCHERS, **RESTORES, **KEEPERS, **LOST_WAL,
    **SITES, **IMAGES, **BACKUP_RESTORES, **SAFEGUARDS, **SURPRISES, **SHUTDOWNS,
    **SCRIPTED_SHUTDOWNS, **UPKEEP, **OVERLOADS, **STALLS, **UNFIT, **READ_ONLY,
}  # fmt: skip
TROUBLE_BEGINS, TROUBLE_ENDS = 4.0, 40.0
DEADLY = (
    "crash", "crash", "crash", "crash with an orphan", "hang", "power loss", "isolated",
    "clean stop", "disk full", "machine paused", "crash and restart", "service restarts",
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class Theme:
    """A group of related faults. Drawing from one group makes rare combinations frequent."""

    kinds: tuple[str, ...]
    more: tuple[int, ...] = (1, 2, 3)
    again: bool = False
    """Whether the primary is hit a second time."""


THEMES = (
    Theme((*SERVERS, *LINKS, *DAEMONS, *OTHERS), (0, 1, 1, 2, 2, 3, 4, 6)),
    Theme((*SERVERS, *LINKS)),
    Theme((*SERVERS, *DAEMONS)),
    Theme(("daemon dies at a write", "daemon dies", "answers lost", "daemon stalls"), (1, 2, 3)),
    Theme(("ssh broken", "answers lost", "slow host actions", "one way cut", "slow link", "order")),
    Theme((*SERVERS, "order", "wall clock jumps"), (0, 1, 2), again=True),
    Theme(("daemon dies", "order", "one link", "crash"), (0, 1, 2), again=True),
    Theme(
        (
            *MANUAL_CHANGES,
            *MANUAL_CHANGES,
            "order",
            "crash",
            "one link",
            "answers lost",
            "daemon dies",
        )
    ),
    Theme(("order", "turned off and vouched", "ssh broken", "cut from daemon", "power loss")),
    Theme(("synchronous changed", "one link", "crash", "power loss", "replay paused", "order")),
    Theme(("isolated", "cut from daemon", "cut from standbys", "one link", "we are cut off")),
)


def draw_faults(rng: random.Random) -> tuple[Fault, ...]:
    """Draw a few faults of one theme. In most runs the first one takes the primary down."""
    theme = rng.choice(THEMES)
    at = rng.uniform(TROUBLE_BEGINS, 8.0)
    first = Fault(at, rng.choice(DEADLY), "writer", _duration(rng), rng.randrange(60))
    faults = [first] if rng.random() < 0.85 else []
    if theme.again:
        later = at + rng.choice((1.0, 4.0, 7.0, 10.0, 14.0)) * rng.uniform(0.8, 1.2)
        faults.append(Fault(later, rng.choice(DEADLY), "writer", _duration(rng), rng.randrange(60)))
    for _ in range(rng.choice(theme.more)):
        kind = rng.choice(theme.kinds)
        near = rng.random() < 0.7
        when = at + rng.uniform(-1.0, 6.0) if near else at + rng.uniform(0.0, 18.0)
        whom = rng.choice(ORDERS) if kind == "order" else _whom(rng)
        faults.append(Fault(max(3.5, when), kind, whom, _duration(rng), rng.randrange(60)))
    return tuple(sorted(faults, key=lambda f: f.at))


ISOLATING = ("isolated", "isolated", "isolated", "power loss", "machine paused", "cut from daemon",
             "cut from standbys", "we are cut off", "one way cut", "hang", "crash")  # fmt: skip
BESIDE = ("target down", "target restarts", "daemon stops", "daemon stalls", "daemon dies",
          "one link", "answers lost", "slow link", "order", "disk full", "hang")  # fmt: skip


def draw_isolation(rng: random.Random) -> tuple[Fault, ...]:
    """Draw an isolation and related faults, for a cluster with a dead-man switch or a target."""
    at = rng.uniform(7.0, 11.0)
    lasts = rng.choice((4.0, 8.0, 16.0, 24.0)) * rng.uniform(0.8, 1.2)
    faults = [Fault(at, rng.choice(ISOLATING), "writer", lasts, rng.randrange(60))]
    for _ in range(rng.choice((0, 1, 1, 2))):
        kind, when = rng.choice(BESIDE), at + rng.uniform(-2.0, 9.0)
        whom = rng.choice(ORDERS) if kind == "order" else _whom(rng)
        faults.append(Fault(when, kind, whom, _duration(rng), rng.randrange(60)))
    return tuple(sorted(faults, key=lambda f: f.at))


OF_LEASES = ("etcd down", "cut from etcd", "cut from etcd", "daemon stalls", "daemon stalls",
             "daemon dies", "daemon dies at a write", "we are cut off")  # fmt: skip


def draw_lease_faults(rng: random.Random, others: tuple[Fault, ...]) -> list[Fault]:
    """Draw faults of the lease, mostly shortly after the first other fault."""
    first = min((f.at for f in others), default=6.0)
    found: list[Fault] = []
    for _ in range(rng.choice((0, 1, 1, 2))):
        at = max(3.5, first + rng.uniform(-4.0, 8.0))
        lasts = rng.choice((1.0, 4.0, 7.0, 12.0)) * rng.uniform(0.8, 1.2)
        found.append(Fault(at, rng.choice(OF_LEASES), "writer", lasts, rng.randrange(60)))
    return found


def draw_follower_faults(rng: random.Random, others: tuple[Fault, ...]) -> list[Fault]:
    """Draw faults that cut the leader off from the primary, or a follower from the store."""
    first = min((f.at for f in others), default=6.0)
    found: list[Fault] = []
    for _ in range(rng.choice((0, 0, 1, 1, 2))):
        at = max(3.5, first + rng.uniform(-3.0, 8.0))
        lasts = rng.choice((2.0, 6.0, 14.0)) * rng.uniform(0.8, 1.2)
        kind = rng.choice((*FOLLOWERS, "followers alone reach it"))
        found.append(Fault(at, kind, "writer", lasts, rng.randrange(60)))
    return found


OUTAGES = (*BOOTS, "power cut",
           "crash", "crash", "power loss", "power loss", "isolated", "isolated",
           "monitor loses power", "daemon dies", "daemon stops", "hang")  # fmt: skip


def draw_outages(rng: random.Random, others: tuple[Fault, ...]) -> tuple[Fault, ...]:
    """Draw boots, crashes and isolations in quick succession, and add about half of `others`."""
    at = rng.uniform(7.0, 11.0)
    faults = [replace(f, at=f.at + 3.0) for f in others if rng.random() < 0.5]
    for _ in range(rng.choice((1, 2, 2, 3, 4))):
        whom = rng.choice(("writer", _whom(rng)))
        lasts = rng.choice((1.0, 4.0, 9.0, 16.0, 24.0)) * rng.uniform(0.8, 1.2)
        faults.append(Fault(at, rng.choice(OUTAGES), whom, lasts, rng.randrange(60)))
        at += rng.choice((0.0, 0.3, 2.0, 8.0)) * rng.uniform(0.5, 1.2)
    return tuple(sorted((f for f in faults if f.at + f.lasts < 60.0), key=lambda f: f.at))


def draw_watcher_faults(rng: random.Random, others: tuple[Fault, ...]) -> tuple[Fault, ...]:
    """Add faults of the primary's watcher and of its links, close to the other faults."""
    faults = list(others)
    for _ in range(rng.choice((0, 0, 1, 2)) if others else 0):
        kind = rng.choice((*WATCHERS, "cut from daemon", "cut from standbys", "ssh broken"))
        at = max(3.5, rng.choice(others).at + rng.uniform(-4.0, 4.0))
        faults.append(Fault(at, kind, "writer", _duration(rng), rng.randrange(60)))
    return tuple(sorted((f for f in faults if f.at + f.lasts < 60.0), key=lambda f: f.at))


OF_RECEIVERS = (*KEEPERS, "cut from standbys", "one link", "cut from daemon", "monitor loses power",
                "daemon dies at a write", "order")  # fmt: skip


def draw_keeper_faults(rng: random.Random, others: tuple[Fault, ...]) -> tuple[Fault, ...]:
    """Let receivers fall behind shortly before a primary fails, and add some of `others`."""
    at = rng.uniform(9.0, 18.0)
    kind = rng.choice(("disk lost", "disk lost", "host lost", "crash", "isolated", "power loss"))
    faults = [Fault(at, kind, "writer", 2 * _duration(rng), rng.randrange(60))]
    faults += [replace(f, at=f.at + 3.0) for f in others if rng.random() < 0.4]
    if rng.random() < 0.6:
        lasts = rng.uniform(0.5, 6.0)
        faults.append(Fault(at - lasts, "cut from standbys", "writer", lasts + rng.random()))
    for _ in range(rng.choice((0, 1, 1, 2, 3))):
        kind, when = (
            rng.choice(OF_RECEIVERS),
            at + rng.choice((-5.0, -1.5, 1.0, 8.0)) * rng.random(),
        )
        whom = rng.choice(("relax", "maintenance", "switchover")) if kind == "order" else "writer"
        faults.append(Fault(when, kind, whom, _duration(rng), rng.randrange(60)))
    return tuple(sorted((f for f in faults if f.at + f.lasts < 60.0), key=lambda f: f.at))


def draw_site_faults(rng: random.Random, others: tuple[Fault, ...]) -> tuple[Fault, ...]:
    """Let one standby fall behind, fail a site or the primary, and add some of `others`."""
    at, lasts = rng.uniform(9.0, 16.0), rng.choice((4.0, 16.0, 24.0)) * rng.uniform(0.8, 1.2)
    kind = rng.choice(("site loses power", "site cut off", "power loss", "disk lost", "crash"))
    whom = rng.choice(("writer", "writer", _whom(rng))) if kind in SITES else "writer"
    faults = [Fault(at, kind, whom, lasts, rng.randrange(60))]
    faults += [Fault(at + rng.uniform(5.0, 12.0), "site confirmed")] * rng.randrange(2)
    if rng.random() < 0.6:
        behind_s = rng.uniform(0.3, 3.0)
        faults.append(Fault(at - behind_s, "one link", "writer", behind_s + 0.5, rng.randrange(60)))
    for _ in range(rng.choice((0, 0, 1, 2))):
        kind, when = rng.choice(tuple(SITES)), at + rng.uniform(-4.0, 16.0)
        faults.append(Fault(when, kind, _whom(rng), _duration(rng), rng.randrange(60)))
    faults += [f for f in others if rng.random() < 0.3]
    return tuple(sorted((f for f in faults if f.at + f.lasts < 57.0), key=lambda f: f.at))


BESIDE_SHUTDOWNS = ("power loss", "crash", "isolated", "cut from daemon", "one link", "ssh broken",
                    "answers lost", "slow host actions", "daemon dies", "daemon dies at a write",
                    "daemon stalls", "brief pause")  # fmt: skip


def draw_shutdowns(rng: random.Random, others: tuple[Fault, ...]) -> tuple[Fault, ...]:
    """Draw shutdowns in quick succession, faults in the middle of them, and a few of `others`."""
    at, whom = rng.uniform(7.0, 11.0), "writer"
    faults = [replace(f, at=f.at + 3.0) for f in others if rng.random() < 0.15]
    for _ in range(rng.choice((1, 2, 2, 3))):
        kind = rng.choice(("shutdown", "shutdown", *SHUTDOWNS))
        faults.append(Fault(at, kind, whom, _duration(rng), rng.randrange(60)))
        if rng.random() < 0.5:
            kind, victim = rng.choice(BESIDE_SHUTDOWNS), rng.choice((whom, _whom(rng)))
            when = at + rng.choice((-2.0, 0.2, 1.0, 4.0)) * rng.random()
            faults.append(Fault(when, kind, victim, _duration(rng), rng.randrange(60)))
        at += rng.choice((0.3, 2.0, 8.0, 14.0)) * rng.uniform(0.5, 1.2)
        whom = rng.choice(("writer", _whom(rng)))
    return tuple(sorted((f for f in faults if f.at + f.lasts < 54.0), key=lambda f: f.at))


BESIDE_OVERLOADS = (*OVERLOADS, "crash", "hang", "disk stalls", "half hang", "power loss",
                    "daemon dies", "ssh broken", "cut from standbys", "order")  # fmt: skip


def draw_overloads(rng: random.Random) -> tuple[Fault, ...]:
    """Draw a long overload, mostly of the primary, and up to two faults in the middle of it."""
    at, lasts = rng.uniform(7.0, 11.0), rng.choice((6.0, 16.0, 32.0)) * rng.uniform(0.8, 1.2)
    whom = rng.choice(("writer", _whom(rng)))
    faults = [Fault(at, rng.choice(tuple(OVERLOADS)), whom, lasts, rng.randrange(60))]
    for _ in range(rng.choice((0, 1, 1, 2))):
        kind, when = rng.choice(BESIDE_OVERLOADS), at + rng.uniform(-2.0, lasts)
        whom = rng.choice(("failover", "switchover", "pause")) if kind == "order" else _whom(rng)
        faults.append(Fault(when, kind, whom, _duration(rng), rng.randrange(60)))
    return tuple(sorted((f for f in faults if f.at + f.lasts < 57.0), key=lambda f: f.at))


BESIDE_STALLS = ("disk hangs", "crash", "power loss", "daemon dies", "ssh broken",
                 "cut from standbys", "locked catalog", "order")  # fmt: skip


def draw_stalls(rng: random.Random) -> tuple[Fault, ...]:
    """Draw a primary that cannot commit, and up to two faults, mostly around its failover."""
    at, lasts = rng.uniform(7.0, 11.0), rng.uniform(14.0, 42.0)
    kind = rng.choice(("disk hangs", "disk hangs", "disk stalls", "disk full"))
    faults = [Fault(at, kind, "writer", lasts)]
    for _ in range(rng.choice((0, 1, 1, 2))):
        kind, when = rng.choice(BESIDE_STALLS), at + rng.triangular(-2.0, 30.0, 22.0)
        whom = rng.choice(("failover", "pause")) if kind == "order" else _whom(rng)
        faults.append(Fault(when, kind, whom, _duration(rng), rng.randrange(60)))
    return tuple(sorted((f for f in faults if f.at + f.lasts < 57.0), key=lambda f: f.at))


def draw_unfit_standby(rng: random.Random) -> Fault:
    """Draw a defect that a standby has before any other fault begins."""
    return Fault(2.0, rng.choice((*UNFIT, *UNFIT, *READ_ONLY)), "a standby", 0.0, rng.randrange(60))


def over_at(faults: tuple[Fault, ...], latest: float = TROUBLE_ENDS) -> float:
    """Return when the fault period ends: a few seconds after the last fault does."""
    ends = [f.at + f.lasts for f in faults]
    return min(latest, max(ends, default=TROUBLE_BEGINS) + 6.0)


def _whom(rng: random.Random) -> str:
    return rng.choice(("writer", "a standby", "another standby", "the first node"))


def _duration(rng: random.Random) -> float:
    return rng.choice((0.3, 1.0, 2.5, 5.0, 9.0, 16.0)) * rng.uniform(0.8, 1.2)


def inject(stage: Stage, fault: Fault, over: float) -> None:
    """Inject a fault and schedule its end, no later than `over`."""
    host = _hit(stage.world, fault)
    stage.world.log(host.name if fault.kind in SERVERS else "world", f"{fault}: {host.name}")
    heal = HANDLERS[fault.kind](stage, fault, host)
    stage.world.happened("fault", fault)
    if heal is not None:
        until = min(stage.world.now + fault.lasts, over)

        def healed() -> None:
            stage.world.log("world", f"{fault.kind} of {host.name} is over")
            heal()

        stage.world.kernel.at(until, healed)


def inject_at_step(stage: Stage, fault: Fault, over: float) -> None:
    """Inject the fault when its step is next taken, unless the fault period has ended by then."""
    pending = stage.awaiting_step
    pending.append(fault)

    def notice(what: str, about: object) -> None:
        if what == "step" and about == fault.step and fault in pending and stage.world.now < over:
            pending.remove(fault)
            inject(stage, fault, over)

    stage.world.checks.append(notice)


def _hit(world: World, fault: Fault) -> Host:
    writers = [h for h in world.hosts.values() if h.server.may_commit()]
    # A former primary that is dead or guarded does not count as a standby.
    standbys = [h for h in world.hosts.values() if h.server.recovery and h.server.marker is None]
    match fault.whom:
        case "a standby" if standbys:
            return standbys[0]
        case "another standby" if standbys:
            return standbys[-1]
        case "the second node":
            return list(world.hosts.values())[1]
        case "the first node":
            return next(iter(world.hosts.values()))
        case _:
            return writers[0] if writers else next(iter(world.hosts.values()))


def shorter(faults: tuple[Fault, ...]) -> Iterator[tuple[Fault, ...]]:
    """Yield the list without each fault in turn, then with each fault's duration halved."""
    for n in range(len(faults)):
        yield (*faults[:n], *faults[n + 1 :])
    for n, fault in enumerate(faults):
        if fault.lasts > 2.0:
            yield (*faults[:n], replace(fault, lasts=round(fault.lasts / 2, 1)), *faults[n + 1 :])


__all__ = [
    "HANDLERS",
    "TROUBLE_ENDS",
    "Fault",
    "Stage",
    "draw_faults",
    "draw_follower_faults",
    "draw_isolation",
    "draw_keeper_faults",
    "draw_lease_faults",
    "draw_outages",
    "draw_overloads",
    "draw_shutdowns",
    "draw_site_faults",
    "draw_watcher_faults",
    "inject",
    "inject_at_step",
    "over_at",
    "shorter",
]
