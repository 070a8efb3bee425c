"""The lab's only client. It commits single rows, and logs each acknowledged commit.

It reads its settings as one JSON line on standard input and runs until standard input is closed.
The further lines `pause` and `resume` stop and continue the writes, while the sessions stay open.
After each acknowledgement, and never before, it prints `id time node timeline sent`, with Unix
times. An id whose outcome is unknown is not reused. It runs as a separate program and imports
nothing from the tests or the product.
"""

import asyncio
import functools
import itertools
import json
import math
import os
import sys
import time
import traceback
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

import asyncpg

FAILURES = (asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError, OSError)
WRITABLE_TIMELINE = """
select case when not pg_is_in_recovery() and current_setting('transaction_read_only') = 'off'
            then ('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::int end
"""


@dataclass(frozen=True)
class Settings:
    nodes: dict[str, str]
    """The address of each server or proxy, by the name to log for it."""
    login: dict[str, Any]
    first_id: int
    writers: int = 1
    rate: float | None = None
    """The total commits per second of all writers on one primary, or None for no limit."""
    on_every_node: bool = False
    """Whether each node has a writer of its own, so that two primaries both get writes.

    Otherwise a writer stays with one node until that fails, like an ordinary application.
    """
    session_settings: dict[str, str] | None = None
    connect_timeout_s: float = 0.5
    write_timeout_s: float = 1.0
    reconnect_pause_s: float = 0.02
    session_lifetime_s: float | None = None
    """After how long a session is replaced, as a pool does, or None to keep it until it fails."""
    statements: Sequence[str] = ()
    """What each write runs instead of the insert, with `{id}` for its id."""

    @property
    def interval_s(self) -> float:
        return self.writers / self.rate if self.rate else 0.0


@dataclass
class Session:
    node: str
    timeline: int
    connection: asyncpg.Connection
    opened_at: float = field(default_factory=time.monotonic)


def log(*words: object) -> None:
    os.write(sys.stdout.fileno(), (" ".join(map(str, words)) + "\n").encode())


async def open_session(settings: Settings, node: str) -> Session | None:
    """Return a session on `node`, or None if it does not accept writes.

    A node's own writer stays connected to a standby, and waits for its promotion.
    """
    connection = timeline = None
    try:
        async with asyncio.timeout(settings.connect_timeout_s):
            connection = await asyncpg.connect(
                host=settings.nodes[node], ssl="disable", **settings.login,
                server_settings=settings.session_settings,
            )  # fmt: skip
            timeline = await connection.fetchval(WRITABLE_TIMELINE)
        while timeline is None and settings.on_every_node:
            await asyncio.sleep(settings.interval_s)
            async with asyncio.timeout(settings.write_timeout_s):
                timeline = await connection.fetchval(WRITABLE_TIMELINE)
    except FAILURES:
        return None
    finally:
        if connection is not None and timeline is None:
            connection.terminate()
    return None if timeline is None else Session(node, timeline, connection)


async def find_writable(settings: Settings) -> Session | None:
    """Return a session on a writable server.

    Try all at once, so that a hung one causes no delay.
    """
    tries = [asyncio.create_task(open_session(settings, node)) for node in settings.nodes]
    chosen: Session | None = None
    for attempt in asyncio.as_completed(tries):
        if (chosen := await attempt) is not None:
            break
    for task in tries:
        task.cancel()
    for result in await asyncio.gather(*tries, return_exceptions=True):
        if isinstance(result, Session) and result is not chosen:
            result.connection.terminate()
    return chosen


async def write(settings: Settings, session: Session, number: int) -> None:
    if not settings.statements:
        await session.connection.execute("insert into ledger values ($1)", number)
    for statement in settings.statements:
        await session.connection.execute(statement.format(id=number))


async def write_for_ever(
    settings: Settings,
    ids: Iterator[int],
    connect: Callable[[], Awaitable[Session | None]],
    may_write: asyncio.Event,
) -> None:
    # An ordinary application keeps durable records, and catches up after an outage. The writers
    # on every node only observe, so they add neither disk load nor bursts.
    is_ordinary = not settings.on_every_node
    backlog_s = 1.0 if is_ordinary else 0.0
    session: Session | None = None
    due = time.monotonic()
    while True:
        session = session or await connect()
        if session is None:
            await asyncio.sleep(settings.reconnect_pause_s)
            continue
        await may_write.wait()
        number, sent_at = next(ids), time.time()
        try:
            async with asyncio.timeout(settings.write_timeout_s):
                await write(settings, session, number)
        except FAILURES:
            session.connection.terminate()
            session = None
            if not is_ordinary:
                await asyncio.sleep(settings.reconnect_pause_s)
            continue
        log(number, time.time(), session.node, session.timeline, sent_at)
        if is_ordinary:
            os.fdatasync(sys.stdout.fileno())
        if time.monotonic() - session.opened_at > (settings.session_lifetime_s or math.inf):
            session.connection.terminate()
            session = None
        due = max(due + settings.interval_s, time.monotonic() - backlog_s)
        await asyncio.sleep(due - time.monotonic())


async def follow_input(may_write: asyncio.Event) -> None:
    """Pause and resume the writers as told, until standard input is closed."""
    may_write.set()
    while line := await asyncio.to_thread(sys.stdin.readline):
        {"pause": may_write.clear, "resume": may_write.set}[line.strip()]()


async def main() -> None:
    settings = Settings(**json.loads(sys.stdin.readline()))
    ids = itertools.count(settings.first_id)
    if settings.on_every_node:
        connectors = [functools.partial(open_session, settings, node) for node in settings.nodes]
    else:
        connectors = [functools.partial(find_writable, settings)]
    may_write = asyncio.Event()
    writers = [
        asyncio.create_task(write_for_ever(settings, ids, connect, may_write))
        for connect in connectors * settings.writers
    ]
    ended = asyncio.create_task(follow_input(may_write))
    finished, _ = await asyncio.wait([ended, *writers], return_when=asyncio.FIRST_COMPLETED)
    for writer in finished - {ended}:
        traceback.print_exception(writer.exception())
    # An orderly exit after a crash would wait for the thread that reads standard input.
    os._exit(0 if finished == {ended} else 1)


if __name__ == "__main__":
    asyncio.run(main())
