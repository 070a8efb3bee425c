"""The simulated verbs of host_program/dead_man.sh: arm, renew and disarm."""

from __future__ import annotations

from collections.abc import Callable

from failoverd.core.facts.cluster import GateState, Guard
from failoverd.core.facts.dead_man import FIRED, HOLD_S
from tests.sim.model.host_request import DONE, EXPIRED, NOT_DONE, STALE_EPOCH, Act, Answer
from tests.sim.model.kernel import Steps
from tests.sim.model.postgres import Host
from tests.sim.model.watcher import Watcher, armed_for, watches
from tests.sim.model.world import World


def armed(world: World, host: Host, act: Act) -> Steps:
    """Start a watcher, and answer once it runs and has a session with the server."""
    server = host.server
    if server.guard is not Guard.NONE or not server.serving(world.now) or server.recovery:
        return Answer(NOT_DONE, "no primary by right runs there")
    earlier = _of_this_boot(host)
    if earlier is not None and act.epoch < earlier.epoch:
        return Answer(STALE_EPOCH, f"epoch {act.epoch} is older than {earlier.epoch}")
    if earlier is not None and not earlier.ended:
        earlier.ended = "disarmed"
    now = host.uptime(world.now)
    watcher = Watcher(
        f"{host.name}-{world.now:.3f}", act.epoch, host.boot, armed_for(host), act.standbys,
        act.ttl_s, HOLD_S, renewed=min(act.sent, now), beat=now,
    )  # fmt: skip
    watcher.marked = host.gate is GateState.CLOSED and host.gate_attached
    host.dead_man, host.permit_until = watcher, None
    world.kernel.spawn(watches(world, host, watcher))
    yield world.random.uniform(0.05, 0.3)
    if not server.serving(world.now):
        watcher.ended = watcher.ended or "disarmed"
        return Answer(NOT_DONE, "it does not watch: it has no session with the server")
    world.log(host.name, f"a dead-man is armed by {act.owner}, which asks {act.standbys}")
    marked = watcher.name in world.markers(server)
    fields = {"arming": watcher.name, "armed_for": watcher.armed_for, "marked": marked}
    return Answer(DONE, fields=fields)


def _of_this_boot(host: Host) -> Watcher | None:
    watcher = host.dead_man
    return watcher if watcher is not None and watcher.boot == host.boot else None


def _too_late(world: World, host: Host, act: Act) -> Answer | None:
    if act.boot != f"{host.name}-{host.boot}" or host.uptime(world.now) > act.expires:
        return Answer(EXPIRED, "the look that led here is too old, or of another boot")
    return None


def _renew(world: World, host: Host, act: Act) -> Answer:
    """Record a renewal. Report a failure if the watcher is no longer running."""
    late, watcher, now = _too_late(world, host, act), _of_this_boot(host), host.uptime(world.now)
    if late is not None:
        return late
    if watcher is None:
        return Answer(NOT_DONE, "nothing is armed there")
    if act.epoch < watcher.epoch:
        return Answer(STALE_EPOCH, f"epoch {act.epoch} is older than {watcher.epoch}")
    if act.arming != watcher.name:
        return Answer(NOT_DONE, "that arming was taken over by another one")
    watcher.renewed = max(watcher.renewed, min(act.sent, now))
    if watcher.ended or not watcher.lives(host, now):
        return Answer(NOT_DONE, f"the dead-man {watcher.ended or 'does not watch'}")
    return Answer(DONE, fields={"armed_for": watcher.armed_for, "uptime": now})


def _disarm(world: World, host: Host, act: Act) -> Answer:
    """Disarm the watcher. After a successful answer it can no longer fire."""
    late, watcher = _too_late(world, host, act), _of_this_boot(host)
    if late is not None:
        return late
    if watcher is None:
        return Answer(DONE)
    if act.epoch < watcher.epoch:
        return Answer(STALE_EPOCH, f"epoch {act.epoch} is older than {watcher.epoch}")
    watcher.ended = watcher.ended or "disarmed"
    if watcher.ended == FIRED:
        return Answer(NOT_DONE, FIRED)
    world.log(host.name, f"its dead-man is disarmed by {act.owner}")
    return Answer(DONE)


DEAD_MAN: dict[str, Callable[[World, Host, Act], Answer]] = {
    "dead_man_renew": _renew,
    "dead_man_disarm": _disarm,
}
"""The verbs that do not touch the data directory, and so take neither the epoch nor the lock."""
