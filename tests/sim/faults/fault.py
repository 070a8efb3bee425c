"""The description of a fault, and the cluster that it is injected into."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from failoverd.core.facts.cluster import NodeName, WallTime
from failoverd.core.state.machine import Machine
from tests.sim.model.daemon import Daemon
from tests.sim.model.keeper import Directory
from tests.sim.model.postgres import Host, Server
from tests.sim.model.world import World


@dataclass(frozen=True, slots=True)
class Fault:
    at: float
    kind: str
    whom: str = "writer"
    lasts: float = 0.0
    number: int = 0

    def __str__(self) -> str:
        lasts = f" for {self.lasts:.1f} s" if self.lasts else ""
        return f"{self.at:.2f} s: {self.kind} ({self.whom}{lasts}, {self.number})"


Injector = Callable[["Stage", Fault, Host], Callable[[], None] | None]
"""A function that injects a fault and returns the function that ends it, if any."""


@dataclass(slots=True)
class Stage:
    world: World
    daemons: list[Daemon]
    images: dict[NodeName, Server] = field(default_factory=dict[NodeName, Server])
    monitor_image: tuple[str | None, Machine | None, WallTime, Directory | None] | None = None
