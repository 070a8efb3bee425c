"""Takes the place of transport/wire.py, which asks the kernel about a TCP connection."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from failoverd.core.facts.values import NodeName
from failoverd.transport.wire import LOST_AFTER_S
from tests.sim.model.backends import RESUME_S, Backend
from tests.sim.model.kernel import Owner, Steps
from tests.sim.model.world import World


@dataclass(slots=True, eq=False)
class Socket:
    """A daemon's end of a connection to a server."""

    world: World
    place: str
    name: NodeName
    client: Owner
    backend: Backend | None = None
    is_lost: bool = False
    """Whether the network has dropped a request or an answer. Nothing is retransmitted."""

    @property
    def is_reachable(self) -> bool:
        return self.world.both_ways(self.place, self.name) and self.world.hosts[self.name].runs

    def close(self) -> None:
        if self.backend is not None:
            self.backend.is_open = False

    def get_extra_info(self, name: str) -> None:
        """Report that there is no TLS and no real socket."""


class SimulatedWire:
    def __init__(self, socket: Socket | None = None) -> None:
        self._socket = socket

    def attach(self, socket: Socket) -> None:
        self._socket = socket

    def close(self) -> None:
        """Do nothing, because a simulated login that fails leaves nothing open."""

    @property
    def is_delivered(self) -> bool:
        socket = self._socket
        if socket is None or socket.backend is None or socket.is_lost:
            return False
        return socket.is_reachable and socket.backend.exists

    @property
    def is_acknowledged(self) -> bool:
        return self.is_delivered

    def relax(self) -> None:
        """Do nothing, because the model has no keepalives to reset."""

    def watch_closely(self) -> None:
        """Do nothing, so that a caller waits for a lost host until its longest timeout."""

    def abandon(self, on_end: Callable[[bool], None]) -> bool:
        socket = self._socket
        if socket is None or not self.is_delivered:
            return False
        self._socket = None
        notify = partial(asyncio.get_running_loop().call_soon, on_end)
        socket.world.kernel.spawn(_await_close(socket, notify), socket.client)
        return True


def _await_close(socket: Socket, on_end: Callable[[bool], object]) -> Steps:
    world, backend, heard_at = socket.world, socket.backend, socket.world.now
    assert backend is not None
    has_worked = backend.is_waiting
    while backend.is_waiting or not socket.is_reachable:
        if socket.is_reachable:
            heard_at = world.now
        elif world.now - heard_at >= LOST_AFTER_S:
            has_worked = False
            break
        yield RESUME_S
    on_end(has_worked and backend.has_server)
