"""The HTTP servers and their limits on connections, request rate, size and time.

Each connection uses a file descriptor, and monitoring fails if they run out. A connection beyond
the limit is therefore closed immediately, and TLS handshakes count toward the limit. Clients of the
Unix socket are not limited.
"""

import asyncio
import contextlib
import os
import socket
import ssl
import struct
from collections import OrderedDict
from collections.abc import Callable
from typing import Any

from aiohttp import web

from failoverd.config.certificates import RenewedContext

LARGEST_BYTES = 64 * 1024
A_SECOND = 200.0
AT_ONCE = 400.0
ANSWERED_WITHIN_S = 10.0
CHECKED_WITHIN_S = 180.0
"""Timeout for a readiness check, which probes every node and queries every fence agent."""

ADDRESSES = 1024
STREAMS = frozenset({"/api/v1/events", "/metrics"})
"""The routes that stream their response, and so are exempt from the request timeout.

Once such a response has begun, it can no longer be replaced by an error.
"""


class Rate:
    """Limits the request rate of each client address with a token bucket.

    The least recently seen addresses are forgotten.
    """

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._buckets: OrderedDict[str, tuple[float, float]] = OrderedDict()

    def allows(self, address: str) -> bool:
        now = self._monotonic()
        tokens, at = self._buckets.pop(address, (AT_ONCE, now))
        tokens = min(AT_ONCE, tokens + (now - at) * A_SECOND)
        allowed = tokens >= 1
        self._buckets[address] = (tokens - 1 if allowed else tokens, now)
        while len(self._buckets) > ADDRESSES:
            self._buckets.popitem(last=False)
        return allowed


def limited(monotonic: Callable[[], float]) -> Any:
    """Return middleware that limits the request rate and the response time."""
    rate = Rate(monotonic)

    @web.middleware
    async def limit(request: web.Request, handler: Any) -> web.StreamResponse:
        if not rate.allows(request.remote or ""):
            raise web.HTTPTooManyRequests(
                reason=f"too many requests: more than {A_SECOND:.0f} requests a second"
            )
        if request.path in STREAMS:
            streamed: web.StreamResponse = await handler(request)
            return streamed
        try:
            is_check = request.path.endswith(("/check", "/diff"))
            async with asyncio.timeout(CHECKED_WITHIN_S if is_check else ANSWERED_WITHIN_S):
                response: web.StreamResponse = await handler(request)
        except TimeoutError:
            raise web.HTTPServiceUnavailable(reason="the request timed out") from None
        return response

    return limit


def peer_of(connection: socket.socket) -> tuple[int, int]:
    """Return the process ID and user ID of a Unix socket's peer. Source: unix(7), SO_PEERCRED."""
    credentials = connection.getsockopt(
        socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("3i")
    )
    process, user, _ = struct.unpack("3i", credentials)
    return process, user


CONNECTIONS = 256
SILENT_S = 30.0
"""How long a client may stay idle between requests, or take to send a request's headers.

It is longer than a typical Prometheus scrape interval.
"""

HANDSHAKE_S = 10.0


class _NewConnection(asyncio.Protocol):
    """Handles a new connection: closes it if there are too many, and otherwise serves it.

    It also starts the TLS handshake, if TLS is used. The limit is enforced here because asyncio
    accepts many connections before it reports the first.
    """

    def __init__(
        self, server: web.Server, tls: RenewedContext | None, handshakes: set[object]
    ) -> None:
        self._server = server
        self._tls = tls
        self._handshakes = handshakes

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        if len(self._server.connections) + len(self._handshakes) >= CONNECTIONS:
            transport.close()
        elif self._tls is None:
            served = self._server()
            transport.set_protocol(served)
            served.connection_made(transport)
        else:
            self._start_tls(transport, self._tls.now())

    def _start_tls(self, transport: asyncio.Transport, tls: ssl.SSLContext) -> None:
        """Run the TLS handshake in our own task, because asyncio does not report failed ones."""
        accepted = transport.get_extra_info("socket")
        with contextlib.suppress(OSError):
            duplicate = socket.socket(fileno=os.dup(accepted.fileno()))
            task = asyncio.get_running_loop().create_task(self._handshake(duplicate, tls))
            self._handshakes.add(task)
            task.add_done_callback(self._handshakes.discard)
        # No data is lost: asyncio only starts reading after `connection_made`.
        transport.abort()

    async def _handshake(self, accepted: socket.socket, tls: ssl.SSLContext) -> None:
        with contextlib.suppress(OSError):
            await asyncio.get_running_loop().connect_accepted_socket(
                self._server, accepted, ssl=tls, ssl_handshake_timeout=HANDSHAKE_S
            )


def runner_of(app: web.Application) -> web.AppRunner:
    """Return an aiohttp runner for the application, set up to close idle connections."""
    return web.AppRunner(app, access_log=None, shutdown_timeout=0.5, keepalive_timeout=SILENT_S)


async def listen(
    runner: web.AppRunner, host: str, port: int, tls: RenewedContext | None = None
) -> asyncio.Server:
    """Start listening. Raises OSError if the port cannot be bound."""
    server = runner.server
    assert server is not None
    handshakes: set[object] = set()

    def accepted() -> asyncio.Protocol:
        return _NewConnection(server, tls, handshakes)

    return await asyncio.get_running_loop().create_server(accepted, host, port)
