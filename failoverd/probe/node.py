"""Polls one node by SQL and, when needed, also by running commands on its host.

The host is probed at longer intervals, and whenever the primary may have failed.
"""

import asyncio
import functools
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass

from failoverd.core.facts.cluster import (
    LOCK_NOT_AVAILABLE,
    NOT_TRIED,
    UNANSWERED,
    Cause,
    HostFacts,
    HostReport,
    Installation,
    Look,
    NodeReport,
    Outcome,
    ServerFacts,
)
from failoverd.core.facts.values import Instant, NodeName
from failoverd.fast_replace import replace
from failoverd.probe.host import (
    MIN_SOCKET_TIMEOUT_S,
    ROUND_TRIP_S,
    find_server,
    host_report_of,
    look_at_host,
    reach_node,
)
from failoverd.probe.server import SqlProbe, SqlRound
from failoverd.probe.tablespaces import TablespaceProbe
from failoverd.probe.timeline_history import HistoryProbe
from failoverd.transport.addresses import NodeAddresses
from failoverd.transport.budget import Lane
from failoverd.transport.error_outcomes import CANNOT_CONNECT_NOW
from failoverd.transport.host import LATE_S, Host
from failoverd.transport.pace import Level
from failoverd.transport.postgres import Monotonic, SqlAddress, SqlSession

HESITATION_S = 0.2
"""If the primary takes this long to respond, further probes start before the query times out."""

OUR_LAG_S = HESITATION_S / 2
"""The event loop lag above which a slow response is blamed on this daemon, not the primary.

The response may have arrived without being read yet, and more probes would only add to the lag.
"""

LagSince = Callable[[Instant], float]
"""A function that returns the worst lag of our event loop since a given time, in seconds."""

MESSAGE_AGE = """
select extract(epoch from clock_timestamp() - last_msg_receipt_time)::float8 as age
  from pg_stat_get_wal_receiver() where status <> 'connecting'
"""
GLANCE_S = 0.05
"""How long a standby may take to answer that query. The second look at a hang waits for it."""

LOGIN_ROUND_TRIPS = 6
"""The round trips of a login with TLS and a password."""


@dataclass(frozen=True, slots=True)
class Attention:
    """Which probes a polling round runs in addition to the status query."""

    is_primary: bool
    in_doubt: bool
    host: bool
    fresh: bool
    write_check: bool
    primary_address: tuple[str, int] | None
    """Where this node's host tries to reach a primary that is in doubt, or None if it does not."""
    timeout_s: float
    explains_stall: bool = False
    """Whether a routine host probe also looks for the reason why a standby does not stream."""
    explains_failed_start: bool = False
    """Whether even an urgent host probe measures the free space, because a start has failed."""
    commits_may_wait: bool = False
    """Whether commits that wait for a standby can take all of the server's connections."""
    inspection_lane: Lane = Lane.ROUTINE
    """Where the routine host probe waits. Only a later round would report one that had to."""
    may_write: bool = False
    """Whether a write check that is not due may run, because commits seem to have stopped."""
    is_stalled: bool = False
    """Whether the primary cannot commit, so that its tests are not routine."""
    tests_disk: bool = False
    """Whether a standby's host tries a synced write, to show that it could take over."""
    is_wal_needed: bool = False
    """Whether the write check must write even on an idle primary, because a node is being repaired.

    pg_rewind makes a node replay up to the primary's insert position. After a WAL switch, that lies
    beyond the last record, so the node becomes consistent only with the next one.
    """


OVERLOADED_PROBE_S = 2.5
"""A host whose probe takes longer could not arm the dead-man switch within its TTL."""

FIND_S = 3.0
"""The minimum timeout for detecting a server's installation on its host."""

FULL_SERVER_S = 4.0
"""The minimum timeout for querying a server on its host, which is probably busy."""

BUSY_HOST_S, SLOW_HOST_S = 10.0, 30.0
"""Timeout for a routine host probe, and for one that the host has got. Polling continues."""

PRIMARY_OVERDUE_S, STANDBY_OVERDUE_S = 12.0, 26.0
"""How long after its last inspection a host is inspected even though the primary is in doubt."""


class _SlowResponseTimer:
    """Runs a callback once if a probe is still unanswered after HESITATION_S seconds.

    If our own event loop lagged during that time, the wait starts over.

    This is a class rather than a closure because a closure that reschedules itself forms a
    reference cycle, and collecting those cycles would cost more than the polling itself.
    """

    def __init__(
        self, monotonic: Monotonic, lag_since: LagSince, callback: Callable[[], None]
    ) -> None:
        self._monotonic = monotonic
        self._lag_since = lag_since
        self._callback = callback
        self._wait()

    def _wait(self) -> None:
        call_later = asyncio.get_running_loop().call_later
        self._timer = call_later(HESITATION_S, self._expired, self._monotonic())

    def _expired(self, since: Instant) -> None:
        if self._lag_since(since) > OUR_LAG_S:
            self._wait()
        else:
            self._callback()

    def cancel(self) -> None:
        self._timer.cancel()


async def _nobody_hears(_: Instant) -> bool:
    return False


class NodeProbe:
    """Polls one node and owns the persistent session with it."""

    def __init__(  # noqa: PLR0913  # a node has this many parts
        self,
        name: NodeName,
        address: SqlAddress,
        host: Host,
        arguments: Mapping[str, str],
        monotonic: Monotonic,
        on_death: Callable[[], None],
        addresses: NodeAddresses | None = None,
        *,
        is_left_out: bool = False,
        passfile_arguments: Callable[[], Mapping[str, str]] = dict,
        standby_hears: Callable[[Instant], Awaitable[bool]] = _nobody_hears,
    ) -> None:
        """Set up the probe. `standby_hears` tells whether one has got a message since a time."""
        self._standby_hears = standby_hears
        self.name = name
        self._passfile_arguments = passfile_arguments
        self._is_left_out = is_left_out
        self._detected_for_start: str | None = None
        """The postmaster start time at which the server's paths were last detected, if ever.

        They are detected again whenever the server has restarted.
        """
        self._addresses = addresses or NodeAddresses()
        self._host = host
        self._arguments = arguments
        self._monotonic = monotonic
        self._address, self._budget = address, address.budget
        self._late_answer_at = address.budget.late_answer_at
        self._sql = SqlProbe(address, monotonic, on_death)
        self._history = HistoryProbe(host, arguments)
        self._tablespaces = TablespaceProbe(host, arguments, monotonic)
        self._round = 0
        self._started = ("", "")
        """The server's start time as reported by SQL, and as recorded in postmaster.pid."""
        self._last_server: ServerFacts | None = None
        self._last_host = HostReport()
        self._routine_probe: asyncio.Task[HostReport] | None = None
        self._overdue_probe: asyncio.Task[HostReport] | None = None
        self._inspected_at, self._is_inspection_due = monotonic(), False
        self._safeguards_stamp = "0"
        """What the host needs to tell whether its safeguards have changed. It is opaque here."""
        self._last_write = NOT_TRIED
        self.round_trip_s = 0.0
        """How long the quickest status query took, or 0 if none was answered."""

    @property
    def held(self) -> SqlSession | None:
        return self._sql.held

    def inherit_session(self, earlier: NodeProbe) -> None:
        """Take over the session of the probe from before a reload, if it is for the same login."""
        if earlier._sql.move_to(self._address):
            self._sql, earlier._sql = earlier._sql, self._sql

    def open_ahead(self, timeout_s: float) -> None:
        """Open two shells on the host in advance, so that the next host probes start sooner.

        This is used when the primary may have failed.
        """
        if self._host.budget.is_slow(self._monotonic()):
            return  # They would expire unused.
        self._host.open_ahead(_host_limit_s(timeout_s) + LATE_S)
        self._host.open_ahead(_socket_limit_s(timeout_s) + ROUND_TRIP_S + LATE_S)

    async def round(
        self,
        attention: Attention,
        raise_doubt: Callable[[], None],
        lag_since: LagSince,
        cause: Cause = Cause.BEAT,
    ) -> NodeReport:
        """Run one polling round. Failures are recorded in the report rather than raised.

        A round takes at most about twice the timeout, unless the server is slow or has no
        connection left.
        """
        began = self._monotonic()
        self._round += 1
        self._is_inspection_due |= attention.host
        reached = NOT_TRIED

        def doubt() -> None:
            # Connect now, or detecting a hang would take one more round.
            self._sql.connect_now(attention.timeout_s / 2)
            raise_doubt()

        if attention.in_doubt:
            result, host, reached = await self._probe_fully(attention, lag_since)
        else:
            result, host = await self._probe_routinely(attention, doubt, lag_since)
        self._note_pace(result, began, lag_since(began))
        if attention.host and host is None and not attention.in_doubt:
            await self._begin_inspection(attention)
        no_evidence = _responded(result) or _event_loop_lagged(attention, lag_since(began))
        if host is not None and host.look.outcome is Outcome.TIMED_OUT and no_evidence:
            host = None  # either the host or this daemon is just busy
        host = self._with_overdue_report(self._latest_host_report(host))
        if result.server is not None:
            self._inspect_if_overdue(attention)
        result = await self._with_history(result)
        result = self._with_host_facts(result, None if host is None else host.facts)
        installation, host = await self._detect_installation(
            result.server, host, attention.timeout_s
        )
        if attention.commits_may_wait and result.server is None:
            facts = None if host is None else host.facts
            result = await self._query_on_host(result, facts, attention.timeout_s)
        if result.server is not None:
            self._last_server = result.server
        self._tablespaces.update(
            result, self._last_write, do_writes_abort=self._sql.do_writes_abort
        )
        if result.write.outcome is not Outcome.NOT_TRIED:
            self._last_write = result.write
        if host is not None:
            self._last_host = host
        earlier_answer_at, self._late_answer_at = self._late_answer_at, self._budget.late_answer_at
        return NodeReport(
            name=self.name,
            round=self._round,
            began_at=began,
            held=result.held,
            fresh=result.fresh,
            server=result.server,
            last_server=self._last_server,
            write=self._tablespaces.failure or self._last_write,
            host=self._last_host,
            reach_primary=reached,
            cause=cause,
            our_fault=_event_loop_lagged(attention, lag_since(began))
            or result.fresh.outcome is Outcome.OUR_FAULT,
            installation=installation,
            is_slow=self._budget.pace.lasting_delay_s(self._monotonic()) > 0,
            is_overloaded=self._is_overloaded(),
            late_answer_at=None
            if self._late_answer_at == earlier_answer_at
            else self._late_answer_at,
        )

    def _is_overloaded(self) -> bool:
        now, pace, host = self._monotonic(), self._budget.pace, self._host.budget
        if pace.level(now) is Level.RECOVERED:
            return False
        probe_s = host.last_probe_s if pace.level(now) >= Level.LAGGING else host.probe_s
        return pace.level(now) is Level.OVERLOADED or probe_s > OVERLOADED_PROBE_S

    def _note_pace(self, result: SqlRound, began: Instant, lag_s: float) -> None:
        """Record how much longer this round's answers took than the distance explains."""
        held, fresh, pace = result.held, result.fresh, self._budget.pace
        if held.outcome is Outcome.TIMED_OUT:
            pace.note_timeout()
        if not held.ok:
            return
        took_s = held.ended_at - held.began_at
        self.round_trip_s = min(self.round_trip_s or took_s, took_s)
        delay_s = took_s - self.round_trip_s
        if fresh.ok and fresh.began_at >= began:
            distance_s = LOGIN_ROUND_TRIPS * self.round_trip_s
            delay_s = max(delay_s, fresh.ended_at - fresh.began_at - distance_s)
        if lag_s <= OUR_LAG_S:
            pace.note_answer(delay_s, self._monotonic())
        if pace.level(held.ended_at) >= Level.LAGGING:
            self._host.budget.note_lagging_server(held.ended_at)

    async def _with_history(self, result: SqlRound) -> SqlRound:
        """Add a writable server's timeline history. It is not awaited after a plain promotion."""
        last, server = self._last_server, result.server
        was_standby = last is not None and last.in_recovery and not last.recovery_target
        history = await self._history.history_of(server, 0.0 if was_standby else HESITATION_S)
        if server is None or history is None:
            return result
        return replace(result, server=replace(server, history=history))

    async def _query_on_host(
        self, result: SqlRound, facts: HostFacts | None, timeout_s: float
    ) -> SqlRound:
        """Add the facts of a server that has no connection left for us, as its host reads them.

        Without them, nothing would change the setting for which its sessions may be waiting.
        """
        if result.fresh.outcome is not Outcome.TOO_MANY_CONNECTIONS:
            return result
        sent_at, limit_s = self._monotonic(), max(timeout_s, FULL_SERVER_S)
        answer = await self._host.call_in_turn(
            "server_status", self._arguments, timeout_s=limit_s, lane=Lane.STATUS
        )
        server = self._sql.parse_host_row(answer.field("row"), sent_at) if answer.done else None
        if server is None:
            return result
        if facts is not None:
            self._started = (server.postmaster_started, facts.postmaster_started)
        return self._with_host_facts(replace(result, server=server), None)

    async def _detect_installation(
        self, server: ServerFacts | None, host: HostReport | None, timeout_s: float
    ) -> tuple[Installation | None, HostReport | None]:
        """Detect the server's directories if the configuration omits them.

        This is done once per server start. While the server is down, directories that are already
        known are kept.
        """
        if not self._is_left_out or host is None:
            return None, host
        is_known = bool(self._arguments["data_dir"])
        host_responded = host.look.outcome in (Outcome.OK, Outcome.REJECTED)
        if not host_responded or (is_known and server is None):
            return None, host
        started = "" if server is None else server.postmaster_started
        if started == self._detected_for_start:
            return None, host
        detected = await find_server(self._host, self._arguments, max(timeout_s, FIND_S))
        if isinstance(detected, Installation):
            self._detected_for_start = started
            return detected, host
        if is_known:
            return None, host
        return None, replace(host, look=replace(host.look, detail=detected))

    def _with_host_facts(self, result: SqlRound, facts: HostFacts | None) -> SqlRound:
        """Refine the result of an SQL probe with facts from the server's host.

        The host supplies the postmaster's start time, and helps to tell a shutdown from a startup.
        """
        server = result.server
        if server is not None:
            if facts is not None and _belongs_to(server, facts):
                self._started = (server.postmaster_started, facts.postmaster_started)
            by_sql, by_host = self._started
            if server.postmaster_started == by_sql != by_host:
                server = replace(server, postmaster_started=by_host)
            server = self._with_known_addresses(server)
            result = result if server is result.server else replace(result, server=server)
        if result.fresh.code == CANNOT_CONNECT_NOW and _is_shutting_down(result, facts):
            return replace(result, fresh=replace(result.fresh, outcome=Outcome.SHUTTING_DOWN))
        return result

    def _with_known_addresses(self, server: ServerFacts) -> ServerFacts:
        """Replace each address that belongs to a node with that node's configured `host`."""
        receiver = server.receiver
        addresses = {server.upstream_host, *(sender.client_address for sender in server.senders)}
        addresses |= set() if receiver is None else {receiver.sender_host}
        hosts = {address: self._addresses.host_of(address) for address in addresses}
        if all(address == host for address, host in hosts.items()):
            return server
        return replace(
            server,
            upstream_host=hosts[server.upstream_host],
            receiver=receiver and replace(receiver, sender_host=hosts[receiver.sender_host]),
            senders=tuple(
                replace(sender, client_address=hosts[sender.client_address])
                for sender in server.senders
            ),
        )

    async def _probe_routinely(
        self, attention: Attention, raise_doubt: Callable[[], None], lag_since: LagSince
    ) -> tuple[SqlRound, HostReport | None]:
        """Run a routine poll, which uses only SQL.

        If the node is the primary and is late or does not respond, its host is probed too. That
        would cost an overloaded host seconds, so any sign that it merely is one comes first.
        """
        if not attention.is_primary:
            return await self._probe_sql(attention), None
        second_looks: list[asyncio.Task[HostReport | None]] = []
        began, pace = self._monotonic(), self._budget.pace
        result: SqlRound | None = None

        def confirm_doubt() -> bool:
            is_doubtful = result is None or not _responded(result)
            if is_doubtful:
                raise_doubt()
            return is_doubtful

        async def probe_host() -> HostReport:
            is_needed = confirm_doubt if self._is_host_up else None
            if is_needed is None:
                raise_doubt()
            late_s = self._monotonic() - began
            return await self._host_report(
                attention, local_socket=True, late_s=late_s, is_socket_needed=is_needed
            )

        async def look_again() -> HostReport | None:
            if self._is_host_up and await self._shows_life(began):
                if not (pace.level(began) >= Level.LAGGING or self._sql.has_answered):
                    await asyncio.sleep(began + attention.timeout_s / 2 - self._monotonic())
                    if not self._sql.has_answered:
                        self._sql.connect_now(attention.timeout_s / 2)
                return None
            return await probe_host()

        def hesitate() -> None:
            second_looks.append(group.create_task(look_again()))

        async with asyncio.TaskGroup() as group:
            timer = _SlowResponseTimer(self._monotonic, lag_since, hesitate)
            try:
                result = await self._probe_sql(attention)
            finally:
                timer.cancel()
        host = second_looks[0].result() if second_looks else None
        is_accepted = result.fresh.ok or result.fresh.code == UNANSWERED
        is_explained = _event_loop_lagged(attention, lag_since(began)) or (
            is_accepted and result.held.outcome is not Outcome.LOST and self._is_known_slow(began)
        )
        if host is None and not (_responded(result) or is_explained):
            host = await probe_host()
        return result, host

    async def _shows_life(self, since: Instant) -> bool:
        """Return whether a late primary is known to be slow, or is seen to work."""
        is_inspected = self._routine_probe is not None and not self._routine_probe.done()
        is_slow = self._is_known_slow(since) or self._budget.pace.was_last_answer_late
        if self._sql.has_answered or is_inspected or is_slow:
            return True
        return await self._standby_hears(since)

    def _is_known_slow(self, now: Instant) -> bool:
        return self._budget.pace.level(now) >= Level.DELAYED

    @property
    def _is_host_up(self) -> bool:
        """Whether the persistent session is open, and the host has acknowledged its statement."""
        return self.held is not None and self.held.is_acknowledged

    async def has_received_since(self, since: Instant) -> bool:
        """Return whether this standby shows at once that it has got a message since that time."""
        if self.held is None:
            return False
        answer = await self.held.again(MESSAGE_AGE, timeout_s=GLANCE_S + self.round_trip_s)
        age_s = answer.row.get("age")
        return age_s is not None and answer.look.began_at - age_s > since

    async def _probe_fully(
        self, attention: Attention, lag_since: LagSince
    ) -> tuple[SqlRound, HostReport | None, Look]:
        """Probe the node's server and host at once and, if needed, the primary from that host."""
        async with asyncio.TaskGroup() as group:
            sql = group.create_task(self._probe_sql(attention))
            reached = group.create_task(self._reach_primary(attention))
            host = await self._probe_host(attention, sql, lag_since)
        result = sql.result()
        receiver = None if result.server is None else result.server.receiver
        if receiver is not None and reached.result().outcome is Outcome.REFUSED:
            # A standby notices a crash slightly later than we do. By now it has, so query it again.
            result = await self._sql.again(result, attention.timeout_s)
        return result, host, reached.result()

    async def _probe_sql(self, attention: Attention) -> SqlRound:
        may_write = self._tablespaces.failure is None
        return await self._sql.round(
            attention.timeout_s,
            write_check=may_write and attention.write_check,
            fresh_due=attention.fresh or attention.in_doubt,
            is_primary=attention.is_primary,
            is_routine=not (attention.in_doubt or attention.is_wal_needed or attention.is_stalled),
            may_write=may_write and attention.may_write,
        )

    async def _probe_host(
        self, attention: Attention, sql: asyncio.Task[SqlRound], lag_since: LagSince
    ) -> HostReport | None:
        """Probe the primary's host, or that of a standby which is silent. Inspect any other."""
        if attention.is_primary:
            is_gentle = self._is_host_up or self._host.budget.is_slow(self._monotonic())
            is_needed = (lambda: True) if is_gentle else None
            return await self._host_report(attention, local_socket=True, is_socket_needed=is_needed)
        if not attention.host:
            return None
        if attention.tests_disk:
            await self._begin_inspection(attention)
            return None
        began = since = self._monotonic()
        await asyncio.wait({sql}, timeout=HESITATION_S)
        while not sql.done() and lag_since(since) > OUR_LAG_S:
            since = self._monotonic()
            await asyncio.wait({sql}, timeout=HESITATION_S)
        if not sql.done() or not (
            _responded(sql.result()) or _event_loop_lagged(attention, lag_since(began))
        ):
            return await self._host_report(attention, local_socket=False)
        await self._begin_inspection(attention)
        return None

    async def _begin_inspection(self, attention: Attention) -> None:
        """Start the routine probe of the host, and wait briefly unless it is known to be slow."""
        if self._routine_probe is None:
            self._routine_probe = asyncio.create_task(self._inspect_host(attention))
            limit_s = _host_limit_s(attention.timeout_s)
            if (
                self._host.budget.probe_s < limit_s
                and not self._host.budget.turns[attention.inspection_lane].locked()
            ):
                await asyncio.wait({self._routine_probe}, timeout=limit_s)

    async def _inspect_host(self, attention: Attention) -> HostReport:
        """Run the routine probe of the host, which has time to verify its safeguards too.

        If the authorized keys have changed, the probe is repeated with a new login.
        """
        arguments = {
            **self._arguments,
            **({"free_space": "yes"} if attention.is_primary else self._passfile_arguments()),
            **({"explain_stall": "yes"} if attention.explains_stall else {}),
            **({"free_space": "test"} if attention.tests_disk else {}),
        }
        if not attention.in_doubt:
            arguments["safeguards"] = self._safeguards_stamp
        inspect = functools.partial(
            self._host.call_in_turn,
            "status",
            arguments,
            timeout_s=BUSY_HOST_S,
            lane=attention.inspection_lane,
            patience_s=SLOW_HOST_S,
        )
        began = self._monotonic()
        answer = await inspect()
        if answer.done and self._budget.pace.level(self._monotonic()) >= Level.LAGGING:
            self._host.budget.confirm_last_probe()
        self._tablespaces.note_inspection(answer)
        self._safeguards_stamp = answer.field("safeguards") or self._safeguards_stamp
        if not attention.in_doubt:
            self._inspected_at, self._is_inspection_due = began, False
        if answer.field("keys_changed"):
            self._host.log_in_again()
            began = self._monotonic()
            answer = await inspect()
        return host_report_of(answer, began, self._monotonic())

    def _inspect_if_overdue(self, attention: Attention) -> None:
        """Verify the safeguards in the background if quick probes keep displacing the routine one.

        That happens while a busy or distant primary answers most polls late (rule 30).
        """
        limit_s = PRIMARY_OVERDUE_S if attention.is_primary else STANDBY_OVERDUE_S
        limit_s = max(
            self._budget.pace.interval_s(limit_s, self._monotonic()), self._host.budget.rest_s
        )
        is_overdue = self._is_inspection_due and self._monotonic() - self._inspected_at >= limit_s
        if is_overdue and self._overdue_probe is None and self._routine_probe is None:
            inspection = self._inspect_host(replace(attention, in_doubt=False))
            self._overdue_probe = asyncio.create_task(inspection)

    def _with_overdue_report(self, host: HostReport | None) -> HostReport | None:
        """Add the result of a finished overdue inspection, without replacing newer facts."""
        if self._overdue_probe is None or not self._overdue_probe.done():
            return host
        report, self._overdue_probe = self._overdue_probe.result(), None
        latest = host or self._last_host
        if latest.look.began_at < report.look.began_at:
            return report
        if not (report.facts and latest.facts) or latest.facts.missing_safeguards is not None:
            return host
        missing, outdated = report.facts.missing_safeguards, report.facts.outdated
        facts = replace(latest.facts, missing_safeguards=missing, outdated=outdated)
        return replace(latest, facts=facts)

    def _latest_host_report(self, host: HostReport | None) -> HostReport | None:
        """Return the host's probe result from this poll, or from a finished background probe."""
        pending = self._routine_probe
        if pending is None or (host is None and not pending.done()):
            return host
        self._routine_probe = None
        pending.cancel()
        return host or pending.result()

    async def _host_report(
        self,
        attention: Attention,
        *,
        local_socket: bool,
        late_s: float = 0.0,
        is_socket_needed: Callable[[], bool] | None = None,
    ) -> HostReport:
        """Probe the host and, if `local_socket` is true, the server's Unix socket.

        If this probe starts `late_s` seconds into the poll, the socket's timeout is shortened so
        that it ends together with the poll's other probes.
        """
        silence = "lock" if self._sql.last_fresh.code == LOCK_NOT_AVAILABLE else "yes"
        return await look_at_host(
            self._host,
            {
                **self._arguments,
                **({"free_space": "yes"} if attention.explains_failed_start else {}),
                **({"explain_silence": silence} if local_socket else {}),
            },
            self._monotonic,
            _host_limit_s(attention.timeout_s),
            socket_s=_socket_limit_s(attention.timeout_s - late_s) if local_socket else None,
            is_socket_needed=is_socket_needed,
        )

    async def _reach_primary(self, attention: Attention) -> Look:
        if attention.is_primary or attention.primary_address is None:
            return NOT_TRIED
        host, port = attention.primary_address
        arguments = {**self._arguments, "host": host, "port": str(port)}
        return await reach_node(self._host, arguments, self._monotonic, attention.timeout_s)

    async def close(self, *, is_reload: bool = False) -> None:
        """Stop probing. A reload keeps a session that could not be opened again."""
        for probe in filter(None, (self._routine_probe, self._overdue_probe)):
            probe.cancel()
            await asyncio.wait({probe})
        await self._history.close()
        self._tablespaces.close()
        self._routine_probe = self._overdue_probe = None
        if not is_reload or self._sql.last_fresh.ok:
            await self._sql.close()


def _host_limit_s(timeout_s: float) -> float:
    return max(timeout_s, 1.0)


def _socket_limit_s(left_s: float) -> float:
    return max(MIN_SOCKET_TIMEOUT_S, left_s * 0.9)


def _belongs_to(server: ServerFacts, facts: HostFacts) -> bool:
    """Return whether the server that answered SQL is the one that the host probe found running."""
    pids = dict(facts.processes)
    return (
        server.system_identifier == facts.system_identifier
        and server.backend_pid in pids
        and facts.postmaster_pid in pids
    )


def _is_shutting_down(result: SqlRound, facts: HostFacts | None) -> bool:
    """Return whether a server that rejects new connections is shutting down, not starting up.

    The error message may be in any language. An older session that still works shows a shutdown,
    because a server that is starting or in crash recovery has no such session.
    """
    stopping = facts is not None and facts.postmaster_status == STOPPING
    return result.held.ok or stopping or result.fresh.outcome is Outcome.SHUTTING_DOWN


STOPPING = "stopping"


def _event_loop_lagged(attention: Attention, lag_s: float) -> bool:
    """Return whether this daemon was itself so delayed that the poll's result is unreliable."""
    return lag_s > attention.timeout_s / 4


def _responded(result: SqlRound) -> bool:
    return result.held.ok and result.fresh.ok
