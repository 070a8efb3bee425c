"""Connects to PostgreSQL as an application does, possibly through a proxy or a pooler.

Unlike failoverd's own sessions, this one changes no session settings: a pooler would pass them on
to the next client of the same server connection. Everything runs in one read-only transaction.
"""

import asyncio
import ssl
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, cast

import asyncpg

from failoverd import clock
from failoverd.config.files import SecretMissing
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.encryption import CHANNEL_BINDING
from failoverd.transport.budget import Purpose, budget_of
from failoverd.transport.error_outcomes import sql_outcome
from failoverd.transport.guarded_login import Demand, demanding
from failoverd.transport.postgres import login_turn
from failoverd.transport.wire import Wire, WiringLoop

APPLICATION_NAME = "failoverd end-to-end check"

IDENTITY = """
select pg_catalog.pg_is_in_recovery() as in_recovery,
       (extract(epoch from pg_catalog.pg_postmaster_start_time()) * 1000000)::int8 as started_us
"""
"""A query that identifies the server, and that any role may run.

The postmaster's start time, in microseconds, distinguishes one server from another.
"""


@dataclass(frozen=True, slots=True)
class ClientLogin:
    """The credentials of a client. The password is read on each connect and never shown."""

    user: str
    database: str
    password: Callable[[], str | None] = field(repr=False)
    certificate_name: str
    """The host name that the server's certificate must have under sslmode `verify-full`.

    It applies whichever address the client connects to.
    """
    sslmode: str = "prefer"
    sslrootcert: Path | None = None
    sslcert: Path | None = None
    sslkey: Path | None = None
    options: str = ""
    allows_clear_text: bool = True


@dataclass(frozen=True, slots=True)
class Visit:
    """The result of logging in and running a query."""

    outcome: Outcome
    error: str = ""
    started_us: int | None = None
    """The start time of the server that answered, even if the query then failed."""
    in_recovery: bool = False
    code: str = ""

    @property
    def ok(self) -> bool:
        return self.outcome is Outcome.OK


class _NamedContext(ssl.SSLContext):
    """A TLS context that verifies a fixed host name, as libpq does when `hostaddr` is set."""

    certificate_name: str

    def wrap_bio(self, *args: Any, **kwargs: Any) -> ssl.SSLObject:
        return super().wrap_bio(*args, **{**kwargs, "server_hostname": self.certificate_name})


def _tls(login: ClientLogin) -> Any:
    """Return the value for asyncpg's `ssl` argument. Raises OSError if a file is invalid."""
    mode = "verify-ca" if login.sslmode == "require" and login.sslrootcert else login.sslmode
    verifies = mode in ("verify-ca", "verify-full")
    if mode == "disable" or not (verifies or login.sslcert or mode == CHANNEL_BINDING):
        return mode
    context = _NamedContext(ssl.PROTOCOL_TLS_CLIENT)
    context.certificate_name, context.check_hostname = login.certificate_name, mode == "verify-full"
    if not verifies:
        context.verify_mode = ssl.CERT_NONE
    elif login.sslrootcert is None:
        context.load_default_certs()
    else:
        context.load_verify_locations(login.sslrootcert)
    if login.sslcert is not None:
        context.load_cert_chain(login.sslcert, login.sslkey, password=lambda: "")
    return context


async def visit(
    endpoint: tuple[str, int],
    login: ClientLogin,
    timeout_s: float,
    query: str = "",
    *,
    primary: str = "",
) -> Visit:
    """Log in at a host and port, identify the server, and run `query` if there is one.

    `primary` is where the endpoint should lead. What an earlier one still holds is no obstacle.
    """
    try:
        password, tls = login.password(), await asyncio.to_thread(_tls, login)
    except SecretMissing as error:
        return Visit(Outcome.OUR_FAULT, str(error))
    except OSError as error:
        return Visit(
            Outcome.OUR_FAULT, f"the connection's TLS files cannot be loaded: {error.args[-1]}"
        )
    options = {"options": login.options} if login.options else {}
    demand = Demand(login.user, password, login.sslmode, login.allows_clear_text)
    connection, started_us, in_recovery = None, None, False
    # A lock in the application's database must not hold back the probes of the server.
    budget, wire = budget_of(*endpoint, login.database, primary), Wire()
    try:
        async with asyncio.timeout(timeout_s):
            async with login_turn(budget, Purpose.CHECK, wire, clock.monotonic):
                with demanding(demand):
                    connection = await asyncpg.connect(
                        host=endpoint[0],
                        port=endpoint[1],
                        user=login.user,
                        database=login.database,
                        password=password,
                        ssl=tls,
                        statement_cache_size=0,
                        server_settings={"application_name": APPLICATION_NAME, **options},
                        loop=cast("asyncio.AbstractEventLoop", WiringLoop(wire)),
                    )
            # A standby rejects the serializable level, which may be the role's default.
            await connection.execute(
                "begin isolation level read committed read only;"
                f" set local statement_timeout = {int(timeout_s * 1000)}"
            )
            ((in_recovery, started_us),) = await connection.fetch(IDENTITY)
            if query:
                # executemany() discards the rows and, unlike execute(), refuses a second statement.
                await connection.executemany(query, [()])
            await connection.execute("rollback")
            await connection.close()
    except Exception as error:  # noqa: BLE001  # sql_outcome classifies every error
        failure = sql_outcome(error, connecting=connection is None)
        return Visit(failure.outcome, failure.words, started_us, in_recovery, failure.code)
    finally:
        if connection is not None:
            connection.terminate()
    return Visit(Outcome.OK, "", started_us, in_recovery)


async def accepts_connections(endpoint: tuple[str, int], timeout_s: float) -> bool:
    """Return whether a TCP connection to a host and port can be opened. Nothing is sent."""
    try:
        async with asyncio.timeout(timeout_s):
            _, writer = await asyncio.open_connection(*endpoint)
    except OSError, UnicodeError:
        return False
    writer.transport.abort()
    return True
