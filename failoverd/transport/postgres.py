"""A single PostgreSQL session with its own settings, a timeout on every operation, and no pool.

Only asyncio's timeout is used for statements; asyncpg's would add a second timer to every probe.
After a timeout the session is terminated and never reused, so that nothing more is sent late. A
probe's session is the exception: a new login would cost a slow server far more than the statement,
which therefore stays in flight. Either way, the server's budget counts it (budget.py).
"""

import asyncio
import contextlib
import functools
import hashlib
import ssl
import struct
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import asyncpg
import asyncpg.protocol.protocol
from cryptography import x509

from failoverd.config.accepted_secrets import ACCEPTED
from failoverd.config.certificates import RenewedContext, verifying_context
from failoverd.config.files import SecretMissing
from failoverd.core.facts.cluster import CANNOT_FORK, SPOKE, UNANSWERED, Look, Outcome
from failoverd.core.facts.encryption import CHANNEL_BINDING, UNPROVEN
from failoverd.core.facts.values import Instant, WallTime
from failoverd.keeper.authentication import LoginError, salted_password
from failoverd.transport.addresses import require_address
from failoverd.transport.budget import Purpose, Request, ServerBudget
from failoverd.transport.error_outcomes import Failure, sql_outcome
from failoverd.transport.guarded_login import Demand, GuardedLogin, demanding
from failoverd.transport.wire import Wire, WiringLoop

HAS_STATISTICS = (
    "not exists (select from pg_settings where name = 'track_counts' and source = 'override')"
)
"""A condition that is false if PostgreSQL 13 or 14 could not start its statistics collector.

Every read of cumulative statistics, such as `pg_stat_archiver`, then waits for 10 s.
"""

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
"""The settings of every failoverd session, which override those of the role and database.

- search_path is fixed, because otherwise an ordinary user's function could run with our privileges.
- The isolation level is fixed, because a standby rejects serializable transactions.
- Timeouts are off, because a commit that is cancelled while it waits for a synchronous standby
  still reports success.

`default_transaction_read_only` is left alone because the probe reports it.
"""

ROUTINE_SETTINGS = {**SETTINGS, "lock_timeout": "50ms"}
"""The settings of probes and checks. Any statement needs the catalogs if its caches were reset."""

FIRST_WITH_TRANSACTION_TIMEOUT = 17

LONGEST_ERROR = 1 << 20

LONGEST_MESSAGE = 16 << 20
"""The maximum size in bytes of a protocol message from the server.

None of failoverd's queries returns more, so a longer message aborts the connection.
"""

_LOGS_IN = ContextVar("logs_in", default=True)
"""Passes the argument of `connect` to the protocol, which asyncpg creates."""

_PASSWORD_PROMPTS = (struct.pack("!i", 5), struct.pack("!i", 10))
"""The authentication requests for MD5 and SCRAM.

Other methods involve a service such as PAM, which may count an abandoned login as a failed one.
"""


class _PasswordPromptError(Exception):
    """Ends a connection attempt that was meant to go only as far as the password prompt."""


class _Protocol(asyncpg.protocol.Protocol):
    """An asyncpg protocol that can read errors and notices that are not valid UTF-8.

    Messages sent before a session starts use the encoding of lc_messages, as do all messages in an
    SQL_ASCII database. asyncpg would drop the connection and lose the SQLSTATE.
    """

    _rest = b""
    _ahead = 0
    """How many bytes are still to come of a message whose beginning was passed on to asyncpg."""
    _is_first_message = True

    def __init__(self, address: Any, connected: asyncio.Future[None], *arguments: Any) -> None:
        super().__init__(address, connected, *arguments)
        self._awaits_prompt = None if _LOGS_IN.get() else connected
        self._connected, self._login = connected, GuardedLogin()

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        self._stream = transport
        super().connection_made(transport)

    def data_received(self, data: bytes) -> None:  # type: ignore[override]
        data, self._rest = self._rest + data, b""
        if self._is_first_message and len(data) >= MESSAGE_HEAD:
            if _is_fork_failure(data):
                if b"\0" not in data:
                    self._rest = data
                    return
                data = _as_error_response(data[1:].partition(b"\0")[0])
            self._is_first_message = False
            is_prompt = data[:1] == b"R" and data.startswith(_PASSWORD_PROMPTS, MESSAGE_HEAD)
            if is_prompt and self._awaits_prompt and not self._awaits_prompt.done():
                self._awaits_prompt.set_exception(_PasswordPromptError())
                self._awaits_prompt = None
                return
        at, forwarded = self._ahead, []
        begun = 0
        while len(data) - at >= MESSAGE_HEAD:
            length = 1 + struct.unpack_from("!i", data, at + 1)[0]
            if length > LONGEST_MESSAGE:
                self.abort()
                return
            if data[at] in b"EN" and MESSAGE_HEAD <= length <= LONGEST_ERROR:
                if len(data) - at < length:
                    break
                forwarded += [data[begun:at], _in_utf8(data[at : at + length])]
                begun = at + length
            at += max(length, MESSAGE_HEAD)
        # Hold back an incomplete error message or an incomplete header.
        end = min(at, len(data))
        self._ahead, self._rest = at - end, data[end:]
        try:
            data = self._login.filter(b"".join([*forwarded, data[begun:end]]), self._stream)
        except LoginError as error:
            if not self._connected.done():
                self._connected.set_exception(error)
            self._stream.abort()
        else:
            super().data_received(data)


MESSAGE_HEAD = 5
"""The size of a message header (type and length). Source: PostgreSQL, "Message Formats"."""


def _is_fork_failure(data: bytes) -> bool:
    """Return whether a server's first bytes report that it could not fork a backend.

    The postmaster sends that error in the format of protocol 2, with text where the length would
    be. asyncpg cannot parse it.
    """
    is_text = min(data[1:MESSAGE_HEAD]) >= ord(" ")
    return data[:1] == b"E" and is_text and len(data) <= LONGEST_FORK_FAILURE


LONGEST_FORK_FAILURE = 1000
"""The maximum length of the postmaster's "could not fork" error, which is its buffer's size."""


def _as_error_response(text: bytes) -> bytes:
    body = b"SFATAL\0C%s\0M%s\0\0" % (CANNOT_FORK.encode(), text.strip())
    return b"E" + struct.pack("!i", len(body) + 4) + body


def _in_utf8(message: bytes) -> bytes:
    try:
        message.decode()
    except UnicodeDecodeError:
        body = message[MESSAGE_HEAD:].decode(errors="replace").encode()
        return message[:1] + struct.pack("!i", len(body) + 4) + body
    return message


# asyncpg has no argument for the protocol class.
asyncpg.protocol.Protocol = _Protocol  # type: ignore[misc, assignment]

asyncpg.protocol.protocol.hashlib = SimpleNamespace(  # type: ignore[attr-defined]
    **{**vars(hashlib), "pbkdf2_hmac": salted_password}
)


def certificate_end(tls: object) -> WallTime | None:
    """Return the expiry time of the certificate that the server presented in the TLS handshake.

    Returns None without TLS, or if the certificate cannot be parsed.
    """
    if not isinstance(tls, ssl.SSLObject | ssl.SSLSocket):
        return None
    certificate = tls.getpeercert(binary_form=True)
    if not certificate:
        return None
    try:
        return WallTime(x509.load_der_x509_certificate(certificate).not_valid_after_utc.timestamp())
    except ValueError:
        return None


Monotonic = Callable[[], Instant]


@dataclass(frozen=True, slots=True)
class SqlAddress:
    """PostgreSQL connection parameters. The password is read on each connect and never shown."""

    host: str
    port: int
    user: str
    database: str
    password: Callable[[], str | None] = field(repr=False)
    sslmode: str = "prefer"
    sslrootcert: Path | None = None
    application_name: str = "failoverd"
    sslcert: Path | None = None
    sslkey: Path | None = None
    login: str = ""
    """The name under which the daemon remembers an accepted password, or "" if it does not."""
    budget: ServerBudget = field(default_factory=ServerBudget, compare=False, repr=False)
    allows_clear_text: bool = True
    """Whether a server that asks for the password itself gets it."""

    def tls(self) -> Any:
        """Return the value for asyncpg's `ssl` argument: an sslmode name or a TLS context.

        Passing a context makes TLS mandatory.

        As in libpq, `require` with a root certificate means `verify-ca`. Source: PostgreSQL,
        "Client Verification of Server Certificates".
        """
        mode = "verify-ca" if self.sslmode == "require" and self.sslrootcert else self.sslmode
        verifies = mode in ("verify-ca", "verify-full")
        if self.sslcert is not None:
            ca_file = self.sslrootcert if verifies else None
            context = _client_context(mode, ca_file, self.sslcert, self.sslkey).now()
        elif verifies:
            context = verifying_context(self.sslrootcert)
        elif mode == CHANNEL_BINDING:
            context = _plain_context()
        else:
            return mode
        context.check_hostname = mode == "verify-full"
        if not verifies:
            context.verify_mode = ssl.CERT_NONE
        return context


@functools.cache
def _plain_context() -> ssl.SSLContext:
    """Return a context without authorities. asyncpg's own would load those in ~/.postgresql."""
    return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


@functools.lru_cache(1024)
def _client_context(
    _mode: str, ca_file: Path | None, cert_file: Path, key_file: Path | None
) -> RenewedContext:
    """Return the cached TLS context for a client certificate.

    Each sslmode gets its own context, because callers modify it.
    """
    return RenewedContext(ca_file, cert_file, key_file)


@dataclass(frozen=True, slots=True)
class SqlAnswer:
    """The outcome of a statement and its first row, if it returned one."""

    look: Look
    row: Mapping[str, Any] = field(default_factory=dict)

    @property
    def ok(self) -> bool:
        return self.look.ok

    @property
    def sqlstate(self) -> str:
        """The SQLSTATE of a failed statement, or the empty string."""
        return self.look.code


class _Turn(asyncio.Lock):
    """The right to run a statement in a session."""

    request: Request | None = None
    """The statement that the server has not answered yet."""
    task: asyncio.Task[Any] | None = None


class SqlSession:
    """A connection that is either usable or closed, never in an unknown state."""

    def __init__(
        self,
        connection: asyncpg.Connection[Any],
        monotonic: Monotonic,
        budget: ServerBudget | None = None,
        purpose: Purpose = Purpose.ACTION,
    ) -> None:
        self._connection = connection
        self._monotonic = monotonic
        self._budget, self._purpose = budget or ServerBudget(), purpose
        self._wire = Wire(getattr(connection, "_transport", None))
        self._prepared: dict[str, Any] = {}
        self._turn = _Turn()
        self._is_borrowed = False

    def borrowed(self) -> SqlSession:
        """Return a handle that shares this connection, one statement at a time.

        Closing the handle leaves the connection open.
        """
        other = SqlSession(self._connection, self._monotonic, self._budget)
        other._turn, other._prepared, other._is_borrowed = self._turn, self._prepared, True
        return other

    @property
    def usable(self) -> bool:
        return not self._connection.is_closed()

    @property
    def is_delivered(self) -> bool:
        """Whether the server's host acknowledges what is sent, so that it is not lost."""
        return self._wire.is_delivered

    @property
    def is_acknowledged(self) -> bool:
        """Whether the server's host has already acknowledged all that was sent."""
        return self._wire.is_acknowledged

    def certificate_ends_at(self) -> WallTime | None:
        """Return the expiry time of the server's certificate, or None without TLS."""
        return certificate_end(self._transport_info("ssl_object"))

    @property
    def tls(self) -> ssl.SSLContext | None:
        """The TLS context that this session was opened with, or None without TLS."""
        context = self._transport_info("sslcontext")
        return context if isinstance(context, ssl.SSLContext) else None

    def _transport_info(self, name: str) -> object:
        transport = getattr(self._connection, "_transport", None)
        return None if transport is None else transport.get_extra_info(name)

    def on_death(self, notify: Callable[[], None]) -> None:
        """Call `notify` as soon as the connection is closed by either side."""
        self._connection.add_termination_listener(lambda _: notify())

    async def row(self, statement: str, *arguments: object, timeout_s: float) -> SqlAnswer:
        """Run a statement and return its first row."""
        query = functools.partial(self._connection.fetchrow, statement, *arguments)
        return await self._execute(statement, query, timeout_s)

    async def again(self, statement: str, *, timeout_s: float) -> SqlAnswer:
        """Run a frequently used statement, prepared only once, and return its first row."""
        query = functools.partial(self._prepared_row, statement)
        return await self._execute(statement, query, timeout_s)

    async def run(self, script: str, *, timeout_s: float) -> SqlAnswer:
        """Run several statements as one simple query, discarding their results."""
        return await self._execute(script, functools.partial(self._run_script, script), timeout_s)

    async def _prepared_row(self, statement: str) -> asyncpg.Record | None:
        """Fetch a row using a named prepared statement; asyncpg would reparse an unnamed one.

        A pooler may route each statement to another backend, where the name is unknown or was
        prepared by another client. The name is therefore derived from the statement's text, so that
        it can never refer to a different statement.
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

    async def _run_script(self, script: str) -> None:
        await self._connection.execute(script)

    async def _execute(self, statement: str, query: _Query, timeout_s: float) -> SqlAnswer:
        """Run a query, after waiting for any other query on this connection to finish.

        A timeout during that wait does not close the session.
        """
        began, begun, is_kept = self._monotonic(), False, self._purpose is Purpose.PROBE
        limit = _timeout(timeout_s, self._purpose, self._budget, self._wire)
        try:
            async with limit:
                await self._turn.acquire()
                begun = True
                row = await (self._run_kept if is_kept else self._run)(statement, query)
        except Exception as error:  # noqa: BLE001  # sql_outcome classifies every error
            failure = sql_outcome(error, connecting=False)
            if is_kept and isinstance(error, TimeoutError) and self.is_delivered:
                self._wire.watch_closely()
            elif (begun or is_kept) and failure.outcome in _SESSION_IS_OVER:
                self.terminate()
            return SqlAnswer(_failed(failure, began, self._monotonic()))
        except asyncio.CancelledError:
            if begun and not is_kept:
                self.terminate()  # Nobody else may receive the result of this query.
            raise
        self._wire.relax()
        columns = {} if row is None else dict(row.items())
        return SqlAnswer(Look(Outcome.OK, began, self._monotonic()), columns)

    async def _run(self, statement: str, query: _Query) -> asyncpg.Record | None:
        """Run a query, and end the turn. A cancelled one stays noted as unanswered."""
        self._turn.request = Request(self._monotonic(), statement)
        try:
            row = await query()
        except Exception:
            self._turn.request = None
            raise
        finally:
            self._turn.release()
        self._turn.request = None
        return row

    async def _run_kept(self, statement: str, query: _Query) -> asyncpg.Record | None:
        """Run a query that goes on if its caller gives up. The next caller waits for it."""
        request = Request(self._monotonic(), statement)
        task = asyncio.create_task(self._run(statement, query))
        self._turn.task = task
        try:
            await asyncio.wait({task})
        except asyncio.CancelledError:
            task.add_done_callback(functools.partial(self._note_late_end, request))
            raise
        return task.result()

    def _note_late_end(self, request: Request, task: asyncio.Task[Any]) -> None:
        if not task.cancelled() and task.exception() is None:
            self._budget.note_late_answer(request, self._monotonic())
        elif self.usable and self._connection.is_in_transaction():
            self.terminate()  # Nobody is there to roll the failed script back.

    def terminate(self) -> None:
        """Drop the connection immediately. The budget counts a statement that is still running."""
        request, self._turn.request = self._turn.request, None
        if request is not None:
            _abandon(request, self._wire, self._budget, self._monotonic)
        with contextlib.suppress(Exception):
            self._connection.terminate()

    async def close(self, timeout_s: float = 1.0) -> None:
        """Close the connection gracefully, or drop it if the server does not respond."""
        if self._is_borrowed:
            return
        if self._turn.request is not None:
            self.terminate()
            return
        try:
            async with asyncio.timeout(timeout_s):
                await self._connection.close(timeout=timeout_s)
        except Exception:  # noqa: BLE001  # it ends up closed either way
            self.terminate()


_Query = Callable[[], Coroutine[Any, Any, asyncpg.Record | None]]

ROUTINE = (Purpose.PROBE, Purpose.CHECK)


def _abandon(request: Request, wire: Wire, budget: ServerBudget, monotonic: Monotonic) -> None:
    """Count a request until the server lets go of it, unless it never got there."""

    def on_end(has_answered: bool) -> None:  # noqa: FBT001
        if has_answered:
            budget.note_late_answer(request, monotonic())
        elif not request.statement:
            budget.has_lost_login = True
        budget.release(request)

    if wire.abandon(on_end):
        budget.abandon(request)


def _timeout(
    timeout_s: float, purpose: Purpose, budget: ServerBudget, wire: Wire
) -> contextlib.AbstractAsyncContextManager[object]:
    """Return the timeout of a login or statement. Routine work gives a slow server more time."""
    longer_s = budget.pace.timeout_s(timeout_s) if purpose in ROUTINE else timeout_s
    if longer_s <= timeout_s:
        return asyncio.timeout(timeout_s)
    return _extensible_timeout(timeout_s, longer_s, budget, wire)


@contextlib.asynccontextmanager
async def _extensible_timeout(
    timeout_s: float, longer_s: float, budget: ServerBudget, wire: Wire
) -> AsyncIterator[None]:
    """Time out after `longer_s`, or already after `timeout_s` if the host may be lost."""
    loop = asyncio.get_running_loop()

    def check_host() -> None:
        if wire.is_delivered or budget.is_stalled:
            wire.watch_closely()
        elif not limit.expired():
            limit.reschedule(loop.time())

    async with asyncio.timeout(longer_s) as limit:
        timer = loop.call_later(timeout_s, check_host)
        try:
            yield
        finally:
            timer.cancel()


_MAYBE_TLS_MISMATCH = {(Outcome.MISCONFIGURED, code) for code in ("", "28000", UNPROVEN)}
"""The login failures that a retry with different TLS settings might avoid.

They are caused by missing TLS, an untrusted certificate or a pg_hba.conf rule.
"""

INVALID_AUTHORIZATION = "28"
"""The SQLSTATE class of a wrong password. A retry without TLS may hide the exact code."""

_NOT_PREPARED_HERE = (
    asyncpg.InvalidSQLStatementNameError,
    asyncpg.DuplicatePreparedStatementError,
)

_SESSION_IS_OVER = frozenset(
    {Outcome.TIMED_OUT, Outcome.LOST, Outcome.UNKNOWN, Outcome.SHUTTING_DOWN, Outcome.OUR_FAULT}
)


@dataclass(frozen=True, slots=True)
class _Login:
    monotonic: Monotonic
    purpose: Purpose
    logs_in: bool = True


async def connect(
    address: SqlAddress,
    monotonic: Monotonic,
    timeout_s: float,
    like: SqlSession | None = None,
    *,
    logs_in: bool = True,
    purpose: Purpose = Purpose.ACTION,
) -> tuple[Look, SqlSession | None]:
    """Open a new session within `timeout_s`. Return the outcome and the session, if any.

    That includes the wait until the server's budget admits a login for this `purpose`. A timeout
    has the code UNANSWERED if the host has accepted the connection, or the one that it waited for.

    Building a TLS context takes as long as the rest of the connection. To save that time, pass an
    existing session as `like`. The new session then reuses its TLS context, or uses no TLS if it
    had none. If the server rejects this, the connection is retried with the configured sslmode.

    If a client certificate is configured, `like` is ignored, because the certificate may have been
    renewed.

    Without `logs_in`, a password prompt counts as success, and no session is returned then.

    If the password's file was replaced, the password that the server last accepted is tried too.
    """
    configured, login = None, _Login(monotonic, purpose, logs_in)
    if address.login:
        with contextlib.suppress(SecretMissing):
            configured = address.password()
    began, refusal = monotonic(), None
    for password in ACCEPTED.candidates(address.login, configured):
        attempt = replace(address, password=functools.partial(str, password))
        remaining_s = timeout_s - (monotonic() - began)
        look, session = await _connect(attempt, login, remaining_s, like)
        if session is not None:
            ACCEPTED.note_accepted(address.login, password)
        if not look.code.startswith(INVALID_AUTHORIZATION):
            # A refusal shows that the server is alive, even if the next attempt ran out of time.
            return (refusal if refusal and look.outcome not in SPOKE else look), session
        ACCEPTED.note_refused(address.login, password)
        refusal = look
    if refusal is not None:
        return refusal, None
    return await _connect(address, login, timeout_s, like)


async def _connect(
    address: SqlAddress, login: _Login, timeout_s: float, like: SqlSession | None = None
) -> tuple[Look, SqlSession | None]:
    if address.sslcert is not None:
        like = None
    monotonic, whole_login = login.monotonic, replace(login, logs_in=True)
    began, may_be_plain = monotonic(), like is not None and address.sslmode == "prefer"
    try:
        password = address.password()
        tls = (like and like.tls) or (not may_be_plain and address.tls())
    except Exception as error:  # noqa: BLE001  # any error here is a problem with a local file
        return Look(Outcome.OUR_FAULT, began, monotonic(), str(error)), None
    demand = Demand(address.user, password, address.sslmode, address.allows_clear_text)
    token, wire = _LOGS_IN.set(login.logs_in), Wire()
    try:
        await require_address(address.host, timeout_s)
        left_s = timeout_s - (monotonic() - began)
        settings = ROUTINE_SETTINGS if login.purpose in ROUTINE else SETTINGS
        async with (
            _timeout(left_s, login.purpose, address.budget, wire),
            login_turn(address.budget, login.purpose, wire, monotonic),
        ):
            with demanding(demand):
                connection = await _open_connection(address, password, tls, settings, wire)
    except _PasswordPromptError:
        return Look(Outcome.OK, began, monotonic(), "the server asked for the password"), None
    except Exception as error:  # noqa: BLE001  # sql_outcome classifies every error
        look = _failed(sql_outcome(error, connecting=True), began, monotonic())
        if look.outcome is Outcome.TIMED_OUT and address.budget.is_stalled:
            return replace(look, code=UNANSWERED), None
        remaining_s = timeout_s - (look.ended_at - began)
        if address.sslcert is not None and look.outcome is Outcome.LOST:
            return await _blame_client_certificate(address, look, whole_login, remaining_s), None
        if like is None or (look.outcome, look.code) not in _MAYBE_TLS_MISMATCH:
            return look, None
        again, session = await _connect(address, whole_login, remaining_s)
        # The first rejection shows that the server is alive, even if the retry ran out of time.
        return (again if again.outcome in SPOKE else look), session
    finally:
        _LOGS_IN.reset(token)
    session = SqlSession(connection, monotonic, address.budget, login.purpose)
    return Look(Outcome.OK, began, monotonic()), session


@contextlib.asynccontextmanager
async def login_turn(
    budget: ServerBudget, purpose: Purpose, wire: Wire, monotonic: Monotonic
) -> AsyncIterator[None]:
    """Wait until the budget admits a login, and keep counting it if the block is cancelled."""
    while not budget.admits(purpose, monotonic()):
        await budget.next_change()
    request = budget.begin_login(monotonic())
    try:
        yield
    except asyncio.CancelledError:
        _abandon(request, wire, budget, monotonic)
        raise
    except Exception as error:
        wire.close()  # asyncpg leaves it open if it rejects a login that the server has completed.
        if sql_outcome(error, connecting=True).outcome in (Outcome.TIMED_OUT, Outcome.LOST):
            budget.has_lost_login = True
        raise
    else:
        budget.has_lost_login = False
    finally:
        budget.end_login(request)


async def _blame_client_certificate(
    address: SqlAddress, lost: Look, login: _Login, timeout_s: float
) -> Look:
    """Find out whether a connection was lost because the server rejected our certificate.

    In TLS 1.3 the rejection comes after the handshake, and looks like a server that has crashed.
    That must not count towards a failover, so try whether the server answers without a certificate.
    """
    mode = "require" if address.sslmode == "prefer" else address.sslmode
    without = replace(address, sslmode=mode, sslcert=None, sslkey=None)
    again, session = await _connect(without, login, timeout_s)
    if session is not None:
        await session.close()
    if again.outcome in (Outcome.OK, Outcome.MISCONFIGURED):
        detail = (
            f"the server closed the connection on receiving the certificate {address.sslcert}:"
            " check that it has not expired and that the server's ssl_ca_file has its issuer"
        )
        return Look(Outcome.MISCONFIGURED, lost.began_at, again.ended_at, detail)
    return again if again.outcome in SPOKE else lost


async def _open_connection(
    address: SqlAddress, password: str | None, tls: Any, settings: Mapping[str, str], wire: Wire
) -> asyncpg.Connection[Any]:
    """Connect with the settings as startup parameters, or use SET if a pooler rejects them."""

    async def attempt(parameters: Mapping[str, str]) -> asyncpg.Connection[Any]:
        return await asyncpg.connect(
            host=address.host,
            port=address.port,
            user=address.user,
            database=address.database,
            password=password,
            ssl=tls,
            timeout=cast("float", None),  # The caller has one. The stubs do not allow None.
            statement_cache_size=0,
            server_settings={"application_name": address.application_name, **parameters},
            loop=cast("asyncio.AbstractEventLoop", WiringLoop(wire)),
        )

    try:
        connection, statements = await attempt(settings), ""
    except asyncpg.ProtocolViolationError:  # PgBouncer: "unsupported startup parameter"
        connection = await attempt({})
        statements = "".join(_set_statement(*setting) for setting in settings.items())
    # This cannot be a startup parameter, because an older server would refuse the connection.
    if connection.get_server_version().major >= FIRST_WITH_TRANSACTION_TIMEOUT:
        statements = f"set transaction_timeout = 0;{statements}"
    try:
        if statements:
            await connection.execute(statements)
    except BaseException:
        connection.terminate()
        raise
    return connection


def _set_statement(name: str, value: str) -> str:
    """Return the SET for a setting. search_path is a list, so it is not quoted."""
    return f"set {name} = {value};" if name == "search_path" else f"set {name} = '{value}';"


def _failed(failure: Failure, began: Instant, ended: Instant) -> Look:
    return Look(failure.outcome, began, ended, failure.words, failure.code)
