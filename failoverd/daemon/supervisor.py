"""Supervises one cluster: handles its events in order and journals each step before acting.

Probe results, results of actions, signals, commands and deadlines are all events. They share one
queue with one consumer. Each action delivers exactly one result, within its deadline. An unexpected
error terminates the daemon, and the next start resumes from the journal.
"""

import asyncio
import contextlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Protocol

from failoverd import clock
from failoverd.core.commands.operator_commands import ENDS_OUTAGE, command_refusal
from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import ClusterView, NodeReport
from failoverd.core.facts.dead_man import HostClockReading, Phase
from failoverd.core.facts.unreplicated import Inventory
from failoverd.core.facts.values import Epoch, Instant, NodeName
from failoverd.core.failover.fallback import awaits_probe_before_fallback
from failoverd.core.failover.redirection import is_fencing_lost_host
from failoverd.core.policy import Mode
from failoverd.core.readiness.comparison.collations import nodes_with_other_collation
from failoverd.core.readiness.comparison.missing_data import data_gaps, nodes_lacking_data
from failoverd.core.readiness.end_to_end import Verification
from failoverd.core.readiness.slot_survival import with_slot_obstacles
from failoverd.core.readiness.survey import Findings
from failoverd.core.reconcile.dead_man_lease import (
    LAST_PROBE_WITHIN_S,
    awaits_probe_before_stop,
    stays_armed_on_stop,
)
from failoverd.core.reconcile.sync_standbys import setting_without_keeper, unnamed_receivers
from failoverd.core.state.daemon_restart import follower_machine, newer_machine, take_over_machine
from failoverd.core.state.effects import SetSynchronous
from failoverd.core.state.events import (
    Command,
    DaemonStops,
    DeadlinePassed,
    Event,
    Observed,
    Replied,
)
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Salvaging, Starting, Watching
from failoverd.core.wanted_effects import effects_ahead, wanted_effects
from failoverd.daemon.cluster_setup import ClusterSetup
from failoverd.daemon.dead_man_renewal import DeadManRenewal, RenewalResult
from failoverd.daemon.effect_runner import EffectRunner
from failoverd.daemon.end_to_end import ChangedResult, EndToEnd
from failoverd.daemon.handover import Handover
from failoverd.daemon.journaled_machine import (
    JOURNAL_RETRY_S,
    EffectsToStart,
    JournaledMachine,
    JournalWritten,
    StepDone,
)
from failoverd.daemon.keeper_orders import KeeperOrders
from failoverd.daemon.leadership.interface import (
    Leadership,
    LeadershipChange,
    LeadershipGained,
    LeadershipLost,
    NotLeading,
)
from failoverd.daemon.poll_schedule import SharedResources
from failoverd.daemon.polling import Polling, TargetLooks
from failoverd.daemon.read_routing import ReadRouting
from failoverd.daemon.replication_password import ReplicationPassword
from failoverd.effects.context import EffectContext, SuccessorComparison, context_of_machine
from failoverd.effects.wal_on_disk import WalOnDisk
from failoverd.journal.errors import JournalFailed
from failoverd.journal.records import Record
from failoverd.observability import log

LET_GO_WITHIN_S = 8.0
"""How long a stopping daemon waits for the dead-man switch to be disarmed.

If that time runs out, the switch later disarms itself.
"""

WATCHED_NO_MORE = "the cluster is no longer monitored; nothing was done"


class Observer(Protocol):
    """Turns the steps of a cluster's state machine into metrics, log lines and reports."""

    def stepped(self, step: StepDone) -> None: ...

    def probed(self, report: NodeReport) -> None: ...

    def verified(self, change: ChangedResult) -> None: ...

    def end_to_end_changed(self) -> None: ...

    def began_late(self, seconds: float) -> None: ...

    def renewed(self, outcome: RenewalResult, why: str) -> None: ...


@dataclass(slots=True)
class _SubmittedCommand:
    """A queued command and the future that receives its result."""

    command: Command
    answer: asyncio.Future[str | None]


_Queued = Event | _SubmittedCommand | ClusterSetup | LeadershipChange | ChangedResult | None


class Supervisor:
    """Monitors one cluster and runs its failovers."""

    def __init__(
        self,
        name: str,
        setup: ClusterSetup,
        machine: Machine,
        leadership: Leadership,
        observer: Observer,
        shared: SharedResources,
        findings: Callable[[], Findings],
    ) -> None:
        """Build the supervisor. `findings` returns the results of the latest readiness probes."""
        self.name = name
        self._setup, self.nodes, self._targets = setup, setup.nodes, setup.targets
        self.policy = setup.policy_for(machine, machine.view)
        self.leadership = leadership
        self._target_probes = TargetLooks(self.effect_context)
        self._readers = setup.readers
        self.read_routing = ReadRouting(self, self.effect_context)
        self._observer, self._findings = observer, findings
        self._queue: asyncio.Queue[_Queued] = asyncio.Queue()
        self._application = setup.application
        self.end_to_end = EndToEnd(
            self, self.effect_context, self._queue.put_nowait, observer.end_to_end_changed
        )
        self._handover = Handover(self, self.effect_context, self._queue.put_nowait, findings)
        self._journal_disk = shared.journal_disk
        self._polling = Polling(self, shared, self._on_report, self._on_poll, observer.began_late)
        self._effects = EffectRunner(
            lambda: replace(self.effect_context(), may_act=leadership.may_act),
            self._queue.put_nowait,
        )
        self._journaled = JournaledMachine(name, machine, self._effects.known)
        self._journaled.leads = self.leadership.may_act()
        self._clocks: dict[NodeName, HostClockReading] = {}
        self._archive_gaps: dict[Epoch, Verification] = {}
        self._inventory: Inventory | None = None
        self._comparison = SuccessorComparison()
        self._frozen_at: dict[tuple[NodeName, Epoch], Instant] = {}
        self._renewals = DeadManRenewal(self, self._queue.put_nowait, observer.renewed, shared.lag)
        self._keeper = KeeperOrders(self, setup.keeper, setup.keeper_order_file)
        self._wal: dict[NodeName, WalOnDisk] = {}
        self.replication_password = ReplicationPassword(self, self._keeper.hasten)
        self._stop_requested_at: Instant | None = None
        self._before_yielding: Machine | None = None
        """The state from which to take over from a daemon that came first, as after a restart."""
        self._is_restart = False
        self._stopped = False
        self._pending_setup: ClusterSetup | None = None
        self.stepped_at = clock.monotonic()

    @property
    def machine(self) -> Machine:
        return self._journaled.machine

    # Public interface.

    async def submit(self, command: Command) -> str | None:
        """Submit a command. Return None once it is journaled and applied, or the refusal reason."""
        if self._stopped:
            return WATCHED_NO_MORE
        answer: asyncio.Future[str | None] = asyncio.get_running_loop().create_future()
        self._queue.put_nowait(_SubmittedCommand(command, answer))
        return await answer

    def reload(self, setup: ClusterSetup) -> None:
        """Apply a new configuration, after any failover in progress has finished."""
        self._queue.put_nowait(setup)

    def request_stop(self, *, is_restart: bool = False) -> None:
        self._stop_requested_at, self._is_restart = clock.monotonic(), is_restart
        if self._awaits_last_probe:
            self._polling.poll_primary()
            asyncio.get_running_loop().call_later(LAST_PROBE_WITHIN_S, self._queue.put_nowait, None)
        self._queue.put_nowait(None)

    @property
    def _stopping(self) -> bool:
        return self._stop_requested_at is not None

    @property
    def _awaits_last_probe(self) -> bool:
        if self._stop_requested_at is None or self._is_restart or not self._journaled.leads:
            return False
        times = self._stop_requested_at, clock.monotonic()
        is_unseen = awaits_probe_before_fallback(self.machine, self.policy, *times)
        return is_unseen or awaits_probe_before_stop(self.machine, *times)

    @property
    def in_procedure(self) -> bool:
        """Return whether this daemon has a failover to finish."""
        return self._journaled.in_procedure

    # Main loop.

    async def run(self) -> None:
        """Run until stopped. A stop request waits for a failover in progress."""
        async with asyncio.TaskGroup() as group:
            # The keeper outlives reloads, because commits may be waiting for it.
            keeper = group.create_task(self._keeper.process.run())
            await self._monitor()
            keeper.cancel()

    async def _monitor(self) -> None:
        is_last_run = self._stopping
        while not is_last_run:
            pending, self._pending_setup = self._pending_setup, None
            if pending is not None:
                await self._close_connections()
                self._setup, self.nodes, self._targets = pending, pending.nodes, pending.targets
                self._choose_policy(self.machine.view)
                self._readers, self._application = pending.readers, pending.application
                self._keeper.reconfigure(pending.keeper)
                self.replication_password.expire_stamp()
            self._keeper.update()
            self.leadership.use_nodes({name: node.host for name, node in self.policy.nodes.items()})
            self.leadership.use_servers({name: node.address for name, node in self.nodes.items()})
            async with asyncio.TaskGroup() as group:
                background = [*self._polling.begin(group), *self._target_probes.begin(group)]
                background += self.read_routing.begin(group, self._readers)
                background += self.end_to_end.begin(group, self._application)
                background.append(group.create_task(self._handover.run()))
                background.append(group.create_task(self._renewals.run()))
                background.append(group.create_task(self.replication_password.run()))
                background.append(group.create_task(self.leadership.run(self._queue.put_nowait)))
                await self._consume(group)
                # A stop that arrives later in a reload needs another run, in order to let go.
                is_last_run = self._stopping
                await self._let_go(group)
                if is_last_run:
                    await self._renewals.renew_before_stop()
                self._pass_on_connections()
                for task in background:
                    task.cancel()
                if not self._stopping:
                    # Cancel running effects rather than pause monitoring to wait for them. Those
                    # that are still wanted start again after the reload.
                    self._journaled.cut_off(self._effects.end())
            await self._polling.close(is_reload=not is_last_run)
        await self.leadership.leave()
        await self._close_connections()
        # From here on, submit() refuses commands. Those already queued are refused below.
        self._stopped = True
        while not self._queue.empty():
            event = self._queue.get_nowait()
            if isinstance(event, _SubmittedCommand) and not event.answer.done():
                event.answer.set_result(WATCHED_NO_MORE)

    def _choose_policy(self, view: ClusterView) -> None:
        self.policy = self._setup.policy_for(self.machine, view)

    def _pass_on_connections(self) -> None:
        """Prepare a pending reload. Cancelling the old calls first would end their connections."""
        if self._pending_setup is not None and not self._stopping:
            for name, node in self._pending_setup.nodes.items():
                if name in self.nodes:
                    node.host.inherit(self.nodes[name].host)

    async def _close_connections(self) -> None:
        for node in self.nodes.values():
            await node.host.close()
        for target in self._targets.values():
            await target.disconnect()
        await self.read_routing.disconnect()

    async def _consume(self, group: asyncio.TaskGroup) -> None:
        """Handle queued events until it is safe to stop or to apply a pending reload."""
        self._effects.begin(group, self._journaled.resume(self.policy))
        while not (self._stopping and self._journaled.may_stop) or self._awaits_last_probe:
            if (
                self._pending_setup is not None
                and self._journaled.may_reload
                and not self._stopping
            ):
                return
            event = await self._next_event()
            match event:
                case None:
                    continue
                case ClusterSetup():
                    self._pending_setup = event
                case _SubmittedCommand(command=command, answer=answer):
                    refusal = await self._apply_command(command, group)
                    if not answer.done():
                        answer.set_result(refusal)
                case LeadershipGained(machine=shared):
                    self._lead(shared, group)
                case LeadershipLost(machine=shared):
                    self._follow(shared)
                case ChangedResult():
                    await self._report_end_to_end(event)
                case _:
                    await self._step_or_retry(event, group)

    async def _report_end_to_end(self, change: ChangedResult) -> None:
        """Journal the result of an application connection test for its incident's report.

        The result is not passed to the state machine, so it cannot affect a decision.
        """
        machine = self.machine
        if change.incident is not None and self._journaled.leads and machine.incident is None:
            entry = change.entry(machine)
            record = Record(self.name, clock.wall(), change.incident, entry, machine)
            await self._write_records((record,))
        self._observer.verified(change)

    async def _apply_command(self, command: Command, group: asyncio.TaskGroup) -> str | None:
        """Apply a command. Return None once it is journaled, or the refusal reason."""
        if self._journaled.leads:
            refusal = command_refusal(self.machine, command, self.policy)
            if refusal is None and isinstance(command, ENDS_OUTAGE):
                for node in self.nodes.values():  # The operator may just have repaired a login.
                    node.host.end_login_pause()
            if refusal is not None or await self._step(command, group):
                return refusal
        if self._journaled.leads:
            return "failoverd cannot save its state, so nothing was done"
        return f"nothing was done: {self.leadership.standing.sentence}"

    def _lead(self, shared: Machine | None, group: asyncio.TaskGroup) -> None:
        """Start acting as the leader, from the cluster state that the previous leader shared.

        If that state is missing or older than this daemon's own, use our own instead.
        """
        if not self.leadership.accept():
            return
        newest = self.machine if shared is None else newer_machine(shared, self.machine)
        newest = self._before_yielding or newest
        self._journaled.lead(take_over_machine(newest, self.machine, clock.monotonic()))
        self._choose_policy(self.machine.view)
        self._journaled.wake_at = clock.monotonic()
        self._effects.begin(group, self._journaled.resume(self.policy))
        self._polling.poll_all_nodes()

    def _follow(self, shared: Machine | None) -> None:
        """Stop acting as the leader. Work in progress is cancelled before its next operation."""
        self._effects.end()
        self._target_probes.expect_redirect(is_expected=False)
        now = clock.monotonic()
        self._journaled.follow(
            self.machine if shared is None else follower_machine(shared, self.machine, now)
        )
        self._choose_policy(self.machine.view)

    async def _let_go(self, group: asyncio.TaskGroup) -> None:
        """On shutdown, disarm the dead-man switch and restore the full list of receivers."""
        if not (self._stopping and self._journaled.leads):
            return
        must_fall_back = setting_without_keeper(self.machine, self.policy) is not None
        has_work = (
            must_fall_back
            or self.machine.synchronous
            or unnamed_receivers(self.machine, self.policy)
        )
        stop = DaemonStops(self._is_restart)
        if not (self._disarm_pending or has_work) or not await self._step(stop, group):
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LET_GO_WITHIN_S):
                while self._disarm_pending or self._is_setting_receivers:
                    event = await self._queue.get()
                    if isinstance(event, Replied):
                        await self._step(event, group)
                    elif isinstance(event, _SubmittedCommand):
                        event.answer.set_result("the daemon is shutting down")

    @property
    def _is_setting_receivers(self) -> bool:
        return any(isinstance(e, SetSynchronous) for e in wanted_effects(self.machine, self.policy))

    @property
    def _disarm_pending(self) -> bool:
        """Return whether the dead-man switch still has to be disarmed.

        After a failed attempt to disarm it, this is False.
        """
        armed = self.machine.dead_man
        if armed is None or stays_armed_on_stop(self.machine, is_restart=self._is_restart):
            return False
        return not (armed.phase is Phase.DISARMING and armed.failed)

    async def _next_event(self) -> _Queued:
        wake_at = self._journaled.wake_at
        if wake_at is None:
            return await self._queue.get()
        delay = max(0.0, wake_at - clock.monotonic())
        try:
            async with asyncio.timeout(delay):
                return await self._queue.get()
        except TimeoutError:
            return DeadlinePassed()

    async def _step_or_retry(self, event: Event, group: asyncio.TaskGroup) -> None:
        """Process an event. If an action's result cannot be journaled, process it again later."""
        if await self._step(event, group) or not isinstance(event, Replied):
            return
        if not self._journaled.leads:
            return
        loop = asyncio.get_running_loop()
        loop.call_later(JOURNAL_RETRY_S, self._queue.put_nowait, event)

    async def _step(self, event: Event, group: asyncio.TaskGroup) -> bool:
        """Process one event: decide, write the decision to the journal, then start its actions.

        Return False if the decision was not journaled or not applied.
        """
        primary, was_redirecting = self.machine.memory.primary, self.machine.is_redirecting
        was_starting = isinstance(self.machine.state, Starting)
        # The step that first sees an operator's own setting must already leave it alone.
        self._choose_policy(event.view if isinstance(event, Observed) else self.machine.view)
        turn = self._journaled.turn(event, clock.now(), self.policy)
        done, written = False, None
        while True:
            try:
                request = turn.send(written)
            except StopIteration as end:
                done = bool(end.value)
                break
            match request:
                case tuple():
                    written = await self._write_records(request)
                case StepDone():
                    self.stepped_at = clock.monotonic()
                    self._observer.stepped(request)
                    self.end_to_end.note_change_of_roles(request.after)
                    if self._journaled.leads:
                        self._handover.note_change_of_roles(request.after, request.entry)
                case EffectsToStart():
                    if not isinstance(self.machine.state, Salvaging):
                        self._effects.end_salvage()
                    self._keeper.update()
                    self._effects.begin(group, request)
        if not done:
            self._keeper.update()  # Commits may wait for it, even if the journal cannot be written.
        self._note_end_of_turn()
        if has_new_primary := done and primary != self.machine.memory.primary:
            self._polling.poll_all_nodes()
        if (has_new_primary or was_redirecting) and not self.machine.is_redirecting:
            self._target_probes.hasten()  # Earlier, these probes would slow the redirects down.
        if done and was_starting and isinstance(self.machine.state, Watching):
            # The first probes may already show a failure, so do not wait for the next poll.
            self._queue.put_nowait(DeadlinePassed())
        if done:
            self._polling.hasten()
            self._target_probes.expect_redirect(is_expected=is_fencing_lost_host(self.machine))
            self._effects.begin_ahead(group, effects_ahead(self.machine, self.policy))
        return done

    def _note_end_of_turn(self) -> None:
        self.stepped_at = clock.monotonic()
        self.read_routing.stepped()
        self.end_to_end.stepped()

    async def _write_records(self, records: tuple[Record, ...]) -> JournalWritten:
        failing = self._journaled.journal_failing
        try:
            await self.leadership.append(*records)
        except NotLeading:
            return JournalWritten("", clock.monotonic(), held_back=True)
        except JournalFailed as error:
            if not failing:
                log.logger().error(
                    f"the journal cannot be written; all actions are suspended: {error}",
                    cluster=self.name,
                )
            return JournalWritten(f"failoverd cannot save its state: {error}", clock.monotonic())
        if failing:
            log.logger().warning("failoverd's journal can be written again", cluster=self.name)
        return JournalWritten("", clock.monotonic())

    def _on_report(self, report: NodeReport) -> None:
        self._observer.probed(report)
        before = self.machine.view.report(report.name)
        if (report.heard, report.host.look.ok) > (before.heard, before.host.look.ok):
            # A node that is reachable again may have come back holding a virtual IP.
            self._target_probes.hasten()
        if report.name == self.machine.memory.primary:
            blind = self.machine.diagnosis is Diagnosis.BLIND
            self.leadership.looked(report, blind=blind)

    def _on_poll(self, reports: Mapping[NodeName, NodeReport]) -> None:
        if self.policy.mode is not Mode.OBSERVE and self.leadership.must_yield(reports.values()):
            self._before_yielding = self.machine
            self._queue.put_nowait(LeadershipLost(None))
        our_fault = all(report.our_fault for report in reports.values())
        view = ClusterView(
            reports,
            our_fault,
            self._journaled.journal_failing,
            self.leadership.others,
            self.replication_password.stamp(),
            is_journal_disk_full=self._journal_disk.is_full,
            is_replication_password_refused=self.replication_password.is_refused,
        )
        findings, primary = self._findings(), self.machine.memory.primary
        view = with_slot_obstacles(view, findings, self.machine.memory)
        host = None if primary is None else findings.hosts.get(primary)
        inventory = None if host is None else host.inventory
        # A checkpoint or a stopped server's files may have given a later result since.
        is_new = inventory is not self._inventory and self.machine.incident is None
        changed = inventory if is_new and inventory != self.machine.memory.inventory else None
        self._inventory = inventory if is_new else self._inventory
        memory = self.machine.memory
        lacking = nodes_lacking_data(memory.lacking_data, findings.comparisons)
        gaps = data_gaps(memory.data_gaps, findings.comparisons)
        collations = nodes_with_other_collation(memory, view, findings.comparisons)
        self._queue.put_nowait(
            Observed(
                view, self._target_probes.seen, changed, self._keeper.process.report,
                None if lacking == memory.lacking_data else lacking,
                None if collations == memory.other_collations else collations,
                None if gaps == memory.data_gaps else gaps,
            )
        )  # fmt: skip

    def effect_context(self) -> EffectContext:
        machine, policy = self.machine, self.policy
        return replace(
            context_of_machine(machine, policy, self.nodes, clock.monotonic, clock.boottime),
            owner=self.leadership.owner,
            clocks=self._clocks,
            targets=self._targets,
            cluster=self.name,
            renewals=self._renewals.renewals,
            archive_gaps=self._archive_gaps,
            comparison=self._comparison,
            frozen_at=self._frozen_at,
            wal=self._wal,
            held=self._polling.held,
            round_trip_s=self._polling.round_trip_s,
            keeper=self._keeper.process,
        )
