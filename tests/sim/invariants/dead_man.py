"""Checks that the dead-man switch's proof is true, and that it is armed only when useful."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from failoverd.core.facts.cluster import NodeName
from failoverd.core.policy import Mode
from failoverd.core.reconcile.dead_man import arming_to_renew
from failoverd.core.state.states import Blocked, Paused
from tests.sim.model.daemon import Daemon
from tests.sim.model.postgres import Host, Server, Stream
from tests.sim.model.watcher import LOOK_S, Watcher, armed_for
from tests.sim.model.world import World

DISARM_WITHIN_S = 25.0
"""How long a reachable host may keep a switch armed that should be disarmed."""
FIRES_AWAKE_S = 3.0
ROUND_TRIP_S = 0.01
KNOWN_S = 6.0
"""How long a daemon may take to learn from a renewal that the switch is not armed."""


@dataclass(frozen=True, slots=True)
class Slept:
    """A host that was suspended when the daemon concluded that its dead-man switch had fired."""

    life: int
    watcher: Watcher | None
    excused: bool
    """Whether its commits are exempt from the invariants only because the host was suspended."""


def _is_inherited(d: Daemon) -> bool:
    return d.machine.dead_man is not None and d.machine.dead_man.inherited_at is not None


@dataclass(slots=True)
class DeadManChecks:
    world: World
    fail: Callable[[str], None]
    since: dict[tuple[str, str, str], float] = field(
        default_factory=dict[tuple[str, str, str], float]
    )
    fired: int = 0
    slept: dict[NodeName, Slept] = field(default_factory=dict[NodeName, Slept])
    stood_still: dict[NodeName, float] = field(default_factory=dict[NodeName, float])
    awake: dict[NodeName, float] = field(default_factory=dict[NodeName, float])

    def counted_as_expired(self, d: Daemon, server: Server, *, excused: bool) -> None:
        """Check that the server cannot commit once the daemon takes its switch to have fired."""
        if self.world.now - self.stood_still.get(server.name, -9.0) < FIRES_AWAKE_S:
            # Commits between resuming and firing are a documented limit (docs/dead-man.md).
            guarded, watcher = server.standby_signal, self.world.hosts[server.name].dead_man
            excused = not (guarded or server.powered_off)
            self.slept[server.name] = Slept(server.life, watcher, excused)
        elif server.may_commit() and not excused and not self._booted_unseen(d, server):
            self.fail(f"{d.name} takes {server.name} for ended by its dead-man, and it is not")
        if not server.standby_signal:
            # Without a guard, the server starts as a primary when its host boots (rule 8).
            server.powered_off = True

    def _booted_unseen(self, d: Daemon, server: Server) -> bool:
        """Return whether the host rebooted without the daemon seeing the new boot."""
        host = self.world.hosts[server.name]
        facts = d.machine.view.report(server.name).host.facts
        seen = facts is not None and facts.boot_id == f"{host.name}-{host.boot}"
        rebooted = host.dead_man is not None and host.dead_man.boot != host.boot
        return rebooted and not seen and not host.is_protected and not _is_inherited(d)

    def fires(self, host: Host, w: Watcher) -> None:
        """Check that the switch never fires while a named standby is receiving WAL."""
        self.fired += 1
        server = host.server
        if not server.standby_signal and host.disk_full:
            server.powered_off = True
        for name in w.standbys:
            standby = self.world.server(name)
            stream = standby.stream
            hears = stream is not None and self._could_answer(stream)
            alive = server.serving(self.world.now) and self.world.streams(standby, server)
            back = self.world.passes(name, host.name) and not host.disk_full
            held = self.world.slow.get((name, host.name), 0.0) < 0.5
            if hears and alive and back and held and self._could_write(self.world.hosts[name]):
                self.fail(f"the dead-man of {host.name} fires, and {name} receives from it")

    def _could_answer(self, stream: Stream) -> bool:
        """Return whether the stream has been alive long enough to answer the latest probe."""
        now = self.world.now
        return now - stream.heard_at < 0.5 and now - stream.since > LOOK_S + ROUND_TRIP_S

    def _could_write(self, standby: Host) -> bool:
        """Return whether the standby's disk had room for the latest probe."""
        return not standby.disk_full and self.world.now - standby.disk_freed_at > LOOK_S

    def sample(self, d: Daemon) -> None:
        """Check that an unneeded dead-man switch is disarmed, and that an armed one is running."""
        hosts = self.world.hosts.values()
        for host in hosts:
            if host.paused:
                self.stood_still[host.name] = self.world.now
        self._woken()
        m = d.machine
        a = arming_to_renew(m)
        if a is None and not self.since and all(host.dead_man is None for host in hosts):
            return
        nobody = isinstance(m.state, Paused) or d.policy.mode is not Mode.AUTOMATIC
        nobody |= isinstance(m.state, Blocked) and m.state.returns_to is None
        for host in hosts:
            w = host.dead_man
            watching = w is not None and host.boot == w.boot and not w.ended
            if self._for(
                DISARM_WITHIN_S, "armed", d, host, watching and nobody and not d.journal_fails
            ):
                self.fail(
                    f"{d.name} leaves a dead-man armed on {host.name}, and takes nothing over"
                )
            false = a is not None and a.node == host.name
            if false and w is not None and watching:
                false = w.armed_for != armed_for(host) or w.name != a.name
            if self._for(KNOWN_S, "counted", d, host, false):
                self.fail(f"{d.name} counts on a dead-man of {host.name}, and none watches there")

    def _woken(self) -> None:
        """Check that a resumed host's switch fires within seconds."""
        for name, slept in [*self.slept.items()]:
            host = self.world.hosts[name]
            if not (host.runs and host.server.life == slept.life and host.server.may_commit()):
                self.awake.pop(name, None)
            elif self._given_back(slept, host.server):
                self.awake.pop(name, None)
                del self.slept[name]
                host.server.powered_off &= not slept.excused
            elif self.world.now - self.awake.setdefault(name, self.world.now) > FIRES_AWAKE_S:
                self.fail(f"{name} has been awake for {FIRES_AWAKE_S:.0f} s, and is not ended")

    def _given_back(self, slept: Slept, server: Server) -> bool:
        """Return whether the node was disarmed and kept as primary before any promotion."""
        servers = [one for one in self.world.servers() if one.system == server.system]
        others = [one for one in servers if one is not server]
        alone = not any(one.may_commit() or one.promote_at is not None for one in others)
        return alone and slept.watcher is not None and slept.watcher.ended == "disarmed"

    def _for(self, seconds: float, what: str, d: Daemon, host: Host, holds: bool) -> bool:  # noqa: FBT001
        """Return whether the condition has held for `seconds` while the host was reachable."""
        key = (what, d.name, host.name)
        if not holds:
            if self.since:
                self.since.pop(key, None)
            return False
        reached = self.world.both_ways(d.name, host.name) and host.runs and not host.ssh_broken
        stalled = d.life is not None and d.life.owner.stalled_until > self.world.now
        if not reached or stalled or host.slow_acts or self.world.slow:
            self.since.pop(key, None)
            return False
        return self.world.now - self.since.setdefault(key, self.world.now) > seconds
