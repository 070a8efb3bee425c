"""Storms: a minute of faults at random times, which may overlap. A seed determines the storm.

Hosts are named after their role when the storm begins, so a seed means the same on every cluster
of that size, whichever tool manages it. A harsh storm is half as long and has more kinds of fault.
A keeper storm takes the daemon away while commits depend on the keeper.
"""

import enum
import itertools
import random
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

STORM_S = 60
FAULTS_PER_STORM = 6
DURATIONS_S = (1, 3, 6, 10, 15, 25)
MONITOR, PRIMARY, APPLICATION = "monitor", "primary", "application"


class Kind(enum.StrEnum):
    POWER_LOSS = "power loss"
    ISOLATION = "isolation"
    """The host reaches neither another host nor the application."""
    LINK_CUT = "link cut"
    POSTMASTER_KILL = "postmaster kill"
    """This takes no time, and does nothing if no postmaster runs."""
    DAEMON_RESTART = "daemon restart"
    """failoverd, or Patroni's etcd, is stopped in an orderly way and started at the end."""
    CPU_SHORTAGE = "CPU shortage"
    MEMORY_SHORTAGE = "memory shortage"
    SLOW_DISK = "slow disk"
    FROZEN_DISK = "frozen disk"
    SNAPSHOT = "snapshot"
    """An image of the host's disks is saved. This takes no time."""
    IMAGE_RESTORE = "image restore"
    """The host loses power, and boots from that image at the end."""
    REMOVED_SAFEGUARD = "removed safeguard"
    """This precedes the storm, because failoverd may take 30 s to notice. It is never undone."""
    DAEMON_STOP = "daemon stop"
    DAEMON_KILL = "daemon kill"
    """The daemon gets SIGKILL, and stays down until the end."""
    DAEMON_PAUSE = "daemon pause"
    UPGRADE = "upgrade"
    """The keeper's process is replaced and the daemon is restarted, as the package does it."""


WEIGHTS = {
    Kind.POWER_LOSS: 2, Kind.ISOLATION: 1, Kind.LINK_CUT: 1, Kind.POSTMASTER_KILL: 1,
    Kind.DAEMON_RESTART: 1,
}  # fmt: skip
SHORTAGES = (Kind.CPU_SHORTAGE, Kind.MEMORY_SHORTAGE, Kind.SLOW_DISK, Kind.FROZEN_DISK)
HARSH_WEIGHTS = WEIGHTS | dict.fromkeys(SHORTAGES, 1) | {Kind.POWER_LOSS: 3}
HARSH_STORM_S = 30
HARSH_FAULTS_PER_STORM = 4
"""The primary's failure, an image restore and a removed safeguard come on top of these."""
PRIMARY_FAILURES = (Kind.POWER_LOSS, Kind.POWER_LOSS, Kind.ISOLATION, Kind.POSTMASTER_KILL)
DAEMON_FAULTS = (Kind.DAEMON_STOP, Kind.DAEMON_KILL, Kind.DAEMON_PAUSE, Kind.UPGRADE)
KEEPER_STORM_S = 52
ROUND_S = 10
MONITOR_BOOT_S = 15
"""The time that the monitor's host gets to boot, and its daemon to give the keeper an order."""
UNITS = "/etc/systemd/system"
REMOVALS = {
    "all units": f"find {UNITS} -name '*failoverd*' ! -type d -delete",
    "drop-in": f"rm {UNITS}/postgresql*.service.d/*failoverd-start-gate.conf",
    "gate's script": "rm /usr/local/libexec/failoverd-start-gate",
    "watcher": f"systemctl disable --now $(basename {UNITS}/failoverd-watcher-*.service)",
    "sudo rule": "rm /etc/sudoers.d/failoverd_setup",
    "SSH key": "sed -i /failoverd-host/d ~postgres/.ssh/authorized_keys",
}
KEEPS_METADATA = "keeps metadata"
VARIANTS: Mapping[Kind, Sequence[float | str | None]] = {
    Kind.POWER_LOSS: (None, KEEPS_METADATA),
    Kind.CPU_SHORTAGE: (0.03, 0.06, 0.12),  # cores
    Kind.MEMORY_SHORTAGE: (4, 16),  # spare megabytes
    Kind.SLOW_DISK: (2, 10),  # writes per second
    Kind.REMOVED_SAFEGUARD: tuple(REMOVALS),
}


@dataclass(frozen=True, slots=True)
class Fault:
    kind: Kind
    hosts: tuple[str, ...]
    start_s: float
    end_s: float
    variant: float | str | None = None
    """One of the kind's `VARIANTS`."""


@dataclass(frozen=True, slots=True)
class Damage:
    """The combined effect of the faults at one moment. The default is a repaired cluster."""

    without_power: frozenset[str] = frozenset()
    cut_links: frozenset[frozenset[str]] = frozenset()
    is_daemon_stopped: bool = False
    shortages: frozenset[Fault] = frozenset()

    def shortage(self, kind: Kind, host: str) -> Fault | None:
        """Return the most severe shortage of that kind on the host."""
        faults = [f for f in self.shortages if f.kind is kind and f.hosts == (host,)]
        return min(faults, key=lambda fault: (fault.variant or 0, fault.start_s), default=None)

    def unreachable_from(self, host: str) -> set[str]:
        return {other for link in self.cut_links if host in link for other in link} - {host}


def host_roles(standbys: int) -> list[str]:
    return [MONITOR, PRIMARY, *(f"standby{number}" for number in range(1, standbys + 1))]


def schedule(seed: int, standbys: int) -> list[Fault]:
    """Return the storm's faults in the order of their start. All of them end with the storm."""
    return _draw(random.Random(seed), standbys, WEIGHTS, FAULTS_PER_STORM, STORM_S)


def harsh_schedule(seed: int, standbys: int) -> list[Fault]:
    """Return a harsh storm's faults. Half restore a host, and a third remove a safeguard.

    Few random faults last long enough for a failover, so one failure of the primary always does.
    """
    generator = random.Random(seed)
    faults = _draw(generator, standbys, HARSH_WEIGHTS, HARSH_FAULTS_PER_STORM, HARSH_STORM_S)
    hosts = host_roles(standbys)
    kind, failed_s = generator.choice(PRIMARY_FAILURES), generator.randrange(5, 12)
    end_s = failed_s if kind is Kind.POSTMASTER_KILL else failed_s + generator.randrange(12, 20)
    faults.append(Fault(kind, (PRIMARY,), failed_s, end_s))
    if generator.random() < 1 / 2:
        # Nothing could hold back a replaced primary that boots from an image without a gate.
        restored = (hosts.pop(generator.randrange(len(hosts))),)
        start_s = failed_s + generator.choice((-1, 0, 2, 8, 16))
        saved_s = generator.randrange(start_s)
        end_s = min(start_s + generator.choice(DURATIONS_S), HARSH_STORM_S)
        faults.append(Fault(Kind.SNAPSHOT, restored, saved_s, saved_s))
        faults.append(Fault(Kind.IMAGE_RESTORE, restored, start_s, end_s))
    if generator.random() < 1 / 3:
        server = generator.choice([host for host in hosts if host != MONITOR])
        faults.append(Fault(Kind.REMOVED_SAFEGUARD, (server,), 0, 0))
    faults = [replace(f, variant=generator.choice(VARIANTS.get(f.kind, [None]))) for f in faults]
    return sorted(faults, key=lambda fault: fault.start_s)


def keeper_schedule(seed: int, standbys: int) -> list[Fault]:
    """Return a keeper storm's faults: a round for each fault of the daemon, and the usual ones.

    In most rounds each standby is away, from shortly before or after the daemon's fault. Two
    random faults come on top. The daemon is left alone while its host is off or booting.

    In half of the storms, the primary fails in the last round. That seldom leads to a failover, so
    in the others it fails before the first round, with commits that only the keeper has.
    """
    generator = random.Random(seed)

    def draw(kind: Kind, hosts: tuple[str, ...], from_s: int, to_s: int, length_s: int) -> Fault:
        start_s = generator.randrange(from_s * 10, to_s * 10) / 10
        end_s = start_s if kind is Kind.POSTMASTER_KILL else round(start_s + length_s, 1)
        return Fault(kind, hosts, start_s, end_s)

    faults = [
        replace(fault, end_s=min(fault.end_s, round(fault.start_s + ROUND_S, 1)))
        for fault in _draw(
            generator, standbys, WEIGHTS | {Kind.DAEMON_RESTART: 0}, 2, KEEPER_STORM_S
        )
    ]
    fails_first, standby_roles = seed % 4 >= 2, host_roles(standbys)[2:]
    boots = [f for f in faults if f.kind is Kind.POWER_LOSS and f.hosts == (MONITOR,)]
    for number, kind in enumerate(generator.sample(DAEMON_FAULTS, len(DAEMON_FAULTS))):
        at_s = number * ROUND_S + (12 if fails_first else 0)
        fault = draw(kind, (MONITOR,), at_s + 2, at_s + 4, generator.choice((3, 5, 6)))
        if not any(f.start_s <= fault.start_s < f.end_s + MONITOR_BOOT_S for f in boots):
            faults.append(fault)
        for standby in standby_roles:
            absence = generator.choice((Kind.POWER_LOSS, Kind.ISOLATION, Kind.LINK_CUT))
            hosts = (PRIMARY, standby) if absence is Kind.LINK_CUT else (standby,)
            if fails_first and standby != standby_roles[0]:  # Either may be the primary by now.
                absence, hosts = Kind.LINK_CUT, (standby_roles[0], standby)
            elif fails_first and absence is not Kind.LINK_CUT:
                hosts = (PRIMARY,)
            if generator.random() < 3 / 4:
                faults.append(draw(absence, hosts, at_s, at_s + 4, generator.choice((3, 6))))
    if fails_first:
        faults += [Fault(Kind.LINK_CUT, (PRIMARY, standby), 0, 4) for standby in standby_roles]
    from_s = 1 if fails_first else at_s + 5
    faults.append(draw(generator.choice(PRIMARY_FAILURES), (PRIMARY,), from_s, from_s + 3, 14))
    return sorted(faults, key=lambda fault: fault.start_s)


def _draw(
    generator: random.Random, standbys: int, weights: Mapping[Kind, int], count: int, length_s: int
) -> list[Fault]:
    hosts = host_roles(standbys)
    single_hosts = [(host,) for host in hosts]
    targets = {
        **dict.fromkeys((Kind.POWER_LOSS, Kind.ISOLATION, *SHORTAGES), single_hosts),
        Kind.LINK_CUT: list(itertools.combinations(hosts, 2)),
        Kind.POSTMASTER_KILL: [(host,) for host in hosts if host != MONITOR],
        Kind.DAEMON_RESTART: [(MONITOR,)],
    }
    faults = []
    for kind in generator.choices(list(weights), list(weights.values()), k=count):
        start_s = generator.randrange(length_s * 10) / 10
        duration_s = 0 if kind is Kind.POSTMASTER_KILL else generator.choice(DURATIONS_S)
        end_s = min(round(start_s + duration_s, 1), length_s)
        faults.append(Fault(kind, generator.choice(targets[kind]), start_s, end_s))
    return sorted(faults, key=lambda fault: fault.start_s)


def by_site(faults: Sequence[Fault], sites: Mapping[str, str]) -> list[Fault]:
    """Extend each power loss, isolation and link cut from its hosts to their whole sites."""

    def beside(role: str) -> list[str]:
        return [other for other in sites if sites[other] == sites[role]]

    extended = []
    for fault in faults:
        first = beside(fault.hosts[0])
        kind, targets = fault.kind, [fault.hosts]
        if kind is Kind.POWER_LOSS:
            targets = [(role,) for role in first]
        elif kind is Kind.ISOLATION and len(first) > 1:
            kind, targets = Kind.LINK_CUT, itertools.product(first, sorted(sites.keys() - first))
        elif kind is Kind.LINK_CUT and fault.hosts[1] not in first:
            targets = itertools.product(first, beside(fault.hosts[1]))
        extended += [replace(fault, kind=kind, hosts=hosts) for hosts in targets]
    return extended


def moments(faults: Sequence[Fault], length_s: int = STORM_S) -> list[float]:
    """Return the times at which a fault starts or ends, and the end of the storm."""
    return sorted({length_s, *(at_s for fault in faults for at_s in (fault.start_s, fault.end_s))})


def damage_at(faults: Sequence[Fault], at_s: float, standbys: int) -> Damage:
    """Return the damage at that time. It lasts until the last fault that causes it has ended."""

    active = [fault for fault in faults if fault.start_s <= at_s < fault.end_s]

    def targets(*kinds: Kind) -> list[tuple[str, ...]]:
        return [fault.hosts for fault in active if fault.kind in kinds]

    links = targets(Kind.LINK_CUT)
    for (host,) in targets(Kind.ISOLATION):
        links += [(host, other) for other in (*host_roles(standbys), APPLICATION) if other != host]
    return Damage(
        without_power=frozenset(host for (host,) in targets(Kind.POWER_LOSS, Kind.IMAGE_RESTORE)),
        cut_links=frozenset(map(frozenset, links)),
        is_daemon_stopped=bool(targets(Kind.DAEMON_RESTART)),
        shortages=frozenset(fault for fault in active if fault.kind in SHORTAGES),
    )


def seconds_without_write(commit_times_s: Iterable[float], length_s: int = STORM_S) -> list[int]:
    """Return the storm's seconds, numbered from 0, in which no commit was acknowledged."""
    with_write = {int(at_s) for at_s in commit_times_s if at_s >= 0}
    return [second for second in range(length_s) if second not in with_write]
