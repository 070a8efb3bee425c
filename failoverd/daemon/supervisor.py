"""Supervises one cluster: handles its events in order and journals each step before acting.

Probe results, effect replies, signals, commands and deadlines are all events on one queue with one
consumer. Each effect replies exactly once, within its deadline. An unexpected error terminates the
daemon, and the next start resumes from the journal.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Protocol

from failoverd import clock
from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import (
    ClusterView,
    Epoch,
    Instant,
    NodeName,
    NodeReport,
    TargetName,
)
from failoverd.core.facts.dead_man import HostClockReading, Phase
from failoverd.core.failover.operator_commands import command_refusal
from failoverd.core.policy import Policy
from failoverd.core.state.events import (
    Command,
    DaemonStops,
    DeadlinePassed,
    Event,
    Observed,
    Replied,
)
from failoverd.core.state.machine import Machine
from failoverd.core.state.restart import follower_machine, take_over_machine
from failoverd.core.state.states import Salvaging
from failoverd.core.wanted_effects import effects_ahead
from failoverd.daemon.dead_man_renewal import DeadManRenewal, RenewalResult
from failoverd.daemon.effect_runner import EffectRunner
from failoverd.daemon.journaled_machine import (
    JOURNAL_RETRY_S,
    EffectsToStart,
    JournaledMachine,
    JournalWritten,
    StepDone,
)
from failoverd.daemon.leadership import (
    Leadership,
    LeadershipChange,
    LeadershipGained,
    LeadershipLost,
    NotLeading,
)
from failoverd.daemon.poll_schedule import SharedResources
from failoverd.daemon.polling import Polling, TargetLooks
from failoverd.effects.context import EffectContext, Node, RedirectTarget, WalOnDisk
from failoverd.journal.records import Record
from failoverd.journal.schema import JournalFailed
from failoverd.observability import log

LET_GO_WITHIN_S = 5.0
"""How long shutdown waits for the dead-man switch to be disarmed. It disarms itself later."""

WATCHED_NO_MORE = "the cluster is watched no more: nothing was done"


class Observer(Protocol):
    """Turns steps into metrics, log lines and reports."""

    def stepped(self, cluster: str, step: StepDone) -> None: ...

    def probed(self, cluster: str, report: NodeReport) -> None: ...

    def began_late(self, seconds: float) -> None: ...

    def renewed(self, cluster: str, outcome: RenewalResult, why: str) -> None: ...


@dataclass(slots=True)
class _SubmittedCommand:
    """A queued command and the future that receives its result."""

    command: Command
    answer: asyncio.Future[str | None]


@dataclass(frozen=True, slots=True)
class Reload:
    """The policy, nodes and redirect targets of a cluster. A reload replaces them together."""

    policy: Policy
    nodes: Mapping[NodeName, Node]
    targets: Mapping[TargetName, RedirectTarget]


class Supervisor:
    """Monitors one cluster and runs its failovers."""

    def __init__(
        self,
        name: str,
        begin: Reload,
        machine: Machine,
        leadership: Leadership,
        observer: Observer,
        shared: SharedResources,
    ) -> None:
        self.name = name
        self.policy, self.nodes, self._targets = begin.policy, begin.nodes, begin.targets
        self.leadership = leadership
        self._target_looks = TargetLooks(self._world)
        self._observer = observer
        self._queue: asyncio.Queue[Event | _SubmittedCommand | Reload | LeadershipChange | None] = (
            asyncio.Queue()
        )
        self._rounds = Polling(self, shared, self._looked, self._observed, observer.began_late)
        self._under_way = EffectRunner(
            lambda: replace(self._world(), may_act=leadership.may_act), self._queue.put_nowait
        )
        self._course = JournaledMachine(name, machine, self._under_way.known)
        self._course.leads = self.leadership.may_act()
        self._clocks: dict[NodeName, HostClockReading] = {}
        self._frozen_at: dict[tuple[NodeName, Epoch], Instant] = {}
        self._renewals = DeadManRenewal(
            self, self._queue.put_nowait, functools.partial(observer.renewed, name)
        )
        self._wal: dict[NodeName, WalOnDisk] = {}
        self._stopping = False
        self._over = False
        self._pending: Reload | None = None
        self.stepped_at = clock.monotonic()

    @property
    def machine(self) -> Machine:
        return self._course.machine

    # Public interface.

    async def submit(self, command: Command) -> str | None:
        """Submit a command. Return None once it is journaled and applied, or the refusal reason."""
        if self._over:
            return WATCHED_NO_MORE
        answer: asyncio.Future[str | None] = asyncio.get_running_loop().create_future()
        self._queue.put_nowait(_SubmittedCommand(command, answer))
        return await answer

    def reload(self, reload: Reload) -> None:
        """Apply a new configuration, after any failover in progress has finished."""
        self._queue.put_nowait(reload)

    def request_stop(self) -> None:
        self._stopping = True
        self._queue.put_nowait(None)

    @property
    def in_procedure(self) -> bool:
        """Return whether this daemon has a failover to finish."""
        return self._course.in_procedure

    # Main loop.

    async def run(self) -> None:
        """Run until stopped. A stop request waits for a failover in progress."""
        while not self._stopping:
            pending, self._pending = self._pending, None
            if pending is not None:
                await self._close_connections()
                self.policy, self.nodes, self._targets = (
                    pending.policy, pending.nodes, pending.targets,
                )  # fmt: skip
            async with asyncio.TaskGroup() as group:
                beside = [*self._rounds.begin(group), *self._target_looks.begin(group)]
                beside.append(group.create_task(self._renewals.run()))
                beside.append(group.create_task(self.leadership.run(self._queue.put_nowait)))
                await self._consume(group)
                await self._let_go(group)
                for task in beside:
                    task.cancel()
                if not self._stopping:
                    # Cancel running effects rather than pause monitoring to wait for them. Those
                    # that are still wanted start again after the reload.
                    self._course.cut_off(self._under_way.end())
            await self._rounds.close()
        await self.leadership.leave()
        await self._close_connections()
        self._over = True  # and commands that came too late are answered, too
        while not self._queue.empty():
            event = self._queue.get_nowait()
            if isinstance(event, _SubmittedCommand) and not event.answer.done():
                event.answer.set_result(WATCHED_NO_MORE)

    async def _close_connections(self) -> None:
        for node in self.nodes.values():
            await node.host.close()
        for target in self._targets.values():
            await target.disconnect()

    async def _consume(self, group: asyncio.TaskGroup) -> None:
        """Handle events until the daemon may stop or a pending reload may be applied."""
        self._under_way.begin(group, self._course.resume(self.policy))
        while not (self._stopping and self._course.may_stop):
            if self._pending is not None and self._course.may_reload:
                return
            event = await self._next()
            match event:
                case None:
                    continue
                case Reload():
                    self._pending = event
                case _SubmittedCommand(command=command, answer=answer):
                    refused = await self._commanded(command, group)
                    if not answer.done():
                        answer.set_result(refused)
                case LeadershipGained(machine=shared):
                    self._lead(shared, group)
                case LeadershipLost(machine=shared):
                    self._follow(shared)
                case _:
                    await self._step_or_keep(event, group)

    async def _commanded(self, command: Command, group: asyncio.TaskGroup) -> str | None:
        """Apply a command. Return None once it is journaled, or the refusal reason."""
        if self._course.leads:
            refused = command_refusal(self.machine, command, self.policy)
            if refused is not None or await self._step(command, group):
                return refused
        if self._course.leads:
            return "the journal cannot be written: nothing is done without it"
        return f"nothing was done: {self.leadership.standing.sentence}"

    def _lead(self, shared: Machine | None, group: asyncio.TaskGroup) -> None:
        """Resume from the last leader's state, or from ours if that is missing or older."""
        if not self.leadership.accept():
            return
        known = self.machine if shared is None or shared.epoch < self.machine.epoch else shared
        self._course.lead(take_over_machine(known, self.machine, clock.monotonic()))
        self._course.wake_at = clock.monotonic()
        self._under_way.begin(group, self._course.resume(self.policy))
        self._rounds.look_at_everyone()

    def _follow(self, shared: Machine | None) -> None:
        """Become a follower. Running effects are cancelled before their next action."""
        self._under_way.end()
        now = clock.monotonic()
        self._course.follow(
            self.machine if shared is None else follower_machine(shared, self.machine, now)
        )

    async def _let_go(self, group: asyncio.TaskGroup) -> None:
        """Disarm the dead-man switch on shutdown, because no daemon would renew it."""
        if not (self._stopping and self._course.leads and self._owes_disarming):
            return
        if not await self._step(DaemonStops(), group):
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LET_GO_WITHIN_S):
                while self._owes_disarming:
                    event = await self._queue.get()
                    if isinstance(event, Replied):
                        await self._step(event, group)
                    elif isinstance(event, _SubmittedCommand):
                        event.answer.set_result("the daemon stops")

    @property
    def _owes_disarming(self) -> bool:
        """Return whether the dead-man switch is set and no attempt to disarm it has failed yet."""
        armed = self.machine.dead_man
        return armed is not None and not (armed.phase is Phase.DISARMING and armed.failed)

    async def _next(self) -> Event | _SubmittedCommand | Reload | LeadershipChange | None:
        wake_at = self._course.wake_at
        if wake_at is None:
            return await self._queue.get()
        delay = max(0.0, wake_at - clock.monotonic())
        try:
            async with asyncio.timeout(delay):
                return await self._queue.get()
        except TimeoutError:
            return DeadlinePassed()

    async def _step_or_keep(self, event: Event, group: asyncio.TaskGroup) -> None:
        """Process an event. If it is an effect's reply and journaling fails, retry it later."""
        if await self._step(event, group) or not isinstance(event, Replied):
            return
        if not self._course.leads:
            return
        loop = asyncio.get_running_loop()
        loop.call_later(JOURNAL_RETRY_S, self._queue.put_nowait, event)

    async def _step(self, event: Event, group: asyncio.TaskGroup) -> bool:
        """Decide, journal, then act. Return False if the step was not journaled or applied."""
        primary = self.machine.memory.primary
        turn = self._course.turn(event, clock.now(), self.policy)
        done, written = False, None
        while True:
            try:
                due = turn.send(written)
            except StopIteration as end:
                done = bool(end.value)
                break
            match due:
                case tuple():
                    written = await self._written(due)
                case StepDone():
                    self.stepped_at = clock.monotonic()
                    self._observer.stepped(self.name, due)
                case EffectsToStart():
                    if not isinstance(self.machine.state, Salvaging):
                        self._under_way.end_salvage()
                    self._under_way.begin(group, due)
        self.stepped_at = clock.monotonic()
        if done and primary != self.machine.memory.primary:
            self._rounds.look_at_everyone()
            self._target_looks.hasten()
        if done:
            self._rounds.hasten()
            self._under_way.begin_ahead(group, effects_ahead(self.machine, self.policy))
        return done

    async def _written(self, records: tuple[Record, ...]) -> JournalWritten:
        failing = self._course.journal_failing
        try:
            await self.leadership.append(*records)
        except NotLeading:
            return JournalWritten("", clock.monotonic(), held_back=True)
        except JournalFailed as error:
            if not failing:
                log.logger().error(
                    f"the journal failed, and failoverd does nothing without it: {error}",
                    cluster=self.name,
                )
            return JournalWritten(f"the journal cannot be written: {error}", clock.monotonic())
        if failing:
            log.logger().warning("the journal can be written again", cluster=self.name)
        return JournalWritten("", clock.monotonic())

    def _looked(self, report: NodeReport) -> None:
        self._observer.probed(self.name, report)
        before = self.machine.view.report(report.name)
        if (report.heard, report.host.look.ok) > (before.heard, before.host.look.ok):
            # A node that is reachable again may have come back holding a virtual IP.
            self._target_looks.hasten()
        if report.name == self.machine.memory.primary:
            blind = self.machine.diagnosis is Diagnosis.BLIND
            self.leadership.looked(report, blind=blind)

    def _observed(self, reports: Mapping[NodeName, NodeReport]) -> None:
        ours = all(report.our_fault for report in reports.values())
        view = ClusterView(reports, ours, self._course.journal_failing, self.leadership.others)
        self._queue.put_nowait(Observed(view, self._target_looks.seen))

    def _world(self) -> EffectContext:
        return EffectContext(
            nodes=self.nodes,
            memory=self.machine.memory,
            view=self.machine.view,
            limits=self.policy.limits,
            monotonic=clock.monotonic,
            boottime=clock.boottime,
            poll_timeout_s=self.policy.timeout_s,
            owner=self.leadership.owner,
            clocks=self._clocks,
            targets=self._targets,
            cluster=self.name,
            dead_man=self._renewals.dead_man,
            frozen_at=self._frozen_at,
            wal=self._wal,
            held=self._rounds.held,
        )
