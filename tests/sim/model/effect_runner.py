"""Runs failoverd's own effects and renewals for one daemon process, on simulated transports.

No effect is modelled. What is simulated is what lies beyond the daemon:

- time: event_loop.py
- SQL: sql_transport.py, wire.py, backends.py and statements.py
- hosts: host_transport.py, host_calls.py, load.py and host_program.py
- fence agents and commands: fence_agents.py
- the keeper and redirect targets: keeper_transport.py and targets.py
"""

import sys
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from failoverd import clock
from failoverd.config.models import DeadMan, Replication, Stop
from failoverd.core.facts.values import NodeName
from failoverd.core.policy import Policy
from failoverd.core.state.effects import Effect
from failoverd.core.state.events import Progressed, Replied
from failoverd.core.state.machine import Machine
from failoverd.core.state.results import Result
from failoverd.core.state.states import Salvaging
from failoverd.core.wanted_effects import effects_ahead
from failoverd.daemon import effect_runner
from failoverd.daemon.dead_man_renewal import DeadManRenewal
from failoverd.daemon.journaled_machine import EffectsToStart
from failoverd.effects import fence, keeper, perform
from failoverd.effects.context import EffectContext, Node, context_of_machine
from failoverd.probe import server as server_probe
from failoverd.transport import fence_agent, postgres
from tests.sim.model import fence_agents, real_probes, sql_transport
from tests.sim.model.event_loop import Replacements, VirtualLoop
from tests.sim.model.host_transport import NODE_ARGUMENTS, SimulatedHost
from tests.sim.model.keeper_transport import SimulatedKeeper
from tests.sim.model.kernel import Owner
from tests.sim.model.postgres import PORT
from tests.sim.model.running_effect import CURRENT_EFFECT, RunningEffect
from tests.sim.model.targets import SimulatedTarget
from tests.sim.model.wire import SimulatedWire

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon

REPLICATION = Replication(user="replicator")


class Effects:
    """Does for the real effect runner and the real renewals what daemon/supervisor.py does."""

    def __init__(self, d: Daemon, process: Owner) -> None:
        self._d, self._process = d, process
        self._keeper = SimulatedKeeper(d)
        self.loop = VirtualLoop(d.world.kernel, process, d.monotonic, self._replacements())
        self._runner = effect_runner.EffectRunner(self._context, self._deliver)
        self._under_way: set[tuple[int, Effect]] = set()
        self._has_begun_ahead = False
        self.all_nodes = {name: self._node(name) for name in d.world.hosts}
        self._targets = {name: SimulatedTarget(d, each) for name, each in d.world.targets.items()}
        self._caches: dict[str, Any] = {"clocks": {}, "wal": {}, "frozen_at": {}}
        self._renewal = DeadManRenewal(self, d.happens, lambda *_: None)
        if d.policy.dead_man is not None:
            self.loop.create_task(self._renewal.run())

    @property
    def misses_watcher(self) -> bool:
        """Whether the primary's last answer to a renewal had no sign of its watcher."""
        return self._renewal.renewals.unwatched_since is not None

    def _replacements(self) -> Replacements:
        """Return the names through which effects reach the outside, apart from their context."""
        d = self._d
        logger = SimpleNamespace(exception=lambda *_: self.loop.fail(sys.exception()))
        return {
            (clock, "time"): SimpleNamespace(
                monotonic=d.monotonic,
                time=lambda: d.now().wall,
                clock_gettime=lambda _: d.monotonic(),
                CLOCK_BOOTTIME=None,
            ),
            (postgres, "_open_connection"): partial(
                sql_transport.open_connection, d, self._process
            ),
            (postgres, "login_turn"): partial(sql_transport.watched_login_turn, d),
            (postgres, "Wire"): SimulatedWire,
            (server_probe, "server_facts"): real_probes.server_facts,
            (server_probe, "sees_commit_wait"): real_probes.sees_commit_wait,
            (fence_agent, "run_program"): partial(fence_agents.run_agent, d),
            (fence, "run_program"): partial(fence_agents.run_command, d),
            (keeper, "read_identity"): self._keeper.read_identity,
            (keeper, "read_wal"): self._keeper.read_wal,
            # `perform` logs a bug and reports a failed effect, which would hide the bug here.
            (perform, "logging"): SimpleNamespace(getLogger=lambda _: logger),
            (effect_runner, "perform"): self._perform,
        }

    def _node(self, name: NodeName) -> Node:
        d, dead_man = self._d, self._d.policy.dead_man
        switch = () if dead_man is None else (DeadMan.model_construct(ttl=dead_man.ttl_s),)
        rungs = (Stop(), *fence_agents.rungs_of(d.world.hosts[name]), *switch)
        address = postgres.SqlAddress(
            d.world.address(name), PORT, "failoverd", "postgres", lambda: None
        )
        host = SimulatedHost(d, name, self._process)
        return Node(name, host, address, NODE_ARGUMENTS, rungs, REPLICATION)

    def _context(self) -> EffectContext:
        d = self._d
        # `round_trip_s` keeps its default, because all simulated hosts are on a local network.
        return replace(
            context_of_machine(d.machine, d.policy, self.nodes, d.monotonic, d.monotonic),
            owner=d.owner,
            targets=self._targets,
            renewals=self._renewal.renewals,
            held=partial(sql_transport.held_session, d),
            may_act=self.may_act,
            keeper=None if d.world.keeper is None else self._keeper,
            **self._caches,
        )

    # Each effect is started once and answered once.

    def start(self, request: EffectsToStart) -> None:
        if not isinstance(self.machine.state, Salvaging):
            self._runner.end_salvage()
        if not request.effects:
            return
        for effect in request.effects:
            if (request.visit, effect) in self._under_way:
                self._d.world.happened("asked twice", (self._d, effect))
            self._under_way.add((request.visit, effect))
        with self.loop:
            self._runner.begin(self.loop, request)

    def start_ahead(self) -> None:
        likely = effects_ahead(self.machine, self.policy)
        if likely or self._has_begun_ahead:
            self._has_begun_ahead = bool(likely)
            with self.loop:
                self._runner.begin_ahead(self.loop, likely)

    def known(self, effect: Effect) -> Result | None:
        with self.loop:
            return self._runner.known(effect)

    async def _perform(self, effect: Effect, context: EffectContext) -> Result:
        d = self._d
        running = RunningEffect(d, effect, context, d.world.now)
        CURRENT_EFFECT.set(running)
        d.announce("step", type(effect).__name__)
        d.announce("effect begins", running)
        result = await perform.perform(effect, context)
        d.announce("effect ends", (running, result))
        return result

    def _deliver(self, event: Replied | Progressed) -> None:
        if isinstance(event, Replied):
            self._under_way.discard((event.visit, event.effect))
        self._d.happens(event)

    # The cluster and its leadership, as the renewals see them.

    @property
    def machine(self) -> Machine:
        return self._d.machine

    @property
    def policy(self) -> Policy:
        return self._d.policy

    @property
    def nodes(self) -> dict[NodeName, Node]:
        return {name: self.all_nodes[name] for name in self._d.policy.nodes}

    @property
    def leadership(self) -> Effects:
        return self

    @property
    def owner(self) -> str:
        return self._d.owner

    def may_act(self) -> bool:
        return self._d.may_act
