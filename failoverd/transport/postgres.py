"""One PostgreSQL session, with a deadline on everything, settings of its own, and no pool.

The deadline is asyncio's own alone: a second one, asyncpg's, would be a timer more for each look.
After a time-out a session is terminated and never used again: asyncpg opens a second
connection to cancel in the background, and what the first would still say is unknown.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import hashlib
import ssl
import struct
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import asyncpg
import asyncpg.protocol.protocol
from cryptography import x509

from failoverd.config.certificates import verifying_context
from failoverd.core.facts.cluster import SPOKE, Instant, Look, Outcome, WallTime
from failoverd.transport.addresses import resolve
from failoverd.transport.error_outcomes import Failure, sql_outcome

SETTINGS = {
    "search_path": "pg_catalog, pg_temp",
    "client_min_messages": "error",
    "standard_conforming_strings": "on",
    "default_transaction_isolation": "read committed",
    "statement_timeout": "0",
    "lock_timeout": "0",
    "idle_in_transaction_session_timeout": "0",
    "DateStyle": "ISO",
    "IntervalStyle": "postgres",
    "TimeZone": "UTC",
    "bytea_output": "hex",
    "jit": "off",
}
"""Of every session of ours, from its start: what a role or a database has set isn't inherited.

With another search_path an ordinary user's function could run with our rights; a standby refuses
serializable transactions; a statement that PostgreSQL cancels while it waits for a synchronous
standby counts as committed. `default_transaction_read_only` stays, since it is looked at.
"""

LONGEST_ERROR = 1 << 20

LONGEST_MESSAGE = 16 << 20
"""No statement of ours is answered by a longer row: whoever begins one is let go of."""


class _Protocol(asyncpg.protocol.Protocol):
    """Errors and notices are read even where they aren't UTF-8.

    What a server says before a session has begun is in the encoding of its lc_messages, and in a
    database of SQL_ASCII everything is; asyncpg would give up the connection, and the SQLSTATE.
    """

    _rest = b""
    _ahead = 0
    """Bytes that still belong to a message whose beginning was handed on."""

    def data_received(self, data: bytes) -> None:  # type: ignore[override]
        data, self._rest = self._rest + data, b""
        at, handed_on = self._ahead, []
        begun = 0
        while len(data) - at >= MESSAGE_HEAD:
            length = 1 + struct.unpack_from("!i", data, at + 1)[0]
            if length > LONGEST_MESSAGE:
                self.abort()
                return
            if data[at] in b"EN" and MESSAGE_HEAD <= length <= LONGEST_ERROR:
                if len(data) - at < length:
                    break
                handed_on += [data[begun:at], _in_utf8(data[at : at + length])]
                begun = at + length
            at += max(length, MESSAGE_HEAD)
        # Of an error that isn't whole yet nothing is handed on, nor of a head.
        end = min(at, len(data))
        self._ahead, self._rest = at - end, data[end:]
        super().data_received(b"".join([*handed_on, data[begun:end]]))


MESSAGE_HEAD = 5
"""Bytes: a type and a length. Source: PostgreSQL, "Message Formats"."""


def _in_utf8(message: bytes) -> bytes:
    try:
        message.decode()
    except UnicodeDecodeError:
        body = message[MESSAGE_HEAD:].decode(errors="replace").encode()
        return message[:1] + struct.pack("!i", len(body) + 4) + body
    return message


# asyncpg takes no protocol by argument.
asyncpg.protocol.Protocol = _Protocol  # type: ignore[misc, assignment]

# A login hashes the password 4096 times, which is half of what a new connection costs here.
# It comes out the same until the password is set anew.
asyncpg.protocol.protocol.hashlib = SimpleNamespace(  # type: ignore[attr-defined]
    **{**vars(hashlib), "pbkdf2_hmac": functools.lru_cache(1024)(hashlib.pbkdf2_hmac)}
)


def certificate_end(tls: object) -> WallTime | None:
    """Until when a server's certificate is good, as it was shown in the TLS handshake.

    None where there is no TLS, or what was shown is no certificate that we can read.
    """
    if not isinstance(tls, ssl.SSLObject | ssl.SSLSocket):
        return None
    shown = tls.getpeercert(binary_form=True)
    if not shown:
        return None
    try:
        return WallTime(x509.load_der_x509_certificate(shown).not_valid_after_utc.timestamp())
    except ValueError:
        return None


Monotonic = Callable[[], Instant]


@dataclass(frozen=True, slots=True)
class SqlAddress:
    """Where and as whom to connect. The password is read at each connect, and never shown."""

    host: str
    port: int
    user: str
    database: str
    password: Callable[[], str | None] = field(repr=False)
    sslmode: str = "prefer"
    sslrootcert: Path | None = None
    application_name: str = "failoverd"

    def tls(self) -> Any:
        """Asyncpg takes libpq's words but for the two that need a certificate store."""
        if self.sslmode not in ("verify-ca", "verify-full"):
            return self.sslmode
        context = verifying_context(self.sslrootcert)
        context.check_hostname = self.sslmode == "verify-full"
        return context


@dataclass(frozen=True, slots=True)
class SqlAnswer:
    """A look at a server, and the one row that it gave, if it gave one."""

    look: Look
    row: Mapping[str, Any] = field(default_factory=dict)

    @property
    def ok(self) -> bool:
        return self.look.ok

    @property
    def sqlstate(self) -> str:
        """Of a statement that was refused; else empty."""
        return self.look.code


class SqlSession:
    """A connection that is either usable or gone."""

    def __init__(self, connection: asyncpg.Connection[Any], monotonic: Monotonic) -> None:
        self._connection = connection
        self._monotonic = monotonic
        self._prepared: dict[str, Any] = {}
        self._turn = asyncio.Lock()
        self._lent = False

    def borrowed(self) -> SqlSession:
        """For somebody else beside its owner, statement by statement: `close` leaves it open."""
        other = SqlSession(self._connection, self._monotonic)
        other._turn, other._prepared, other._lent = self._turn, self._prepared, True
        return other

    @property
    def usable(self) -> bool:
        return not self._connection.is_closed()

    def certificate_ends_at(self) -> WallTime | None:
        """Of the server; None without TLS."""
        return certificate_end(self._told("ssl_object"))

    @property
    def tls(self) -> ssl.SSLContext | None:
        """As it was agreed on when this session began; None: without."""
        context = self._told("sslcontext")
        return context if isinstance(context, ssl.SSLContext) else None

    def _told(self, name: str) -> object:
        transport = getattr(self._connection, "_transport", None)
        return None if transport is None else transport.get_extra_info(name)

    def on_death(self, notify: Callable[[], None]) -> None:
        """Call `notify` as soon as the connection ends, by whosever doing."""
        self._connection.add_termination_listener(lambda _: notify())

    async def row(self, statement: str, *arguments: object, timeout_s: float) -> SqlAnswer:
        """The first row of a statement."""
        return await self._asked(self._connection.fetchrow(statement, *arguments), timeout_s)

    async def again(self, statement: str, *, timeout_s: float) -> SqlAnswer:
        """The first row of a statement that is asked over and over: parsed and planned once."""
        return await self._asked(self._prepared_row(statement), timeout_s)

    async def run(self, script: str, *, timeout_s: float) -> SqlAnswer:
        """Several statements in one simple query, without a result."""
        return await self._asked(self._executed(script), timeout_s)

    async def _prepared_row(self, statement: str) -> asyncpg.Record | None:
        """By a name: without one, asyncpg has it parsed each time.

        A pooler may lead each statement to another session, where that name isn't known, or is
        another client's: so it is made of what is asked.
        """
        try:
            prepared = self._prepared.get(statement)
            if prepared is None:
                name = f"failoverd_{hashlib.sha256(statement.encode()).hexdigest()[:16]}"
                prepared = await self._connection.prepare(statement, name=name)
                self._prepared[statement] = prepared
            row: asyncpg.Record | None = await prepared.fetchrow()
        except _NOT_PREPARED_HERE:
            row = await self._connection.fetchrow(statement)
        return row

    async def _executed(self, script: str) -> None:
        await self._connection.execute(script)

    async def _asked(
        self, asking: Coroutine[Any, Any, asyncpg.Record | None], timeout_s: float
    ) -> SqlAnswer:
        """Whoever waits in vain for a turn has asked nothing: the session stands."""
        began, begun = self._monotonic(), False
        try:
            async with asyncio.timeout(timeout_s), self._turn:
                begun = True
                row = await asking
        except Exception as error:  # noqa: BLE001 - one table sorts every failure
            failure = sql_outcome(error, connecting=False)
            if begun and failure.outcome in _SESSION_IS_OVER:
                self.terminate()
            return SqlAnswer(_failed(failure, began, self._monotonic()))
        except asyncio.CancelledError:
            if begun and self._lent:  # what it would still say is not for its owner
                self.terminate()
            raise
        finally:
            asking.close()
        found = {} if row is None else dict(row.items())
        return SqlAnswer(Look(Outcome.OK, began, self._monotonic()), found)

    def terminate(self) -> None:
        """Drop the connection at once; leaves no task and waits for nobody."""
        with contextlib.suppress(Exception):
            self._connection.terminate()

    async def close(self, timeout_s: float = 1.0) -> None:
        """Part in good order, or at once where the server does not answer."""
        if self._lent:
            return
        try:
            async with asyncio.timeout(timeout_s):
                await self._connection.close(timeout=timeout_s)
        except Exception:  # noqa: BLE001 - it is gone either way
            self.terminate()


_TURNED_AWAY = {(Outcome.MISCONFIGURED, code) for code in ("", "28000")}
"""For want of TLS, or of a certificate that is trusted; or by a rule of pg_hba.conf."""

_NOT_PREPARED_HERE = (
    asyncpg.InvalidSQLStatementNameError,
    asyncpg.DuplicatePreparedStatementError,
)

_SESSION_IS_OVER = frozenset(
    {Outcome.TIMED_OUT, Outcome.LOST, Outcome.UNKNOWN, Outcome.SHUTTING_DOWN, Outcome.OUR_FAULT}
)


async def _resolves(host: str, timeout_s: float) -> bool:
    """False where nobody answers the question: that silence is not the server's."""
    try:
        await resolve(host, timeout_s)
    except TimeoutError:
        return False
    except OSError:
        pass  # an answer, if a bad one: the attempt to connect says it in its own words
    return True


async def connect(
    address: SqlAddress, monotonic: Monotonic, timeout_s: float, like: SqlSession | None = None
) -> tuple[Look, SqlSession | None]:
    """A fresh connection within `timeout_s`, or what came of the attempt.

    `like`: with TLS or without as in that session, since to prepare it anew takes as long as all
    the rest. A server that has changed its mind since is asked as configured.
    """
    began, may_be_plain = monotonic(), like is not None and address.sslmode == "prefer"
    try:
        password = address.password()
        tls = (like and like.tls) or (not may_be_plain and address.tls())
    except Exception as error:  # noqa: BLE001 - a file of ours is at fault, whatever it says
        return Look(Outcome.OUR_FAULT, began, monotonic(), str(error)), None
    if not await _resolves(address.host, timeout_s):
        told = f"no name server told the address of {address.host} within the time limit"
        return Look(Outcome.OUR_FAULT, began, monotonic(), told), None
    try:
        async with asyncio.timeout(timeout_s):
            connection = await _opened(address, password, tls, timeout_s)
    except Exception as error:  # noqa: BLE001 - one table sorts every failure
        look = _failed(sql_outcome(error, connecting=True), began, monotonic())
        if like is None or (look.outcome, look.code) not in _TURNED_AWAY:
            return look, None
        again, session = await connect(address, monotonic, timeout_s - (look.ended_at - began))
        # Who has refused us is there, also if the time left was too short for another answer.
        return (again if again.outcome in SPOKE else look), session
    return Look(Outcome.OK, began, monotonic()), SqlSession(connection, monotonic)


async def _opened(
    address: SqlAddress, password: str | None, tls: Any, timeout_s: float
) -> asyncpg.Connection[Any]:
    """With our settings from its start; a pooler in between may know them only afterwards."""

    async def attempt(settings: Mapping[str, str]) -> asyncpg.Connection[Any]:
        return await asyncpg.connect(
            host=address.host,
            port=address.port,
            user=address.user,
            database=address.database,
            password=password,
            ssl=tls,
            timeout=timeout_s,
            statement_cache_size=0,
            server_settings={"application_name": address.application_name, **settings},
        )

    try:
        return await attempt(SETTINGS)
    except asyncpg.ProtocolViolationError:  # PgBouncer: "unsupported startup parameter"
        connection = await attempt({})
    try:
        await connection.execute("".join(f"set {name} = {_set(name)};" for name in SETTINGS))
    except BaseException:
        connection.terminate()
        raise
    return connection


def _set(name: str) -> str:
    """A list is one word each, not one text."""
    return SETTINGS[name] if name == "search_path" else f"'{SETTINGS[name]}'"


def _failed(failure: Failure, began: Instant, ended: Instant) -> Look:
    return Look(failure.outcome, began, ended, failure.words, failure.code)
