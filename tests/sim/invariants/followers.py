"""Checks how the leader uses the other daemons' (followers') reports about the primary.

A primary that a follower can reach must be kept, and a report must not be dated later than its
probe.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from failoverd.core.facts.cluster import SILENT
from failoverd.core.facts.values import NodeName
from failoverd.core.state.machine import Machine
from tests.sim.model.connections import connect_outcome
from tests.sim.model.daemon import Daemon
from tests.sim.model.store import STORE
from tests.sim.model.world import World

REACHED_S = 7.0
"""After a follower has reached the primary for this long, the leader has read its report."""
BY_SILENCE = ("unreachable", "hung")
ROUNDED_S = 0.002
STANDS_DOWN_S = 0.3
"""How long a deposed leader may keep deciding after it resumes from a stall."""


@dataclass(slots=True)
class FollowerChecks:
    world: World
    fail: Callable[[str], None]
    daemons: list[Daemon]
    apart_at: dict[str, float] = field(default_factory=dict[str, float])
    """When each daemon was last dead, stalled or cut off from the store."""
    beside_since: dict[str, float] = field(default_factory=dict[str, float])
    """Since when each running daemon has been deciding without being the leader."""

    def sample(self) -> None:
        world, store = self.world, self.world.store
        if store is None:
            return
        for d in self.daemons:
            process = None if d.candidacy is None else d.candidacy.process
            stalled = process is not None and process.stalled_until > world.now
            reached = world.both_ways(d.name, STORE) and not store.down and not world.slow
            if process is None or stalled or not reached:
                self.apart_at[d.name] = world.now
            beside = d.alive and not stalled and store.leader != d.name and world.now < store.ends
            if not beside:
                self.beside_since.pop(d.name, None)
            elif world.now - self.beside_since.setdefault(d.name, world.now) > STANDS_DOWN_S:
                self.fail(f"{d.name} goes on as if it led, and {store.leader} leads")

    def _there_since(self, d: Daemon) -> float:
        return self.world.now - self.apart_at.get(d.name, 0.0)

    def saw(self, d: Daemon, m: Machine, silent_at: Mapping[tuple[str, NodeName], float]) -> None:
        """Check that a primary is not called unreachable or hung while a follower reaches it."""
        store, primary = self.world.store, m.memory.primary
        if store is None:
            return
        for identity, one in m.view.daemons.items():
            dated = one.looked_at - d.clock_offset
            if dated > store.latest[identity] + ROUNDED_S:
                self.fail(f"{d.name} takes what {one.name} has seen for {dated:.2f} s")
        if primary is None or m.diagnosis not in BY_SILENCE:
            return
        # After a change of primary, followers need time to learn which node to probe.
        if d.monotonic() - m.memory.primary_since < REACHED_S:
            return
        for other in self.daemons:
            there = min(self._there_since(d), self._there_since(other)) > REACHED_S
            reaches = self.world.now - silent_at.get((other.name, primary), 0.0) > REACHED_S
            # The primary may have died since the last sample, which a host probe sees at once.
            reaches = reaches and connect_outcome(self.world, other.name, primary) not in SILENT
            if other is not d and there and reaches:
                said = f"{d.name} says that {primary} is {m.diagnosis}"
                self.fail(f"{said}, and {other.name} reaches it all the time")
