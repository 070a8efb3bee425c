"""Simulated asyncpg connections, on which the real `SqlSession` runs."""

from __future__ import annotations

import errno
import math
from collections.abc import Callable, Generator
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING

import asyncpg

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import NodeName
from failoverd.effects.rejoin import HANDOVER_SESSION
from failoverd.transport.postgres import SqlAddress, SqlSession
from tests.sim.model.connections import Session, connect_outcome, held_outcome
from tests.sim.model.kernel import Steps
from tests.sim.model.running_effect import CURRENT_EFFECT
from tests.sim.model.statements import Query, Row, simulation_of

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


async def open_connection(d: Daemon, address: SqlAddress, *_: object) -> Connection:
    def log_in() -> Steps:
        yield LOGIN_S
        name = d.world.node_at(address.host)
        error = yield from _error_of(connect_outcome(d.world, d.name, name))
        shutdown = d.world.hosts[name].shutdown
        if shutdown is not None and not error and address.application_name == HANDOVER_SESSION:
            shutdown.note_start_of_handover()
        return error or Connection(d, name, Session(d.world.server(name).life))

    connection = await d.loop.run(log_in())
    if isinstance(connection, Exception):
        raise connection
    return connection


def held_session(d: Daemon, name: NodeName) -> SqlSession | None:
    """Return the session with which the daemon polls the node, if its last poll was answered."""
    assert d.life is not None
    session = d.life.rounds.held(name)
    if session is None or not d.machine.view.report(name).held.ok:
        return None
    return SqlSession(Connection(d, name, session), d.monotonic)


def _error_of(outcome: Outcome) -> Steps:
    """Return the error that the client gets, if any. A silent server leaves it to its timeout."""
    if outcome is Outcome.TIMED_OUT:
        yield math.inf
    return None if outcome is Outcome.OK else _ERRORS[outcome]()


@dataclass(slots=True)
class Connection:
    d: Daemon
    name: NodeName
    session: Session
    _is_closed: bool = False

    async def fetchrow(self, statement: str, *arguments: object) -> Row | None:
        """Send a statement. It may reach the server after the caller has stopped waiting."""
        if self._is_closed:
            raise asyncpg.InterfaceError("connection is closed")
        d, running = self.d, CURRENT_EFFECT.get()
        if "pg_promote" in statement:
            d.announce("sends", (running, "promote"))
            d.announce("step", "promote")
        query = Query(d.world, d.world.hosts[self.name], statement, arguments, running)
        row = await d.loop.run(self._exchange(query), outlives_caller=True)
        if isinstance(row, Exception):
            raise row
        return row

    execute = fetchrow

    def _exchange(self, query: Query) -> Steps:
        world, place, simulate = self.d.world, self.d.name, simulation_of(query.statement)
        yield world.delay(place, self.name)
        if error := (yield from _error_of(held_outcome(world, place, self.name, self.session))):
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
        return (yield from _error_of(held_outcome(world, place, self.name, self.session))) or row

    async def prepare(self, statement: str, name: str) -> SimpleNamespace:
        return SimpleNamespace(fetchrow=partial(self.fetchrow, statement))

    def is_closed(self) -> bool:
        return self._is_closed

    def terminate(self) -> None:
        self._is_closed = True

    async def close(self, **_: object) -> None:
        self._is_closed = True
