"""Checks the conditions for starting a failover and for confirming it."""

import math
from collections.abc import Callable
from dataclasses import dataclass, field

from failoverd.core.facts.cluster import GateState
from failoverd.core.facts.values import Epoch, NodeName
from failoverd.core.policy import CooldownMode, Mode
from failoverd.core.state.events import OperatorFailover, Trigger
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Confirming, Fencing, Promoting
from failoverd.daemon.journaled_machine import StepDone
from tests.sim.invariants.beliefs import Beliefs
from tests.sim.invariants.losses import Losses
from tests.sim.invariants.visibility import Visibility
from tests.sim.model.daemon import Daemon
from tests.sim.model.world import World

ANSWERED_S = 0.05
"""A new primary that dies this soon after its confirming write was correctly confirmed."""


@dataclass(slots=True)
class DaemonHistory:
    """What the invariants remember about one daemon across its restarts."""

    epochs: list[int] = field(default_factory=list[int])
    confirmed_at: float | None = None
    forward_then: float = 0.0
    restarts_then: int = 0
    automatic: int = 0
    saw_well: set[NodeName] = field(default_factory=set[NodeName])
    stood: set[tuple[Epoch, NodeName]] = field(default_factory=set[tuple[Epoch, NodeName]])
    """The epoch and node of each freeze that the daemon saw confirmed."""


@dataclass(slots=True)
class Failovers:
    world: World
    fail: Callable[[str], None]
    visibility: Visibility
    beliefs: Beliefs
    losses: Losses
    wrote_at: dict[NodeName, float] = field(default_factory=dict[NodeName, float])
    """When each promoted node made its confirming write."""

    def begins(self, d: Daemon, known: DaemonHistory, after: Machine, *, alone: bool) -> None:
        assert isinstance(after.state, Fencing)
        incident, primary = after.state.incident, after.state.primary
        if known.epochs and incident.epoch <= max(known.epochs):
            self.fail(f"{d.name}: epoch {incident.epoch} was used before")
        known.epochs.append(incident.epoch)
        self.beliefs.begins(d, after, primary)
        if alone and not self._has_standby(d, primary):
            self.fail(f"{d.name} fences {primary}, and nobody could take over")
        is_adoption = self.world.hands and after.other_writers
        if incident.trigger is not Trigger.AUTOMATIC or is_adoption:
            return  # An operator has decided on this failover.
        if d.policy.mode is not Mode.AUTOMATIC:
            self.fail(f"{d.name} begins a failover by itself, and its mode is {d.policy.mode}")
        if primary not in known.saw_well:
            self.fail(f"{d.name} fences {primary}, which it has never seen healthy")
        # A restarted daemon cannot tell a forward clock jump from time that really passed.
        jumped = d.wall_forward > known.forward_then and d.restarts > known.restarts_then
        self._check_waited(d, primary, incident.diagnosis)
        if incident.diagnosis == "stalled":
            self._check_stalled(d, primary)
        if not jumped:
            self._check_rate_limits(d, known, after, incident.diagnosis)

    def _check_stalled(self, d: Daemon, primary: NodeName) -> None:
        """Check that the clients were without commits for about half of the limit, at least."""
        limit_s = d.policy.max_commit_stall_s
        assert limit_s is not None
        ages_s = (self.world.now - a.at for a in self.world.acknowledged if a.node == primary)
        served_s = len({int(age_s) for age_s in ages_s if age_s < limit_s})
        if served_s > 0.75 * limit_s:
            self.fail(f"{d.name} calls {primary} stalled, which committed in {served_s} seconds")

    def check_order(self, d: Daemon, due: StepDone) -> None:
        starts = isinstance(due.event, OperatorFailover) and isinstance(due.after.state, Fencing)
        if starts and isinstance(due.before.state, (Promoting, Confirming)):
            self.fail(f"{d.name} starts a failover again although it is promoting a node")

    def _check_rate_limits(
        self, d: Daemon, known: DaemonHistory, m: Machine, diagnosis: str
    ) -> None:
        """Check the cooldown and the daily limit, and the exceptions of `prefer_restart`."""
        policy, most = d.policy, d.policy.max_per_day
        passed = math.inf if known.confirmed_at is None else self.world.now - known.confirmed_at
        if policy.cooldown_mode is CooldownMode.PREFER_RESTART:
            if diagnosis == "unreachable":
                return
            if diagnosis != "crashed" or not self._could_restart(d, m):
                passed, most = math.inf, most + len(policy.nodes)
        if passed < policy.cooldown_s - 0.01:
            self.fail(f"{d.name} begins a failover {passed:.1f} s after the last one")
        if known.automatic >= most:
            self.fail(f"{d.name} begins its failover number {known.automatic + 1} of the day")

    def _could_restart(self, d: Daemon, m: Machine) -> bool:
        """Return whether nothing at all stands in the way of restarting the crashed primary."""
        host = self.world.hosts[m.primary_report.name]
        others = all(m.view.report(name).is_standby for name in d.policy.nodes if name != host.name)
        untried = host.name not in m.restarts and host.name not in m.powering_off
        startable = not host.server.standby_signal
        return d.policy.restart and others and untried and startable and not self.world.hands

    def _has_standby(self, d: Daemon, primary: NodeName) -> bool:
        """Return whether the daemon could recently reach a standby of this cluster.

        A standby with a suspended postmaster still answers in an open session. Only a probe of its
        host shows that it could not take over.
        """
        now, system = self.world.now, self.world.server(primary).system
        return any(
            s.name != primary
            and s.recovery
            and s.system == system
            and (
                now - self.visibility.spoke_at.get((d.name, s.name), -9.0) < 3.0
                or (
                    now - self.beliefs.host_at.get((d.name, s.name), -9.0) > 3.0
                    and self.beliefs.holds(d, s.name)
                )
            )
            for s in self.world.servers()
        )

    def _check_waited(self, d: Daemon, primary: NodeName, diagnosis: str) -> None:
        """Check that a conclusive diagnosis took two probes, and any other the full threshold."""
        now, server = self.world.now, self.world.server(primary)
        host, key = self.world.hosts[primary], (d.name, primary)
        crashed = diagnosis == "crashed" and not server.processes and host.runs
        died_at = self.visibility.died_at.get(primary, 0.0)
        looks = 0 if d.life is None else d.life.rounds.looks_since(primary, died_at)
        # The threshold replaces the second probe (the rule of the state `suspect`). After a planned
        # restart, it may have passed before the server answered a probe.
        counts = self.beliefs.of.get(d.name)
        is_overdue = (
            counts is not None
            and counts.silent_rounds >= d.policy.failures
            and now - counts.heard_at >= d.policy.threshold_s - 0.01
        )
        if crashed and not is_overdue and (looks < 2 or now - died_at < 0.14):
            self.fail(f"{d.name} begins after one look at {primary}")
        if (
            server.processes
            and host.runs
            and self.visibility.silent_at.get(key, 0.0) == self.visibility.bad_at.get(key)
        ):
            well = [t for t in (self.visibility.ok_at.get(key, 0.0),) if t]
            since = d.policy.threshold_s - d.policy.interval_s - 0.35
            if well and 1.1 < now - well[-1] < since:
                self.fail(f"{d.name} begins {now - well[-1]:.1f} s after {primary} was well")
        seen = self.visibility.boots.get(key)
        dead = crashed and self.world.both_ways(d.name, primary)
        another = seen is not None and seen != host.boot
        if (
            dead
            and another
            and not (host.refuses_ssh or host.agent or host.gate is GateState.CLOSED)
        ):
            self.fail(f"{d.name} begins by a look of another boot of {primary}")

    def confirmed(self, d: Daemon, known: DaemonHistory, before: Machine, after: Machine) -> None:
        assert isinstance(before.state, Confirming)
        candidate = before.state.candidate
        server = self.world.server(candidate)
        incident = before.incident
        is_adopted = incident is not None and incident.adopted == candidate
        if (incident is None or incident.trigger is not Trigger.SWITCHOVER) and not is_adopted:
            known.confirmed_at = self.world.now
            known.forward_then, known.restarts_then = d.wall_forward, d.restarts
        if incident is not None and incident.trigger is Trigger.AUTOMATIC and not is_adopted:
            known.automatic += 1
        known.saw_well.add(candidate)  # The daemon has committed a write there.
        # Promoting a standby from another history leaves the other nodes forked (rule 2c).
        self.world.may_have_forked |= before.memory.timeline not in dict(server.history)
        if self.world.hands or self.world.lied:
            return
        wrote_at = self.wrote_at.get(candidate, -9.0)
        just_now = self.world.now - wrote_at < ANSWERED_S
        # A lost host closes no connection, so the queries after the write can only time out.
        is_lost_since = wrote_at >= server.promoted_at and not self.world.hosts[candidate].up
        if server.recovery or not (server.may_commit() or just_now or is_lost_since):
            self.fail(f"{candidate} is confirmed, and takes no commits")
        self.losses.promises_kept(d, before, server)
        self.losses.said(d, before, after)
        old = before.primary_report.name
        seen_at = max(at for (_, node), at in self.visibility.ok_at.items() if node == old)
        self.losses.check_unseen_writes(d, before, seen_at)
