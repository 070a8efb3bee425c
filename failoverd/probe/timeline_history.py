"""Reads a primary's timeline history on its host, once for each start and promotion."""

import asyncio
from collections.abc import Mapping

from failoverd.core.facts.cluster import ServerFacts
from failoverd.core.facts.values import TimelineHistory
from failoverd.transport.budget import Lane
from failoverd.transport.host import LATE_S, Host
from failoverd.transport.host_facts import timeline_history

READ_S = 5.0
FIRST_RETRY_S, LONGEST_RETRY_S = 1.0, 60.0


class HistoryProbe:
    """Reads in the background, so that a slow host delays no poll."""

    def __init__(self, host: Host, arguments: Mapping[str, str]) -> None:
        self._host, self._arguments = host, arguments
        self._run: tuple[object, ...] = ()
        self._reading: asyncio.Task[TimelineHistory] | None = None

    async def history_of(self, server: ServerFacts | None, wait_s: float) -> TimelineHistory | None:
        """Return a primary's history if it is known. A new reading is awaited for `wait_s`."""
        if server is None or server.in_recovery or server.timeline == 1:
            await self.close()
            return None if server is None or server.in_recovery else ()
        run = (server.system_identifier, server.postmaster_started, server.timeline)
        if self._reading is None or run != self._run:
            await self.close()
            self._run, self._reading = run, asyncio.create_task(self._read(server))
            await asyncio.wait({self._reading}, timeout=wait_s)
        return self._reading.result() if self._reading.done() else None

    async def _read(self, server: ServerFacts) -> TimelineHistory:
        wanted = {"system_identifier": server.system_identifier, "timeline": str(server.timeline)}
        retry_s = FIRST_RETRY_S
        while True:
            arguments = {**self._arguments, **wanted}
            answer = await self._host.call_in_turn(
                "history", arguments, timeout_s=READ_S, lane=Lane.HISTORY, patience_s=LATE_S
            )
            if (history := timeline_history(answer)) is not None:
                return history
            await asyncio.sleep(retry_s)
            retry_s = min(2 * retry_s, LONGEST_RETRY_S)

    async def close(self) -> None:
        """Cancel a reading that has not finished."""
        if (reading := self._reading) is not None and not reading.done():
            self._reading = None
            reading.cancel()
            await asyncio.wait({reading})
