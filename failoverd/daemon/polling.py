"""Polls every node at a fixed interval, and immediately when a failure is suspected."""

import asyncio
import contextlib
import functools
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from failoverd import clock
from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import Cause, NodeReport
from failoverd.core.facts.values import Instant, NodeName, TargetName
from failoverd.core.policy import Policy
from failoverd.core.state.jobs import TargetReport
from failoverd.core.state.machine import Machine
from failoverd.daemon.leadership.interface import Leadership
from failoverd.daemon.poll_schedule import (
    PollSchedule,
    SharedResources,
    is_calm,
    keeps_beat,
    next_beat,
    next_look_at,
    poll_interval_s,
)
from failoverd.effects.attempt import ROLE
from failoverd.effects.context import LOCAL_ROUND_TRIP_S, EffectContext, Node
from failoverd.effects.fence import STREAMS
from failoverd.effects.redirect.redirect import anticipate, look_at
from failoverd.effects.refresh import passfile_arguments
from failoverd.probe.node import NodeProbe
from failoverd.transport.host import Priority
from failoverd.transport.postgres import SqlSession

LOOK_EVERY_S = 30.0

ANTICIPATE_S = 1.0
"""The shortest interval between the checks that precede an expected redirect."""

TOGETHER_S = 0.02
"""How long the probe results of healthy nodes are collected before they are processed together."""


class WatchedCluster(Protocol):
    """Gives access to a cluster's current state and settings, which a reload may replace."""

    @property
    def machine(self) -> Machine: ...
    @property
    def policy(self) -> Policy: ...
    @property
    def nodes(self) -> Mapping[NodeName, Node]: ...
    @property
    def leadership(self) -> Leadership: ...


class TargetLooks:
    """Checks regularly where each proxy, virtual IP or DNS name points, in one task for each."""

    def __init__(self, context: Callable[[], EffectContext]) -> None:
        self._context = context
        self._hurry: dict[TargetName, asyncio.Event] = {}
        self._is_redirect_expected = asyncio.Event()
        self.seen: Mapping[TargetName, TargetReport] = {}

    def begin(self, group: asyncio.TaskGroup) -> list[asyncio.Task[None]]:
        """Start the tasks for each redirect target. The caller must cancel them."""
        names = self._context().targets
        self.seen = {name: report for name, report in self.seen.items() if name in names}
        self._hurry = {name: asyncio.Event() for name in names}
        loops = self._watch, self._anticipate
        return [group.create_task(loop(name)) for name in names for loop in loops]

    def expect_redirect(self, *, is_expected: bool) -> None:
        """Start or stop repeating the slow checks of a redirect in advance."""
        if is_expected:
            self._is_redirect_expected.set()
        else:
            self._is_redirect_expected.clear()

    async def _anticipate(self, name: TargetName) -> None:
        while await self._is_redirect_expected.wait():
            await asyncio.gather(anticipate(name, self._context()), asyncio.sleep(ANTICIPATE_S))

    def hasten(self) -> None:
        """Poll all redirect targets now, because there is a new primary or a node is back."""
        for event in self._hurry.values():
            event.set()

    async def _watch(self, name: TargetName) -> None:
        while True:
            self._hurry[name].clear()
            due = Instant(clock.monotonic() + LOOK_EVERY_S)
            report = await look_at(name, self._context())
            if report is not None:
                self.seen = {**self.seen, name: report}
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(max(0.0, due - clock.monotonic())):
                    await self._hurry[name].wait()


@dataclass(slots=True)
class _NodePolling:
    """The polling state of one node."""

    probe: NodeProbe
    schedule: PollSchedule
    hurry: asyncio.Event = field(default_factory=asyncio.Event)
    cause: Cause = Cause.BEAT
    """The reason for the next poll."""
    began_at: Instant = Instant(0.0)
    """When the latest poll began."""
    died_at: Instant | None = None
    """When this node was last polled early because failoverd's session on it had closed."""
    prepared_in: SqlSession | None = None
    """The session in which a failover's checks have been prepared."""

    async def prepare_checks(self, timeout_s: float) -> None:
        """Prepare what a failover asks a distant standby, which saves it two round trips."""
        session = self.probe.held
        is_distant = self.probe.round_trip_s >= LOCAL_ROUND_TRIP_S
        if is_distant and session is not None and session is not self.prepared_in:
            self.prepared_in = session
            for statement in (STREAMS, ROLE):
                await session.again(statement, timeout_s=timeout_s)


class Polling:
    """Polls every node, each in its own task, so that a hung node delays no other."""

    def __init__(
        self,
        watched: WatchedCluster,
        shared: SharedResources,
        on_report: Callable[[NodeReport], None],
        on_poll: Callable[[Mapping[NodeName, NodeReport]], None],
        on_late: Callable[[float], None],
    ) -> None:
        """Set up polling with two callbacks.

        `on_report` receives each node's report as it arrives. `on_poll` receives the latest reports
        of all nodes together.
        """
        self._watched = watched
        self._on_late = on_late
        self._shared = shared
        self._on_report = on_report
        self._on_poll = on_poll
        self._phase_s = shared.pace.next_phase_s()
        self._in_flight: set[NodeName] = set()
        self._unflushed: set[NodeName] = set()
        self._flush_timer: asyncio.TimerHandle | None = None
        self._reports: dict[NodeName, NodeReport] = {}
        self._watches: dict[NodeName, _NodePolling] = {}
        self._earlier_probes: dict[NodeName, NodeProbe] = {}
        """The probes from before a reload, until their successors have taken their sessions."""
        self._doubt = False
        self._hastened: Instant | None = None

    def begin(self, group: asyncio.TaskGroup) -> list[asyncio.Task[None]]:
        """Start one polling task for each node. The caller must cancel them before `close`."""
        self._reports = {n: r for n, r in self._reports.items() if n in self._watched.nodes}
        for name, node in self._watched.nodes.items():
            probe = NodeProbe(
                name,
                node.address,
                node.host,
                node.arguments,
                clock.monotonic,
                functools.partial(self._session_died, name),
                node.addresses,
                is_left_out=node.is_left_out,
                passfile_arguments=functools.partial(passfile_arguments, node),
                standby_hears=self._standby_hears,
            )
            if name in self._earlier_probes:
                probe.inherit_session(self._earlier_probes[name])
            schedule = PollSchedule(self._shared.pace, node.address.budget.pace, node.host.budget)
            self._watches[name] = _NodePolling(probe, schedule)
        earlier_probes, self._earlier_probes = self._earlier_probes, {}
        for probe in earlier_probes.values():
            group.create_task(probe.close())
        return [group.create_task(self._watch(name)) for name in self._watches]

    async def close(self, *, is_reload: bool = False) -> None:
        if self._unflushed:
            self._flush()
        self._in_flight.clear()
        watches, self._watches = self._watches, {}
        probes = {name: watch.probe for name, watch in watches.items()}
        await asyncio.gather(*(probe.close(is_reload=is_reload) for probe in probes.values()))
        self._earlier_probes = probes if is_reload else {}

    def held(self, name: NodeName) -> SqlSession | None:
        """Return failoverd's persistent SQL session on a node, or None if none is open."""
        watch = self._watches.get(name)
        return None if watch is None else watch.probe.held

    def round_trip_s(self, name: NodeName) -> float:
        """Return how long the quickest poll of a node took, or 0 if none was answered."""
        watch = self._watches.get(name)
        return 0.0 if watch is None else watch.probe.round_trip_s

    def poll_all_nodes(self) -> None:
        for name in self._watches:
            self._hurry(name, Cause.NEW_PRIMARY)

    def poll_primary(self) -> None:
        """Bring the primary's next regular poll forward."""
        if (primary := self._watched.machine.memory.primary) is not None:
            self._hurry(primary, Cause.BEAT)

    def _prioritize_hosts(self) -> None:
        """Tell each host how important its connection is, in case the daemon has too many."""
        machine = self._watched.machine
        is_urgent = machine.incident is not None or not self._is_calm
        for name, node in self._watched.nodes.items():
            by_role = Priority.PRIMARY if name == machine.memory.primary else Priority.STANDBY
            node.host.set_priority(Priority.INCIDENT if is_urgent else by_role)

    def hasten(self) -> None:
        """Schedule an early probe of a primary that may have failed.

        The probe either confirms a clear failure or checks whether a crashing server has exited.
        This is called after every step, so it also updates the priorities of the hosts.
        """
        self._prioritize_hosts()
        machine, policy = self._watched.machine, self._watched.policy
        due = next_look_at(machine, policy)
        if due is None or self._hastened == due:
            return
        self._hastened = due
        delay = max(0.0, due - clock.monotonic())
        asyncio.get_running_loop().call_later(delay, self._poll_again, due)
        if delay and machine.memory.primary in self._watches:
            self._watches[machine.memory.primary].probe.open_ahead(policy.timeout_s)

    def _poll_again(self, due: Instant) -> None:
        machine = self._watched.machine
        primary = machine.memory.primary
        # A standby may not have noticed the crash yet either.
        if machine.diagnosis is Diagnosis.UNCLEAR:
            for name in self._watches:
                self._hurry(name, Cause.DOUBT)
        # A poll that has begun since then is the second look, and a third would slow the fence.
        elif primary in self._watches and self._watches[primary].began_at < due:
            self._hurry(primary, Cause.SECOND_LOOK)

    async def _watch(self, name: NodeName) -> None:
        """Poll one node at its interval, and whenever an early poll is requested."""
        watch, lag, loop = self._watches[name], self._shared.lag, asyncio.get_running_loop()
        now = beat = clock.monotonic()
        while True:
            watch.hurry.clear()
            cause, watch.cause = watch.cause, Cause.BEAT
            machine, policy = self._watched.machine, self._watched.policy
            primary = machine.memory.primary
            if self._is_calm:
                pace = self._watched.nodes[name].address.budget.pace
                interval_s = poll_interval_s(pace, now, machine, policy)
                rested_at = Instant(now + interval_s - policy.interval_s)
                beat = next_beat(rested_at, policy.interval_s, self._phase_s)
            elif now >= beat or not keeps_beat(cause, is_primary=name == primary):
                beat = Instant(now + policy.interval_s)
            node = self._watched.nodes.get(primary) if primary is not None else None
            attention = watch.schedule.attention(
                name, now, machine, policy, doubt=self._doubt,
                primary_address=None if node is None else (node.address.host, node.address.port),
                is_session_open=primary is not None and self.held(primary) is not None,
            )  # fmt: skip
            self._in_flight.add(name)
            watch.began_at = now
            with lag:
                report = await watch.probe.round(
                    attention, self._probe_standbys_now, lag.worst_since, cause
                )
            self._in_flight.discard(name)
            self._handle_report(report)
            if report.is_standby and self._is_calm and not watch.hurry.is_set():
                await watch.prepare_checks(policy.timeout_s)
            due = max(beat, clock.monotonic())
            on_beat = loop.call_at(due, watch.hurry.set)
            try:
                await watch.hurry.wait()
            finally:
                on_beat.cancel()
            now = clock.monotonic()
            if watch.cause is Cause.BEAT:
                self._on_late(max(0.0, now - due))

    @property
    def _is_calm(self) -> bool:
        return not self._doubt and is_calm(self._watched.machine.state)

    def _handle_report(self, report: NodeReport) -> None:
        """Pass a node's probe report to the callbacks.

        Reports of healthy nodes are collected briefly and passed on together. A report of a failure
        is passed on immediately.
        """
        if report.name in self._unflushed:
            self._flush()
        self._reports[report.name] = report
        self._unflushed.add(report.name)
        answers = report.held.ok and report.fresh.ok
        if report.name == self._watched.machine.memory.primary:
            self._doubt = not answers and not report.our_fault
        self._on_report(report)
        if not (self._in_flight and answers and self._is_calm):
            self._flush()
        elif self._flush_timer is None:
            self._flush_timer = asyncio.get_running_loop().call_later(TOGETHER_S, self._flush)

    def _flush(self) -> None:
        if self._flush_timer is not None:
            self._flush_timer.cancel()
        self._flush_timer = None
        self._unflushed.clear()
        self._on_poll(dict(self._reports))

    async def _standby_hears(self, since: Instant) -> bool:
        primary = self._watched.machine.memory.primary
        others = (watch.probe for name, watch in self._watches.items() if name != primary)
        return any(await asyncio.gather(*(probe.has_received_since(since) for probe in others)))

    def _probe_standbys_now(self) -> None:
        """Probe the standbys and their hosts now, because the primary is slow to answer."""
        if self._doubt:
            return
        self._doubt = True
        self._prioritize_hosts()
        for name in self._watches:
            if name != self._watched.machine.memory.primary:
                self._hurry(name, Cause.DOUBT)

    def _session_died(self, name: NodeName) -> None:
        """Poll a node whose SQL session has just closed, but at most once per polling interval."""
        watch, moment = self._watches.get(name), clock.monotonic()
        if watch is None:
            return
        interval_s = self._watched.policy.interval_s
        if watch.died_at is None or moment - watch.died_at >= interval_s:
            watch.died_at = moment
            self._hurry(name, Cause.SESSION_DIED)

    def _hurry(self, name: NodeName, cause: Cause) -> None:
        """Start the node's next poll now, or as soon as the current one finishes."""
        watch = self._watches.get(name)
        if watch is not None:
            watch.cause = cause
            watch.hurry.set()
