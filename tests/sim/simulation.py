"""One simulated run: build a cluster, inject faults, end them, and check the outcome.

A seed is run twice. The first run repairs its faults. The second also loses hosts for good.
"""

import random
from collections import Counter
from dataclasses import dataclass, field, replace

from failoverd.core.facts.values import NodeName
from failoverd.core.reconcile.logical_slots import AWAY_LIMIT_S
from failoverd.core.state.states import name_of
from failoverd.daemon.journaled_machine import EffectsToStart, StepDone
from tests.sim.ending.host_loss import lose_host, with_host_losses
from tests.sim.ending.oracle import Oracle
from tests.sim.ending.ways_back import WaysBack
from tests.sim.ending.ways_out import WaysOut
from tests.sim.faults.catalog import Stage, inject, inject_at_step, over_at
from tests.sim.invariants.budget import BudgetChecks
from tests.sim.invariants.effects import EffectChecks
from tests.sim.invariants.invariants import Invariants
from tests.sim.invariants.liveness import BOUND_S, Liveness
from tests.sim.invariants.restores import RestoreChecks
from tests.sim.model.applications import writes, writes_through
from tests.sim.model.daemon import Daemon
from tests.sim.model.fence_agents import AGENT_TIMEOUT_S
from tests.sim.model.keeper import Keeper
from tests.sim.model.kernel import Kernel
from tests.sim.model.logical_slots import LogicalSlots
from tests.sim.model.plan import INSTALLATIONS, HostLoss, Plan, plan_of
from tests.sim.model.postgres import FOREIGN_SYSTEM, Host, Server
from tests.sim.model.repairs import end_all_faults, rebuilds
from tests.sim.model.store import Store
from tests.sim.model.targets import Target
from tests.sim.model.watcher import Watcher
from tests.sim.model.world import World


@dataclass(slots=True)
class Outcome:
    plan: Plan
    broken: str = ""
    story: list[tuple[float, str, str]] = field(default_factory=list[tuple[float, str, str]])
    failovers: int = 0
    seconds: float = 0.0
    turns: int = 0
    faults: Counter[str] = field(default_factory=Counter[str])
    states: set[str] = field(default_factory=set[str])
    ends: str = ""
    event_times: list[float] = field(default_factory=list[float])


class Simulation:
    def __init__(self, plan: Plan) -> None:
        if any(plan.agents):
            policy = replace(plan.policy, fences_without_host=True, power_off_s=AGENT_TIMEOUT_S)
            plan = replace(plan, policy=policy)
        self.plan = plan
        self.kernel = Kernel()
        rng = random.Random(plan.seed * 7919 + 1)
        names = tuple(plan.policy.nodes)
        hosts = {
            name: Host(name, Server(name), agent=a, recovery_s=plan.recovery_s)
            for name, a in zip(names, plan.agents, strict=True)
        }
        self.world = World(self.kernel, rng, hosts, promotes_in=plan.promotes_in)
        self.world.has_real_probes = plan.has_real_probes
        self._install(hosts)
        self.world.targets = {name: Target(name, names[0]) for name in plan.policy.targets}
        self._begin(hosts)
        self.world.store = Store(plan.lease_s, plan.seed) if plan.lease_s else None
        if plan.policy.keeper:
            self.world.keeper = Keeper(self.world, "d1", plan.keeper_records)
        if plan.policy.keeper or plan.policy.synchronous_strict:
            self.kernel.spawn(self.world.retransmit())
        if plan.logical_version:
            self.world.logical = LogicalSlots(self.world, plan.logical_version, {names[0]})
            self.kernel.spawn(self.world.logical.run())
        self.daemons: list[Daemon] = []
        self.invariants = Invariants(self.world, self.daemons, metrics=plan.seed % 10 == 0)
        EffectChecks(self.world, self.invariants.fail)
        RestoreChecks(self.world, self.invariants.fail)
        self.budget = BudgetChecks(self.world, self.invariants.fail)
        for n in range(plan.daemons):
            self.kernel.at(0.3 * n, self._begin_daemon, n)
        self.stage = stage = Stage(self.world, self.daemons)
        self.oracle = Oracle(self.world, self.daemons, self.invariants)
        self.over = plan.trouble_ends if plan.losses else over_at(plan.faults, plan.trouble_ends)
        self.last_trouble = max((self.over, *(loss.at for loss in plan.losses)))
        for loss in plan.losses:
            self.kernel.at(loss.at, self._lose, loss)
        for fault in plan.faults:
            self.kernel.at(
                fault.at, inject_at_step if fault.step else inject, stage, fault, self.over
            )
        end = self.last_trouble + BOUND_S
        self.kernel.spawn(writes(self.world, "app default", plan.rate_s, end))
        self.kernel.spawn(writes(self.world, "app local", plan.rate_s * 2.5, end))
        for target in self.world.targets.values():
            self.kernel.spawn(
                writes_through(self.world, target, f"app {target.name}", plan.rate_s, end)
            )
        self.kernel.at(self.over + 0.5, end_all_faults, self.world, self.daemons, plan.unattended)
        if plan.by is not None:
            self.kernel.at(plan.by, self._in_time)
        if plan.serves_at is not None:
            self.kernel.at(plan.serves_at, self._check_serving)
        if plan.rebuilds:
            self.kernel.spawn(rebuilds(self.world, self.daemons))

    def _install(self, hosts: dict[NodeName, Host]) -> None:
        plan = self.plan
        kinds = plan.gates or ("none" if plan.policy.dead_man else "attached",) * len(hosts)
        for host, kind in zip(hosts.values(), kinds, strict=True):
            installation = INSTALLATIONS[kind]
            host.gate, host.gate_attached = installation.gate, installation.is_attached
            host.enabled, host.has_units = plan.starts_at_boot, installation.has_units
            host.watcher = Watcher(self.world, host, knows_sizes=not plan.has_old_watchers)
            if host.has_units:
                host.watcher.start()

    def _begin(self, hosts: dict[NodeName, Host]) -> None:
        primary, *standbys = hosts.values()
        primary.server.sync, primary.server.wal = self.plan.sync, [-3] * 5
        self.world.start(primary.name, by="its operator")
        for host in standbys:
            server = host.server
            server.standby_signal, server.conninfo = True, primary.name
            server.wal = list(primary.server.wal)
        if self.plan.small:
            standbys[-1].server.connections = 50
        if self.plan.large:
            standbys[0].server.connections = 200
        if self.plan.foreign:
            stranger = standbys[-1].server
            stranger.system, stranger.wal = FOREIGN_SYSTEM, [-4] * 5000
        for host in standbys:
            self.world.start(host.name, by="its operator")

    def _begin_daemon(self, n: int) -> None:
        name, policy = f"d{n + 1}", self.plan.policy
        if self.plan.adds_node:
            policy = replace(policy, nodes=dict([*policy.nodes.items()][:-1]))
        self.daemons.append(Daemon(name, self.world, policy, self._checked, self.world.store))

    def _lose(self, loss: HostLoss) -> None:
        lose_host(self.world, loss.node or self.oracle.last_primary.name)

    def _check_serving(self) -> None:
        server = self.world.servers()[0]
        if not server.serving(self.world.now) or server.recovery:
            self.invariants.fail(f"{server.name} does not serve, and must by now")

    def _check_longest_wait(self) -> None:
        limit_s, waited_s = self.plan.longest_wait_s, self.invariants.receivers.longest_wait_s
        if limit_s is not None and waited_s > limit_s:
            self.invariants.fail(f"a commit waited for {waited_s:.1f} s, of {limit_s} s")

    def _checked(self, d: Daemon, due: StepDone | EffectsToStart) -> None:
        if isinstance(due, StepDone) and due.before.visit != due.after.visit:
            why = "" if due.entry is None else due.entry.sentence
            moved = f"{name_of(due.before.state)} -> {name_of(due.after.state)}"
            self.world.log(d.name, f"{moved}: {why[:160]}")
        if isinstance(due, StepDone):
            self.budget.check_overloaded_primary(d, due)
        self.invariants.daemon(d, due)

    def _in_time(self) -> None:
        if self.invariants.failovers < (self.plan.failovers or 0):
            self.invariants.fail(f"no failover by {self.plan.by} s, and one must be")

    @property
    def _is_restarting_nodes(self) -> bool:
        restarts = (d.machine.rolling_restart for d in self.daemons if d.alive)
        return any(restart is not None and restart.is_active for restart in restarts)

    def close(self) -> None:
        """End the effects that are still running. `run` does this itself."""
        for d in self.daemons:
            if d.alive:
                d.loop.close()

    def _wait_until_settled(self, ending: WaysOut) -> bool:
        """Return whether the cluster settles without an operator."""
        self.kernel.run_until(self.last_trouble + 3.0)
        while self.kernel.now < self.last_trouble + BOUND_S:
            self.kernel.run_until(self.kernel.now + 1.0)
            needs_operator = ending.watch()
            if ending.is_over and not self._is_restarting_nodes:
                return True
            # Without losses the operator waits, to show that a block holds for all of that time.
            if needs_operator and self.plan.losses:
                break
        return False

    def run(self) -> Outcome:
        rest = Liveness(
            self.world,
            self.daemons,
            self.invariants.forgot,
            self.invariants.fail,
            self.plan.unattended,
        )
        ending = WaysOut(rest, self.oracle)
        outcome = Outcome(self.plan, faults=Counter(f.kind for f in self.plan.faults))
        try:
            has_settled = self._wait_until_settled(ending)
            # A scenario states what the daemon does by itself, before any operator acts.
            wanted, found = self.plan.failovers, self.invariants.failovers
            handovers = self.invariants.handovers.count
            if not has_settled:
                ending.finish()
            if wanted is not None and wanted != found:
                self.invariants.fail(f"{found} failovers, and {wanted} must be")
            if self.plan.handovers not in (None, handovers):
                self.invariants.fail(f"{handovers} handovers, and {self.plan.handovers} must be")
            first = self.world.servers()[0]
            if self.plan.is_harmless and not (first.life == 1 and first.postmaster):
                self.invariants.fail(f"{first.name} was stopped, although nothing was wrong")
            self._check_longest_wait()
            for fault in self.stage.awaiting_step:
                self.invariants.fail(f"the step {fault.step!r} is never taken")
            if self.world.logical is not None and rest.settled:
                # The consumer may wait for a standby until that is released.
                written = max(len(server.wal) for server in self.world.servers())
                is_behind = len(self.world.logical.consumed) + 10 < written
                self.kernel.run_until(self.kernel.now + (AWAY_LIMIT_S if is_behind else 0) + 5.0)
                self.invariants.slots.check_outcome(self.daemons[0])
            outcome.event_times, outcome.failovers = ending.event_times(), self.invariants.failovers
            if self.plan.follows_way_back:
                WaysBack(rest, self.oracle).finish()
        except AssertionError as broken:
            outcome.broken = str(broken) or repr(broken)
        except Exception as bug:  # noqa: BLE001  # any exception would crash the daemon
            outcome.broken = f"{type(bug).__name__}: {bug}"
        self.close()
        if outcome.broken:
            outcome.event_times, outcome.failovers = ending.event_times(), self.invariants.failovers
        outcome.story = self.world.story
        outcome.seconds = self.kernel.now
        outcome.turns = sum(d.turns for d in self.daemons)
        outcome.states = self.invariants.states
        outcome.ends = " ".join(name_of(d.machine.state) for d in self.daemons if d.alive)
        return outcome


def runs_of(seed: int) -> list[Outcome]:
    """Run the seed's plan. Unless that breaks a rule, run it again with hosts lost for good."""
    repaired = run_plan(replace(plan_of(seed), follows_way_back=True))
    if repaired.broken or not repaired.event_times:
        return [repaired]
    return [repaired, run_plan(with_host_losses(repaired.plan, repaired.event_times))]


def run(seed: int) -> Outcome:
    return runs_of(seed)[-1]


def run_plan(plan: Plan) -> Outcome:
    return Simulation(plan).run()
