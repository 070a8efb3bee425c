"""Follow the server that the daemon names: store its WAL, flush it, and only then acknowledge it.

An acknowledgment releases every commit up to its position, including commits in WAL that the keeper
never received. The keeper therefore starts at or before the position that the standbys have, and
refuses to stream if the server no longer has that WAL (rule 27).

Each connection begins with the store as it is found on disk, so every error has the same remedy:
close everything, report the cause, and start again.
"""

import contextlib
import os
import select
import signal
import ssl
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import NoReturn

from failoverd import clock
from failoverd.core.facts.keeper import KeeperReport, KeeperState
from failoverd.core.facts.values import Lsn
from failoverd.keeper.authentication import LoginError
from failoverd.keeper.connection import (
    CUT_S,
    SENDER_TIMEOUT_S,
    SILENCE_S,
    Abandoned,
    ReplicationConnection,
    ServerIdentity,
    connect,
)
from failoverd.keeper.control import Order, Source, decode_order, encode_report
from failoverd.keeper.directory import StoreError
from failoverd.keeper.protocol import (
    CANNOT_CONNECT_NOW,
    Keepalive,
    ProtocolError,
    ServerError,
    WalData,
    status_update,
)
from failoverd.keeper.store import NO_SPACE, Diverged, Store, StoreFull, new_name
from failoverd.keeper.wal_format import MOST_UNFLUSHED_BYTES

REPORT_EVERY_S = 1.0
FIRST_RETRY_S, LONGEST_RETRY_S = 0.02, 0.5
REFUSED_RETRY_S = 2.0
"""The delay after an error that a quick retry would only repeat, and the server would log."""

BACKLOG_WAIT_S = 0.01
"""How long a flush is put off for WAL that the server has announced."""

PAGES_PER_MESSAGE = 16
"""A WAL sender reads this much at once, and sends none of it if a file is missing.

From a multiple of it, no message spans two segments. Source: MAX_SEND_SIZE in walsender.c.
"""

WAL_REMOVED, SHUT_DOWN, SLOT_EXISTS = "58P01", "57P01", "42710"
LONGEST_DETAIL = 300
MOST_SET_ASIDE_NAMED = 5


class _OrderChanged(Exception):  # noqa: N818 - not an error
    """The daemon has named another server or directory, or none."""


class _Overtaken(Exception):  # noqa: N818 - not an error
    """The standbys have the WAL that is arriving, so a new stream can begin later."""


class _MissingFileError(ServerError):
    """The server lacks a WAL file, and has sent the WAL before `position`."""

    def __init__(self, error: ServerError, position: int) -> None:
        super().__init__(error.sqlstate, str(error))
        self.position = position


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
        self._poll = select.poll()
        self._poll.register(orders, select.POLLIN)
        self._polled: tuple[int, int] | None = None
        self._store: Store | None = None
        self._abandoned: Abandoned = {}
        self._report = KeeperReport(KeeperState.CONNECTING)
        self._report_at: float = clock.monotonic() + REPORT_EVERY_S  # The first order comes sooner.
        self._retry_s = FIRST_RETRY_S
        self._is_terminating = False
        self._was_claim_refused = False

    def run(self) -> NoReturn:
        """Work until the other end of the descriptor for orders is closed."""
        signal.signal(signal.SIGTERM, self._terminate)
        while True:
            try:
                while not self._order.directory:
                    select.select([self._orders], [], [])
                    self._read_orders()
                self._pause(self._work())
            except _OrderChanged:
                self._retry_s = FIRST_RETRY_S
                self._report = replace(self._report, state=KeeperState.CONNECTING, detail="")

    def _terminate(self, *_: object) -> None:
        """Handle SIGTERM by ending the process, but only after a pending flush.

        The next keeper would need up to seconds to verify unflushed records, while commits wait.
        """
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        if self._store is None or self._store.flushed == self._store.end:
            signal.raise_signal(signal.SIGTERM)
        self._is_terminating = True
        signal.alarm(1)  # This ends the process if an error prevents the flush.

    def _work(self) -> float:
        """Carry out the current order until that fails, and return the delay before a retry."""
        order = self._order
        try:
            with self._store_errors():
                store = self._store = Store(
                    Path(order.directory), order.max_bytes, Path(order.journal_directory)
                )
            try:
                if order.source is None:
                    self._enter(KeeperState.DETACHED)
                    self._pause(float("inf"))
                else:
                    self._follow(order.source, store)
            finally:
                # The reports until the next attempt must not list WAL that was dropped.
                self._report = replace(self._report, wal=store.wal)
                store.close()
        except _NotStreaming as stopped:
            self._store = None
            self._enter(stopped.state, str(stopped))
            self._retry_s = min(LONGEST_RETRY_S, 2 * self._retry_s)
            return stopped.retry_s or self._retry_s
        finally:
            self._store = None
        return 0.0

    def _follow(self, source: Source, store: Store) -> None:
        """Stream until that fails. Return if the keeper must log in again at once."""
        self._tend_store(store)
        if _is_current(store, source):
            with self._store_errors():
                store.require_room()
        name = store.name or new_name()
        try:
            connection = connect(source, name, self._wait, self._abandoned)
            with contextlib.closing(connection):
                server = connection.identify()
                _check_server(server, source)
                with self._store_errors():
                    is_aligned = self._align_store(store, server, name)
                if is_aligned:
                    self._stream(connection, server, store)
        except _Overtaken:
            # This repeats throughout a bulk load, and is no change of state. A WAL sender could
            # begin another stream, but a new login also discards the WAL that is on its way.
            return
        except ServerError as error:
            retry_s = 0 if error.sqlstate in (CANNOT_CONNECT_NOW, SHUT_DOWN) else REFUSED_RETRY_S
            raise _NotStreaming(KeeperState.CONNECTING, str(error), retry_s) from None
        except (LoginError, ProtocolError) as error:
            raise _NotStreaming(KeeperState.CONNECTING, str(error), REFUSED_RETRY_S) from None
        except ssl.SSLCertVerificationError as error:
            detail = f"the server's certificate is not trusted: {error.verify_message}"
            raise _NotStreaming(KeeperState.CONNECTING, detail, REFUSED_RETRY_S) from None
        except OSError as error:
            retry_s = FIRST_RETRY_S if isinstance(error, TimeoutError) else 0
            detail = error.strerror or str(error)
            raise _NotStreaming(KeeperState.CONNECTING, detail, retry_s) from None
        self._enter(KeeperState.CONNECTING)

    def _align_store(self, store: Store, server: ServerIdentity, name: str) -> bool:
        """Bring the store in line with the server's history. Return False if that cost the name."""
        old_name, standby_end = store.name, self._standby_end(server.flushed)
        if store.layout is None:
            store.begin(server.layout, standby_end, server.flushed)
        elif fork := store.layout.fork_from(server.layout):
            store.follow_timeline(server.layout, fork)
        elif store.layout != server.layout or store.end > server.flushed:
            store.abandon()
        if store.layout is None or store.name != old_name:
            return False
        if self._is_overtaken(store, server.flushed):
            store.skip_to(store.needed_from(standby_end))
        elif self._order.keep_from is None and store.is_too_small_for(server.flushed):
            store.skip_to(server.flushed)  # Commits would wait for WAL that nobody needs.
        store.resume(name)
        return True

    def _standby_end(self, server_end: int) -> int:
        """Return the position before which the keeper need not hold the server's WAL."""
        keep_from = self._order.keep_from
        return server_end if keep_from is None else min(keep_from, server_end)

    def _is_overtaken(self, store: Store, server_end: int) -> bool:
        """Return whether the standbys need no WAL from the keeper's current segment."""
        keep_from = self._order.keep_from
        if keep_from is None or keep_from <= store.end:
            return False
        return store.ends_before_segment_of(store.needed_from(min(keep_from, server_end)))

    def _exclude_earlier_sender(self, connection: ReplicationConnection, name: str) -> None:
        """Make sure that no WAL sender of an abandoned connection still counts for the keeper.

        PostgreSQL counts WAL senders, not names, so two would satisfy `ANY 2` by themselves. If
        the server has no slot to spare for this sender or had none for the last, the keeper waits
        out the timeout. Source: SyncRepGetCandidateStandbys in src/backend/replication/syncrep.c.
        """
        if not self._order.needs_single_sender:
            return
        detail = "its previous WAL sender may still be running"
        try:
            connection.claim_name(name)
        except ServerError as error:
            if error.sqlstate == SLOT_EXISTS:
                raise _NotStreaming(KeeperState.CONNECTING, detail) from None
            connection.await_ready()
            self._was_claim_refused = True
            self._enter(KeeperState.CONNECTING, f"{detail} ({error})")
            self._pause(SENDER_TIMEOUT_S)
        else:
            if self._was_claim_refused:
                self._enter(KeeperState.CONNECTING, detail)
                self._pause(SENDER_TIMEOUT_S)
            self._was_claim_refused = False

    def _stream(
        self, connection: ReplicationConnection, server: ServerIdentity, store: Store
    ) -> None:
        """Receive one timeline after another. Return after giving up the stored WAL."""
        position, layout = store.repeat_from, server.layout
        self._exclude_earlier_sender(connection, store.name)
        try:
            while True:
                timeline = layout.timeline_at(position)
                if timeline != layout.timeline:
                    position -= position % (PAGES_PER_MESSAGE * layout.block_bytes)
                connection.start_streaming(position, timeline)
                try:
                    position = self._receive(connection, position, server.flushed, store)
                except _MissingFileError as error:
                    # A timeline's last segment is read from the next timeline's file. A further
                    # promotion in that segment renames the file, but its successor has the WAL.
                    position = error.position
                    if layout.timeline_at(position) == timeline:
                        raise
                    connection.await_ready()
                    self._exclude_earlier_sender(connection, store.name)
                if layout.timeline_at(position) == timeline:
                    raise ProtocolError(f"timeline {timeline} ended early")
        except Diverged:
            with self._store_errors():
                store.abandon()
        except ServerError as error:
            if error.sqlstate != WAL_REMOVED:
                raise
            self._pass_removed_wal(store, server.flushed)
            raise _NotStreaming(KeeperState.CONNECTING, str(error)) from None

    def _pass_removed_wal(self, store: Store, server_end: int) -> None:
        """Continue after WAL that the server has removed, unless a standby needs that WAL.

        The name stays, because commits would otherwise wait for the daemon.
        """
        standby_end = self._standby_end(server_end)
        with self._store_errors():
            if store.ends_before_segment_of(standby_end):
                store.skip_to(standby_end)
            elif self._order.keep_from is None:
                store.trim(standby_end)
            else:
                detail = (
                    f"the primary has removed its WAL at {Lsn(store.end)}, which no standby has"
                )
                raise _NotStreaming(KeeperState.GAP, detail, REFUSED_RETRY_S)

    def _receive(
        self, connection: ReplicationConnection, position: int, server_end: int, store: Store
    ) -> int:
        """Store and acknowledge WAL from `position` on, and return where its timeline ended.

        Each round writes all the WAL that has arrived, so that its commits share one flush.
        """
        begin = flushed = position
        heard_at = clock.monotonic()
        is_new = is_silent = wants_reply = True
        while True:
            try:
                while (message := connection.receive()) is not None:
                    if isinstance(message, Keepalive):
                        wants_reply |= message.wants_reply
                    else:
                        position, server_end = self._write(message, position, store)
            except EOFError:
                self._flush(store)
                return position
            except ServerError as error:
                self._flush(store)
                if error.sqlstate == WAL_REMOVED:
                    raise _MissingFileError(error, position) from None
                raise
            if self._is_overtaken(store, server_end):
                self._flush(store)
                raise _Overtaken
            is_batching = (
                position < server_end and 0 < position - flushed < MOST_UNFLUSHED_BYTES // 2
            )
            if is_silent or wants_reply or (position > flushed and not is_batching):
                if position > flushed:
                    self._flush(store)
                flushed, wants_reply, is_batching = position, False, False
                # Until the repeated WAL has matched, the stored WAL may be of another history.
                acknowledged = flushed if flushed >= store.end else 0
                if self._report.wal is None or self._report.wal.start.bytes != store.start:
                    self._send_report()  # It must tell of dropped WAL before commits go on.
                connection.send(status_update(acknowledged, clock.wall(), wants_reply=is_silent))
                if is_new and acknowledged and (position > begin or position >= server_end):
                    self._retry_s, is_new = FIRST_RETRY_S, False
                    self._enter(KeeperState.STREAMING)
            now = clock.monotonic()
            if not is_silent:
                heard_at = now
            is_silent = not connection.read(now + (BACKLOG_WAIT_S if is_batching else 1.0))
            if is_silent:
                _check_silence(connection, clock.monotonic() - heard_at)

    def _write(self, message: WalData, expected: int, store: Store) -> tuple[int, int]:
        """Write a message's WAL, and return where it ends and where the server's WAL ends."""
        position, server_end, data = message
        if position != expected:
            raise ProtocolError(f"WAL for {Lsn(position)} arrived at {Lsn(expected)}")
        try:
            store.write(position, data, server_end)
        except (OSError, StoreError) as error:
            raise self._store_failure(error) from None
        return position + len(data), server_end

    def _flush(self, store: Store) -> None:
        try:
            store.flush()
        except (OSError, StoreError) as error:
            raise self._store_failure(error) from None
        if self._is_terminating:
            signal.raise_signal(signal.SIGTERM)

    @contextlib.contextmanager
    def _store_errors(self) -> Iterator[None]:
        try:
            yield
        except (OSError, StoreError) as error:
            raise self._store_failure(error) from None

    def _store_failure(self, error: Exception) -> _NotStreaming:
        directory = self._order.directory
        if isinstance(error, StoreFull):
            return _NotStreaming(KeeperState.FULL, str(error))
        if isinstance(error, OSError) and error.errno in NO_SPACE:
            return _NotStreaming(KeeperState.FULL, f"the disk of {directory} is full")
        cause = error.strerror if isinstance(error, OSError) else str(error)
        return _NotStreaming(KeeperState.FAILING, f"cannot use {directory}: {cause}")

    # Talking to the daemon.

    def _pause(self, seconds: float) -> None:
        self._wait(None, 0, clock.monotonic() + seconds)

    def _wait(self, descriptor: int | None, events: int, deadline: float) -> bool:
        """Wait for events on a descriptor, while reading orders and sending reports."""
        wanted = None if descriptor is None else (descriptor, events)
        if wanted != self._polled:
            if self._polled is not None:
                self._poll.unregister(self._polled[0])
            if wanted is not None:
                self._poll.register(*wanted)
            self._polled = wanted
        while True:
            now = clock.monotonic()
            if now >= self._report_at:
                self._send_report()
            until = min(deadline, self._report_at)
            occurred = self._poll.poll((until - now) * 1000 if until > now else 0)
            if len(occurred) == 1 and occurred[0][0] == descriptor:
                return True
            ready = dict(occurred)
            if self._orders in ready:
                self._read_orders()
            if descriptor in ready:
                return True
            if clock.monotonic() >= deadline:
                return False

    def _read_orders(self) -> None:
        try:
            data = os.read(self._orders, 1 << 16)
        except ConnectionError:
            data = b""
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
        if new.needs_single_sender and not old.needs_single_sender:
            raise _OrderChanged
        if (old.keep_from is None) != (new.keep_from is None):
            if self._store is None:
                raise _OrderChanged  # This ends the delay before a retry.
            self._send_report()  # This applies the order to the store.
        elif new.number > old.number + 1:
            self._report_at = 0.0  # A daemon that has just connected waits for its first report.

    def _enter(self, state: KeeperState, detail: str = "") -> None:
        detail = "".join(c if c.isprintable() else " " for c in detail[:LONGEST_DETAIL])
        is_news = (state, detail) != (self._report.state, self._report.detail)
        self._report = replace(self._report, state=state, detail=detail)
        if is_news or state is KeeperState.DETACHED:
            self._send_report()

    def _send_report(self) -> None:
        self._report_at = clock.monotonic() + REPORT_EVERY_S
        if self._store is not None:
            self._tend_store(self._store)
        # A daemon that is too busy to read must not hold up commits.
        with contextlib.suppress(BlockingIOError, ConnectionError):
            os.write(self._reports, encode_report(self._order.number, self._report))

    def _tend_store(self, store: Store) -> None:
        """Verify the files, release the WAL that the standbys have, and measure the rest."""
        order = self._order
        store.max_bytes = order.max_bytes
        store.may_drop_oldest = order.source is not None and order.keep_from is None
        with self._store_errors():
            store.verify()
            if order.source is not None and _is_current(store, order.source):
                store.release(order.keep_from or 0)
            self._report = replace(
                self._report,
                wal=store.wal,
                used_bytes=store.directory.used_bytes(),
                room_bytes=store.room_bytes(),
                flush_s=store.flush_s or self._report.flush_s,
                set_aside=tuple(map(str, store.directory.set_aside[-MOST_SET_ASIDE_NAMED:])),
                shares_disk=store.directory.shares_disk,
                is_at_max_size=self._report.state is KeeperState.FULL and store.is_at_max_size(),
            )


def _check_silence(connection: ReplicationConnection, silent_s: float) -> None:
    if silent_s > (CUT_S if connection.has_unacknowledged_data() else SILENCE_S):
        raise TimeoutError("the server does not answer")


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


def _is_current(store: Store, source: Source) -> bool:
    """Return whether `keep_from` refers to the stored history, and not to one that has left it."""
    layout = store.layout
    return (
        layout is not None
        and layout.system_identifier == source.system_identifier
        and layout.timeline >= source.timeline
    )
