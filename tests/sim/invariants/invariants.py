"""Checks the rules of docs/design.md against the true state of the simulated cluster.

Nothing here repeats the core's diagnosis or election. It compares what is true with what the daemon
did.
"""

from dataclasses import replace

from failoverd.core.facts.cluster import ClusterView
from failoverd.core.facts.values import Instant, NodeName
from failoverd.core.leadership import split_owner
from failoverd.core.policy import Choice, Mode
from failoverd.core.state.daemon_restart import restore_machine
from failoverd.core.state.effects import (
    CloseTarget,
    DisarmDeadMan,
    Effect,
    Freeze,
    MeasureDivergence,
    Promote,
    ReadSettings,
    Redirect,
    Restart,
    SetGate,
    SetSynchronous,
    StopAndStart,
    StopMode,
    WriteRecord,
)
from failoverd.core.state.events import Observed, OperatorAcknowledges, OperatorFailover
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import (
    Confirming,
    Fencing,
    Paused,
    Reverting,
    Settling,
    Watching,
    name_of,
)
from failoverd.core.wanted_effects import wanted_effects
from failoverd.daemon.journaled_machine import EffectsToStart, StepDone
from failoverd.journal.codec import loads
from tests.sim.invariants.adoptions import AdoptionChecks
from tests.sim.invariants.beliefs import Beliefs
from tests.sim.invariants.candidates import fits
from tests.sim.invariants.claims import ClaimChecks
from tests.sim.invariants.commits import CommitChecks
from tests.sim.invariants.dead_man import DeadManChecks
from tests.sim.invariants.failovers import DaemonHistory, Failovers
from tests.sim.invariants.followers import FollowerChecks
from tests.sim.invariants.host_shutdowns import HandoverChecks
from tests.sim.invariants.logical_slots import SlotChecks
from tests.sim.invariants.losses import Losses
from tests.sim.invariants.planned_work import PlannedWorkChecks
from tests.sim.invariants.receivers import ReceiverChecks
from tests.sim.invariants.recovery import RecoveryChecks
from tests.sim.invariants.redirects import RedirectChecks
from tests.sim.invariants.unfit_standbys import UnfitStandbyChecks
from tests.sim.invariants.visibility import Visibility
from tests.sim.model.connections import connect_outcome
from tests.sim.model.daemon import Daemon
from tests.sim.model.host_request import Act
from tests.sim.model.keeper import Keeper
from tests.sim.model.postgres import Host, Server
from tests.sim.model.targets import Target
from tests.sim.model.world import Acknowledged, World
from tests.support.metrics import MetricsPage

SAMPLE_S = 0.1
HEARD_S = 3.0
"""After a node has been answering for this long, the daemon must have noticed."""


class Broken(AssertionError):  # noqa: N818  # The name reads better without "Error".
    """An invariant was violated. The message says which one and how."""


def _is_journaled(effect: Effect, kept: Machine) -> bool:
    if not isinstance(effect, SetGate):
        return False
    return effect.node in kept.gates and kept.gates[effect.node].closed == effect.closed


class Invariants:
    def __init__(self, world: World, daemons: list[Daemon], *, metrics: bool) -> None:
        self.world = world
        self.daemons = daemons
        self.known: dict[str, DaemonHistory] = {}
        self.promoted: NodeName | None = None
        """The node that a daemon promoted most recently."""
        self.led = RedirectChecks(world, self.fail)
        self.losses = Losses(world, self.fail)
        self.claims = ClaimChecks(world, self.fail, self.losses)
        self.dead_man = DeadManChecks(world, self.fail, daemons)
        self.visibility = Visibility(world)
        self.beliefs = Beliefs(world, self.fail)
        self.begun = Failovers(world, self.fail, self.visibility, self.beliefs, self.losses)
        self.followers = FollowerChecks(world, self.fail, daemons)
        self.recovery = RecoveryChecks(world, self.fail)
        self.receivers = ReceiverChecks(world, self.fail, daemons)
        self.commits = CommitChecks(world, self.fail, daemons)
        self.adoptions = AdoptionChecks(world, self.fail)
        self.slots = SlotChecks(world, self.fail)
        self.planned_work = PlannedWorkChecks(world, self.fail)
        self.handovers = HandoverChecks(world, self.fail)
        self.restarts_begun: set[tuple[str, Effect]] = set()
        """Each daemon's calls that restart a primary, which it may repeat after a reload."""
        self.armed_at_freeze: set[tuple[str, int]] = set()
        """The epochs in which each daemon requested a freeze while it could rely on its switch."""
        self.failovers = 0
        self.forgot: set[str] = set()
        """The daemons that lost their journal, and with it their pending jobs."""
        self.unfit_standbys = UnfitStandbyChecks(world, self.forgot, self.fail)
        self.states: set[str] = set()
        self.metrics = MetricsPage() if metrics else None
        world.checks.append(self.happened)
        world.kernel.after(SAMPLE_S, self._sample)

    def fail(self, what: str) -> None:
        self.world.log("invariant", what)
        raise Broken(what)

    def of(self, d: Daemon) -> DaemonHistory:
        name = d.name if d.store is None else "all"
        known = self.known.get(name)
        if known is None:
            known = self.known[name] = DaemonHistory()
        return known

    # Periodic checks.

    def _sample(self) -> None:
        world = self.world
        world.timed_out_streams()
        self.followers.sample()
        self.dead_man.sample_hosts(self.promoted)
        receivers = self.beliefs.receivers()
        for d in self.daemons:
            alive, saw_well = d.alive, self.of(d).saw_well
            if alive:
                self.beliefs.came_back(d)
                self.dead_man.sample(d)
                self.led.sample(d)
                if d.machine.in_procedure:
                    self.losses.sample(d)
                if d.machine.gates:
                    self.recovery.sample(d)
            if d.policy.synchronous_managed and (alive or d.store is None):
                self.receivers.sample(d)
            outcomes = {name: connect_outcome(world, d.name, name) for name in world.hosts}
            self.visibility.sample(d.name, outcomes, saw_well, alive=alive)
            self.beliefs.sample(d, outcomes, receivers)
            self.claims.sample(d, outcomes)
        world.kernel.after(SAMPLE_S, self._sample)

    # Checks on events in the simulated cluster.

    def happened(self, what: str, about: object) -> None:
        match what, about:
            case "acknowledged", (Acknowledged() as commit, Server() as server):
                self.receivers.acknowledged(commit, server)
                self.commits.acknowledged(commit, server)
                self._one_acknowledges(server)
            case "wrote", Server() as server:
                self.begun.wrote_at[server.name] = self.world.now
            case "promoted", Server() as server:
                self._promoted(server)
            case "asked", (Server() as server, Promote() as effect, Daemon() as d):
                self._asked(server, effect, d)
            case "stopping", (Server() as server, Act() as act):
                self._stopping(server, act)
            case "freezing", (Server(), Act() as act):
                self._freezing(act)
            case "starting", Server() as server:
                self.recovery.starting(self.world.hosts[server.name])
                self._started_again(server)
            case "died", Server() as server:
                self.visibility.died_at[server.name] = self.world.now
                for d in self.daemons:
                    d.session_died(server.name)
            case "forgot", Daemon() as d:
                self.known.pop(d.name, None)
                self.forgot.add(d.name)
            case "asked twice", (Daemon() as d, effect):
                self.fail(f"{d.name} asks for what is under way: {effect}")
            case "falsely vouched", (Daemon() as d, node, None):
                if self.world.now - self.visibility.silent_at.get((d.name, node), 0.0) > HEARD_S:
                    self.fail(f"{d.name} accepts a fence confirmation for {node}, which answers it")
            case _:
                self._other_event(what, about)

    def _other_event(self, what: str, about: object) -> None:
        """Handle the events of dead-man switches, host actions and redirect targets."""
        match what, about:
            case "expired", (Server() as server, Daemon() as d):
                self.recovery.fenced_from_outside(d, self.world.hosts[server.name])
                self.dead_man.counted_as_expired(d, server, excused=self._excused(server))
            case "killing" | "pausing", Host() as host:
                self.dead_man.killing(host)
            case "continued", Server() as server if self.promoted not in (None, server.name):
                if server.may_commit() and not self._excused(server):
                    self.fail(f"{server.name} is continued although {self.promoted} was promoted")
            case "acts", Act() as act:
                self._acts(act)
            case "redirected", (Target() as target, Daemon() as d):
                excused = self.world.hands or self.world.lied or self.independent
                if not excused:
                    self.led.redirected(target, d, self.promoted)
            case _:
                self._recovery_event(what, about)

    def _recovery_event(self, what: str, about: object) -> None:
        match what, about:
            case "started", Server() as server:
                self.recovery.started(server, self.promoted)
            case "powering off", (Host() as host, Daemon() as d):
                self.recovery.fenced_from_outside(d, host)
            case "restart checked", (Daemon() as d, Restart() as effect, float() as began):
                self.recovery.restart_checked(d, effect, began)
            case "restarting", (Host() as host, Act() as act):
                self.recovery.restarting(host, act, self.promoted)
                self._started_again(host.server)
            case "announced", Host() as host:
                for d in self.daemons:
                    d.session_died(host.name)
            case "rejoining", Host() as host:
                self.recovery.starting(host)
                self.commits.overwriting(host.server)
            case "keeper released", Keeper() as keeper:
                self.receivers.released(keeper)
            case "setting changed by hand", _:
                self.receivers.was_changed_by_hand = self.commits.is_setting_cleared = True
                self.receivers.suspend()
            case _:
                pass

    def _writers(self, but: Server) -> list[NodeName]:
        """Return the other nodes that can commit, except those that failoverd cannot prevent."""
        return [
            s.name
            for s in self.world.servers()
            if s is not but and s.may_commit() and s.system == but.system and not self._excused(s)
        ]

    def _excused(self, server: Server) -> bool:
        # A fence excuses a later start without a gate, but not the run that it has only suspended.
        is_same_run = self.dead_man.suspended_in.get(server.name) == server.life
        return server.by_hand or (server.powered_off and not is_same_run) or self.world.lied

    def _one_acknowledges(self, server: Server) -> None:
        other = self.promoted
        if other is None or other == server.name or self._excused(server):
            return
        self.fail(f"{server.name} acknowledges a commit although {other} was promoted")

    def _promoted(self, server: Server) -> None:
        if server.by_hand:
            return
        writers = self._writers(server)
        if writers:
            self.fail(f"{server.name} was promoted, and {writers} can take commits")
        old = next((d.machine.memory.primary for d in self.daemons
                    if d.name == server.promoted_by and d.alive), None)  # fmt: skip
        if old is not None and old != server.name:
            self.losses.promoted(self.world.server(old), server)
        self.promoted = server.name
        self.failovers += 1

    def _asked(self, server: Server, effect: Promote, d: Daemon) -> None:
        if self.independent:
            self._started_this_moment(server)
            self._elected_apart(server, d)
        writers = self._writers(server)
        if writers:
            self.fail(f"{d.name} asks {server.name} to promote, and {writers} can take commits")
        self.receivers.asked(server, d)
        self.commits.asked(server, d)
        wrong = fits(self.world, server, effect, d, self.of(d).stood)
        if wrong is not None:
            self.fail(wrong)

    @property
    def independent(self) -> bool:
        """Whether several daemons run without a shared store."""
        return len(self.daemons) > 1 and self.world.store is None

    def _acts(self, act: Act) -> None:
        """Check that no daemon acts after a later leadership term has begun."""
        store, term = self.world.store, split_owner(act.owner)[1]
        if store is not None and term < store.term:
            self.fail(f"{act.by} acts ({act.verb}) in term {term}, and {store.term} has begun")

    def _started_this_moment(self, but: Server) -> None:
        """Exempt a server that an operator started after an independent daemon's last probe."""
        for server in self.world.servers():
            if (
                server is not but
                and server.may_commit()
                and self.world.now - server.started_at < 0.1
            ):
                server.by_hand = True

    def _elected_apart(self, candidate: Server, d: Daemon) -> None:
        """Exempt the other independent daemon's candidate, if this daemon never tried to freeze it.

        Only a host that both daemons ask can decide between them (docs/guarantees.md).
        """
        rivals = (other.machine for other in self.daemons if other is not d and other.alive)
        requested = {node for machine in rivals for node in machine.promotion_requested}
        for node in requested - {candidate.name}:
            if d.machine.must_rejoin(node):
                self.world.server(node).by_hand = True

    def _stopping(self, server: Server, act: Act) -> None:
        """Check that a fence stops no primary that is healthy or that others can reach (rule 4)."""
        d = next((d for d in self.daemons if d.name == act.by), None)
        if d is None or not d.alive or not server.may_commit():
            return
        key = (d.name, server.name)
        if server.name != d.machine.memory.primary or d.machine.promotion_requested:
            return
        if d.machine.incident is not None and d.machine.incident.is_forced:
            self._check_forced_stop(d, server, act)
            return
        by_policy = Choice.FAILOVER in (d.policy.on_half_hung, d.policy.on_unwritable)
        heard = act.began - self.beliefs.unheard_at.get(key, 0.0) > 5.0
        silent = self.visibility.silent_at.get(key, 0.0)
        # Logins that wait for a lock are no partition, and an operator may replace such a primary.
        is_ordered_for_lock = server.is_catalog_locked and not act.automatic
        if heard and not (by_policy or is_ordered_for_lock) and act.began - silent < 0.2:
            self.fail(f"{d.name} stops {server.name}, which a standby has heard all the time")
        if not act.automatic:
            return
        if act.verb != "agent":
            # A slow agent powers the host off well after the decision to call it.
            self.beliefs.stops(d, server)
        slow = max((*self.world.slow.values(), self.world.hosts[server.name].slow_acts, 0.0))
        if act.began - self.visibility.bad_at.get(key, 0.0) > 0.45 + 2 * slow:
            self.fail(f"{d.name} stops {server.name}, which was well at the last look")
        patient = d.policy.recovery_limit_s > 60 and not by_policy
        if patient and act.began - silent > 3.5 + 2 * slow:
            self.fail(f"{d.name} stops {server.name}, which has answered all the time")

    def _check_forced_stop(self, d: Daemon, server: Server, act: Act) -> None:
        """Check that only an operator stops a primary that has been well for a while (rule 36)."""
        slow_s = max((*self.world.slow.values(), self.world.hosts[server.name].slow_acts, 0.0))
        well_s = act.began - self.visibility.bad_at.get((d.name, server.name), 0.0)
        if act.automatic and well_s > d.policy.threshold_s + 2 * slow_s:
            self.fail(f"{d.name} stops {server.name}, which has been well for {well_s:.1f} s")

    def _freezing(self, act: Act) -> None:
        d = next((d for d in self.daemons if d.name == act.by), None)
        if d is None or not d.alive or d.machine.memory.primary is None:
            return
        primary = self.world.server(d.machine.memory.primary)
        fencing = isinstance(d.machine.state, Fencing) and d.machine.state.mode
        if fencing is not StopMode.DEAD_ONLY and fencing and not d.machine.promotion_requested:
            armed = (d.name, act.epoch) in self.armed_at_freeze
            can_log_in = not self.world.hosts[primary.name].ssh_broken
            reached = can_log_in and self.world.both_ways(d.name, primary.name)
            state = d.machine.state
            if armed and (not reached or state.attempt or state.incident.is_forced):
                return  # freezing the standbys is part of a dead-man fence
            if state.incident.is_forced and (primary.marker or ())[:2] == (act.epoch, d.owner):
                return  # The same call that has written this guard is stopping the server.
            told = [a for a in self.world.acknowledged[-4:] if a.node == primary.name]
            serves = primary.may_commit() and not primary.stopped and self._runs(primary)
            if told and self.world.now - told[-1].at < 1.0 and serves:
                self.fail(f"{d.name} freezes a standby of {primary.name}, which serves")

    def _runs(self, server: Server) -> bool:
        return self.world.hosts[server.name].runs

    def _started_again(self, server: Server) -> None:
        """Check a daemon's read-write start of a server as strictly as a promotion."""
        if server.standby_signal:
            return
        writers = self._writers(server)
        if writers:
            self.fail(f"{server.name} is started read-write, and {writers} can take commits")
        pending = [
            s.name for s in self.world.servers() if s.promote_at is not None and s.postmaster
        ]
        if pending and self.independent and any(map(self._is_undoing_by_itself, self.daemons)):
            server.by_hand = True  # Its host has heard from only that daemon (docs/guarantees.md).
            return
        if pending and not self.world.hands:
            self.fail(f"{server.name} is started read-write, and {pending} is being promoted")
        self.promoted = server.name

    def _is_undoing_by_itself(self, d: Daemon) -> bool:
        """Return whether the daemon has a fence agent, and reverts without having frozen a node."""
        is_reverting = d.alive and isinstance(d.machine.state, Reverting)
        return is_reverting and d.policy.fences_without_host and not d.machine.frozen

    # Checks on the daemon's steps.

    def daemon(self, d: Daemon, due: StepDone | EffectsToStart) -> None:
        if isinstance(due, EffectsToStart):
            if due.effects:
                self._may_act(d, due)
            return
        before, after = due.before, due.after
        self.states.add(name_of(after.state))
        self.beliefs.saw(d, due)
        self.recovery.stepped(d, due)
        self.receivers.stepped(d, due)
        self.commits.stepped(due)
        self.slots.stepped(due)
        self.handovers.stepped(d, due)
        self.planned_work.stepped(due)
        self.unfit_standbys.stepped(due)
        self.adoptions.stepped(d, due, is_excused=self.independent or bool(self.forgot))
        self.losses.rejoins_early(d, due, is_excused=self.receivers.was_changed_by_hand)
        if isinstance(due.event, Observed):
            self.followers.saw(d, after, self.visibility.silent_at)
        if self.metrics is not None:
            self._metric(d, due)
        known = self.of(d)
        self._note_healthy_primary(known, due)
        known.stood.update((after.epoch, node) for node in after.frozen)
        if isinstance(due.event, OperatorAcknowledges):
            known.confirmed_at, known.automatic = None, 0
        if after.epoch < before.epoch:
            self.fail(f"{d.name}: the epoch goes back from {before.epoch} to {after.epoch}")
        self.begun.check_order(d, due)
        if isinstance(after.state, Fencing) and before.incident is None:
            alone = not self.independent and not self.world.hands
            self.begun.begins(d, known, after, alone=alone)
        if isinstance(after.state, Settling) and isinstance(before.state, Confirming):
            self.begun.confirmed(d, known, before, after)
        if due.entry is not None and not self.independent:
            self.claims.journaled(d, due.entry)
        if (
            after.promotion_requested
            and before.promotion_requested - after.promotion_requested
            and isinstance(after.state, Fencing)
        ):
            return
        if isinstance(after.state, Paused) and after.incident is not None:
            self.fail(f"{d.name} is paused in the middle of a failover")
        worked_on = after.promotion_requested & after.memory.maintenance.keys()
        if worked_on - before.promotion_requested:
            self.fail(f"{d.name}: {sorted(worked_on)} was asked to promote, and is in maintenance")
        if len(after.promotion_requested) > 1:
            asked = sorted(after.promotion_requested)
            self.fail(f"{d.name}: {asked} were asked to promote in one incident")

    @staticmethod
    def _note_healthy_primary(known: DaemonHistory, due: StepDone) -> None:
        """Count a probe of a primary that may have been well only between two samples."""
        memory = due.after.memory
        if isinstance(due.event, Observed) and memory.primary and memory.seen_healthy:
            report = due.after.primary_report
            known.saw_well.update([report.name] if report.writable and report.host.look.ok else [])

    def _may_act(self, d: Daemon, ask: EffectsToStart) -> None:
        """Check that effects are journaled first, and that none runs while paused or observing."""
        observes = d.policy.mode is Mode.OBSERVE and d.machine.incident is None
        # Measuring divergence only reads, so observe mode allows it.
        harmless = DisarmDeadMan | MeasureDivergence if observes else DisarmDeadMan
        allowed = harmless | SetGate if observes else harmless | SetGate | WriteRecord
        if d.machine.restores_receivers and not observes:
            allowed |= SetSynchronous
        if d.machine.is_held and not observes:
            allowed |= CloseTarget | ReadSettings | Freeze
        acts = [e for e in ask.effects if not isinstance(e, allowed)]
        acts = [e for e in acts if not _ends_restart(e, d.machine)]
        acts = [e for e in acts if not (observes and (d.name, e) in self.restarts_begun)]
        if acts and (observes or isinstance(d.machine.state, Paused)):
            self.fail(f"{d.name} acts although it may not: {ask.effects}")
        for effect in ask.effects:
            self.beliefs.asks(d, effect)
            if isinstance(effect, StopAndStart) and effect.as_primary:
                self.restarts_begun.add((d.name, effect))
            if isinstance(effect, Freeze) and d.machine.dead_man and d.machine.dead_man.can_prove:
                self.armed_at_freeze.add((d.name, effect.epoch))
        kept = None if d.journal is None else loads(Machine, d.journal)
        wanted = set(wanted_effects(d.machine, d.policy))
        written = kept is not None and self._durable(kept) == self._durable(d.machine)
        # A restarted daemon may repeat a journaled change of a gate before it has written anything.
        written = written or (kept is not None and all(_is_journaled(e, kept) for e in ask.effects))
        if not written or not wanted.issuperset(ask.effects):
            self.fail(f"{d.name} asks for {ask.effects} before the journal has it")

    def _durable(self, m: Machine) -> Machine:
        """Return the state that a restart would restore, without values that each probe changes."""
        of_now = restore_machine(replace(m, view=ClusterView({})), Instant(0.0))
        memory = replace(
            of_now.memory,
            primary_lsn=None,
            primary_lsn_at=None,
            peak_wal_rate=0.0,
            keep_from=None,
            flushed={},
            history=None,
            primary_boot_id="",
        )
        return replace(of_now, memory=memory)

    def _metric(self, d: Daemon, due: StepDone) -> None:
        assert self.metrics is not None
        self.metrics.stepped(d.name, due.event, due.after, due.report, d.now(), d.policy)
        if d.journaled is None or due.entry is None or due.after is not d.machine:
            return  # only the last step of a turn is journaled
        served = self.metrics.text(["failoverd_state"])
        # A blocked failover stays blocked in the metric while its step is retried.
        ongoing = self.metrics.clusters[d.name].health.ongoing
        journaled = name_of(ongoing.block_of(d.journaled) or d.journaled.state)
        if f'{{cluster="{d.name}",state="{journaled}"}} 1.0' not in served:
            self.fail(f"{d.name}: the metric does not say {journaled}, the journal does")


__all__ = ["Broken", "Invariants", "OperatorFailover"]


def _ends_restart(effect: Effect, machine: Machine) -> bool:
    """Return whether the effect brings back a restarted primary, or its clients."""
    plan = machine.rolling_restart
    if plan is not None and isinstance(effect, Redirect):
        return effect.target in plan.paused
    is_down = isinstance(machine.state, Watching) and not machine.primary_report.writable
    return isinstance(effect, StopAndStart) and effect.as_primary and is_down
