"""The server's side of failoverd's connections. A backend that waits outlives its client.

The logins of the host program and the watcher follow host_program/probes/probe_peer.sh and
host_program/watcher/watcher_logins.sh.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from failoverd.core.facts.values import NodeName
from failoverd.transport.budget import Purpose
from tests.sim.model.kernel import NOBODY, Join, Owner, Process, Steps
from tests.sim.model.load import LOGIN_COST_S, work

if TYPE_CHECKING:
    from tests.sim.model.postgres import Host, Server
    from tests.sim.model.world import World

RESUME_S = 0.05
"""How soon a backend notices that its stall has ended."""
DAEMON, PROBE, PSQL, WATCHER = "daemon", "pg_isready", "psql", "watcher"


@dataclass(slots=True, eq=False)
class Backend:
    """A session or login on one run of a server."""

    server: Server
    life: int
    place: str
    program: str
    purpose: Purpose
    client: Owner
    is_open: bool = True
    """Whether the client still has its end of the connection."""
    has_logged_in: bool = False
    request: Process | None = None

    @property
    def has_server(self) -> bool:
        return self.server.life == self.life and self.server.postmaster

    @property
    def is_waiting(self) -> bool:
        return self.has_server and self.request is not None and not self.request.done

    @property
    def has_client(self) -> bool:
        return self.is_open and self.client.alive

    @property
    def exists(self) -> bool:
        return self.is_waiting or (self.has_server and self.has_client)

    def process(self, world: World, is_blocked: Callable[[], bool], cost_s: float) -> Steps:
        """Wait until the server has worked on a request, which it does even without a client."""
        self.begin(world, is_blocked, cost_s)
        if self.request is not None:
            yield Join(self.request, math.inf)

    def begin(self, world: World, is_blocked: Callable[[], bool], cost_s: float) -> None:
        host = world.hosts[self.server.name]

        def wait() -> Steps:
            yield from work(host, cost_s)
            while self.has_server and (is_blocked() or host.paused):
                yield RESUME_S

        self.request = world.kernel.spawn(wait()) if host.cpu_share < 1 or is_blocked() else None


def log_in(  # a backend has this many parts
    world: World,
    name: NodeName,
    place: str,
    program: str,
    purpose: Purpose = Purpose.ACTION,
    client: Owner = NOBODY,
) -> Backend:
    """Start a login on a running server. Only a daemon keeps the session that results."""
    host = world.hosts[name]
    server = host.server
    backend = Backend(server, server.life, place, program, purpose, client, program == DAEMON)
    backend.begin(world, lambda: server.logins_hang, LOGIN_COST_S)
    host.backends = [*(other for other in host.backends if other.exists), backend]
    world.happened("login", host)
    return backend


def _waiting(world: World, name: NodeName, place: str, program: str) -> list[Backend]:
    backends = world.hosts[name].backends
    return [b for b in backends if b.is_waiting and (b.place, b.program) == (place, program)]


def probe_login(world: World, place: NodeName, name: NodeName) -> Backend:
    """Return the login of pg_isready on that host, which is started unless one is in flight."""
    in_flight = _waiting(world, name, place, PROBE)
    return in_flight[0] if in_flight else log_in(world, name, place, PROBE)


def leave_psql_login(world: World, host: Host, verb: str) -> None:
    """Leave on the server what a verb leaves there if its psql times out."""
    name = host.name
    if not (host.server.postmaster and host.server.logins_hang):
        return
    if verb in ("stop", "freeze", "promote"):
        log_in(world, name, name, PSQL, Purpose.FAILOVER)
    elif not _waiting(world, name, name, PROBE):
        log_in(world, name, name, PSQL)
    probe_login(world, name, name)


def leave_watcher_login(world: World, host: Host, name: NodeName, most: int) -> None:
    """Leave the watcher's login on a peer whose logins hang, unless `most` are waiting there."""
    peer = world.hosts[name]
    is_reached = world.both_ways(host.name, name) and peer.runs and peer.server.postmaster
    is_due = is_reached and peer.server.logins_hang
    if is_due and len(_waiting(world, name, host.name, WATCHER)) < most:
        log_in(world, name, host.name, WATCHER)
