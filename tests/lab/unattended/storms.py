"""Storms: a minute of faults at random times, which may overlap. A seed determines the storm.

Hosts are named after their role when the storm begins, so a seed means the same on every cluster
of that size, whichever tool manages it.
"""

from __future__ import annotations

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


WEIGHTS = dict.fromkeys(Kind, 1) | {Kind.POWER_LOSS: 2}


@dataclass(frozen=True, slots=True)
class Fault:
    kind: Kind
    hosts: tuple[str, ...]
    start_s: float
    end_s: float


@dataclass(frozen=True, slots=True)
class Damage:
    """The combined effect of the faults at one moment. The default is a repaired cluster."""

    without_power: frozenset[str] = frozenset()
    cut_links: frozenset[frozenset[str]] = frozenset()
    is_daemon_stopped: bool = False

    def unreachable_from(self, host: str) -> set[str]:
        return {other for link in self.cut_links if host in link for other in link} - {host}


def host_roles(standbys: int) -> list[str]:
    return [MONITOR, PRIMARY, *(f"standby{number}" for number in range(1, standbys + 1))]


def schedule(seed: int, standbys: int) -> list[Fault]:
    """Return the storm's faults in the order of their start. All of them end with the storm."""
    generator = random.Random(seed)
    hosts = host_roles(standbys)
    single_hosts = [(host,) for host in hosts]
    targets = {
        Kind.POWER_LOSS: single_hosts,
        Kind.ISOLATION: single_hosts,
        Kind.LINK_CUT: list(itertools.combinations(hosts, 2)),
        Kind.POSTMASTER_KILL: [(host,) for host in hosts if host != MONITOR],
        Kind.DAEMON_RESTART: [(MONITOR,)],
    }
    faults = []
    for kind in generator.choices(list(WEIGHTS), list(WEIGHTS.values()), k=FAULTS_PER_STORM):
        start_s = generator.randrange(STORM_S * 10) / 10
        duration_s = 0 if kind is Kind.POSTMASTER_KILL else generator.choice(DURATIONS_S)
        end_s = min(round(start_s + duration_s, 1), STORM_S)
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


def moments(faults: Sequence[Fault]) -> list[float]:
    """Return the times at which a fault starts or ends, and the end of the storm."""
    return sorted({STORM_S, *(at_s for fault in faults for at_s in (fault.start_s, fault.end_s))})


def damage_at(faults: Sequence[Fault], at_s: float, standbys: int) -> Damage:
    """Return the damage at that time. It lasts until the last fault that causes it has ended."""

    def targets(kind: Kind) -> list[tuple[str, ...]]:
        return [f.hosts for f in faults if f.kind is kind and f.start_s <= at_s < f.end_s]

    links = targets(Kind.LINK_CUT)
    for (host,) in targets(Kind.ISOLATION):
        links += [(host, other) for other in (*host_roles(standbys), APPLICATION) if other != host]
    return Damage(
        without_power=frozenset(host for (host,) in targets(Kind.POWER_LOSS)),
        cut_links=frozenset(map(frozenset, links)),
        is_daemon_stopped=bool(targets(Kind.DAEMON_RESTART)),
    )


def seconds_without_write(commit_times_s: Iterable[float]) -> list[int]:
    """Return the storm's seconds, numbered from 0, in which no commit was acknowledged."""
    with_write = {int(at_s) for at_s in commit_times_s if at_s >= 0}
    return [second for second in range(STORM_S) if second not in with_write]
