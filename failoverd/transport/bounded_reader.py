"""Read the output of an SSH session with bounded memory, however slowly it is consumed.

asyncssh 2.24 reopens a session's whole receive window whenever it passes on a packet, even if most
of the previous window is still in its queue. A caller that reads small blocks more slowly than the
host sends them therefore never slows the host down, and the queue grows without limit. Source:
asyncssh/channel.py (_accept_data, _deliver_data).

This module always empties that queue. The host can then send only about two more windows (4 MB)
until the caller has consumed everything.
"""

import asyncio
import sys
from collections.abc import Awaitable, Callable


class BoundedReader:
    """Reads a session's output. It fetches more only when its buffer cannot satisfy a read."""

    def __init__(self, read: Callable[[int], Awaitable[bytes]], line_limit: int) -> None:
        """Wrap the function `read`, which returns up to that many bytes, or none at the end."""
        self._read, self._line_limit = read, line_limit
        self._buffer = bytearray()

    async def readexactly(self, n: int, /) -> bytes:
        """Return `n` bytes. Raises IncompleteReadError with the rest if the output ends first."""
        while len(self._buffer) < n:
            if not await self._fetch():
                raise asyncio.IncompleteReadError(self._take(n), n)
        return self._take(n)

    async def readline(self) -> bytes:
        """Return the next line. A line that exceeds the limit may be returned in parts."""
        searched = 0
        while (newline := self._buffer.find(b"\n", searched)) < 0:
            searched = len(self._buffer)
            if searched > self._line_limit or not await self._fetch():
                return self._take(searched)
        return self._take(newline + 1)

    async def _fetch(self) -> bool:
        """Wait for output and buffer all that has arrived. Return False at the end."""
        arrived = await self._read(sys.maxsize)
        self._buffer += arrived
        return bool(arrived)

    def _take(self, count: int) -> bytes:
        with memoryview(self._buffer) as view:
            taken = bytes(view[:count])
        del self._buffer[:count]
        return taken
