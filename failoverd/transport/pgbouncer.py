"""A client for PgBouncer's admin console.

The console supports only the simple query protocol, for which asyncpg returns no rows. So asyncpg
only connects and authenticates, and this module then takes over the connection. Sources: PgBouncer,
"Admin console"; PostgreSQL, "Message Formats".
"""

import asyncio
import struct
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import asyncpg

from failoverd.core.facts.cluster import Outcome
from failoverd.keeper.protocol import ProtocolError, encode, parse_error, parse_row
from failoverd.transport.error_outcomes import sql_outcome
from failoverd.transport.guarded_login import Demand, demanding
from failoverd.transport.postgres import SqlAddress

LONGEST = 1 << 20
"""Maximum size of a message. The longest row of `SHOW DATABASES` is a few hundred bytes."""


@dataclass(frozen=True, slots=True)
class ConsoleAnswer:
    """The result of a command. `error` is the console's error message, or empty on success."""

    error: str = ""
    rows: tuple[Mapping[str, str], ...] = field(default=())


async def connect(address: SqlAddress, timeout_s: float) -> Console:
    """Open a console session. Raises OSError, including TimeoutError, on failure."""
    try:
        password = address.password()
        async with asyncio.timeout(timeout_s):
            with demanding(
                Demand(address.user, password, address.sslmode, address.allows_clear_text)
            ):
                connection = await asyncpg.connect(
                    host=address.host,
                    port=address.port,
                    user=address.user,
                    database=address.database,
                    password=password,
                    ssl=address.tls(),
                    timeout=timeout_s,
                    statement_cache_size=0,
                )
    except TimeoutError:
        raise
    except Exception as error:  # noqa: BLE001  # sql_outcome classifies every error
        failure = sql_outcome(error, connecting=True)
        kind = ConnectionRefusedError if failure.outcome is Outcome.REFUSED else OSError
        raise kind(failure.words) from None
    return Console(connection, timeout_s)


class Console:
    """One session with the admin console."""

    def __init__(self, connection: asyncpg.Connection[Any], timeout_s: float) -> None:
        self._connection = connection
        self._timeout_s = timeout_s
        self._reader = asyncio.StreamReader()
        messages = asyncio.StreamReaderProtocol(self._reader)
        self._transport = connection._transport  # type: ignore[attr-defined]  # noqa: SLF001
        self._transport.set_protocol(messages)
        messages.connection_made(self._transport)

    def close(self) -> None:
        """Close the session. Safe to call more than once."""
        self._connection.terminate()

    async def run(self, command: str, timeout_s: float | None = None) -> ConsoleAnswer:
        """Run a command. Raises OSError. After a TimeoutError, the command is still running."""
        self.send(command)
        return await self.receive(timeout_s)

    def send(self, *commands: str) -> None:
        """Send commands in one write, so that PgBouncer serves no client between them."""
        queries = (encode(b"Q", command.encode() + b"\0") for command in commands)
        self._transport.write(b"".join(queries))

    async def receive(self, timeout_s: float | None = None) -> ConsoleAnswer:
        """Return the result of the next command that was sent. Raises OSError."""
        columns: Sequence[str] = ()
        rows: list[Mapping[str, str]] = []
        error = ""
        async with asyncio.timeout(self._timeout_s if timeout_s is None else timeout_s):
            while True:
                kind, body = await self._message()
                match kind:
                    case b"T":
                        columns = _parse(_columns, body)
                    case b"D":
                        values = _parse(parse_row, body)
                        rows.append(dict(zip(columns, values, strict=False)))
                    case b"E":
                        error = str(parse_error(body))
                    case b"Z":
                        return ConsoleAnswer(error, tuple(rows))
                    case _:
                        pass

    async def _message(self) -> tuple[bytes, bytes]:
        """Read one protocol message and return its type and body."""
        try:
            kind, length = struct.unpack("!ci", await self._reader.readexactly(5))
            if 4 <= length <= LONGEST:
                return kind, await self._reader.readexactly(length - 4)
        except EOFError, OSError:
            pass
        # An invalid length is treated the same way, because the next message cannot be located.
        raise ConnectionResetError("PgBouncer's admin console closed the connection")


def _parse(read: Callable[[bytes], Sequence[str]], body: bytes) -> Sequence[str]:
    try:
        return read(body)
    except ValueError, struct.error, ProtocolError:
        raise OSError("the reply of PgBouncer's admin console could not be parsed") from None


def _columns(body: bytes) -> list[str]:
    names, at = [], 2
    for _ in range(struct.unpack_from("!h", body)[0]):
        end = body.index(b"\0", at)
        names.append(body[at:end].decode())
        at = end + 19
    return names
