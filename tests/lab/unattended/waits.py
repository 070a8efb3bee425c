"""Measures how long commits waited although a receiver could have acknowledged them.

The evidence is the injected faults, a client's records and samples of each primary. Neither
failoverd's statements nor `synchronous_standby_names` count. Hosts are named by their storm role.

A commit *waits* from when it is sent until the client has the reply, or for as long as the server
shows it in `SyncRep`. The latter covers commits whose client has given up.

A host is *reachable* while it and the primary have power, and their link is not cut. A reachable
receiver is *usable* as follows:

- The keeper is always usable, whatever has happened to the daemon, and gets no time to reconnect.
  A storm writes too little to fill it. Only after its host has booted does it count from its first
  reply, or from `MONITOR_BOOT_S` after the power returned if that is earlier.
- A standby is usable while it streams from this primary, and has replied since it became reachable.
  The time that PostgreSQL and TCP take to reconnect therefore does not count, and neither does a
  standby that has yet to be repointed or rewound.

A *needless wait* is the time for which one commit waited while one receiver was usable without
interruption. It is evaluated at each sample, so it can be too short by the time between two.

A primary that its dead-man switch stops refuses commits instead. In a *needless stop*, a primary
answers neither the sampler nor the client for more than 2 s, although no fault hit it, no daemon
was connected, and the keeper had been usable for the length of a lease and stayed reachable.
"""

import itertools
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

from tests.lab.harness.checks.commits import Commit
from tests.lab.unattended.storms import MONITOR, MONITOR_BOOT_S, Damage

LONGEST_WAIT_S = 2.0
LEASE_S = 5.0
SAMPLE_GAP_S = 1.0
"""A longer time between two samples does not count as observed."""
History = Sequence[tuple[float, Damage]]
"""Each change of the damage with its time, oldest first."""


class Sample(NamedTuple):
    """What a primary showed at one moment."""

    at: float
    node: str
    waiting_since: float | None
    """When the oldest commit in `SyncRep` was sent."""
    replies: Mapping[str, float]
    """The time of the latest reply from each host that streams."""
    has_daemon: bool
    """Whether the monitor's host has an SQL session."""


class Wait(NamedTuple):
    seconds: float
    until: float
    node: str
    receiver: str


def longest_needless_wait(
    samples: Sequence[Sample], commits: Sequence[Commit], history: History
) -> Wait | None:
    """Return the longest needless wait. `commits` are those of a client that is never cut off."""
    waits = []
    for sample, usable in _usable_receivers(samples, history):
        sent = [
            c.sent_at for c in commits if c.sent_at <= sample.at < c.at and c.node == sample.node
        ]
        if sample.waiting_since is not None:
            sent.append(sample.waiting_since)
        for receiver, since in usable.items() if sent else ():
            waits.append(Wait(sample.at - max(min(sent), since), sample.at, sample.node, receiver))
    return max(waits, default=None)


def needless_stops(
    samples: Sequence[Sample],
    commits: Sequence[Commit],
    history: History,
    kills: Sequence[tuple[float, str]],
    ended_at: float,
) -> Iterator[Sample]:
    """Yield the last sample before each needless stop. `kills` are those of postmasters."""
    answers = [(answer.at, answer.node) for answer in (*samples, *commits)]
    for sample, usable in _usable_receivers(samples, history):
        if sample.has_daemon or usable.get(MONITOR, math.inf) > sample.at - LEASE_S:
            continue
        # The client's last commit usually follows the last sample.
        start = sample.at + SAMPLE_GAP_S
        end = start + LONGEST_WAIT_S
        if (
            end < ended_at
            and not any(s.node == sample.node and sample.at < s.at <= start for s in samples)
            and not any(node == sample.node and start < at <= end for at, node in answers)
            and not any(node == sample.node and abs(at - sample.at) < LEASE_S for at, node in kills)
            and _reachable_since(history, sample._replace(at=end), MONITOR) < sample.at
        ):
            yield sample


def keeper_alone_s(samples: Sequence[Sample], history: History) -> float:
    """Return for how long only the keeper was usable, while no daemon was connected."""
    return sum(
        later.at - sample.at
        for (sample, usable), (later, _) in itertools.pairwise(_usable_receivers(samples, history))
        if usable.keys() == {MONITOR} and not sample.has_daemon
        if later.at - sample.at <= SAMPLE_GAP_S
    )


def _usable_receivers(
    samples: Sequence[Sample], history: History
) -> Iterator[tuple[Sample, dict[str, float]]]:
    """Yield each sample, and since when each usable receiver has been usable."""
    previous: dict[str, dict[str, float]] = {}
    keeper_started: dict[float, float] = {}
    for sample in sorted(samples, key=lambda sample: sample.at):
        usable = {}
        for host in sample.replies.keys() - {MONITOR}:
            reachable = _reachable_since(history, sample, host)
            if sample.replies[host] >= reachable:
                since = previous.get(sample.node, {}).get(host, sample.at)
                usable[host] = since if since >= reachable else sample.at
        powered = _repaired_at(history, sample.at, lambda damage: MONITOR in damage.without_power)
        if sample.replies.get(MONITOR, -math.inf) > powered:
            keeper_started.setdefault(powered, sample.at)
        started = min(keeper_started.get(powered, math.inf), powered + MONITOR_BOOT_S)
        if (since := max(started, _reachable_since(history, sample, MONITOR))) <= sample.at:
            usable[MONITOR] = since
        previous[sample.node] = usable
        yield sample, usable


def _reachable_since(history: History, sample: Sample, host: str) -> float:
    link = frozenset((sample.node, host))
    return _repaired_at(
        history, sample.at, lambda d: link in d.cut_links or bool(link & d.without_power)
    )


def _repaired_at(history: History, now: float, is_broken: Callable[[Damage], bool]) -> float:
    """Return when something was last repaired: -inf if it never broke, and inf if it is broken."""
    repaired_at = -math.inf
    for at, damage in history:
        if at <= now:
            repaired_at = math.inf if is_broken(damage) else min(repaired_at, at)
    return repaired_at
