"""Gives a keeper of the service its orders: from the daemon, or else from the standing order.

Without the daemon, the keeper never changes its server. It only releases the WAL that the standbys
themselves say they have, so that it does not fill up, and detaches if one of them was promoted. The
relay is a thread of the keeper's process, and talks to the receiver as the daemon talks to a child.
"""

import contextlib
import select
import signal
import socket
import sys
from dataclasses import replace
from pathlib import Path
from threading import Thread

from failoverd import clock
from failoverd.core.facts.keeper import (
    DEFAULT_SEGMENT_BYTES,
    KeeperReport,
    KeeperState,
    advance_keep_from,
)
from failoverd.core.facts.reserved_names import TRIAL_LOGIN_NAME
from failoverd.keeper.authentication import LoginError
from failoverd.keeper.connection import Abandoned, ServerIdentity, connect
from failoverd.keeper.control import Order, Source, decode_order, decode_report, encode_order
from failoverd.keeper.lease import extend_leases
from failoverd.keeper.protocol import ProtocolError, ServerError
from failoverd.keeper.service import kill_keeper
from failoverd.keeper.standing_order import SOCKET, connect_to_keeper, is_feasible, read_order

READ_EVERY_S = 0.5
ASK_EVERY_S, ASK_IDLE_EVERY_S = 1.0, 5.0
"""How often the standbys are asked, with and without WAL to release. Each time costs a login."""
EXIT_WITHIN_S = 0.4
LONGEST_MESSAGE_BYTES = 1 << 16


class Relay:
    def __init__(self, file: Path, receiver: socket.socket) -> None:
        """Prepare to pass orders to `receiver`, a socket that keeps each message separate."""
        self._file, self._receiver = file, receiver
        self._listener = socket.socket(socket.AF_UNIX)
        self._order: Order | None = None
        self._report = KeeperReport(KeeperState.CONNECTING)
        self._abandoned: Abandoned = {}
        self._unattended: Order | None = None
        """The order whose lease is extended. There is none while a daemon is connected."""

    def run(self) -> None:
        """Relay until there is no order that this process can follow, then end the receiver."""
        with self._receiver, self._listener:
            self._take_over()
            Thread(target=extend_leases, args=(lambda: self._unattended,), daemon=True).start()
            while self._follow_file():
                self._unattended = None
                with self._listener.accept()[0] as daemon, contextlib.suppress(ConnectionError):
                    if not self._follow_daemon(daemon):
                        return

    def _take_over(self) -> None:
        """Take the socket, and wait for the previous keeper to release its directory."""
        predecessor, path = connect_to_keeper(self._file), self._file.with_suffix(SOCKET)
        path.unlink(missing_ok=True)
        self._listener.bind(str(path))
        self._listener.listen()
        if predecessor is None:
            self._has_daemon(READ_EVERY_S)  # A daemon ends its own child before it sends an order.
            return
        connection, pid = predecessor
        with connection:
            poll = select.poll()
            poll.register(connection, select.POLLHUP)
            for number in (signal.SIGTERM, signal.SIGKILL):
                kill_keeper(pid, number)
                if poll.poll(EXIT_WITHIN_S * 1000):
                    break
        self._pass_on(read_order(self._file))

    def _has_daemon(self, within_s: float = 0.0) -> bool:
        return bool(select.select([self._listener], [], [], within_s)[0])

    def _pass_on(self, order: Order | None) -> bool:
        """Give the receiver an order. Return False if it is withdrawn or cannot be followed."""
        old = self._order
        if order is None:
            return False
        is_new = old is None or (old.directory, old.source) != (order.directory, order.source)
        if is_new and not is_feasible(order):
            return False
        if order != old:
            self._order = order
            self._receiver.send(encode_order(order))
        return True

    def _follow_daemon(self, daemon: socket.socket) -> bool:
        """Relay orders and reports. Return True when the daemon has disconnected."""
        unparsed = b""
        while True:
            ready = select.select([daemon, self._receiver], [], [])[0]
            if self._receiver in ready:
                daemon.sendall(self._receiver.recv(LONGEST_MESSAGE_BYTES))
            if daemon in ready:
                if not (data := daemon.recv(LONGEST_MESSAGE_BYTES)):
                    return True
                *lines, unparsed = (unparsed + data).split(b"\n")
                if lines and not self._pass_on(decode_order(lines[-1])):
                    return False

    def _follow_file(self) -> bool:
        """Follow the standing order. Return True when a daemon connects."""
        standing = order = None
        asked_at = 0.0
        while not self._has_daemon():
            if (latest := read_order(self._file)) != standing:
                self._unattended = standing = order = latest
            elif order is not None:
                interval_s = ASK_EVERY_S if self._holds_much(order) else ASK_IDLE_EVERY_S
                if clock.monotonic() >= asked_at + interval_s:
                    order, asked_at = self._ask_standbys(order), clock.monotonic()
            if not self._pass_on(order):
                return False
            self._has_daemon(READ_EVERY_S)
        return True

    def _holds_much(self, order: Order) -> bool:
        """Return whether a later `keep_from` would help."""
        while select.select([self._receiver], [], [], 0)[0]:
            self._report = decode_report(self._receiver.recv(LONGEST_MESSAGE_BYTES))[1]
        if order.keep_from is None:
            return False
        wal, much = self._report.wal, min(DEFAULT_SEGMENT_BYTES, order.max_bytes // 8)
        is_stuck = self._report.state in (KeeperState.FULL, KeeperState.GAP)
        return is_stuck or (wal is not None and wal.end.bytes - order.keep_from > much)

    def _ask_standbys(self, order: Order) -> Order:
        """Return the order as the standbys' own answers change it."""
        positions: dict[Source, int] = {}
        followed = 0 if self._report.wal is None else self._report.wal.timeline
        for standby in {standby for group in order.standbys for standby in group}:
            if (server := self._identify(standby)) is None:
                continue
            if server.layout.timeline > max(standby.timeline, followed):
                sys.stderr.write(f"Detaching, because {standby.host} is on a later timeline.\n")
                self._unattended = None
                return replace(order, source=None, standbys=())
            if server.in_recovery and server.layout.timeline == standby.timeline:
                positions[standby] = server.flushed
        if order.keep_from is None:
            return order
        groups = ([positions.get(standby, 0) for standby in group] for group in order.standbys)
        return replace(order, keep_from=advance_keep_from(order.keep_from, groups))

    def _identify(self, standby: Source) -> ServerIdentity | None:
        """Return a standby's history and position, or None unless it answers for this cluster."""
        try:
            connection = connect(standby, TRIAL_LOGIN_NAME, self._wait, self._abandoned)
            with contextlib.closing(connection):
                server = connection.identify()
        except OSError, LoginError, ProtocolError, ServerError:
            return None
        return server if server.layout.system_identifier == standby.system_identifier else None

    def _wait(self, descriptor: int, events: int, deadline: float) -> bool:
        """Wait for a standby, but let no daemon wait for it."""
        poll = select.poll()
        poll.register(descriptor, events)
        poll.register(self._listener, select.POLLIN)
        return descriptor in dict(poll.poll(max(0.0, deadline - clock.monotonic()) * 1000))
