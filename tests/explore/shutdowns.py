"""The orderly shutdown of a host in the explorer's world (rule 34).

The host's wait has no duration here, so systemd may go on between any two steps of the daemon.
"""

from collections.abc import Iterator
from dataclasses import replace

from failoverd.core.facts.values import NodeName
from tests.explore.fences import everything_sent
from tests.explore.restarts import without_power
from tests.explore.world import CLEAN, UP, World


def announced(world: World, name: NodeName) -> World:
    return world.having(name, replace(world[name], is_shutting_down=True))


def next_steps(world: World) -> Iterator[tuple[str, World]]:
    """Yield what systemd does next on each host: it stops PostgreSQL, and then the host."""
    for name in world.names:
        server = world[name]
        if server.is_shutting_down and server.process == UP:
            sent = everything_sent(world, name) if world.upstream() == name else world
            yield f"systemd stops {name}", sent.having(name, replace(server, process=CLEAN))
        elif server.is_shutting_down:
            off = without_power(world, name)
            yield f"{name} is off", off.having(name, replace(off[name], process=server.process))


def cancellations(world: World) -> Iterator[tuple[str, World]]:
    """Cancel a shutdown, and start a server that has stopped. A soft reboot looks the same."""
    for name in world.names:
        server = world[name]
        if server.is_shutting_down:
            after = world.having(name, replace(server, is_shutting_down=False))
            started = after if server.process == UP else after.started_by_unit(name)
            yield f"the shutdown of {name} is cancelled", started


def finished(world: World) -> World:
    """Return the cluster after every host that is shutting down has turned itself off."""
    while step := next(next_steps(world), None):
        world = step[1]
    return world
