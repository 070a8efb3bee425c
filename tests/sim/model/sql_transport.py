"""Simulated asyncpg connections, on which the real `SqlSession` runs."""

import asyncio
import contextlib
import errno
import math
from collections.abc import AsyncIterator, Callable, Generator
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, cast

import asyncpg

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import NodeName
from failoverd.effects.rejoin import HANDOVER_SESSION
from failoverd.transport.budget import Purpose, ServerBudget
from failoverd.transport.postgres import Monotonic, SqlAddress, SqlSession, login_turn
from tests.sim.model.backends import DAEMON, log_in
from tests.sim.model.connections import Session, connect_outcome, held_outcome
from tests.sim.model.kernel import Join, Owner, Steps
from tests.sim.model.load import STATEMENT_COST_S
from tests.sim.model.running_effect import CURRENT_EFFECT
from tests.sim.model.statements import Query, Row, simulation_of
from tests.sim.model.wire import Socket

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon

LOGIN_S = 0.002

_ERRORS: dict[Outcome, Callable[[], Exception]] = {
    Outcome.REFUSED: partial(OSError, errno.ECONNREFUSED, "connection refused"),
    Outcome.LOST: partial(OSError, errno.ECONNRESET, "connection reset"),
    Outcome.STARTING_UP: partial(asyncpg.CannotConnectNowError, "the system is starting up"),
    Outcome.SHUTTING_DOWN: partial(asyncpg.CannotConnectNowError, "the system is shutting down"),
    Outcome.MISCONFIGURED: partial(asyncpg.InvalidPasswordError, "authentication failed"),
    Outcome.TOO_MANY_CONNECTIONS: partial(asyncpg.TooManyConnectionsError, "too many clients"),
}


_PURPOSE = ContextVar("purpose", default=Purpose.ACTION)


@contextlib.asynccontextmanager
async def watched_login_turn(
    d: Daemon, budget: ServerBudget, purpose: Purpose, wire: Any, monotonic: Monotonic
) -> AsyncIterator[None]:
    """Run the real `login_turn`, and tell the invariants what the login is for."""
    if not budget.admits(purpose, monotonic()):
        d.announce("waits for a turn", CURRENT_EFFECT.get())
    _PURPOSE.set(purpose)
    async with login_turn(budget, purpose, wire, monotonic):
        yield


async def open_connection(
    d: Daemon, process: Owner, address: SqlAddress, *arguments: Any
) -> Connection:
    world, name, purpose = d.world, d.world.node_at(address.host), _PURPOSE.get()
    socket = Socket(world, d.name, name, process)
    arguments[-1].attach(socket)

    def connect() -> Steps:
        yield LOGIN_S
        if socket.is_reachable and world.server(name).postmaster:
            socket.backend = backend = log_in(world, name, d.name, DAEMON, purpose, process)
            if backend.request is not None:
                yield Join(backend.request, math.inf)
        error = yield from _error_of(connect_outcome(world, d.name, name), socket)
        if not error and socket.backend is not None and not socket.backend.has_server:
            return _ERRORS[Outcome.LOST]()
        shutdown = world.hosts[name].shutdown
        if shutdown is not None and not error and address.application_name == HANDOVER_SESSION:
            shutdown.note_start_of_handover()
        if socket.backend is not None:
            socket.backend.has_logged_in = not error
        return error or Connection(d, name, Session(world.server(name).life), socket)

    connection = None
    try:
        connection = await d.loop.run(connect())
    finally:
        if not isinstance(connection, Connection):
            socket.close()
    if isinstance(connection, Exception):
        raise connection
    return connection


def held_session(d: Daemon, name: NodeName) -> SqlSession | None:
    """Return the session with which the daemon polls the node, if its last poll was answered."""
    assert d.life is not None
    if probe := d.life.rounds.real_probes.get(name):
        return probe.held
    session = d.life.rounds.held(name)
    if session is None or not d.machine.view.report(name).held.ok:
        return None
    socket = Socket(d.world, d.name, name, d.life.owner)
    return SqlSession(Connection(d, name, session, socket), d.monotonic)


def connection_of(session: SqlSession) -> Connection:
    return cast("Connection", session._connection)


def _error_of(outcome: Outcome, socket: Socket) -> Steps:
    """Return the error that the client gets, if any. A silent server leaves it to its timeout."""
    if outcome is Outcome.TIMED_OUT:
        socket.is_lost = True
        yield math.inf
    return None if outcome is Outcome.OK else _ERRORS[outcome]()


@dataclass(slots=True)
class Connection:
    d: Daemon
    name: NodeName
    session: Session
    _transport: Socket
    _is_closed: bool = False
    _answer: asyncio.Future[Any] | None = None

    async def fetchrow(self, statement: str, *arguments: object) -> Row | None:
        """Send a statement. It may reach the server after the caller has stopped waiting."""
        if self._is_closed:
            raise asyncpg.InterfaceError("connection is closed")
        d, running = self.d, CURRENT_EFFECT.get()
        if "pg_promote" in statement:
            d.announce("sends", (running, "promote"))
            d.announce("step", "promote")
        query = Query(d.world, d.world.hosts[self.name], statement, arguments, running)
        self._answer = d.loop.create_future()
        row = await d.loop.run(self._exchange(query), outlives_caller=True, future=self._answer)
        if isinstance(row, Exception):
            raise row
        return row

    execute = fetchrow

    def _exchange(self, query: Query) -> Steps:
        world, socket, simulate = self.d.world, self._transport, simulation_of(query.statement)
        yield world.delay(self.d.name, self.name)
        if socket.backend is not None and socket.is_reachable:
            yield from socket.backend.process(world, lambda: query.server.stopped, STATEMENT_COST_S)
        if error := (yield from self._error()):
            return error
        try:
            row = simulate(query)
        except asyncpg.PostgresError as refusal:
            return refusal
        if query.running is not None:
            world.happened("answers", query.running)
        if not isinstance(row, Generator):
            return row
        row = yield from row
        return (yield from self._error()) or row

    def _error(self) -> Steps:
        outcome = held_outcome(self.d.world, self.d.name, self.name, self.session)
        return _error_of(outcome, self._transport)

    async def prepare(self, statement: str, name: str) -> SimpleNamespace:
        return SimpleNamespace(fetchrow=partial(self.fetchrow, statement))

    def is_closed(self) -> bool:
        return self._is_closed

    def is_in_transaction(self) -> bool:
        return False

    def add_termination_listener(self, listener: object) -> None:
        """Do nothing, because the simulation calls `Daemon.session_died`."""

    def terminate(self) -> None:
        self._is_closed = True
        self._transport.close()
        if self._answer is not None and not self._answer.done():
            self._answer.set_result(asyncpg.ConnectionDoesNotExistError("connection was closed"))

    async def close(self, **_: object) -> None:
        self.terminate()
