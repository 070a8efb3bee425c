"""Simulated applications that keep committing on any server that accepts writes."""

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import NodeName
from tests.sim.model.connections import connect_outcome
from tests.sim.model.kernel import Steps
from tests.sim.model.targets import Target
from tests.sim.model.world import APPLICATIONS, World


def writes(world: World, client: str, every_s: float, until: float) -> Steps:
    """Commit repeatedly, trying every node in turn as libpq does with a multi-host string."""
    order = list(world.hosts)
    life: tuple[NodeName, int] | None = None
    while world.now < until:
        yield every_s * world.random.uniform(0.7, 1.3)
        if life is not None and _session_can_commit(world, *life):
            name = life[0]
        else:
            life = None
            for name in order:
                outcome = connect_outcome(world, APPLICATIONS, name)
                if outcome is Outcome.TIMED_OUT:
                    yield 0.3
                if outcome is Outcome.OK and not world.server(name).recovery:
                    life = (name, world.server(name).life)
                    break
            if life is None:
                continue
            name = life[0]
            order.sort(key=lambda one, first=name: one != first)  # type: ignore[misc]
        server, host = world.server(name), world.hosts[name]
        yield world.delay(APPLICATIONS, name)
        if not _session_can_commit(world, *life) or host.disk_full:
            continue
        if any(one.client == client for one in server.waiting):
            continue
        world.commit(server, client)
        world.kernel.after(0.002, world.release, server)


def writes_through(
    world: World, target: Target, client: str, every_s: float, until: float
) -> Steps:
    """Commit repeatedly on whichever node the redirect target points at."""
    while world.now < until:
        yield every_s * world.random.uniform(0.7, 1.3)
        name = target.leads_to
        if name is None or connect_outcome(world, APPLICATIONS, name) is not Outcome.OK:
            continue
        server, life = world.server(name), world.server(name).life
        yield world.delay(APPLICATIONS, name)
        writable = target.leads_to == name and _session_can_commit(world, name, life)
        busy = any(one.client == client for one in server.waiting)
        if not writable or busy or world.hosts[name].disk_full:
            continue
        world.commit(server, client)
        world.kernel.after(0.002, world.release, server)


def _session_can_commit(world: World, name: NodeName, life: int) -> bool:
    """Return whether a session from that run of the server can still commit, even if orphaned."""
    server, host = world.server(name), world.hosts[name]
    return (
        server.life == life
        and server.processes
        and server.has_applications
        and not (server.stopped or host.is_disk_hung)
        and not server.recovery
        and world.now >= server.ready_at
        and host.runs
        and world.both_ways(APPLICATIONS, name)
    )
