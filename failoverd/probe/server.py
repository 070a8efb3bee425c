"""Probe a server by SQL, using a persistent session and a new connection concurrently.

One statement returns the status in one row, on any version. The timeline is taken from the
name of the current WAL file, because the control file is out of date for seconds after a promotion.
Source: PostgreSQL documentation, "System Administration Functions", "The Cumulative Statistics
System".
"""

import asyncio
import functools
import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from failoverd.core.facts.cluster import (
    LOCK_NOT_AVAILABLE,
    NOT_TRIED,
    UNANSWERED,
    LockWait,
    Look,
    Outcome,
    Receiver,
    Sender,
    ServerFacts,
    Slot,
    SlotSettings,
    SyncBypass,
)
from failoverd.core.facts.reserved_names import MARKER_SLOT, TRIAL_LOGIN_NAME
from failoverd.core.facts.sync_guarantee import SYNCHRONOUS
from failoverd.core.facts.values import Instant, Lsn, SystemIdentifier, Timeline
from failoverd.fast_replace import replace
from failoverd.host_program.status_query import STATUS, STATUS_IN_MEMORY
from failoverd.probe.activity import ActivityProbe
from failoverd.probe.catalogs import CatalogProbe, find_lock_wait
from failoverd.probe.commit_wait import sees_commit_wait
from failoverd.probe.last_login import LastLogin
from failoverd.probe.other_daemons import ACTING_DAEMON
from failoverd.probe.subscriptions import parse_subscriptions
from failoverd.transport.budget import MOST_UNANSWERED, Purpose
from failoverd.transport.error_outcomes import CANNOT_CONNECT_NOW
from failoverd.transport.pace import Level
from failoverd.transport.postgres import Monotonic, SqlAddress, SqlSession, connect
from failoverd.transport.write_check import WriteCheck

FIRST_LOOK = f"""
select string_agg(collname || ' ' || pg_collation_actual_version(oid), ', ' order by collname)
       as versions,
       ({ACTING_DAEMON}) as other_daemon
  from pg_collation where collname in ('en_US.utf8', 'en-x-icu')
"""  # noqa: S608 - only a constant is inserted
"""A query for a new session: two collation versions, and the address of another acting daemon.

Each collation stands in for its whole library, whose version is fixed while a server runs. Source:
PostgreSQL documentation, "ALTER COLLATION", Notes.
"""

SETTINGS = r"""
select string_agg(name, ' ' order by name) filter (where pending_restart) as names,
       bool_or(name in ('wal_level', 'effective_wal_level') and setting = 'logical')
         as is_logical,
       count(*) filter (where name in ('sync_replication_slots', 'hot_standby_feedback')
                          and setting = 'on') = 2 as synchronizes,
       not bool_or(name = 'primary_conninfo'
                   and setting !~ '(^|[\s?&])dbname\s*=|^postgres(ql)?://[^/?]*/[^?]')
         as has_dbname,
       current_setting('synchronized_standby_slots', true) as awaited,
       pg_size_bytes(current_setting('max_wal_size')) as max_wal_bytes,
       pg_size_bytes(current_setting('wal_keep_size')) as wal_keep_bytes
  from pg_show_all_settings()
"""
"""A query for the changed settings that need a restart, and for those that logical slots need.

Scanning pg_settings is slow, so it runs only when the status shows that a setting may have changed.
"""


def server_facts(row: Mapping[str, Any], seen_at: Instant) -> ServerFacts:
    """Parse the row that the status query (`STATUS`) returned from a server.

    `seen_at` is when the statement was sent, so that no fact appears more recent than it is.
    """
    receiver = json.loads(row["receiver"]) if row["receiver"] else None
    upstream_host, upstream_port = _upstream(row["upstream"])
    readable = receiver is None or receiver["status"] is not None
    slots = _slots(row["slots"])
    written, flushed = _lsn(row["written_lsn"]), _lsn(row.get("flushed_lsn"))
    return ServerFacts(
        seen_at=seen_at,
        system_identifier=SystemIdentifier(row["system_identifier"]),
        in_recovery=row["in_recovery"],
        timeline=Timeline(row["timeline"] or 0),
        version=row["version"],
        postmaster_started=row["started"],
        backend_pid=row["backend_pid"],
        data_directory=row["data_directory"] or "",
        written_lsn=written,
        flushed_lsn=written and flushed and min(written, flushed),
        received_lsn=_lsn(row["received_lsn"]),
        replayed_lsn=_lsn(row["replayed_lsn"]),
        replay_paused=row["replay_paused"],
        limits=_limits(row["limits"]),
        position_unknown=row["position_unknown"],
        is_replaying=bool(row.get("is_replaying")),
        allows_alter_system=row.get("allow_alter_system") != "off",
        archives=bool(row.get("archives")),
        application_sessions=row.get("application_sessions") or 0,
        has_watcher=bool(row.get("has_watcher")),
        is_host_shutting_down=bool(row.get("is_host_shutting_down")),
        read_only=row["read_only"] and not row["in_recovery"],
        stays_read_only=row["read_only"] and row["in_recovery"],
        is_near_wraparound=bool(row.get("is_near_wraparound")),
        read_only_databases=tuple(row.get("read_only_databases") or ()),
        receiver=_receiver(receiver) if readable else None,
        receiver_readable=readable,
        senders=_senders(row["senders"]),
        slots=tuple(slot for slot in slots if not slot.name.startswith(MARKER_SLOT)),
        markers=_markers(slots),
        synchronous_standby_names=row["synchronous_standby_names"],
        sync_waiters=row["sync_waiters"],
        waiting_xid=row.get("waiting_xid"),
        waiting_s=max(0.0, row.get("waiting_s") or 0.0),
        sync_bypasses=_sync_bypasses(row.get("sync_bypasses")),
        remote_apply_defaults=_sync_bypasses(row.get("remote_apply_defaults")),
        primary_slot_name=row["primary_slot_name"],
        apply_delay_ms=row["apply_delay"] or 0,
        recovery_target=row["recovery_target"],
        replay_lag_s=row["replay_lag"],
        upstream_host=upstream_host,
        upstream_port=upstream_port,
        settings_loaded=row.get("settings_loaded") or "",
        subscriptions=parse_subscriptions(row.get("subscriptions")),
        fetches_partial_wal=bool(row.get("fetches_partial_wal")),
    )


# These values often repeat, so their parsed form is cached.
@functools.lru_cache(maxsize=1024)
def _limits(text: str) -> tuple[tuple[str, int], ...]:
    return tuple(sorted(json.loads(text).items()))


@functools.lru_cache(maxsize=4096)
def _upstream(text: str | None) -> tuple[str, int]:
    upstream = json.loads(text) if text else {}
    return upstream.get("host") or "", int(upstream.get("port") or 5432)


@functools.lru_cache(maxsize=64)
def _sync_bypasses(text: str | None) -> tuple[SyncBypass, ...]:
    return tuple(SyncBypass(**row) for row in json.loads(text or "[]"))


@functools.lru_cache(maxsize=512)
def _senders(text: str) -> tuple[Sender, ...]:
    """Parse the rows of pg_stat_replication, leaving out failoverd's own test logins."""
    senders = () if text == "[]" else map(_sender, json.loads(text))
    return tuple(s for s in senders if s.streams or s.application_name != TRIAL_LOGIN_NAME)


@functools.lru_cache(maxsize=512)
def _slots(text: str) -> tuple[Slot, ...]:
    return () if text == "[]" else tuple(_slot(slot) for slot in json.loads(text))


def _slot_settings(row: Mapping[str, Any]) -> SlotSettings:
    awaited = {name.strip(' \t"').lower() for name in (row["awaited"] or "").split(",")} - {""}
    return SlotSettings(
        row["is_logical"],
        row["synchronizes"],
        row["has_dbname"],
        tuple(sorted(awaited)),
        row["max_wal_bytes"],
        row["wal_keep_bytes"],
    )


def _markers(slots: tuple[Slot, ...]) -> frozenset[str]:
    names = (slot.name for slot in slots if slot.name.startswith(MARKER_SLOT))
    return frozenset(name.removeprefix(MARKER_SLOT) for name in names)


@functools.lru_cache(maxsize=512)
def _lsn(text: str | None) -> Lsn | None:
    return Lsn.parse(text) if text else None


def _receiver(row: Mapping[str, Any] | None) -> Receiver | None:
    # From version 19, an attempt to connect has a row whose last message is its own start.
    if row is None or row["status"] == "connecting":
        return None
    return Receiver(row["status"], row["sender_host"] or "", row["sender_port"] or 0, row["age"])


def _slot(row: Mapping[str, Any]) -> Slot:
    return Slot(
        name=row["slot_name"],
        active=row["active"],
        wal_status=row["wal_status"] or "",
        retained_bytes=row["retained"],
        logical=row["logical"],
        failover=row["failover"],
        synced=row["synced"],
        temporary=row["temporary"],
        plugin=row["plugin"] or "",
    )


def _sender(row: Mapping[str, Any]) -> Sender:
    return Sender(
        application_name=row["application_name"] or "",
        client_address=row["client_address"] or "",
        state=row["state"] or "",
        sync_state=row["sync_state"] or "",
        flush_lsn=_lsn(row["flush_lsn"]),
        is_logical=row["is_logical"],
        only_stores=bool(row.get("only_stores")),
    )


@dataclass(frozen=True)
class SqlRound:
    held: Look
    fresh: Look
    write: Look
    server: ServerFacts | None
    have_commits_stopped: bool = False
    """Whether this round tested a write because the applications' commits had stopped."""


_Connected = tuple[Look, SqlSession | None]


def _abandon(connecting: asyncio.Task[_Connected]) -> None:
    """Cancel a connection attempt, or close the session that it has already opened."""
    if connecting.cancel() or connecting.cancelled():
        return
    if session := connecting.result()[1]:
        session.terminate()


QUICK_TRIAL_S = 0.1
QUICK_TRIALS = 5
"""In how many rounds in a row commits are tried. Later trials follow the connection tests."""

SLOW_LOGIN_S = 30.0
"""How long the test of a new connection may take on a slow server."""

LATE_ROUNDS = 3
"""For how many rounds a slow server's session is awaited before a new one replaces it."""


class SqlProbe:
    """Probes one node by SQL and owns the persistent session with it."""

    def __init__(
        self, address: SqlAddress, monotonic: Monotonic, on_death: Callable[[], None]
    ) -> None:
        self._address = address
        self._monotonic = monotonic
        self._on_death = on_death
        self._held: SqlSession | None = None
        self._held_since = Instant(0.0)
        self._commits_wait_in: tuple[Instant, str] | None = None
        """The session and the configuration load time with which a commit was seen to wait."""
        self._failed_trials = 0
        self._was_unused = True
        self._last_fresh = NOT_TRIED
        self._last_login = LastLogin(address)
        self._status: Mapping[str, Any] = {}
        """The row of the latest successful status query."""
        self._catalogs, self._activity = CatalogProbe(), ActivityProbe()
        self._new_session: SqlSession | None = None
        """The session of this round's test login, until the write check has had it."""
        self.has_answered = False
        """Whether the status query has been answered in the current round."""
        self._lock_wait: LockWait | None = None
        self._failed_rounds = 0
        """In how many rounds in a row the persistent session has not returned the status."""
        self._write_check: WriteCheck | None = None
        self._collations = self._other_daemon = ""
        self._settings_loaded = ""
        self._pending_restart: tuple[str, ...] = ()
        self._slot_settings: SlotSettings | None = None
        self._connecting: asyncio.Task[_Connected] | None = None
        self._slow_login: asyncio.Task[_Connected] | None = None
        self._ends_at: float | None = None
        """The deadline of the query in the persistent session, or None if no query is running."""

    @property
    def held(self) -> SqlSession | None:
        """The persistent session, if it is still open."""
        return self._held if self._held is not None and self._held.usable else None

    @property
    def last_fresh(self) -> Look:
        """The result of the last test of a new connection."""
        return self._last_fresh

    def move_to(self, address: SqlAddress) -> bool:
        """Use this address from now on, if the session is open and only the password may differ."""
        if self.held is None or replace(address, password=self._address.password) != self._address:
            return False
        self._end_slow_login()
        self._address, self._last_login = address, LastLogin(address)
        return True

    async def round(
        self,
        timeout_s: float,
        *,
        write_check: bool,
        fresh_due: bool,
        is_primary: bool = True,
        is_routine: bool = False,
        may_write: bool = False,
    ) -> SqlRound:
        """Query the persistent session and test a new connection, each within `timeout_s`.

        A new connection is not tested in every round. In between, the previous test's result is
        reused, as long as the persistent session works. A routine round spares an idle server the
        login and the write. With `may_write`, both are tested at once if commits have stopped.

        A smart shutdown waits for the persistent session, and shows only in a refused connection.
        So one is tested when the other sessions have ended, and its refusal ends ours too.
        """
        self._ends_at, self.has_answered = self._monotonic() + timeout_s, False
        earlier_status, is_login_due = self._status, fresh_due or not self._last_fresh.ok
        is_slow = (
            is_routine
            and self.held is not None
            and self._address.budget.pace.level(self._monotonic()) >= Level.LAGGING
        )
        try:
            if is_login_due and not is_slow:
                self.connect_now(timeout_s, logs_in=not is_routine or self._needs_login())
            held, server = await self._query_held(timeout_s, reads_catalogs=fresh_due)
            self._failed_rounds = 0 if held.ok else self._failed_rounds + 1
            if (server is None and not self._is_merely_late(held, 2)) or (
                server is not None and server.is_unused and not self._was_unused
            ):
                self.connect_now(timeout_s, logs_in=not held.ok)
            if self._connecting is None:
                connected = self._follow_slow_login(held, is_due=is_login_due)
            else:
                connected = await self._connecting
        except BaseException:
            if self._connecting is not None:
                _abandon(self._connecting)
            raise
        finally:
            self._connecting = self._ends_at = None
        write, earlier_fresh, is_early = NOT_TRIED, self._last_fresh, False
        try:
            if connected is not None:
                held, server = await self._use_connection(
                    connected, held, server, earlier_status, timeout_s, is_routine=is_routine
                )
            is_early = may_write and self._have_commits_stopped()
            if (write_check or is_early) and server is not None and not server.in_recovery:
                write = await self._write(timeout_s, is_routine=is_routine and not is_early)
            await self._prompt_replies(server, write, timeout_s)
        finally:
            self._end_test_login()
        if server is not None and (self._last_fresh is not earlier_fresh or self._lock_wait):
            server = await self._with_lock_wait(server, timeout_s)
        server = server and await self._with_settings(server, timeout_s)
        is_trial_due = is_primary and (fresh_due or self._failed_trials < QUICK_TRIALS)
        if server is not None and server.may_skip_wait and is_trial_due and self._works(write):
            server = await self._after_trial_commits(server, timeout_s)
        self._end_if_shutdown_waits(server)
        return SqlRound(held, self._last_fresh, write, server, is_early)

    async def _use_connection(
        self,
        connected: _Connected,
        held: Look,
        server: ServerFacts | None,
        earlier_status: Mapping[str, Any],
        timeout_s: float,
        *,
        is_routine: bool,
    ) -> tuple[Look, ServerFacts | None]:
        """Finish the test of a new connection, and keep its session if one is needed."""
        fresh, session = connected
        needs_session = not held.ok and self._may_replace_held(held)
        is_slow = self._address.budget.pace.level(fresh.ended_at) >= Level.LAGGING
        if (
            fresh.ok
            and session is None
            and (needs_session or (self._needs_login() and not is_slow))
        ):
            earlier_status = self._status
            fresh, session = await self._open_session(timeout_s)
        if session is not None:
            self._last_login.record(earlier_status, fresh.began_at)
        if session is not None and needs_session:
            fresh, server = await self._renew(session, timeout_s)
            renewed = f"monitoring session opened ({held.detail or 'first connection'})"
            held = replace(fresh, detail=renewed) if fresh.ok else held
        elif session is not None:
            self._new_session = session
            if is_routine:
                await self._last_login.read_logging(session, timeout_s)
        self._last_fresh = fresh
        return held, server

    def _follow_slow_login(self, held: Look, *, is_due: bool) -> _Connected | None:
        """Test a login in the background, and return its result in the round after it has ended.

        It may take longer than any round, and would cost as much again if it were repeated.
        """
        login = self._slow_login
        if login is not None and login.done():
            self._slow_login = None
            return login.result()
        if login is None and is_due and held.ok:
            opening = self._open_session(SLOW_LOGIN_S, logs_in=self._needs_login())
            self._slow_login = asyncio.create_task(opening)
        return None

    def _end_slow_login(self) -> None:
        if self._slow_login is not None:
            _abandon(self._slow_login)
        self._slow_login = None

    def _may_replace_held(self, held: Look) -> bool:
        """Return whether a new session should replace one that has not returned the status.

        The old one stays on the server if it is stuck, and the new one may get stuck as well.
        """
        stuck = len(self._address.budget.abandoned_statements) + (self.held is not None)
        return stuck <= MOST_UNANSWERED and not self._is_merely_late(held, LATE_ROUNDS)

    def _is_merely_late(self, held: Look, rounds: int) -> bool:
        """Return whether a slow server has left the session unanswered for fewer rounds."""
        is_late = held.outcome is Outcome.TIMED_OUT and self.held is not None
        is_slow = self._address.budget.pace.lasting_delay_s(held.ended_at) > 0
        return is_late and is_slow and self._failed_rounds < rounds

    async def _with_lock_wait(self, server: ServerFacts, timeout_s: float) -> ServerFacts:
        held, self._lock_wait = self.held, None
        if held is not None and self._last_fresh.code in (UNANSWERED, LOCK_NOT_AVAILABLE):
            self._lock_wait = await find_lock_wait(held, timeout_s)
        return replace(server, lock_wait=self._lock_wait) if self._lock_wait else server

    async def _prompt_replies(
        self, server: ServerFacts | None, write: Look, timeout_s: float
    ) -> None:
        """Write WAL if commits wait after a reload, unless this round's test has just done so.

        Before version 19, a WAL sender releases the commits that a new setting allows only when its
        receiver replies. An idle standby does so every 10 s, or when it gets WAL.
        """
        if server is None or server.settings_loaded == self._settings_loaded:
            return
        if server.sync_waiters and server.synchronous_standby_names and write is NOT_TRIED:
            await self._write(timeout_s, is_routine=False)

    def _works(self, write: Look) -> bool:
        return self._last_fresh.ok and (write.ok or write is NOT_TRIED)

    def _end_if_shutdown_waits(self, server: ServerFacts | None) -> None:
        """End the persistent session if a shutdown waits for nothing else.

        It cannot be opened again, so it stays for as long as an application can commit.
        """
        self._was_unused = server is not None and server.is_unused
        if self._was_unused and self.held and self._last_fresh.code == CANNOT_CONNECT_NOW:
            self.held.terminate()

    def _end_test_login(self) -> None:
        # This still sends the Terminate message. Unlike `close`, it does not wake the daemon again
        # when the backend has exited.
        if self._new_session is not None:
            self._new_session.terminate()
        self._new_session = None

    @property
    def do_writes_abort(self) -> bool:
        return self._activity.do_writes_abort

    def _have_commits_stopped(self) -> bool:
        return self._activity.calls_for_test(self._monotonic(), self._address.budget.pace)

    async def _write(self, timeout_s: float, *, is_routine: bool) -> Look:
        """Run the write check in a new session if possible, so that the status stays readable."""

        async def writer() -> SqlSession | None:
            is_slow = self._address.budget.pace.level(self._monotonic()) >= Level.LAGGING
            if self._new_session is None and self._last_fresh.ok and not is_slow:
                self._last_fresh, self._new_session = await self._open_session(timeout_s)
            is_hanging = self._last_fresh.outcome is Outcome.TIMED_OUT
            return self._new_session or (None if is_hanging else self.held)

        if self._write_check is None:
            return NOT_TRIED
        return await self._write_check.run(
            timeout_s, writer, is_routine=is_routine, do_writes_abort=self._activity.do_writes_abort
        )

    def _needs_login(self) -> bool:
        is_working = self._last_fresh.ok and self.held is not None
        return not (is_working and self._last_login.still_applies(self._status, self._monotonic()))

    async def _after_trial_commits(self, server: ServerFacts, timeout_s: float) -> ServerFacts:
        """Try whether commits wait, if a receiver could release them. Return the facts after that.

        The WAL position is read after the wait was seen, to cover every commit that skipped it.
        """
        held = self.held
        if held is None or not any(sender.sync_state in SYNCHRONOUS for sender in server.senders):
            return server
        # The longer trial is for a disk so slow that no commit gets as far as its wait.
        sample_s = QUICK_TRIAL_S if self._failed_trials < QUICK_TRIALS else timeout_s / 2
        self._failed_trials += 1
        _, writer = await connect(self._address, self._monotonic, timeout_s, like=held)
        if writer is None:
            return server
        try:
            if not await sees_commit_wait(held, writer, sample_s, timeout_s):
                return server
        finally:
            writer.terminate()
        self._note_waiting_commit(server)
        _, later = await self._query_held(timeout_s)
        return later or server

    def parse_host_row(self, text: str, sent_at: Instant) -> ServerFacts | None:
        """Parse the status row that the host sent as JSON. Return None if it is invalid."""
        try:
            server = server_facts(json.loads(text), sent_at)
        except ValueError, LookupError, TypeError, AttributeError, RecursionError:
            return None
        return replace(self._with_session(server), session_since=sent_at)

    def _note_waiting_commit(self, server: ServerFacts) -> None:
        self._commits_wait_in = (self._held_since, server.settings_loaded)
        self._failed_trials = 0

    def _with_session(self, server: ServerFacts) -> ServerFacts:
        """Add what is known from the persistent session's earlier queries."""
        if server.sync_waiters:
            self._note_waiting_commit(server)
        is_synchronous = bool(server.synchronous_standby_names) and not server.in_recovery
        if not is_synchronous:
            self._failed_trials = 0
        was_seen_waiting = self._commits_wait_in == (self._held_since, server.settings_loaded)
        return replace(
            server,
            session_since=self._held_since,
            may_skip_wait=is_synchronous and not was_seen_waiting,
            collations=self._collations,
            other_daemon=self._other_daemon,
            pending_restart=self._pending_restart,
            slot_settings=self._slot_settings,
        )

    async def _with_settings(self, server: ServerFacts, timeout_s: float) -> ServerFacts:
        """Add the results of the query `SETTINGS` to the server's facts, after a reload.

        If the query fails, the next poll tries again.
        """
        if self.held is None or server.settings_loaded == self._settings_loaded:
            return server
        answer = await self.held.row(SETTINGS, timeout_s=timeout_s)
        if answer.ok:
            self._settings_loaded = server.settings_loaded
            self._pending_restart = tuple((answer.row.get("names") or "").split())
            self._slot_settings = _slot_settings(answer.row)
        return replace(
            server, pending_restart=self._pending_restart, slot_settings=self._slot_settings
        )

    def connect_now(self, min_timeout_s: float, *, logs_in: bool = True) -> None:
        """Start testing a new connection while the status query is still running.

        The test has the same deadline as the query, but gets at least `min_timeout_s` seconds.
        """
        if self._connecting is None and self._ends_at is not None:
            self._end_slow_login()
            left_s = max(min_timeout_s, self._ends_at - self._monotonic())
            self._connecting = asyncio.create_task(self._open_session(left_s, logs_in=logs_in))

    async def _open_session(self, timeout_s: float, *, logs_in: bool = True) -> _Connected:
        address, monotonic = self._address, self._monotonic
        return await connect(
            address, monotonic, timeout_s, self.held, logs_in=logs_in, purpose=Purpose.PROBE
        )

    async def again(self, result: SqlRound, timeout_s: float) -> SqlRound:
        """Repeat the status query in the persistent session, and return the updated probe result.

        If the query fails, the earlier result is returned unchanged.
        """
        held, server = await self._query_held(timeout_s)
        return replace(result, held=held, server=server) if held.ok else result

    async def _renew(
        self, session: SqlSession, timeout_s: float
    ) -> tuple[Look, ServerFacts | None]:
        """Query a new session and, if it responds, keep it as the persistent session."""
        self._catalogs.expire()
        try:
            look, server = await self._query_status(session, timeout_s, reads_catalogs=True)
        except asyncio.CancelledError:
            session.terminate()
            raise
        if server is None:
            await session.close()
            return look, None
        self._hold(session, server.seen_at)
        first_look = await session.row(FIRST_LOOK, timeout_s=timeout_s)
        self._collations = first_look.row.get("versions") or ""
        self._other_daemon = first_look.row.get("other_daemon") or ""
        await find_lock_wait(session, timeout_s)
        return look, self._with_session(server)

    async def _query_held(
        self, timeout_s: float, *, reads_catalogs: bool = False
    ) -> tuple[Look, ServerFacts | None]:
        held = self._held
        if held is None:
            return NOT_TRIED, None
        if not held.usable:
            moment = self._monotonic()
            return Look(Outcome.LOST, moment, moment, "the monitoring session was closed"), None
        look, server = await self._query_status(held, timeout_s, reads_catalogs=reads_catalogs)
        return look, server and self._with_session(server)

    async def _query_status(
        self, session: SqlSession, timeout_s: float, *, reads_catalogs: bool
    ) -> tuple[Look, ServerFacts | None]:
        sent_at = self._monotonic()
        answer = await session.again(STATUS, timeout_s=timeout_s)
        # Most locks are brief, so the first one is no reason for a suspicion.
        until = sent_at + (0.0 if self._failed_rounds else timeout_s / 2)
        while answer.sqlstate == LOCK_NOT_AVAILABLE and answer.look.ended_at < until:
            await asyncio.sleep(timeout_s / 10)
            answer = await session.again(STATUS, timeout_s=timeout_s / 2)
        if answer.look.outcome is Outcome.FAILING and session is self.held:
            return answer.look, await self._status_in_memory(session, timeout_s)
        if not answer.ok:
            return answer.look, None
        self.has_answered = True
        was_reloaded = answer.row["settings_loaded"] != self._status.get("settings_loaded")
        if (
            reads_catalogs
            or was_reloaded
            or self._address.budget.pace.level(sent_at) is Level.PROMPT
        ):
            update = self._catalogs.update
            if not await update(session, answer.row, sent_at, timeout_s, is_due=reads_catalogs):
                self._last_login.forget()  # Logins may need that catalog too.
        self._status = {**answer.row, **self._catalogs.row}
        return answer.look, self._parse(self._status, sent_at)

    async def _status_in_memory(self, held: SqlSession, timeout_s: float) -> ServerFacts | None:
        """Return the facts of a server that cannot read its files. Its sessions may commit."""
        sent_at = self._monotonic()
        answer = await held.again(STATUS_IN_MEMORY, timeout_s=timeout_s)
        identity = {"system_identifier": self._status["system_identifier"]}
        return (
            self._parse({**self._status, **answer.row, **identity}, sent_at) if answer.ok else None
        )

    def _parse(self, row: Mapping[str, Any], sent_at: Instant) -> ServerFacts:
        server = server_facts(row, sent_at)
        activity = self._activity.update(row, server)
        return server if activity is None else replace(server, activity=activity)

    def _hold(self, session: SqlSession, since: Instant) -> None:
        if self._held is not None:
            self._held.terminate()
        self._held, self._held_since, self._settings_loaded = session, since, ""
        self._failed_rounds = 0
        self._write_check = WriteCheck(session, self._address.budget)
        session.on_death(self._on_death)

    async def close(self) -> None:
        self._end_slow_login()
        held, self._held = self._held, None
        if held is not None:
            await held.close()
