"""Fencing in the explorer's world: by the host program, an agent or the dead-man switch."""

from dataclasses import replace

from failoverd.core.facts.cluster import ControlState
from failoverd.core.facts.dead_man import Arming
from failoverd.core.facts.evidence import FenceProof, ProofKind
from failoverd.core.facts.values import Instant, Lsn, NodeName
from failoverd.core.state.effects import (
    ArmDeadMan,
    DisarmDeadMan,
    Fence,
    KeepDown,
    Quarantine,
    StopMode,
)
from failoverd.core.state.results import (
    DEAD_MAN_VOID,
    DeadManDisarmed,
    EffectFailed,
    Fenced,
    KeptDown,
    Quarantined,
    Result,
    StillAlive,
)
from tests.explore.leases import arm_lease, expire
from tests.explore.probes import control
from tests.explore.world import (
    CLEAN,
    DEAD,
    EVIDENCE,
    FAILED,
    HUNG,
    UP,
    Requester,
    Server,
    Stamp,
    World,
)


def fenced(world: World, effect: Fence, now: Instant) -> tuple[World, Result]:
    server = world[effect.node]
    held_down = server.process == UP and server.recovery and server.guard
    if not held_down:
        is_spared = effect.mode is StopMode.IMMEDIATE and not effect.is_forced
        if is_spared and server.process == UP and not server.recovery:
            return world, StillAlive(EVIDENCE)
        if effect.mode is StopMode.DEAD_ONLY and server.process in (UP, HUNG):
            return world, StillAlive(EVIDENCE)
        clean = effect.mode is StopMode.FAST and server.process == UP
        stopped = server.process if server.process in (DEAD, CLEAN) else CLEAN if clean else DEAD
        if clean:
            world = everything_sent(world, effect.node)
        server = replace(server, process=stopped, guard=Stamp(effect.epoch))
        world = world.having(effect.node, server)
    else:
        server = replace(server, guard=Stamp(effect.epoch))
        world = world.having(effect.node, server)
    state = control(server)
    checkpoint = Lsn(server.position) if state is ControlState.SHUT_DOWN else None
    proof = FenceProof(
        ProofKind.STOPPED, effect.node, effect.epoch, now, state, checkpoint, EVIDENCE
    )
    return world, Fenced(proof)


def powered_off(world: World, effect: Fence, now: Instant) -> tuple[World, Result]:
    """Power the host off, as a fence agent does.

    No standby.signal is written, so only its start gate keeps the server from booting as a primary.
    """
    if effect.keep_power_on:
        return world, FAILED
    server = world[effect.node]
    off = replace(server.unpowered(), isolated=True, process=DEAD)
    unknown = ControlState.UNKNOWN
    proof = FenceProof(
        ProofKind.POWERED_OFF, effect.node, effect.epoch, now, unknown, None, EVIDENCE
    )
    return world.having(effect.node, off), Fenced(proof)


def expired(world: World, effect: Fence, now: Instant, armed: Arming) -> tuple[World, Result]:
    """Wait for the dead-man switch, which stops the primary once none of its standbys responds.

    Freezing a standby disconnects it, so the switch fires when all standbys that it names are
    frozen.
    """
    counts = armed.can_prove and armed.node == effect.node
    if not counts:
        return world, EffectFailed(DEAD_MAN_VOID, EVIDENCE)
    named = [world[name] for name in armed.standbys]
    if not all(one.answers and one.recovery and one.frozen == Stamp(effect.epoch) for one in named):
        return world, FAILED
    if not all(one.marker for one in named):
        return world, EffectFailed(DEAD_MAN_VOID, EVIDENCE)
    server = world[effect.node]
    if server.dead_man:
        world = expire(world, effect.node)
    elif server.writable or server.starting:
        raise AssertionError(f"{effect.node} counts as armed, and nothing is armed there")
    kind, unknown = ProofKind.DEAD_MAN_EXPIRED, ControlState.UNKNOWN
    return world, Fenced(FenceProof(kind, effect.node, effect.epoch, now, unknown, None, EVIDENCE))


def half_fenced(world: World, effect: Fence, requester: Requester) -> World:
    """Write the guard (the standby.signal file), but leave the server running."""
    server = world[effect.node].in_epoch(effect.epoch, requester)
    if server is None or not server.host:
        return world
    return world.having(effect.node, replace(server, guard=Stamp(effect.epoch)))


def quarantined(world: World, effect: Quarantine) -> tuple[World, Result]:
    server = world[effect.node]
    under_guard = server.process == UP and server.recovery and server.guard
    process = UP if under_guard else _ended(server)
    held = replace(server, process=process, guard=Stamp(effect.epoch))
    return world.having(effect.node, held), Quarantined(EVIDENCE)


def kept_down(world: World, effect: KeepDown) -> tuple[World, Result]:
    server = world[effect.node]
    if not server.guard or (server.process == UP and not server.recovery):
        return world, FAILED
    return world.having(effect.node, replace(server, process=_ended(server))), KeptDown(EVIDENCE)


def _ended(server: Server) -> str:
    return DEAD if server.process in (UP, HUNG) else server.process


def armed_on(world: World, effect: ArmDeadMan, now: Instant) -> tuple[World, Result]:
    server = world[effect.node]
    if server.process != UP or server.recovery or server.guard:
        return world, FAILED
    return arm_lease(world, effect, now)


def disarmed(world: World, effect: DisarmDeadMan) -> tuple[World, Result]:
    server = world[effect.node]
    if server.is_suspended:
        return world, FAILED
    return world.having(effect.node, server.released()), DeadManDisarmed(EVIDENCE)


def everything_sent(world: World, name: NodeName) -> World:
    """Send the shutdown checkpoint of a clean stop to every streaming standby."""
    beyond = world[name].position + 1
    for standby in world.names:
        if world.streams(standby):
            world = world.having(standby, replace(world[standby], position=beyond))
    return world
