"""The simulated verbs of host_program/watcher/gate.sh, crash_restart.sh and start.sh."""

from failoverd.core.facts.cluster import GateState, Guard
from failoverd.core.facts.reserved_names import FROZEN_SLOT
from failoverd.core.facts.safeguards import Safeguard
from failoverd.core.state.results import NOT_STARTED
from tests.sim.model.host_request import DONE, NOT_DONE, Act, Answer
from tests.sim.model.kernel import Steps
from tests.sim.model.postgres import Host, lsn
from tests.sim.model.world import World

PERMIT_S = 10.0


def set_gate(world: World, host: Host, act: Act) -> Steps:
    """Open or close the start gate. Closing it revokes a permit, and opening it the lease."""
    yield 0.005
    if host.gate is GateState.NONE:
        return Answer(DONE, host.gate)
    if host.disk_full:
        return Answer(NOT_DONE, "the gate cannot be written")
    if act.mode != GateState.CLOSED:
        if host.watcher is not None and host.watcher.refuses_release:
            return Answer(NOT_DONE, "the dead-man switch could not be disarmed")
        world.release_lease(host, "the gate is opened")
    elif host.gate is not GateState.CLOSED:
        host.permit_until = None
    host.gate_closes_at_boot = act.mode == "open_this_boot"
    host.gate = GateState.CLOSED if act.mode == GateState.CLOSED else GateState.OPEN
    world.log(host.name, f"its start gate is {host.gate}, by {act.owner}")
    return Answer(DONE, host.gate)


def restart(world: World, host: Host, act: Act) -> Steps:
    """Start the server in its old role, if its own disk allows that."""
    server = host.server
    if server.postmaster:
        return Answer(DONE, "running")
    refusal = _why_unsafe(host, act)
    if refusal:
        return Answer(NOT_DONE, refusal)
    world.happened("restarting", (host, act))
    was_waiting = act.as_primary and grant_permit(world, host)
    host.locked = None  # A fence must not wait for the recovery.
    return (yield from start_and_finish(world, host, act, was_waiting=was_waiting))


def stop_and_start(world: World, host: Host, act: Act) -> Steps:
    """Restart a server in its current role, once for each rolling restart."""
    server, boot = host.server, host.boot
    if host.last_restart_id == act.restart_id and server.postmaster:
        return Answer(DONE)
    if act.as_primary and not server.postmaster:
        return Answer(NOT_DONE, "it is not running")
    if server.guard is not (Guard.NONE if act.as_primary else Guard.FOREIGN) or host.kept_down:
        return Answer(NOT_DONE, "it would not start in its old role")
    enabled, host.enabled = host.enabled, False  # a unit that is stopped is not restarted
    world.shut_down(server, fast=not server.stopped)
    host.enabled, host.last_restart_id = enabled, act.restart_id
    world.log(host.name, f"is stopped for a restart by {act.owner}")
    yield world.random.uniform(0.1, 6.0)  # This may be longer than the failure threshold.
    if host.boot != boot or not host.up:
        return None
    was_waiting = act.as_primary and grant_permit(world, host)
    host.locked = None
    return (yield from start_and_finish(world, host, act, was_waiting=was_waiting))


def _why_unsafe(host: Host, act: Act) -> str:
    server = host.server
    if server.processes:
        return "some of its processes are still running"
    if server.guard is not (Guard.NONE if act.as_primary else Guard.FOREIGN):
        return "it would not start in its old role"
    if act.as_primary and server.timeline > act.timeline:
        return "its disk shows a later timeline"
    if act.until is not None and lsn(len(server.wal)) < act.until:
        return "its WAL ends too early"
    return "its unit is masked" if host.kept_down else ""


def grant_permit(world: World, host: Host) -> bool:
    """Permit one start if the start gate is closed, and return whether a start is waiting."""
    world.release_lease(host, "the daemon permits a start")
    if host.gate is GateState.CLOSED:
        host.permit_until = world.now + PERMIT_S
    return host.start_waits_until > world.now


def start_and_finish(world: World, host: Host, act: Act, *, was_waiting: bool) -> Steps:
    """Start the unit or release a waiting start, then revoke the permission to start."""
    boot = host.boot
    yield 0.1
    if host.boot != boot or not host.up:
        return None
    if not was_waiting and Safeguard.SUDO_RULE not in host.missing_safeguards:
        host.server.placeholders = 0
        world.start_service(host, by=act.owner)
    host.permit_until = None
    return Answer(DONE) if host.server.postmaster else Answer(NOT_DONE, NOT_STARTED)


def standby_status(world: World, host: Host, act: Act) -> Answer:
    """Report what the server's disk shows about a promotion."""
    server = host.server
    fields: dict[str, object] = {
        "guard": server.guard,
        "newer_timeline": server.timeline if server.timeline > act.timeline else None,
        "already_frozen": server.slot.startswith(FROZEN_SLOT),
        "position": lsn(server.received),
    }
    return Answer(DONE, fields=fields)


def dead_man_marker(world: World, host: Host, act: Act) -> Answer:
    """Report whether a standby has replayed all its WAL, and has the watcher's view."""
    server = host.server
    if not server.lets_in(world.now):
        return Answer(NOT_DONE, "it does not answer")
    replayed = server.recovery and server.replayed >= len(server.wal) and not server.replay_paused
    has_view = act.arming in world.views(server)
    return Answer(DONE, fields={"replayed": str(replayed).lower(), "marked": int(has_view)})
