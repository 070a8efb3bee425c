"""Freezing, thawing, repointing, salvage, promotion and rejoin in the explorer's world."""

from dataclasses import replace

from failoverd.core.facts.divergence import Divergence
from failoverd.core.facts.evidence import PROOF_LIFETIME_S, Frozen, WalEnd, WalLoss
from failoverd.core.facts.values import Instant, Lsn, Timeline
from failoverd.core.state.effects import (
    Freeze,
    MeasureDivergence,
    Promote,
    ReadSettings,
    Rejoin,
    Repoint,
    Retire,
    Salvage,
    Thaw,
    Unfence,
    Unguard,
)
from failoverd.core.state.results import (
    REJOIN_FAILED,
    DivergenceMeasured,
    EffectFailed,
    FrozenAt,
    NotSalvaged,
    Promoted,
    Rejoined,
    Rejoining,
    Repointed,
    Result,
    Retired,
    Salvaged,
    SettingsRead,
    StillAlive,
    Thawed,
    Unfenced,
    Unguarded,
)
from tests.explore.world import DEAD, EVIDENCE, FAILED, FREEZE, HUNG, OWN, UP, Stamp, World

Done = tuple[World, Result]


def read_settings(world: World, effect: ReadSettings) -> Done:
    server = world[effect.node]
    if server.process != UP:
        return world, FAILED
    return world, SettingsRead(FREEZE if server.frozen else OWN, EVIDENCE)


def freeze(world: World, effect: Freeze) -> Done:
    node, server = effect.node, world[effect.node]
    if server.process != UP or not server.recovery:
        return world, FAILED
    frozen = Frozen(node, Lsn(server.position), Timeline(server.timeline), effect.saved)
    return world.having(node, replace(server, frozen=Stamp(effect.epoch))), FrozenAt(
        frozen, EVIDENCE
    )


def thaw(world: World, effect: Thaw) -> Done:
    server = world[effect.node]
    if server.process != UP:
        return world, FAILED
    return world.having(effect.node, replace(server, frozen=None)), Thawed(EVIDENCE)


def retire(world: World, effect: Retire) -> Done:
    server = world[effect.node]
    if not server.recovery or server.timeline > effect.timeline:
        return world, FAILED
    return world.having(effect.node, replace(server, process=DEAD)), Retired(EVIDENCE)


def repoint(world: World, effect: Repoint) -> Done:
    server, upstream = world[effect.node], effect.upstream
    if server.process != UP or not server.recovery:
        return world, FAILED
    # Its WAL on the old timeline was received before the fork.
    newest = max(server, world[upstream], key=lambda one: one.timeline)
    told = replace(
        server, frozen=None, follows=upstream, timeline=newest.timeline, history=newest.history
    )
    return world.having(effect.node, told), Repointed(EVIDENCE)


def unguard(world: World, effect: Unguard) -> Done:
    server = world[effect.node]
    if server.guard and server.recovery and server.process in (UP, HUNG):
        return world, FAILED  # The host program requires such a server to be stopped first.
    guard = server.guard if server.guard and server.guard.epoch > effect.epoch else None
    # A server that last ran as a standby only because of the guard starts as a primary again.
    recovery = server.recovery and guard == server.guard
    server = replace(server, guard=guard, recovery=recovery)
    return world.having(effect.node, server), Unguarded(EVIDENCE)


def unfence(world: World, effect: Unfence) -> Done:
    server = world[effect.node]
    if server.is_shutting_down and not server.writable:
        return world.having(effect.node, replace(server, guard=None)), FAILED
    if not server.writable:
        server = replace(server.released(), fired=False, start_requested=False)
    started = replace(server, guard=None, process=UP, recovery=False)
    return world.having(effect.node, started), Unfenced(EVIDENCE)


def measured(world: World, effect: MeasureDivergence) -> Done:
    server = world[effect.node]
    if not server.host or not world[effect.against].host:
        return world, FAILED
    running, fork = server.process in (UP, HUNG) and not server.recovery, Lsn(0)
    own = sum(server.holds(c) and not world[effect.against].holds(c) for c in world.commits)
    found = Divergence(
        effect.node, effect.against, effect.timeline, fork, own, own, True, running, ()
    )
    return world, DivergenceMeasured(found, EVIDENCE)


def salvaged(world: World, effect: Salvage) -> Done:
    """Copy the missing WAL, if both hosts answer and the standby is frozen in this epoch."""
    assert effect.source is not None
    source, server = world[effect.source], world[effect.candidate]
    if not source.host or not server.answers or not server.recovery:
        return world, NotSalvaged(EVIDENCE)
    is_disk_lost = world.keeper is not None and source.process == DEAD
    if server.frozen != Stamp(effect.epoch) or is_disk_lost:
        return world, NotSalvaged(EVIDENCE)
    position = max(server.position, source.position)
    end = WalEnd(Timeline(source.timeline), Lsn(position - 1), Lsn(position))
    world = world.having(effect.candidate, server.extended(position, effect))
    return world, Salvaged(WalLoss(0, True, "nothing"), EVIDENCE, end)


def promoted(world: World, effect: Promote, now: Instant) -> Done:
    old, server = world[effect.proof.node], world[effect.candidate]
    if old.answers and not old.recovery:
        return world, StillAlive(EVIDENCE)
    if not server.answers or now - effect.proof.proved_at > PROOF_LIFETIME_S:
        return world, FAILED
    if not server.recovery:
        return world, Promoted(EVIDENCE)
    if server.frozen != Stamp(effect.epoch) or Lsn(server.position) < effect.position:
        return world, EffectFailed("refused", EVIDENCE)
    new = world.promoted(effect.candidate)[effect.candidate]
    if effect.synchronous is not None:
        new = replace(new, synchronous=effect.synchronous)
    return world.having(effect.candidate, new), Promoted(EVIDENCE)


def rejoined(world: World, effect: Rejoin) -> Done:
    """Rewind the node and start it as a standby, discarding what it alone had written."""
    server, source = world[effect.node], world[effect.primary]
    if effect.without_primary:
        return _stand_by(world, effect)
    if server.process in (UP, HUNG) and not server.recovery:
        return world, EffectFailed(REJOIN_FAILED, EVIDENCE)
    if not source.answers or source.recovery or server.is_shutting_down:
        return world, Rejoining(False, EVIDENCE)
    server = replace(server.released(), record=0, fired=False, starting=False)
    back = replace(
        server, process=UP, recovery=True, guard=None, frozen=None, follows=effect.primary,
        timeline=source.timeline, position=source.position, history=source.history,
        acknowledged=min(server.acknowledged, source.acknowledged),
    )  # fmt: skip
    return world.having(effect.node, back), Rejoined(EVIDENCE)


def _stand_by(world: World, effect: Rejoin) -> Done:
    """Start the node as a standby on its own data. A former primary gets a guard first."""
    server = world[effect.node]
    if server.process in (UP, HUNG):
        stands_by = server.process == UP and server.recovery
        return world, Rejoining(False, EVIDENCE, stands_by=stands_by)
    if not server.recovery:
        guard = server.guard or Stamp(effect.epoch)
        world = world.having(effect.node, replace(server, guard=guard))
    return world.started_by_unit(effect.node), Rejoining(effect.begun, EVIDENCE)
