"""Renews the dead-man switch on the primary's host once a second, in a separate task.

A renewal makes no decision, so it does not wait for a poll and is not journaled. It travels over
SQL, and over SSH whenever that is not acknowledged.

While no renewal is acknowledged, the daemon keeps creating the hold on the witnesses. Otherwise the
watcher would take a cut link for a dead daemon, and release the lease. A sized lease always has its
holds, because they shorten its proof.

Each renewal carries a time that the host has just reported, and counts from then. Once the host's
replies stop, nothing that the daemon sends can therefore postpone the expiry.
"""

import asyncio
import enum
import math
from collections.abc import Awaitable, Callable
from dataclasses import replace

from failoverd import clock
from failoverd.core.facts.backoff import Backoff
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.dead_man import (
    HOLD_LANDS_WITHIN_S,
    SLOW_HEARTBEAT_S,
    SLOW_TTL_S,
    Arming,
    HostClockReading,
    Phase,
    Renewals,
    after_acknowledgment,
    after_request,
    after_sized_request,
    after_unwatched_answer,
    is_watcher_missing,
    sent_by_host_clock,
    with_hold_by,
)
from failoverd.core.facts.reserved_names import HOLD_SUFFIX
from failoverd.core.facts.values import Instant, NodeName
from failoverd.core.facts.watcher_report import RELEASED, WatcherReport
from failoverd.core.reconcile.dead_man_conditions import can_lengthen_lease, too_slow_text
from failoverd.core.reconcile.dead_man_lease import (
    arming_to_renew,
    is_worth_holding,
    sized_grant_s,
    skips_renewals,
)
from failoverd.core.state.events import DeadManLost
from failoverd.daemon.poll_schedule import LoopLag, sleep_until_beat
from failoverd.daemon.polling import WatchedCluster
from failoverd.effects import lease_session
from failoverd.effects.attempt import failure_text
from failoverd.effects.context import ACT_LIFETIME_S, Node, host_clock_reading
from failoverd.effects.dead_man import centiseconds
from failoverd.transport.budget import Lane, Purpose
from failoverd.transport.host import HostAnswer, HostExit
from failoverd.transport.pace import STRAINED_S, Level
from failoverd.transport.postgres import SqlSession, connect

RENEW_EVERY_S = 1.0
RENEW_LIMIT_S = 2.0
RESUME_WITHIN_S = 0.1
"""How soon renewals resume when a failover is abandoned. The lease may be about to expire."""

HOLD_EVERY_S = 5.0
"""How often a hold is created on the witnesses while the primary is out of reach."""

HOLD_BACKOFF = Backoff(first_s=HOLD_EVERY_S, longest_s=300.0)
"""When a missing hold is created again. A witness without a free slot logs each refusal."""

NEAR_S = 0.1
"""A short lease needs this round trip to each node, so that the watcher logs in within a second."""

FRESH_S = 1.5
"""How old an acknowledgment over SQL, or a reading of the host's clock, may be to be used."""

SLOW_SQL_S = 5.0
"""How long a slow server may take to show its watcher before renewals are sent over SSH too."""


class RenewalResult(enum.StrEnum):
    """The outcome of one attempt to renew the dead-man switch."""

    ACKNOWLEDGED = "acknowledged"
    UNANSWERED = "unanswered"
    REFUSED = "refused"


class DeadManRenewal:
    """Renews the dead-man switch of one cluster."""

    def __init__(
        self,
        watched: WatchedCluster,
        on_lost: Callable[[DeadManLost], None],
        on_result: Callable[[RenewalResult, str], None],
        lag: LoopLag | None = None,
    ) -> None:
        self._lag = lag or LoopLag()
        self._watched = watched
        self._on_lost = on_lost
        self._on_result = on_result
        self.renewals = Renewals()
        self._is_stopping = False
        self._session: tuple[Node, SqlSession] | None = None
        self._sql_acknowledged_at = Instant(-FRESH_S)
        self._watcher_seen_at = Instant(-math.inf)
        self._rests_until = -math.inf
        """When a watcher that has a long lease will next look for a renewal."""
        self._last_report: WatcherReport | None = None
        """What this session read at that time."""
        self._quickest_s = math.inf
        """The shortest time in which the session has answered, which is due to the distance."""
        self._clock: tuple[Node, HostClockReading] | None = None
        self._failed_at: Instant | None = None
        """When the first renewal since the last acknowledgment went unanswered."""
        self._held_at = Instant(math.inf)
        """When the host last acknowledged a renewal, or the witnesses were asked instead."""
        self._hold_tried_at = Instant(-math.inf)
        self._hold_refusals = 0
        self._hold_deadlines: dict[NodeName, Instant] = {}
        """Until when an unanswered request can begin to create each witness's hold."""
        self._round_trips_s: dict[NodeName, float] = {}
        """The quickest poll of each node."""
        self._names: frozenset[str] = frozenset()
        """The ID of the switch that `renewals.unwatched_since` is about."""

    async def run(self) -> None:
        """Keep renewing the dead-man switch until the task is cancelled."""
        # Another configuration or daemon may have armed a switch that is not configured here.
        while self._watched.policy.dead_man is None and self._watched.machine.dead_man is None:
            await sleep_until_beat(RENEW_EVERY_S)
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._repeat(self._renew_over_sql))
                group.create_task(self._repeat(self._renew_over_ssh))
                group.create_task(self._repeat(self._hold_through_witnesses))
        finally:
            self._close_session()

    async def renew_before_stop(self) -> None:
        """Replace a short renewal with a full one, for a daemon that leaves the switch armed.

        The keeper extends the lease only once this process has exited, and only before it expires.
        The renewal goes over SSH, because one over SQL counts only if the watcher reads it in time.
        """
        self._is_stopping, arming = True, self._arming
        if not (arming and arming.is_sized and self._watched.machine.primary_report.answers):
            return
        node = self._watched.nodes[arming.node]
        await self._call(node, "dead_man_status", {})
        reading = self._reading(node)
        if reading is not None and self._note_request(node, reading.answered_at):
            await self._call(node, "dead_man_renew", self._arguments(arming, reading))

    async def _repeat(self, renew: Callable[[Arming, Node], Awaitable[None]]) -> None:
        while True:
            began_at, arming = clock.monotonic(), self._arming
            if not self._needs_session:
                self._close_session()
            if arming is not None:
                if arming.names != self._names:
                    self._names, self._rests_until = arming.names, -math.inf
                    self.renewals = replace(self.renewals, unwatched_since=None)
                await renew(arming, self._watched.nodes[arming.node])
            if arming is None and self._watched.machine.in_procedure and self._is_leader:
                await asyncio.sleep(RESUME_WITHIN_S)
            elif clock.monotonic() - began_at < RENEW_EVERY_S:
                await sleep_until_beat(RENEW_EVERY_S)

    @property
    def _arming(self) -> Arming | None:
        """Return the switch that may be renewed at this moment."""
        watched = self._watched
        arming = arming_to_renew(watched.machine)
        may_renew = arming is not None and arming.node in watched.nodes
        may_renew = may_renew and not skips_renewals(watched.machine, watched.policy)
        return arming if may_renew and self._is_leader else None

    @property
    def _needs_session(self) -> bool:
        """Return whether there is a switch, unless a shutdown waits only for daemons' sessions."""
        machine = self._watched.machine
        if machine.dead_man is None:
            return False
        report = machine.view.report(machine.dead_man.node)
        return not (report.is_shutting_down and (report.server is None or report.server.is_unused))

    @property
    def _unrenewed_s(self) -> float:
        """How long the last acknowledgment over SQL has been outdated."""
        return clock.boottime() - max(self._sql_acknowledged_at, self._rests_until)

    @property
    def _is_renewed_over_sql(self) -> bool:
        return self._unrenewed_s < FRESH_S

    @property
    def _is_leader(self) -> bool:
        return self._watched.leadership.may_act()

    def _note_request(self, node: Node, stamped_at: Instant, grant_s: float | None = None) -> bool:
        """Count a renewal as sent, or return False if a failover has begun in the meantime."""
        arming = self._arming
        if arming is None or arming.node != node.name:
            return False
        if grant_s is None:
            self.renewals = after_request(self.renewals, stamped_at)
        else:
            self.renewals = after_sized_request(self.renewals, stamped_at, grant_s)
        return True

    def _grant_s(self, node: Node, report: WatcherReport) -> float | None:
        """Return the length of the next renewal, if the watcher shows a lease that allows one."""
        arming, machine = self._arming, self._watched.machine
        if arming is None or report.name not in arming.names:
            return None
        for name in (arming.node, *arming.standbys):
            look = machine.view.report(name).held
            took_s = look.ended_at - look.began_at if look.ok else math.inf
            self._round_trips_s[name] = min(took_s, self._round_trips_s.get(name, math.inf))
        is_near = all(self._round_trips_s[n] < NEAR_S for n in (arming.node, *arming.standbys))
        pace, now = node.address.budget.pace, clock.monotonic()
        is_quick = pace.level(now) < Level.OVERLOADED and not pace.lasting_delay_s(now)
        is_quick = is_quick and not (report.is_starved or pace.was_just_slow(now))
        is_prompt = is_near and is_quick and not self._is_stopping
        return sized_grant_s(arming, machine, is_prompt=is_prompt)

    async def _renew_over_sql(self, arming: Arming, node: Node) -> None:
        if arming.can_prove and clock.boottime() < self._rests_until:
            return
        session = await self._open_session(node)
        if session is None:
            return
        asked_at, began_at = clock.boottime(), clock.monotonic()
        with self._lag:
            began = clock.monotonic()
            has_answered, report = await lease_session.read_watcher(session, RENEW_LIMIT_S)
            lag_s = self._lag.worst_since(began)
        if not has_answered and self._is_only_session_stuck(node, began_at):
            self._close_session()
        lead_s = 0.0
        if report is not None:
            lead_s = report.lead_s(self._last_report, clock.boottime() - self._watcher_seen_at)
            self._last_report, self._watcher_seen_at = report, clock.boottime()
            self._note_pace(node, self._watcher_seen_at - asked_at, lag_s)
            if report.is_starved and not report.is_stalled(arming):
                self._note_starved(node)
        if report is not None and self._must_release(arming, node, report):
            await lease_session.request_release(session, arming.epoch, report, RENEW_LIMIT_S)
        elif report is not None:
            grant_s = self._grant_s(node, report)
            # The margin of a full renewal covers the lead.
            stamped_at = Instant(clock.boottime() + (lead_s if grant_s else 0.0))
            if self._note_request(node, stamped_at, grant_s):
                await lease_session.renew(session, arming.epoch, report, RENEW_LIMIT_S, grant_s)
            if report.is_renewed and (grant_s or 0.0) > SLOW_TTL_S:
                self._rests_until = self._watcher_seen_at - report.age_s + SLOW_HEARTBEAT_S
        if report is None or report.is_stalled(arming) or report.name not in arming.names:
            if has_answered:
                self._note_unwatched(arming, asked_at)
        elif report.is_renewed:
            self._sql_acknowledged_at = clock.boottime()
            self._note_acknowledged(arming, asked_at)
        else:  # It runs, but the last renewals have not reached it.
            self.renewals, self._failed_at = replace(self.renewals, unwatched_since=None), None

    def _is_only_session_stuck(self, node: Node, since: Instant) -> bool:
        """Return whether the server has answered a poll since then, so a new session may work.

        The old one stays on the server, so none is replaced while an earlier one is still there.
        """
        held, budget = self._watched.machine.view.report(node.name).held, node.address.budget
        is_prompt = not (budget.is_stalled or budget.pace.level(clock.monotonic()) >= Level.LAGGING)
        return is_prompt and held.ok and held.began_at > since

    def _note_pace(self, node: Node, took_s: float, lag_s: float) -> None:
        self._quickest_s = min(self._quickest_s, took_s)
        if lag_s >= STRAINED_S:
            return  # The delay may be our own.
        node.address.budget.pace.note_answer(took_s - self._quickest_s, clock.monotonic())

    def _note_starved(self, node: Node) -> None:
        """Tell the polls what they cannot see while the watcher has suspended their session."""
        budget, now = node.address.budget, clock.monotonic()
        budget.late_answer_at = now
        if can_lengthen_lease(self._watched.machine):
            budget.pace.note_starved(now)

    def _must_release(self, arming: Arming, node: Node, report: WatcherReport) -> bool:
        """Report a lease that an overloaded host would lose. Return whether to release it now.

        This session is the only way to that host that needs no new process there.
        """
        pace, now = node.address.budget.pace, clock.monotonic()
        if report.name == RELEASED or pace.level(now) is Level.PROMPT:
            return False
        has_rule = self._watched.policy.max_commit_stall_s is not None
        is_stalled = has_rule and self._watched.machine.memory.is_stalled
        is_overloaded = pace.level(now) is Level.OVERLOADED and not is_stalled
        is_news = report.is_starved
        if can_lengthen_lease(self._watched.machine):  # A poll may take too long to show it.
            is_news = arming.is_sized and arming.ttl_s < SLOW_TTL_S
        if is_news and report.name in arming.names and is_overloaded:
            why = too_slow_text(self._watched.machine)
            self._on_lost(DeadManLost(report.name, why, is_overloaded=True))
        current = self._arming
        return (
            current is not None and current.phase is Phase.DISARMING and current.node == node.name
        )

    async def _open_session(self, node: Node) -> SqlSession | None:
        if self._session is None or self._session[0] is not node or not self._session[1].usable:
            self._close_session()
            self._quickest_s = math.inf
            _, session = await connect(
                node.address, clock.monotonic, RENEW_LIMIT_S, purpose=Purpose.PROBE
            )
            self._session = None if session is None else (node, session)
        return None if self._session is None else self._session[1]

    def _close_session(self) -> None:
        if self._session is not None:
            self._session[1].terminate()
        self._session = self._last_report = None

    async def _renew_over_ssh(self, arming: Arming, node: Node) -> None:
        if self._is_renewed_over_sql:
            return
        if self._is_sql_merely_slow(node) or self._is_ssh_too_slow(node):
            return
        if self._would_delay_arming(arming, node):
            return
        answer = None if self._reading(node) else await self._call(node, "dead_man_status", {})
        reading = self._reading(node)
        if reading is not None:
            if not self._note_request(node, reading.answered_at):
                return
            answer = await self._call(node, "dead_man_renew", self._arguments(arming, reading))
        if answer is None:
            return
        if answer.done and reading is not None and answer.field("arming") in arming.names:
            self._note_acknowledged(arming, reading.asked_at)
        elif answer.outcome is Outcome.OK and (answer.done or answer.exit_status in _LOST_STATUSES):
            self._note_lost(
                arming, "the host no longer has it" if answer.done else failure_text(answer)
            )
        elif not self._is_renewed_over_sql:
            self._report(arming, RenewalResult.UNANSWERED, failure_text(answer))
            report = self._watched.machine.view.report(node.name)
            # The poll must be later than the failure, or a host that was just lost would count.
            self._failed_at = self._failed_at or clock.monotonic()
            # On a lossy link, a poll that gets through says nothing about the renewals.
            has_rule = self._watched.policy.max_commit_stall_s is not None
            is_steady = not has_rule or self._watched.machine.memory.commit_stall is None
            if report.writable and report.began_at > self._failed_at and is_steady:
                self._note_unwatched(arming, clock.boottime())

    def _is_sql_merely_slow(self, node: Node) -> bool:
        """Return whether a slow server still shows its watcher. SSH would be slower still."""
        is_busy = node.host.budget.is_overdue or node.host.budget.is_probed
        is_slow = is_busy or node.address.budget.pace.level(clock.monotonic()) > Level.PROMPT
        is_open = self._session is not None and self._session[1].is_delivered
        return is_slow and is_open and clock.boottime() - self._watcher_seen_at < SLOW_SQL_S

    def _is_ssh_too_slow(self, node: Node) -> bool:
        """Return whether the last call outlasted any renewal, so that another only adds load."""
        is_open = self._session is not None and self._session[1].is_delivered
        budget, now = node.host.budget, clock.monotonic()
        return (is_open or budget.is_slow(now)) and budget.was_late(Lane.LEASE, now)

    def _would_delay_arming(self, arming: Arming, node: Node) -> bool:
        """Return whether a slow host is starting its watcher, which SQL renews once it runs."""
        is_open = self._session is not None and self._session[1].is_delivered
        is_slow = node.host.budget.is_slow(clock.monotonic())
        return arming.phase is Phase.ASKED and is_open and is_slow

    async def _hold_through_witnesses(self, arming: Arming, _: Node) -> None:
        nodes = self._watched.nodes
        async with asyncio.TaskGroup() as group:
            for name in sorted(self._witnesses_to_hold(arming) & nodes.keys()):
                group.create_task(self._hold(arming, nodes[name]))

    def _witnesses_to_hold(self, arming: Arming) -> frozenset[NodeName]:
        machine, now = self._watched.machine, clock.boottime()
        self._held_at = min(self._held_at, now)
        if now - self._held_at >= HOLD_EVERY_S:
            self._held_at = now
            is_needed = is_worth_holding(arming, machine, clock.now(), self._watched.policy)
            return arming.standbys if is_needed else frozenset()
        delay_s = HOLD_BACKOFF.delay_s(self._hold_refusals)
        is_due = self._is_renewed_over_sql and now - self._hold_tried_at >= delay_s
        if not is_due or sized_grant_s(arming, machine, is_prompt=True) is None:
            return frozenset()
        servers = {name: machine.view.server(name) for name in arming.standbys}
        hold = arming.marker + HOLD_SUFFIX
        dated = {name for name, at in self.renewals.held_by.items() if math.isfinite(at)}
        return frozenset(
            name
            for name, server in servers.items()
            if server and not (hold in server.markers and name in dated)
        )

    async def _hold(self, arming: Arming, witness: Node) -> None:
        """Create the hold on a witness, and record by when that has happened, if at all."""
        asked_at = self._hold_tried_at = clock.boottime()
        status = await self._ask(witness, "dead_man_status", {})
        reading = host_clock_reading(status, asked_at, clock.boottime()) if status.done else None
        if reading is None or self._arming is None:
            return
        earlier = self._hold_deadlines.get(witness.name, asked_at)
        self._hold_deadlines[witness.name] = Instant(clock.boottime() + HOLD_LANDS_WITHIN_S)
        self.renewals = with_hold_by(self.renewals, witness.name, Instant(math.inf))
        expires = centiseconds(reading.uptime_s + ACT_LIFETIME_S)
        arguments = {"arming": arming.marker, "boot_id": reading.boot_id, "expires": expires}
        arguments["count"] = str(self._slots_to_leave(arming, witness.name))
        answer = await self._ask(witness, "dead_man_hold", arguments)
        if answer.exit_status == HostExit.NOT_DONE:
            self._hold_refusals += 1
        elif answer.done:
            self._hold_refusals, self._hold_deadlines[witness.name] = 0, earlier
            done_at = max(earlier, clock.boottime())
            self.renewals = with_hold_by(self.renewals, witness.name, done_at)

    def _slots_to_leave(self, arming: Arming, witness: NodeName) -> int:
        """Return how many slots the witness needs as a primary, unless the hold is urgent."""
        machine = self._watched.machine
        server = machine.view.server(witness)
        if server is None or self._unrenewed_s >= HOLD_EVERY_S:
            return 0
        if arming.marker + HOLD_SUFFIX in server.markers:
            return 0  # The request only dates the hold.
        return len({slot.name for slot in machine.memory.slots} - {s.name for s in server.slots})

    def _reading(self, node: Node) -> HostClockReading | None:
        if self._clock is None or self._clock[0] is not node:
            return None
        reading = self._clock[1]
        return reading if clock.boottime() - reading.answered_at < FRESH_S else None

    async def _ask(self, node: Node, verb: str, arguments: dict[str, str]) -> HostAnswer:
        identifier = self._watched.machine.memory.system_identifier or ""
        arguments = {**node.arguments, "system_identifier": identifier, **arguments}
        return await node.host.call_in_turn(
            verb, arguments, timeout_s=RENEW_LIMIT_S, lane=Lane.LEASE
        )

    async def _call(self, node: Node, verb: str, arguments: dict[str, str]) -> HostAnswer:
        asked_at = clock.boottime()
        answer = await self._ask(node, verb, arguments)
        reading = host_clock_reading(answer, asked_at, clock.boottime()) if answer.done else None
        self._clock = None if reading is None else (node, reading)
        return answer

    def _arguments(self, arming: Arming, reading: HostClockReading) -> dict[str, str]:
        """Build the arguments of a renewal, with a cautious estimate of when it expires."""
        expires_at = Instant(clock.boottime() + ACT_LIFETIME_S)
        return {
            "owner": self._watched.leadership.owner,
            "epoch": str(arming.epoch),
            "arming": min(arming.names, default=self.renewals.acknowledged),
            "boot_id": reading.boot_id,
            "expires": str(sent_by_host_clock(reading.uptime_s, reading.answered_at, expires_at)),
            "sent": centiseconds(reading.uptime_s),
        }

    def _note_acknowledged(self, arming: Arming, at: Instant) -> None:
        self.renewals = after_acknowledgment(self.renewals, min(arming.names), at)
        self._failed_at, self._held_at = None, clock.boottime()
        self._report(arming, RenewalResult.ACKNOWLEDGED, "")

    def _note_unwatched(self, arming: Arming, at: Instant) -> None:
        if arming.can_prove and arming.names == self._names:
            self.renewals = after_unwatched_answer(self.renewals, at)
            if is_watcher_missing(self.renewals, at):
                self._note_lost(arming, "its service on the host is not seen running")

    def _note_lost(self, arming: Arming, why: str) -> None:
        self._report(arming, RenewalResult.REFUSED, why)
        for name in arming.names:
            self._on_lost(DeadManLost(name, why))

    def _report(self, arming: Arming, result: RenewalResult, why: str) -> None:
        current = self._watched.machine.dead_man
        if arming.can_prove and current is not None and current.names == arming.names:
            self._on_result(result, why)


_LOST_STATUSES = (HostExit.NOT_DONE, HostExit.STALE_EPOCH)
"""Exit statuses meaning that the switch is no longer running or belongs to another daemon."""
