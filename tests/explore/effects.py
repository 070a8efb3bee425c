"""Models each action (effect) of the daemon: how it changes the cluster, and what it returns."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from failoverd.core.facts.dead_man import Arming
from failoverd.core.facts.evidence import WalLoss
from failoverd.core.facts.keeper import KEEPER
from failoverd.core.facts.values import Instant, Lsn, NodeName, Timeline
from failoverd.core.state import effects
from failoverd.core.state.effects import (
    CloseTarget,
    Confirm,
    Effect,
    Fence,
    MeasureLoss,
    Promote,
    ReadSettings,
    Redirect,
    Salvage,
    Unfence,
)
from failoverd.core.state.results import (
    FROZEN_ALREADY,
    STALE_EPOCH,
    Checkpointed,
    Confirmed,
    EffectFailed,
    LossMeasured,
    NotConfigured,
    PrimaryPrepared,
    Redirected,
    Refreshed,
    Result,
    StillAlive,
    TargetClosed,
)
from tests.explore import keeper, leases, restarts, standbys
from tests.explore.fences import (
    armed_on,
    disarmed,
    expired,
    fenced,
    kept_down,
    powered_off,
    quarantined,
)
from tests.explore.probes import history_of
from tests.explore.world import EVIDENCE, FAILED, UP, Requester, World

STALE = EffectFailed(STALE_EPOCH, EVIDENCE)
TAKEN = EffectFailed(FROZEN_ALREADY, EVIDENCE)

Done = tuple[World, Result]


def performed(
    world: World, effect: Effect, now: Instant, requester: Requester, armed: Arming | None = None
) -> Done:
    """Perform an effect and return the new world and the result.

    `armed` is the daemon's record of its dead-man switch.
    """
    elsewhere = WITHOUT_EPOCH.get(type(effect))
    if elsewhere is not None:
        return elsewhere(world, effect)
    if isinstance(effect, Promote | Unfence) and requester.number:
        # With a single daemon the last probe is assumed to see nothing, which is the worst case.
        node = effect.candidate if isinstance(effect, Promote) else effect.node
        if _others_serve(world, node):
            return world, StillAlive(EVIDENCE) if isinstance(effect, Promote) else FAILED
    if isinstance(effect, Promote):
        return standbys.promoted(world, effect, now)
    server = world[effect.node]  # type: ignore[union-attr]
    can_act = server.host and not server.is_disk_hung
    if isinstance(effect, Fence) and not can_act and (world.agent or armed is not None):
        return (
            powered_off(world, effect, now) if world.agent else expired(world, effect, now, armed)
        )
    if not can_act:
        return world, FAILED
    if isinstance(effect, ReadSettings):
        taken = requester.number and server.process == UP and server.frozen
        return (world, TAKEN) if taken else standbys.read_settings(world, effect)
    return _on_host(world, effect, now, requester)


def _on_host(world: World, effect: Any, now: Instant, requester: Requester) -> Done:
    """Perform an effect on a host, which refuses an older epoch and another daemon's epoch."""
    server = world[effect.node].in_epoch(effect.epoch, requester)
    if server is None:
        return world, STALE
    world = world.having(effect.node, server)
    timed = TIMED_ON_HOSTS.get(type(effect))
    return timed(world, effect, now) if timed is not None else ON_HOSTS[type(effect)](world, effect)


def _others_serve(world: World, but: NodeName) -> bool:
    """Return whether a last probe of the other nodes finds a primary."""
    return any(world[n].answers and not world[n].recovery for n in world.names if n != but)


# Effects that change nothing on a host.


def _salvage(world: World, effect: Salvage) -> Done:
    if effect.source == KEEPER:
        return keeper.salvaged_from_keeper(world, effect)
    return (
        (world, NotConfigured(EVIDENCE))
        if effect.source is None
        else standbys.salvaged(world, effect)
    )


def _measure_loss(world: World, effect: MeasureLoss) -> Done:
    lost = WalLoss(0, True, "nothing")
    return world, LossMeasured(lost, EVIDENCE) if world[effect.node].host else FAILED


def _redirect(world: World, effect: Redirect) -> Done:
    return replace(world, leads_to=effect.primary if effect.target else ""), Redirected(EVIDENCE)


def _close(world: World, effect: CloseTarget) -> Done:
    return replace(world, leads_to=""), TargetClosed(EVIDENCE)


def _equip(world: World, effect: effects.PreparePrimary) -> Done:
    return world, PrimaryPrepared(EVIDENCE) if world[effect.node].answers else FAILED


def _checkpoint(world: World, effect: effects.Checkpoint) -> Done:
    served = world[effect.node].answers and not world[effect.node].recovery
    return world, Checkpointed(EVIDENCE) if served else FAILED


def _switch_wal(world: World, effect: effects.Refresh) -> Done:
    """Answer the only refresh that occurs here. The model's WAL has no segments."""
    served = world[effect.node].answers and not world[effect.node].recovery
    return world, Refreshed(EVIDENCE) if served else FAILED


def _confirm(world: World, effect: Confirm) -> Done:
    server = world[effect.candidate]
    if not server.answers or server.recovery or server.timeline <= effect.old_timeline:
        return world, FAILED
    timeline, lsn = Timeline(server.timeline), Lsn(server.position)
    log, history = ("selected new timeline",), history_of(server)
    return world, Confirmed(timeline, lsn, False, log, "", EVIDENCE, history=history)


WITHOUT_EPOCH: dict[type, Callable[[World, Any], Done]] = {
    effects.Salvage: _salvage,
    effects.MeasureLoss: _measure_loss,
    effects.Redirect: _redirect,
    effects.CloseTarget: _close,
    effects.PreparePrimary: _equip,
    effects.MeasureDivergence: standbys.measured,
    effects.Checkpoint: _checkpoint,
    effects.Refresh: _switch_wal,
    effects.Confirm: _confirm,
    effects.FreezeKeeper: keeper.freeze_keeper,
    effects.SetSynchronous: keeper.set_synchronous,
}
ON_HOSTS: dict[type, Callable[[World, Any], Done]] = {
    effects.Freeze: standbys.freeze,
    effects.Thaw: standbys.thaw,
    effects.Retire: standbys.retire,
    effects.Repoint: standbys.repoint,
    effects.Unguard: standbys.unguard,
    effects.Unfence: standbys.unfence,
    effects.Quarantine: quarantined,
    effects.KeepDown: kept_down,
    effects.Rejoin: standbys.rejoined,
    effects.DisarmDeadMan: disarmed,
    effects.WriteRecord: leases.write_record,
    effects.SetGate: restarts.set_gate,
    effects.Restart: restarts.restart,
}
TIMED_ON_HOSTS: dict[type, Callable[[World, Any, Instant], Done]] = {
    effects.Fence: fenced,
    effects.ArmDeadMan: armed_on,
}
SPECIAL_CASES = (effects.Promote, effects.ReadSettings)
"""The effects that `performed` handles itself, because they do not take an epoch."""
NOT_MODELLED = (
    effects.StopAndStart,
    effects.MaintainSlots,
    effects.RetainWal,
    effects.SalvageSlots,
)
"""The effects that only rolling restarts and logical slots use. The simulator covers them."""
