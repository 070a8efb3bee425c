"""The simulated verbs of host_program/watcher/dead_man.sh and lease.sh."""

import math
from collections.abc import Callable

from failoverd.core.facts.cluster import GateState, Guard
from failoverd.core.facts.dead_man import RENEWAL_SLACK_S
from failoverd.core.facts.reserved_names import HOLD_SUFFIX, MARKER_SLOT
from tests.sim.model.host_request import DONE, EXPIRED, NOT_DONE, STALE_EPOCH, Act, Answer
from tests.sim.model.kernel import Join, Steps
from tests.sim.model.postgres import Host, Lease, Record
from tests.sim.model.watcher import Watcher, ask
from tests.sim.model.world import World


def write_record(world: World, host: Host, act: Act) -> Steps:
    """Store the primary's timeline and peers, and drop the markers that it had as a standby."""
    yield 0.005
    problem = _store_record(host, act)
    if problem:
        return Answer(NOT_DONE, problem)
    host.watcher_restarts = act.restarts
    if act.slots and host.server.lets_in(world.now):
        host.server.marker_slots = frozenset()
    return Answer(DONE)


def _store_record(host: Host, act: Act) -> str:
    record = Record(act.timeline, act.peers)
    if host.server.guard is not Guard.NONE:
        return "its data directory contains standby.signal"
    if host.disk_full and record != host.record:
        return "the record cannot be written"
    host.record = record
    return ""


def arm(world: World, host: Host, act: Act) -> Steps:
    """Give the witnesses their markers, and answer once the watcher has a session."""
    server, watcher = host.server, host.watcher
    if server.guard is not Guard.NONE or not server.lets_in(world.now) or server.recovery:
        return Answer(NOT_DONE, "no primary runs there")
    if problem := _store_record(host, act):
        return Answer(NOT_DONE, problem)
    host.permit_until = host.locked = None
    watcher.start()
    name = world.new_name()
    questions = {peer: world.kernel.spawn(ask(world, host, peer)) for peer in act.standbys}
    for question in questions.values():
        yield Join(question, math.inf)
    if host.watcher is not watcher:
        return None
    vouching = (peer for peer, question in questions.items() if question.value is not None)
    witnesses = tuple(peer for peer in vouching if not world.hosts[peer].disk_full)
    outdated = {slot.removeprefix(MARKER_SLOT) for slot in act.slots}
    for witness in map(world.server, witnesses):
        witness.marker_slots = (witness.marker_slots - outdated) | {name}
    lease = Lease(name, act.epoch, act.ttl_s + RENEWAL_SLACK_S, _lease_mode(host), witnesses)
    return (yield from _arm_lease(world, watcher, lease, act))


def _lease_mode(host: Host) -> str:
    if host.gate is not GateState.CLOSED or not host.gate_attached:
        return "bare"
    return "supervised" if host.has_units else "gated"


def _arm_lease(world: World, watcher: Watcher, lease: Lease, act: Act) -> Steps:
    host = watcher.host
    if not lease.witnesses:
        return Answer(NOT_DONE, "the primary's host can rely on no standby")
    if act.epoch < watcher.epoch:
        return Answer(STALE_EPOCH, f"epoch {act.epoch} is older than {watcher.epoch}")
    is_late = host.uptime(world.now) >= act.sent + act.ttl_s
    if (is_late and host.lease is not None) or host.disk_full:
        return Answer(NOT_DONE, "it took too long, or the lease cannot be written")
    host.lease = lease
    if watcher.is_running:
        watcher.load(host.booted_at + act.sent, lease.grant_s if act.mode == "sized" else None)
    yield world.random.uniform(0.05, 0.3)
    if host.watcher is not watcher:
        return None
    if watcher.lease != lease or watcher.shown is None:
        world.release_lease(host, "it has no connection to the server")
        return Answer(NOT_DONE, "it has no connection to the server")
    world.log(host.name, f"its lease is armed by {act.owner}, {lease.mode}, for {lease.witnesses}")
    fields = {
        "arming": lease.name,
        "marked": int(lease.mode != "bare"),
        "armed_boot_id": f"{host.name}-{host.boot}",
        "armed_postmaster_pid": host.server.life * 10,
        "armed_postmaster_started": int(host.server.started_at),
        "witness": lease.witnesses,
        "supervised": lease.mode == "supervised",
        "sized": watcher.knows_sizes and host.has_units,
    }
    return Answer(DONE, fields=fields)


def _too_late(world: World, host: Host, act: Act) -> Answer | None:
    if act.boot != f"{host.name}-{host.boot}" or host.uptime(world.now) > act.expires:
        return Answer(EXPIRED, "the look that led here is too old, or of another boot")
    return None


def _renew(world: World, host: Host, act: Act) -> Answer:
    """Renew whichever lease is armed, and name it."""
    late, watcher = _too_late(world, host, act), host.watcher
    if late is not None:
        return late
    if not watcher.is_running or not watcher.is_armed:
        return Answer(NOT_DONE, "its watcher has exited, or has released the lease")
    if act.epoch < watcher.epoch:
        return Answer(STALE_EPOCH, f"epoch {act.epoch} is older than {watcher.epoch}")
    watcher.renew(act.epoch, host.booted_at + act.sent)
    return Answer(DONE, fields={"arming": watcher.name})


def _disarm(world: World, host: Host, act: Act) -> Answer:
    """Release the lease. After a successful answer the watcher stops no server."""
    late, watcher = _too_late(world, host, act), host.watcher
    if late is not None:
        return late
    if act.epoch < watcher.epoch:
        return Answer(STALE_EPOCH, f"epoch {act.epoch} is older than {watcher.epoch}")
    if watcher.refuses_release:
        return Answer(NOT_DONE, "the watcher did not confirm the release")
    world.release_lease(host, f"{act.owner} disarms it")
    return Answer(DONE)


def _expire(world: World, host: Host, act: Act) -> Answer:
    """End the lease now, unless it was renewed after the time that the request names."""
    late, watcher = _too_late(world, host, act), host.watcher
    if late is not None:
        return late
    if not (watcher.is_running and watcher.is_armed and watcher.name == act.arming):
        return Answer(NOT_DONE, "its watcher has exited, or no longer has that lease")
    if act.epoch < watcher.epoch:
        return Answer(STALE_EPOCH, f"epoch {act.epoch} is older than {watcher.epoch}")
    return Answer(DONE if watcher.surrender(host.booted_at + act.sent) else NOT_DONE)


def _hold(world: World, host: Host, act: Act) -> Answer:
    """Create the hold on a witness."""
    server = host.server
    if late := _too_late(world, host, act):
        return late
    if not server.lets_in(world.now) or host.disk_full:
        return Answer(NOT_DONE, "the slot cannot be created")
    if act.arming in server.marker_slots:
        server.marker_slots |= {act.arming + HOLD_SUFFIX}
    return Answer(DONE)


DEAD_MAN: dict[str, Callable[[World, Host, Act], Answer]] = {
    "dead_man_renew": _renew,
    "dead_man_disarm": _disarm,
    "dead_man_expire": _expire,
    "dead_man_hold": _hold,
    "dead_man_status": lambda world, host, act: Answer(DONE),
}
"""The verbs that do not touch the data directory, and so take neither the epoch nor the lock."""
