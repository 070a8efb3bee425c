"""A sample application that commits numbered rows and records each acknowledgement.

It is independent of failoverd. It keeps a session to each server and writes to whichever is the
primary, like a driver with two hosts in its connection string.
"""

import asyncio
import itertools
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass

import asyncpg

from failoverd.demo.pair import APPLICATION, TABLE, Pair
from failoverd.demo.postgres import Server

_PACE_S = 0.002
_POLL_INTERVAL_S = 0.01
_BACK_OFF_S = 0.1
"""The delay before reconnecting after a connection error."""

_CONNECT_TIMEOUT_S = 10.0
"""The timeout for the sample application's connections, long enough for a busy machine.

A long timeout is harmless, because a hung connection to one server does not block the other.
"""


@dataclass(frozen=True, slots=True)
class Acknowledgement:
    number: int
    at_s: float
    """The monotonic time of the acknowledgement, in seconds."""
    server: str


@dataclass(frozen=True, slots=True)
class Outage:
    """The gap between the last commit on the failed server and the first on its successor."""

    last_before: Acknowledgement
    first_after: Acknowledgement

    @property
    def milliseconds(self) -> float:
        return (self.first_after.at_s - self.last_before.at_s) * 1000


def outage(acknowledged: Sequence[Acknowledgement], fault_at_s: float) -> Outage | None:
    """Return the outage that a fault caused, or None if no other server has committed yet."""
    before = [commit for commit in acknowledged if commit.at_s <= fault_at_s]
    if not before:
        return None
    failed = before[-1].server
    after = next((a for a in acknowledged if a.at_s > fault_at_s and a.server != failed), None)
    if after is None:
        return None
    last = max(
        (a for a in acknowledged if a.server == failed and a.at_s < after.at_s),
        key=lambda a: a.at_s,
    )
    return Outage(last, after)


class Writer(threading.Thread):
    """A thread that commits rows continuously between `start` and `stop`."""

    def __init__(self, pair: Pair) -> None:
        super().__init__(daemon=True)
        self._pair = pair
        self._numbers = itertools.count(1)
        self._stop_requested = threading.Event()
        self.acknowledged: list[Acknowledgement] = []
        """The acknowledged commits, in order."""

    def stop(self) -> None:
        self._stop_requested.set()
        if self.is_alive():
            self.join()

    def run(self) -> None:
        asyncio.run(self._write())

    async def _write(self) -> None:
        sessions = [asyncio.create_task(self._write_to(server)) for server in self._pair.servers]
        # Poll the event, because a thread blocked on it would keep an interrupted demo from
        # exiting.
        while not self._stop_requested.is_set():  # noqa: ASYNC110
            await asyncio.sleep(_POLL_INTERVAL_S)
        for session in sessions:
            session.cancel()

    async def _write_to(self, server: Server) -> None:
        """Commit to the server whenever it is the primary, and reconnect after errors."""
        while True:
            try:
                session = await asyncpg.connect(
                    host="127.0.0.1", port=server.port, user=APPLICATION, database="postgres",
                    password=self._pair.passwords[APPLICATION], ssl=False,
                    timeout=_CONNECT_TIMEOUT_S,
                )  # fmt: skip
                while await session.fetchval("SELECT pg_is_in_recovery()"):  # noqa: ASYNC110
                    await asyncio.sleep(_POLL_INTERVAL_S)
                while True:
                    number = next(self._numbers)
                    await session.execute(f"INSERT INTO {TABLE} (n) VALUES ({number})")
                    at_s = time.monotonic()
                    self.acknowledged.append(Acknowledgement(number, at_s, server.name))
                    await asyncio.sleep(_PACE_S)
            except OSError, asyncpg.PostgresError, asyncpg.InterfaceError:
                await asyncio.sleep(_BACK_OFF_S)
