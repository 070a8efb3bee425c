"""Power cuts, boots, start gates and restarts in the explorer's world."""

from collections.abc import Iterator
from dataclasses import replace

from failoverd.core.facts.cluster import GateState
from failoverd.core.facts.values import NodeName
from failoverd.core.state.effects import Restart, SetGate
from failoverd.core.state.results import GateSet, Restarted, Result
from tests.explore.world import EVIDENCE, FAILED, HUNG, UP, World


def set_gate(world: World, effect: SetGate) -> tuple[World, Result]:
    if world[effect.node].is_suspended and not effect.closed:
        return world, FAILED
    server = world[effect.node] if effect.closed else world[effect.node].released()
    gate = GateState.CLOSED if effect.closed else GateState.OPEN
    server = replace(server, gate=gate, gate_closes_at_boot=effect.this_boot)
    return world.having(effect.node, server), GateSet(EVIDENCE)


def restart(world: World, effect: Restart) -> tuple[World, Result]:
    """Start the server in its old role.

    The last check of the other nodes is assumed to see nothing, so the decision alone must be safe.
    """
    server = world[effect.node]
    if server.process in (UP, HUNG):
        return world, Restarted(EVIDENCE)
    if server.guard or server.recovery == effect.as_primary or server.is_shutting_down:
        return world, FAILED
    started = replace(server.released(), process=UP, start_requested=False, fired=False)
    return world.having(effect.node, started), Restarted(EVIDENCE)


def without_power(world: World, name: NodeName) -> World:
    return world.having(name, replace(world[name].unpowered(), host=False, off=True))


def boots(world: World) -> Iterator[tuple[str, World]]:
    """Boot each host that is off, with and without starting PostgreSQL."""
    for name in world.names:
        server = world[name]
        if server.off:
            booted = world.having(name, server.reachable())
            yield f"{name} boots", booted
            yield f"{name} boots and starts PostgreSQL", booted.started_by_unit(name)
