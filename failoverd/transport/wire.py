"""Tell from a TCP connection whether a silent server has got a request, and when it lets go of it.

The kernel of an overloaded host still acknowledges packets, and that of a lost host does not.
Source: tcp(7).
"""

import asyncio
import contextlib
import socket
import struct
from collections.abc import Callable
from typing import Any

LOST_AFTER_S = 3
"""How long a host may acknowledge nothing while an overdue answer is awaited."""

_TCP_ESTABLISHED = 1
_watchers: set[asyncio.Task[None]] = set()


class Wire:
    """The socket below a connection. It may be missing or closed at any time."""

    def __init__(self, transport: Any = None) -> None:
        self._transport = transport
        self._is_watched = False

    def attach(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport

    def close(self) -> None:
        if self._transport is not None:
            self._transport.close()

    @property
    def _socket(self) -> Any:
        return None if self._transport is None else self._transport.get_extra_info("socket")

    @property
    def is_delivered(self) -> bool:
        """Whether the connection is open, and nothing is having to be retransmitted."""
        if (tcp := self._socket) is None:
            return False
        try:
            state, _, retransmissions = tcp.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 3)
        except OSError:
            return False
        return bool(state == _TCP_ESTABLISHED and not retransmissions)

    @property
    def is_acknowledged(self) -> bool:
        """Whether nothing is on its way either. That shows a lost host sooner."""
        if not self.is_delivered:
            return False
        tcp_info = self._socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 28)
        return not any(tcp_info[24:])  # tcpi_unacked

    def watch_closely(self) -> None:
        """Make the connection fail within LOST_AFTER_S if the other host is lost."""
        self._is_watched = True
        if (tcp := self._socket) is not None:
            with contextlib.suppress(OSError):
                tcp.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
                tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 1)
                tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)
                tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, LOST_AFTER_S * 1000)

    def relax(self) -> None:
        """Undo `watch_closely`, so that the connection survives a brief outage again."""
        if self._is_watched and (tcp := self._socket) is not None:
            with contextlib.suppress(OSError):
                tcp.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 0)
                tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 0)
        self._is_watched = False

    def abandon(self, on_end: Callable[[bool], None]) -> bool:
        """Send nothing more, and return whether the server may still be working on the connection.

        If so, `on_end` is called once it has closed it or is lost, with whether it had answered.
        Otherwise, closing the connection will discard the request instead of delivering it late.
        """
        if (tcp := self._socket) is None:
            return False
        try:
            if not self.is_delivered:
                tcp.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                return False
            self.watch_closely()
            kept: socket.socket = tcp.dup()
        except OSError:
            return False
        self._transport = None
        watcher = asyncio.create_task(_await_close(kept, on_end))
        _watchers.add(watcher)
        watcher.add_done_callback(_watchers.discard)
        watcher.add_done_callback(lambda _: kept.close())
        return True


async def _await_close(kept: socket.socket, on_end: Callable[[bool], None]) -> None:
    has_answered = False
    try:
        with contextlib.suppress(OSError):
            kept.shutdown(socket.SHUT_WR)
            while await asyncio.get_running_loop().sock_recv(kept, 4096):
                has_answered = True
    finally:
        on_end(has_answered)


class WiringLoop:
    """Stands in for the event loop in `asyncpg.connect`, which does not reveal its socket."""

    def __init__(self, wire: Wire) -> None:
        self._loop, self._wire = asyncio.get_running_loop(), wire

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loop, name)

    async def create_connection(self, *arguments: Any, **options: Any) -> Any:
        transport, protocol = await self._loop.create_connection(*arguments, **options)
        self._wire.attach(transport)
        return transport, protocol
