"""A fault that nobody chose: how a seed draws one, and how the clients' records judge it."""

from __future__ import annotations

import contextlib
import itertools
import random
import time
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Self

from tests.lab.harness.clusters.booted import BootedCluster
from tests.lab.harness.hosts.powered import PoweredHost
from tests.lab.ways_out.clusters import Layout
from tests.lab.ways_out.on_call import Failure
from tests.lab.ways_out.pairs import Outcome, Result
from tests.lab.ways_out.resources import FLAPS, KINDS
from tests.lab.ways_out.world import World

PRIMARY, STANDBY, MONITOR = "primary", "standby", "monitor"
LONGEST_OUTAGE_S = {PRIMARY: 30, STANDBY: 3, MONITOR: 3}
STEADY_S = 3
"""Writes count as back once this many seconds in a row have had one."""
AFTERWARDS_S = 10
"""How long the clients are watched after a fault has ended. A replaced primary may return then."""
DOWN_S, UP_S = 7, 2
"""The rhythm of a resource that flaps."""


@dataclass(frozen=True, slots=True)
class DrawnFault:
    target: str
    kind: str
    name: str
    way: str
    lasts_s: int
    layout: Layout

    @classmethod
    def of_seed(cls, seed: int) -> Self:
        rng = random.Random(f"fault {seed}")
        target = rng.choices((PRIMARY, STANDBY, MONITOR), (7, 2, 1))[0]
        names = {k: v.monitor_names if target == MONITOR else v.names for k, v in KINDS.items()}
        kind = rng.choice([kind for kind in KINDS if names[kind]])
        way, lasts_s = rng.choice(KINDS[kind].ways), rng.choice((5, 12, 40, 40, 40))
        layout = Layout(has_keeper=rng.random() < 0.5)
        return cls(target, kind, rng.choice(names[kind]), way, lasts_s, layout)

    def __str__(self) -> str:
        return f"{self.target}-{self.kind}-{self.name}-{self.way}-{self.lasts_s}s-{self.layout}"

    def play(self, world: World) -> Result:
        cluster = world.cluster
        cluster.lab.allow_two_primaries("the result records them")
        hosts = {PRIMARY: cluster.primary, STANDBY: world.standby, MONITOR: cluster.monitor}
        began = time.time()
        world.note(str(self))
        self._inject(cluster, hosts[self.target])
        world.note("The fault has ended.")
        time.sleep(AFTERWARDS_S)
        limit_s = LONGEST_OUTAGE_S[self.target]
        while not world.has_writes() and time.time() < began + limit_s + 2 * STEADY_S:
            time.sleep(0.5)
        seconds = (int(commit.at - began) for commit in world.commits if commit.at >= began)
        outage_s = longest_outage_s(seconds, int(time.time() - began))
        failures: dict[str, str] = {}
        if outage_s > limit_s:
            failures["long outage"] = f"no steady writes for {outage_s} s"
        if stale := cluster.stale_commits(began):
            failures[Failure.TWO_PRIMARIES] = f"{stale[0]} after {cluster.promotions()}"
        # A primary that keeps serving has its commits, although a fault may hinder our query.
        is_moved = bool(cluster.promotions()) and world.has_writes()
        lost = sum(len(cluster.lost_commits(c)) for c in cluster.clients) if is_moved else 0
        if lost and self.layout.has_keeper:
            failures["lost synchronous commits"] = str(lost)
        world.note(f"Promotions: {[(round(at - began, 1), n) for at, n in cluster.promotions()]}")
        return Result(Outcome.FAILED if failures else Outcome.ALONE, failures, [], lost, outage_s)

    def _inject(self, cluster: BootedCluster, host: PoweredHost) -> None:
        kind, until = KINDS[self.kind], time.monotonic() + self.lasts_s
        if self.way != FLAPS:
            with kind.inject(cluster, host, self.name, self.way):
                time.sleep(self.lasts_s)
            return
        while (left_s := until - time.monotonic()) > 0:
            # A rejoin may have moved the file away.
            with (
                contextlib.suppress(FileNotFoundError),
                kind.inject(cluster, host, self.name, kind.ways[0]),
            ):
                time.sleep(min(DOWN_S, left_s))
            time.sleep(UP_S)


def longest_outage_s(seconds_with_a_write: Iterable[int], watched_s: int) -> int:
    """Return the longest period outside any run of seconds with a write that counts as steady."""
    written = set(seconds_with_a_write)
    runs = (set(range(start, start + STEADY_S)) for start in range(watched_s))
    steady = set().union(*(run for run in runs if run <= written))
    periods = itertools.groupby(range(watched_s), key=steady.__contains__)
    return max((len(list(period)) for is_steady, period in periods if not is_steady), default=0)
