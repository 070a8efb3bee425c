"""The description of a fault, and the cluster that it is injected into."""

from collections.abc import Callable
from dataclasses import dataclass, field

from failoverd.core.facts.values import NodeName, WallTime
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
    step: str = ""
    """Delays the fault until an effect of this name begins, or this host verb is sent."""

    def __str__(self) -> str:
        lasts = f" for {self.lasts:.1f} s" if self.lasts else ""
        step = self.step and f", at the next step {self.step!r}"
        return f"{self.at:.2f} s{step}: {self.kind} ({self.whom}{lasts}, {self.number})"


Injector = Callable[["Stage", Fault, Host], Callable[[], None] | None]
"""A function that injects a fault and returns the function that ends it, if any."""


@dataclass(slots=True)
class Stage:
    world: World
    daemons: list[Daemon]
    awaiting_step: list[Fault] = field(default_factory=list[Fault])
    images: dict[NodeName, Server] = field(default_factory=dict[NodeName, Server])
    monitor_image: tuple[str | None, Machine | None, WallTime, Directory | None] | None = None
