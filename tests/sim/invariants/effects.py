"""Checks each effect on its own: what it sends, and whether the success that it reports is true.

The other invariants excuse what follows from a manual change or a false fence agent. These do not,
because an effect must still heed what it could see.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from failoverd.core.facts.cluster import GateState, Guard, Outcome
from failoverd.core.facts.evidence import PROOF_LIFETIME_S, ProofKind
from failoverd.core.facts.keeper import KeptWal
from failoverd.core.facts.reserved_names import FROZEN_SLOT
from failoverd.core.facts.values import NodeName
from failoverd.core.failover.fence_proof import is_refuted
from failoverd.core.leadership import frozen_slot
from failoverd.core.state import effects, results
from failoverd.core.state.effects import StopMode, node_of
from tests.sim.model.connections import connect_outcome
from tests.sim.model.postgres import SYSTEM, Host, lsn
from tests.sim.model.running_effect import RunningEffect
from tests.sim.model.world import World

IN_TRANSIT_S = 2.0
"""How long a request stays valid on its way to a server."""


def _is_guarded(host: Host, _: object) -> bool:
    return host.server.standby_signal and not host.server.may_commit()


def _is_new_primary(host: Host, effect: effects.Confirm) -> bool:
    server = host.server
    is_writable = server.system == SYSTEM and not server.recovery and not host.disk_full
    return is_writable and server.timeline > effect.old_timeline


GOALS: dict[type, Callable[[Host, Any], object]] = {
    effects.Fence: _is_guarded,
    effects.Quarantine: _is_guarded,
    effects.Retire: lambda host, _: host.server.standby_signal and not host.server.processes,
    effects.KeepDown: lambda host, _: host.kept_down,
    effects.Freeze: lambda host, _: host.server.slot.startswith(FROZEN_SLOT),
    effects.Thaw: lambda host, _: not host.server.slot.startswith(FROZEN_SLOT),
    effects.Repoint: lambda host, effect: host.server.conninfo == effect.upstream,
    effects.Promote: lambda host, _: not host.server.recovery,
    effects.Confirm: _is_new_primary,
    effects.Unguard: lambda host, _: host.server.guard is not Guard.OURS,
    effects.Unfence: lambda host, _: host.server.postmaster and not host.server.recovery,
    effects.Restart: lambda host, _: host.server.postmaster,
    effects.StopAndStart: lambda host, _: host.server.postmaster and host.last_restart_id,
    effects.Rejoin: lambda host, _: host.server.stream,
    effects.SetGate: lambda host, effect: (host.gate is GateState.CLOSED) == effect.closed,
}
"""What must have been true of an effect's node at one of the answers, if it reports success."""


@dataclass(slots=True)
class _Truth:
    """What was true while one effect ran."""

    primaries: set[NodeName]
    """The cluster's primaries that the daemon could query all the time."""
    hosts_up: set[NodeName]
    hosts_reached: set[NodeName]
    goal_reached_at: float | None = None
    """When the goal was first found true, by the daemon's clock."""
    wal_records: int = 0
    """The most WAL that the effect's node had at any answer."""
    kept_wal: KeptWal | None = None
    """What the keeper had when it confirmed that it was detached."""
    has_acted: bool = False


class EffectChecks:
    def __init__(self, world: World, fail: Callable[[str], None]) -> None:
        self.world, self.fail = world, fail
        self._truths: dict[RunningEffect, _Truth] = {}
        world.checks.append(self._happened)

    def _happened(self, what: str, about: Any) -> None:
        match what:
            case "effect begins":
                names = self.world.hosts
                self._truths[about] = _Truth(set(names), set(names), set(names))
                self._note_visible(about)
            case "fault":
                for running in self._truths:
                    self._note_visible(running)
            case "answers" if about in self._truths:
                self._note_answer(about)
            case "sends" if about[0] in self._truths:
                self._check_action(*about)
            case "keeper detached":
                for truth in self._truths.values():
                    truth.kept_wal = about
            case "promotion requested":
                self._check_promotion(about)
            case "effect ends":
                self._check_result(*about)
            case _:
                pass

    def _note_visible(self, running: RunningEffect) -> _Truth:
        world, truth, d = self.world, self._truths[running], running.d
        is_hindered = bool(world.slow) or any(end > running.began for _, end in d.stalled)
        for name, host in world.hosts.items():
            is_primary = not host.server.recovery and host.server.system == SYSTEM
            if is_hindered or not is_primary or connect_outcome(world, d.name, name) != Outcome.OK:
                truth.primaries.discard(name)
            if not host.up:
                truth.hosts_up.discard(name)
            if (
                is_hindered
                or host.answers_lost
                or not (host.runs and world.both_ways(d.name, name))
            ):
                truth.hosts_reached.discard(name)
        return truth

    def _note_answer(self, running: RunningEffect) -> None:
        truth, effect = self._truths[running], running.effect
        host, goal = self.world.hosts[node_of(effect)], GOALS.get(type(effect))
        if truth.goal_reached_at is None and goal is not None and goal(host, effect):
            truth.goal_reached_at = running.d.monotonic()
        truth.wal_records = max(truth.wal_records, len(host.server.wal))
        truth.hosts_up = {name for name in truth.hosts_up if self.world.hosts[name].up}

    def _check_action(self, running: RunningEffect, action: str) -> None:
        """Check a request that changes something, at the moment when the daemon sends it."""
        d, effect, truth = running.d, running.effect, self._note_visible(running)
        node = node_of(effect)
        if not d.may_act:
            self.fail(f"{d.name} sends '{action}' to {node} without the leadership")
        match effect, action:
            case effects.Fence(), _:
                self._check_fence(running, effect, action)
            case effects.Promote(proof=proof), "promote" if not truth.has_acted:
                self._check_alone(running, "promotes")
                is_on = proof.node in truth.hosts_up and not self.world.lied
                if proof.kind is ProofKind.POWERED_OFF and is_on:
                    self.fail(f"{d.name} promotes {node}, and {proof.node} is powered on again")
            case effects.Unfence(), _:
                self._check_alone(running, "unfences")
            case effects.Restart(), _ if not truth.has_acted:
                self.world.happened("restart checked", (d, effect, running.began))
                if effect.as_primary:
                    self._check_alone(running, "restarts")
            case _:
                return
        truth.has_acted = True

    def _check_alone(self, running: RunningEffect, action: str) -> None:
        node = node_of(running.effect)
        if others := sorted(self._truths[running].primaries - {node}):
            self.fail(f"{running.d.name} {action} {node}, and {others} answer as primaries")

    def _check_fence(self, running: RunningEffect, effect: effects.Fence, action: str) -> None:
        name, node, truth = running.d.name, effect.node, self._truths[running]
        if effect.mode is StopMode.IMMEDIATE and not effect.is_forced and node in truth.primaries:
            self.fail(f"{name} sends '{action}' to {node}, which answers again")
        if action != "power off":
            return
        if effect.keep_power_on:
            self.fail(f"{name} powers {node} off, although {effect.keep_power_on}")
        if self.world.hosts[node].other_manager and node in truth.hosts_reached:
            self.fail(f"{name} powers {node} off, which another tool manages")

    def _check_promotion(self, running: RunningEffect) -> None:
        """Check a promotion request at the moment when the server accepts it."""
        d, effect = running.d, running.effect
        assert isinstance(effect, effects.Promote), f"{type(effect).__name__} promotes a server"
        server = self.world.server(effect.candidate)
        if d.monotonic() - effect.proof.proved_at > PROOF_LIFETIME_S + IN_TRANSIT_S:
            self.fail(f"{server.name} is asked to promote by a proof that has expired")
        if server.slot != frozen_slot(effect.epoch, running.context.owner) or server.stream:
            self.fail(f"{server.name} is asked to promote, and is no longer frozen")
        if lsn(len(server.wal)) < effect.position:
            self.fail(f"{server.name} is asked to promote with less WAL than it was elected with")

    def _check_result(self, running: RunningEffect, result: results.Result) -> None:
        truth, effect = self._note_visible(running), running.effect
        del self._truths[running]
        node = node_of(effect)
        match result:
            case results.EffectFailed():
                why = result.evidence.sentence[:160]
                self.world.log(running.d.name, f"{type(effect).__name__} of {node} fails: {why}")
                return
            case results.StillAlive() | results.Rejoining():
                return
            case results.Fenced(proof=proof) if proof.kind is ProofKind.DEAD_MAN_EXPIRED:
                if not is_refuted(proof, running.d.machine):
                    self.world.happened("expired", (self.world.server(node), running.d))
                return
            case results.Fenced(proof=proof) if proof.kind is not ProofKind.STOPPED:
                is_true = node not in (truth.hosts_reached if self.world.lied else truth.hosts_up)
            case results.FrozenAt() if truth.goal_reached_at is not None:
                # The dead-man switch's proof counts from this time. A thaw may have removed it.
                dated = running.context.frozen_at.get((node, effect.epoch))
                is_true = dated is None or dated >= truth.goal_reached_at
            case results.KeeperFrozen(wal=wal):
                is_true = wal == truth.kept_wal
            case results.Salvaged(end=end):
                is_true = max(effect.position, lsn(truth.wal_records)) >= end.end
                is_true = is_true or end.end == effect.received
            case _:
                is_true = truth.goal_reached_at is not None or type(effect) not in GOALS
        if not is_true:
            self.fail(
                f"{running.d.name} reports {type(result).__name__} for {node}, which is false"
            )
