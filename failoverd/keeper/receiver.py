"""Follow the server that the daemon names: store its WAL, flush it, and only then acknowledge it.

An acknowledgment releases every commit up to its position, including commits in WAL that the keeper
never received. The keeper therefore starts at or before the position that the standbys have, and
refuses to stream if the server no longer has that WAL (rule 27).

Each connection begins with the store as it is found on disk, so every error has the same remedy:
close everything, report the cause, and start again.
"""

from __future__ import annotations

import contextlib
import errno
import os
import select
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import NoReturn

from failoverd import clock
from failoverd.core.facts.cluster import Lsn
from failoverd.core.facts.keeper import KeeperReport, KeeperState
from failoverd.keeper.authentication import LoginError
from failoverd.keeper.connection import SILENCE_S, ReplicationConnection, ServerIdentity, connect
from failoverd.keeper.control import Order, Source, decode_order, encode_report
from failoverd.keeper.protocol import Keepalive, ProtocolError, ServerError, WalData, status_update
from failoverd.keeper.store import Diverged, Store, StoreError, StoreFull, new_name
from failoverd.keeper.wal_format import MOST_UNFLUSHED_BYTES

REPORT_EVERY_S = 1.0
FIRST_RETRY_S, LONGEST_RETRY_S = 0.02, 0.5
REFUSED_RETRY_S = 2.0
"""The delay after an error that a quick retry would only repeat, and the server would log."""

WAL_REMOVED, CANNOT_CONNECT_NOW, SHUT_DOWN = "58P01", "57P03", "57P01"
LONGEST_DETAIL = 300
MOST_SET_ASIDE_NAMED = 5


class _OrderChanged(Exception):  # noqa: N818 - not an error
    """The daemon has named another server or directory, or none."""


class _NotStreaming(Exception):  # noqa: N818 - named after the state
    def __init__(self, state: KeeperState, detail: str, retry_s: float = 0.0) -> None:
        super().__init__(detail)
        self.state, self.retry_s = state, retry_s


class Keeper:
    """Carries out the orders that arrive on one descriptor, and reports on another."""

    def __init__(self, orders: int, reports: int) -> None:
        self._orders, self._reports = orders, reports
        os.set_blocking(reports, False)
        self._unparsed = b""
        self._order = Order("", 0, "")
        self._store: Store | None = None
        self._report = KeeperReport(KeeperState.CONNECTING)
        self._report_at = 0.0
        self._retry_s = FIRST_RETRY_S

    def run(self) -> NoReturn:
        """Work until the daemon closes its end of the pipe."""
        while True:
            try:
                self._pause(self._work() if self._order.directory else float("inf"))
            except _OrderChanged:
                self._retry_s = FIRST_RETRY_S
                self._report = replace(self._report, state=KeeperState.CONNECTING, detail="")

    def _work(self) -> float:
        """Carry out the current order until that fails, and return the delay before a retry."""
        order = self._order
        try:
            with self._store_errors():
                store = self._store = Store(
                    Path(order.directory), order.max_bytes, Path(order.journal_directory)
                )
            with contextlib.closing(store):
                if order.source is None:
                    self._enter(KeeperState.DETACHED)
                    self._pause(float("inf"))
                else:
                    self._follow(order.source, store)
        except _NotStreaming as stopped:
            self._store = None
            self._enter(stopped.state, str(stopped)[:LONGEST_DETAIL])
            self._retry_s = min(LONGEST_RETRY_S, 2 * self._retry_s)
            return stopped.retry_s or self._retry_s
        finally:
            self._store = None
        return 0.0

    def _follow(self, source: Source, store: Store) -> None:
        self._tend_store(store)
        with self._store_errors():
            if not self._may_skip(store):
                store.require_room()
        name = store.name or new_name()
        try:
            with contextlib.closing(connect(source, name, self._wait)) as connection:
                server = connection.identify()
                _check_server(server, source)
                with self._store_errors():
                    position = self._position_to_stream_from(server, name, store)
                while True:
                    position = self._stream(connection, position, store)
        except Diverged:
            with self._store_errors():
                store.abandon()
        except ServerError as error:
            raise self._after_server_error(error, store) from None
        except (LoginError, ProtocolError) as error:
            raise _NotStreaming(KeeperState.CONNECTING, str(error), REFUSED_RETRY_S) from None
        except OSError as error:
            raise _NotStreaming(KeeperState.CONNECTING, error.strerror or str(error)) from None

    def _after_server_error(self, error: ServerError, store: Store) -> _NotStreaming:
        if error.sqlstate != WAL_REMOVED or store.layout is None:
            is_brief = error.sqlstate in (CANNOT_CONNECT_NOW, SHUT_DOWN)
            return _NotStreaming(
                KeeperState.CONNECTING, str(error), 0 if is_brief else REFUSED_RETRY_S
            )
        if self._order.keep_from is None:
            with self._store_errors():
                store.discard()
            return _NotStreaming(KeeperState.CONNECTING, str(error))
        detail = f"the primary has removed its WAL at {Lsn(store.end)}, which no standby has"
        return _NotStreaming(KeeperState.GAP, detail, REFUSED_RETRY_S)

    def _position_to_stream_from(self, server: ServerIdentity, name: str, store: Store) -> int:
        """Bring the store in line with the server's history. May raise Diverged."""
        keep_from = self._order.keep_from
        needed_from = server.flushed if keep_from is None else min(keep_from, server.flushed)
        if store.layout is None:
            store.begin(name, server.layout, needed_from)
            return store.end
        fork = store.layout.fork_from(server.layout)
        if (store.end > server.flushed) if fork is None else (fork < store.start or not fork):
            raise Diverged
        if not store.name:
            store.rename(name)
        if fork is not None:
            store.follow_timeline(server.layout, fork)
        if self._may_skip(store) and needed_from >= store.end:
            store.skip_to(needed_from)
        store.remove_later_segments()
        return store.verified_from

    def _may_skip(self, store: Store) -> bool:
        """Return whether the standbys are in a later segment than all the stored WAL."""
        keep_from, layout = self._order.keep_from, store.layout
        return (
            keep_from is not None
            and layout is not None
            and layout.segment_of(keep_from) > store.end
        )

    def _stream(self, connection: ReplicationConnection, position: int, store: Store) -> int:
        """Receive one timeline from `position` on, and return where it ended."""
        assert store.layout is not None
        timeline = store.layout.timeline_at(position)
        connection.start_streaming(position, timeline)
        # The server ignores a receiver's old position, so this releases nothing that is unverified.
        connection.send(status_update(position, clock.wall(), wants_reply=True))
        flushed, is_behind = position, False
        heard_at: float = clock.monotonic()
        while True:
            try:
                message = connection.receive(heard_at if is_behind else clock.monotonic() + 1.0)
            except EOFError:
                if store.layout.timeline_at(position) == timeline:
                    raise ProtocolError(f"timeline {timeline} ended early") from None
                return position
            if isinstance(message, WalData):
                self._write(message, position, store)
                position += len(message.data)
                is_behind = position < message.server_end
            is_behind = is_behind and isinstance(message, WalData)
            heard_at = _heard_at(message, heard_at)
            if is_behind and position - flushed < MOST_UNFLUSHED_BYTES // 2:
                continue
            if position > flushed:
                self._flush(store)
                flushed = position
                connection.send(status_update(flushed, clock.wall()))
            elif not isinstance(message, Keepalive) or message.wants_reply:
                connection.send(status_update(flushed, clock.wall(), wants_reply=message is None))
            if self._report.state is not KeeperState.STREAMING and message is not None:
                self._retry_s = FIRST_RETRY_S
                self._enter(KeeperState.STREAMING)

    def _write(self, message: WalData, position: int, store: Store) -> None:
        if message.position != position:
            raise ProtocolError(f"WAL for {Lsn(message.position)} arrived at {Lsn(position)}")
        try:
            store.write(position, message.data, message.server_end)
        except (OSError, StoreError, StoreFull) as error:
            raise self._store_failure(error) from None

    def _flush(self, store: Store) -> None:
        try:
            store.flush()
        except (OSError, StoreError) as error:
            raise self._store_failure(error) from None

    @contextlib.contextmanager
    def _store_errors(self) -> Iterator[None]:
        try:
            yield
        except (OSError, StoreError, StoreFull) as error:
            raise self._store_failure(error) from None

    def _store_failure(self, error: Exception) -> _NotStreaming:
        directory = self._order.directory
        if isinstance(error, StoreFull):
            return _NotStreaming(KeeperState.FULL, str(error))
        if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
            return _NotStreaming(KeeperState.FULL, f"the disk of {directory} is full")
        cause = error.strerror if isinstance(error, OSError) else str(error)
        return _NotStreaming(KeeperState.FAILING, f"cannot use {directory}: {cause}")

    # Talking to the daemon.

    def _pause(self, seconds: float) -> None:
        self._wait(None, 0, clock.monotonic() + seconds)

    def _wait(self, descriptor: int | None, events: int, deadline: float) -> bool:
        """Wait for events on a descriptor, while reading orders and sending reports."""
        poll = select.poll()
        poll.register(self._orders, select.POLLIN)
        if descriptor is not None:
            poll.register(descriptor, events)
        while True:
            now = clock.monotonic()
            if now >= self._report_at:
                self._send_report()
            ready = dict(poll.poll(max(0.0, min(deadline, self._report_at) - now) * 1000))
            if self._orders in ready:
                self._read_orders()
            if descriptor in ready:
                return True
            if clock.monotonic() >= deadline:
                return False

    def _read_orders(self) -> None:
        data = os.read(self._orders, 1 << 16)
        if not data:
            raise SystemExit
        *lines, self._unparsed = (self._unparsed + data).split(b"\n")
        if not lines:
            return
        old, new = self._order, decode_order(lines[-1])
        self._order = new
        if new.source is None or old.source is None or old.directory != new.directory:
            raise _OrderChanged
        if old.source.server != new.source.server:
            raise _OrderChanged

    def _enter(self, state: KeeperState, detail: str = "") -> None:
        is_news = (state, detail) != (self._report.state, self._report.detail)
        self._report = replace(self._report, state=state, detail=detail)
        if is_news or state is KeeperState.DETACHED:
            self._send_report()

    def _send_report(self) -> None:
        self._report_at = clock.monotonic() + REPORT_EVERY_S
        if self._store is not None:
            self._tend_store(self._store)
        # A daemon that is too busy to read must not hold up commits.
        with contextlib.suppress(BlockingIOError, BrokenPipeError):
            os.write(self._reports, encode_report(self._order.number, self._report))

    def _tend_store(self, store: Store) -> None:
        """Verify the files, release the WAL that the standbys have, and measure the rest."""
        order = self._order
        store.max_bytes, store.may_drop_oldest = order.max_bytes, order.keep_from is None
        with self._store_errors():
            store.verify()
            if order.source is not None:
                store.trim(order.keep_from or 0)
            self._report = replace(
                self._report,
                wal=store.wal,
                used_bytes=store.used_bytes(),
                room_bytes=store.room_bytes(),
                flush_s=store.flush_s or self._report.flush_s,
                set_aside=tuple(map(str, store.set_aside()[-MOST_SET_ASIDE_NAMED:])),
                shares_disk=store.shares_disk,
            )


def _check_server(server: ServerIdentity, source: Source) -> None:
    if server.layout.system_identifier != source.system_identifier:
        raise _NotStreaming(
            KeeperState.CONNECTING, "the server belongs to another cluster", REFUSED_RETRY_S
        )
    if server.in_recovery:
        raise _NotStreaming(KeeperState.CONNECTING, "the server is a standby")
    if server.layout.timeline < source.timeline:
        detail = f"the server is on timeline {server.layout.timeline}, not {source.timeline}"
        raise _NotStreaming(KeeperState.CONNECTING, detail, REFUSED_RETRY_S)


def _heard_at(message: WalData | Keepalive | None, before: float) -> float:
    """Return when the server last sent something. Raises TimeoutError if that is too long ago."""
    now = clock.monotonic()
    if message is None and now - before > SILENCE_S:
        raise TimeoutError("the server does not answer")
    return before if message is None else now
