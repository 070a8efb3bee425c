"""Serves `/api/v1/events`: recent events as JSON, or a live stream of server-sent events."""

import asyncio
import contextlib
import json
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from aiohttp import web

from failoverd.clock import iso_time
from failoverd.core.facts.values import Epoch, WallTime
from failoverd.core.reporting.journal_entry import JournalEntry
from failoverd.observability.log import entry_fields
from failoverd.text import on_one_line

REMEMBERED = 200
LISTENERS = 64
BEHIND = 256
"""The number of undelivered events at which a client of the event stream is disconnected.

The client can reconnect and resume from its last event ID.
"""


@dataclass(frozen=True, slots=True)
class LiveEvent:
    """An event with its sequence number, which keeps growing across restarts."""

    number: int
    document: dict[str, Any]


class EventStream:
    """Holds recent events and a queue per listener. Use it from one event loop only."""

    def __init__(self, started: WallTime) -> None:
        self._next = int(started * 1000)
        self._ring: deque[LiveEvent] = deque(maxlen=REMEMBERED)
        self._listeners: set[asyncio.Queue[LiveEvent | None]] = set()

    def stepped(
        self, cluster: str, entry: JournalEntry, incident: Epoch | None, at: WallTime
    ) -> None:
        """Publish an event for a step of the state machine that was written to the journal."""
        fields = {"at": iso_time(at), "sentence": on_one_line(entry.sentence)}
        self.publish({**entry_fields(cluster, entry, incident), **fields})

    def publish(self, document: dict[str, Any]) -> None:
        """Send an event to all listeners, without blocking."""
        event = LiveEvent(self._next, document)
        self._next += 1
        self._ring.append(event)
        for queue in tuple(self._listeners):
            if queue.full():
                self._disconnect(queue)
            else:
                queue.put_nowait(event)

    def recent(self, after: int = 0) -> list[LiveEvent]:
        """Return the recent events whose sequence number is greater than `after`, oldest first."""
        return [event for event in self._ring if event.number > after]

    @contextlib.contextmanager
    def listening(self) -> Iterator[asyncio.Queue[LiveEvent | None]]:
        """Register a listener, and yield the queue on which it receives new events.

        None in the queue marks the end of the stream. Raises HTTPServiceUnavailable if there are
        too many listeners.
        """
        if len(self._listeners) >= LISTENERS:
            raise web.HTTPServiceUnavailable(reason="too many listeners")
        queue: asyncio.Queue[LiveEvent | None] = asyncio.Queue(BEHIND)
        self._listeners.add(queue)
        try:
            yield queue
        finally:
            self._listeners.discard(queue)

    def close(self) -> None:
        """End the stream of every listener."""
        for queue in tuple(self._listeners):
            self._disconnect(queue)

    def _disconnect(self, queue: asyncio.Queue[LiveEvent | None]) -> None:
        self._listeners.discard(queue)
        while not queue.empty():
            queue.get_nowait()
        queue.put_nowait(None)


LIVE = web.AppKey("live", EventStream)
HEARTBEAT_S = 15.0
RETRY_MS = 1000
LONGEST_NUMBER = 20


async def event_stream_response(request: web.Request) -> web.StreamResponse:
    """Serve the events. A client that sends Last-Event-ID first gets those it missed."""
    live = request.app[LIVE]
    if "application/json" in request.headers.get("Accept", ""):
        events = [{"id": event.number, **event.document} for event in live.recent()]
        return web.json_response({"events": events})
    response = web.StreamResponse(
        headers={"Content-Type": "text/event-stream", "Cache-Control": "no-store"}
    )
    last = request.headers.get("Last-Event-ID", "")
    last_id = int(last) if last.isdecimal() and len(last) < LONGEST_NUMBER else 0
    # Nothing is awaited between reading these and registering, so no event is sent twice.
    missed_events = live.recent(last_id) if last_id else []
    with contextlib.suppress(ConnectionError), live.listening() as queue:
        await response.prepare(request)
        await response.write(f"retry: {RETRY_MS}\n\n".encode())
        for missed in missed_events:
            await response.write(_as_event(missed))
        while True:
            try:
                async with asyncio.timeout(HEARTBEAT_S):
                    event = await queue.get()
            except TimeoutError:
                await response.write(b": well\n\n")
                continue
            if event is None:
                break
            await response.write(_as_event(event))
    return response


def _as_event(event: LiveEvent) -> bytes:
    return f"id: {event.number}\nevent: step\ndata: {json.dumps(event.document)}\n\n".encode()
