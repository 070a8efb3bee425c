"""Power cuts, boots, start gates and restarts in the explorer's world."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from failoverd.core.facts.cluster import GateState, NodeName
from failoverd.core.state.effects import Restart, SetGate
from failoverd.core.state.results import GateSet, Restarted, Result
from tests.explore.world import DEAD, EVIDENCE, FAILED, HUNG, UP, World


def set_gate(world: World, effect: SetGate) -> tuple[World, Result]:
    gate = GateState.CLOSED if effect.closed else GateState.OPEN
    return world.having(effect.node, replace(world[effect.node], gate=gate)), GateSet(EVIDENCE)


def restart(world: World, effect: Restart) -> tuple[World, Result]:
    """Start the server in its old role.

    The last check of the other nodes is assumed to see nothing, so the decision alone must be safe.
    """
    server = world[effect.node]
    if server.process in (UP, HUNG):
        return world, Restarted(EVIDENCE)
    if server.guard or server.recovery == effect.as_primary:
        return world, FAILED
    started = replace(server, process=UP, start_requested=False)
    return world.having(effect.node, started), Restarted(EVIDENCE)


def without_power(world: World, name: NodeName) -> World:
    """Return the world after the host has lost power, and its dead-man switch with it."""
    server = replace(world[name], dead_man=0, fired=False, start_requested=False)
    return world.having(name, replace(server, process=DEAD, host=False, off=True))


def boots(world: World) -> Iterator[tuple[str, World]]:
    """Boot each host that is off, with and without starting PostgreSQL."""
    for name in world.names:
        server = world[name]
        if server.off:
            booted = world.having(name, replace(server, host=True, off=False, boot=server.boot + 1))
            yield f"{name} boots", booted
            yield f"{name} boots and starts PostgreSQL", booted.started_by_unit(name)
