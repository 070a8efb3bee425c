"""The simulated dead-man watcher (see host_program/dead_man_watcher.sh).

It wakes every 0.2 s. When renewals stop it probes the named standbys, and it fires if none of them
answers. Its clock is the host's uptime.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from failoverd.core.facts.cluster import Guard, NodeName
from failoverd.core.facts.dead_man import ServerRun
from tests.sim.model.kernel import Steps
from tests.sim.model.postgres import Host, Server
from tests.sim.model.world import World

LOOK_S = 0.2
ASKED_FOR_S = 1.0
MIN_PROBES = 3
OVERSLEPT_S = 1.0
BEAT_LIMIT_S = 2.0


@dataclass(slots=True, eq=False)
class Watcher:
    """The process that implements one armed dead-man switch. Times are seconds of host uptime."""

    name: str
    epoch: int
    boot: int
    armed_for: ServerRun
    standbys: tuple[NodeName, ...]
    ttl_s: float
    hold_s: float
    renewed: float
    ended: str = ""
    """`fired`, `disarmed` or `killed` once the watcher has ended. It is set only once."""
    marked: bool = False
    """Whether its session holds a marker: a temporary view that shows that the switch is armed."""
    withdrawing: bool = False
    withdrawn_at: float | None = None
    """When a probe first showed that the marker was dropped."""
    beat: float = 0.0
    asking: bool = False
    woke: bool = False
    looks: int = 0
    since: float = 0.0
    first: float = 0.0
    proved: float = 0.0
    asked: list[float] = field(default_factory=list[float])
    """The times of the probes that the server has not answered yet."""
    answers: list[tuple[float, int, int]] = field(default_factory=list[tuple[float, int, int]])
    """Each answered probe: its time, its WAL position and the highest flush position."""
    pending: list[tuple[float, int]] = field(default_factory=list[tuple[float, int]])

    def lives(self, host: Host, now: float) -> bool:
        return host.boot == self.boot and not self.ended and now - self.beat <= BEAT_LIMIT_S


def armed_for(host: Host) -> ServerRun:
    server = host.server
    started = str(int(server.started_at))
    return ServerRun(f"{host.name}-{host.boot}", server.life * 10, started)


def watches(world: World, host: Host, w: Watcher) -> Steps:
    """Run until the watcher fires or is disarmed, or its host loses power."""
    while host.up and host.boot == w.boot and not w.ended:
        if host.runs:
            now = host.uptime(world.now)
            if _is_due(world, host, w, now):
                yield from _fires(world, host, w)
                return
            w.beat = now
            _keep_marker(world, host, w)
        yield LOOK_S
    while w.marked and host.up and host.boot == w.boot and host.server.postmaster:
        if _can_commit(world, host):  # The backend of the ended session drops the marker.
            world.set_markers(host.server, world.markers(host.server) - {w.name})
            return
        yield LOOK_S


def _can_commit(world: World, host: Host) -> bool:
    server = host.server
    return host.runs and server.serving(world.now) and not server.recovery and not host.disk_full


def _keep_marker(world: World, host: Host, w: Watcher) -> None:
    """Create this watcher's marker view unless it is being withdrawn, and drop older markers."""
    if not w.marked or w.ended or not _can_commit(world, host):
        return
    world.set_markers(host.server, frozenset(() if w.withdrawing else (w.name,)))
    if w.withdrawing and w.withdrawn_at is None:
        w.withdrawn_at = w.beat + LOOK_S / 2


def _withdraw_marker(w: Watcher) -> bool:
    """Start dropping the marker, and return whether a standby has flushed that."""
    w.withdrawing = True
    return not w.marked or (w.withdrawn_at is not None and w.proved >= w.withdrawn_at)


def _is_due(world: World, host: Host, w: Watcher, now: float) -> bool:
    _read(w)
    if now < w.renewed + w.ttl_s:
        w.asking, w.withdrawing, w.withdrawn_at = False, False, None
        return False
    overslept = now - w.beat > OVERSLEPT_S and (not w.woke or w.looks > MIN_PROBES)
    if not w.asking or overslept:
        w.woke = w.asking and overslept
        w.asking, w.looks, w.proved, w.pending, w.first = True, 0, 0.0, [], now
        w.since = w.renewed + w.ttl_s if now - (w.renewed + w.ttl_s) <= 0.5 else now
    w.looks += 1
    known = max(w.since, w.proved)
    if now >= w.renewed + w.hold_s and now - w.proved < ASKED_FOR_S and _withdraw_marker(w):
        w.ended = "disarmed"
        world.log(host.name, "its dead-man disarms itself")
        return False
    if w.looks > MIN_PROBES and now - known >= ASKED_FOR_S:
        return True
    _ask(world, host.server, w, now)
    return False


def _read(w: Watcher) -> None:
    """Process the answers that arrived since the last wake-up, in order."""
    for sent, end, flushed in w.answers:
        if not w.asking or sent < w.first:
            continue
        left: list[tuple[float, int]] = []
        for message in (*w.pending, (sent, end)):
            if message[1] <= flushed:
                w.proved = message[0]
            else:
                left.append(message)
        w.pending = left
    w.answers = []


def _ask(world: World, server: Server, w: Watcher, now: float) -> None:
    """Write a WAL message in the watcher's own session, and read the standbys' flush positions."""
    w.asked.append(now)
    if not server.serving(world.now) or world.hosts[server.name].disk_full:
        return
    for sent in w.asked:
        end = 0
        if not server.recovery:
            world.commit(server, "check local")
            world.release(server)
            end = len(server.wal)
        named = [server.flushed[n] for n in w.standbys if world.connected(server, n)]
        w.answers.append((sent, end, max(named, default=0)))
    w.asked = []


def _fires(world: World, host: Host, w: Watcher) -> Steps:
    """Fire the switch: write standby.signal and kill the server.

    Until that file can be written, the server is killed again whenever it starts.
    """
    w.ended = "fired"
    server = host.server
    world.happened("fired", (host, w))
    world.log(host.name, "its dead-man fires")
    _lay_guard(world, host, w)
    yield 0.02 if server.standby_signal else 0.3
    quiet = 0
    while quiet < 2 and host.up and host.boot == w.boot and host.dead_man is w:
        if host.runs and server.processes and not _held_down(server):
            world.die(server)
            server.orphan = False
            quiet = 0
        elif host.runs and server.standby_signal:
            quiet += 1
        if host.runs and not server.standby_signal:
            _lay_guard(world, host, w)
        if host.uptime(world.now) >= w.renewed + w.hold_s:
            return
        yield LOOK_S


def _held_down(server: Server) -> bool:
    return server.standby_signal and server.recovery


def _lay_guard(world: World, host: Host, w: Watcher) -> None:
    server = host.server
    if server.guard is Guard.NONE and not host.disk_full:
        server.marker, server.standby_signal = (w.epoch, "dead_man", world.now), True
