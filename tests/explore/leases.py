"""The primary's lease in the explorer's world.

Nothing here has a duration. A lease may expire at any moment at which nobody vouches for it, and a
watcher may release it at any moment, so the search covers every timing. Watchers are supervised.

The length of a renewal and the hold slots only decide when a lease ends, so the simulator checks
them. Here, a sized lease differs in its TTL, and in that an expiry first suspends the server.
"""

from collections.abc import Iterator
from dataclasses import replace

from failoverd.core.facts.dead_man import HostClockReading, ServerRun
from failoverd.core.facts.values import Instant, NodeName
from failoverd.core.state.effects import ArmDeadMan, WriteRecord
from failoverd.core.state.results import DeadManArmed, RecordWritten, Result
from tests.explore.world import CLEAN, DEAD, EVIDENCE, FAILED, HUNG, LEASE_NAME, UP, Stamp, World


def write_record(world: World, effect: WriteRecord) -> tuple[World, Result]:
    server = world[effect.node]
    if server.guard or server.recovery:
        return world, FAILED
    recorded = replace(server, record=effect.timeline, marker=False)
    return world.having(effect.node, recorded), RecordWritten(EVIDENCE)


def arm_lease(world: World, effect: ArmDeadMan, now: Instant) -> tuple[World, Result]:
    name, server = effect.node, world[effect.node]
    assert server.owner is not None, f"{name} is armed in an epoch that any daemon may use"
    server = replace(server, record=server.timeline)
    world = world.having(name, server)
    witnesses = frozenset(other for other in effect.standbys if vouches(world, other, name))
    if not witnesses:
        return world, FAILED
    for witness in witnesses:
        world = world.having(witness, replace(world[witness], marker=True))
    armed = replace(
        server.released(), dead_man=Stamp(effect.epoch), witnesses=witnesses, fired=False
    )
    armed = replace(armed, ttl_s=effect.ttl_s) if server.has_sized_watcher else armed
    boot = f"boot {server.boot}"
    run, reading = ServerRun(boot, 1, "1"), HostClockReading(boot, 1.0, now, now)
    is_gated = server.is_gate_closed
    result = DeadManArmed(LEASE_NAME, run, reading, EVIDENCE, is_gated, witnesses, is_gated)
    return world.having(name, armed), replace(result, is_sized=server.has_sized_watcher)


def vouches(world: World, peer: NodeName, name: NodeName) -> bool:
    server, asking = world[peer], world[name]
    is_reached = server.process == UP and not (server.isolated or asking.isolated or asking.off)
    return is_reached and server.recovery and not server.frozen and server.timeline <= asking.record


def expire(world: World, name: NodeName) -> World:
    """Let the lease run out, which suspends or kills a server that may accept writes.

    The watcher leaves a guard only on a host that has no start gate.
    """
    was_running = world[name].writable and not world[name].expired
    server = replace(world[name], expired=True, unmarking="")
    if not server.has_gate and not server.recovery:
        server = replace(server, guard=server.guard or server.dead_man)
    if was_running and server.has_sized_watcher and server.is_gate_closed:
        return world.having(name, replace(server, process=HUNG, was_suspended=True))
    return (
        killed(world.having(name, server), name) if server.writable else world.having(name, server)
    )


def killed(world: World, name: NodeName) -> World:
    return world.having(name, replace(world[name], process=DEAD, fired=True, was_suspended=False))


def ends_of_suspension(
    world: World, name: NodeName, *, is_renewed: bool
) -> Iterator[tuple[str, World]]:
    """Yield how a suspension can end: the daemon or every peer vouches, or the time is up."""
    continued = world.having(name, world[name].continued())
    if is_renewed:
        yield f"{name} continues after a renewal", continued
        return
    if all(vouches(world, peer, name) for peer in world.names if peer != name):
        yield f"{name} continues, because its peers vouch", continued
    yield f"{name} is killed after its suspension", killed(world, name)


def may_expire(world: World, name: NodeName) -> bool:
    """Return whether the lease runs out unless the daemon renews it."""
    server = world[name]
    if not server.dead_man or server.expired:
        return False
    is_asking = server.writable or server.starting
    return not (is_asking and any(vouches(world, witness, name) for witness in server.witnesses))


def marker_drops(world: World, name: NodeName) -> Iterator[tuple[str, World]]:
    """Yield the first half of a release by the watcher: it drops one witness's marker."""
    server = world[name]
    if server.dead_man and not server.expired and server.process == UP:
        for witness in sorted(server.witnesses):
            # The witness may have been frozen since it answered.
            if world[witness].process == UP and not server.isolated:
                dropped = world.having(witness, replace(world[witness], marker=False))
                dropped = dropped.having(name, replace(server, unmarking=witness))
                yield f"{name} drops its marker on {witness}", dropped


def releases(world: World, name: NodeName) -> Iterator[tuple[str, World]]:
    """Yield the second half of a release: the watcher finds that witness not frozen."""
    server = world[name]
    if server.unmarking and vouches(world, NodeName(server.unmarking), name):
        yield f"{name} releases its lease", world.having(name, server.released())


def permitted_by_peers(world: World, name: NodeName) -> World | None:
    """Let a killed or held primary pass its gate. Return None unless all its peers vouch."""
    server = world[name]
    is_wanted = server.process in (DEAD, CLEAN) and (server.fired or server.start_requested)
    is_wanted = is_wanted and not server.is_shutting_down
    if not is_wanted or server.guard or server.recovery or server.starting:
        return None
    if not all(vouches(world, peer, name) for peer in world.names if peer != name):
        return None
    passed = replace(server.continued(), starting=True, fired=False, start_requested=False)
    return world.having(name, passed)


def postmaster_started(world: World, name: NodeName) -> World:
    """Finish a start that has passed the gate. Under an expired lease it is killed at once."""
    server = replace(world[name], starting=False)
    if server.process in (DEAD, CLEAN):
        server = replace(server, process=UP, recovery=bool(server.guard) or server.recovery)
    world = world.having(name, server)
    return expire(world, name) if server.expired else world
