"""Checks that the dead-man switch's proof is true, and that the lease does no harm (rule 21)."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.keeper import KEEPER
from failoverd.core.facts.values import NodeName
from failoverd.core.policy import Mode
from failoverd.core.state.states import Blocked, Paused, Watching
from tests.sim.model.connections import connect_outcome
from tests.sim.model.daemon import Daemon
from tests.sim.model.postgres import Host, Record, Server
from tests.sim.model.watcher import vouches
from tests.sim.model.world import World

DISARM_WITHIN_S = 25.0
"""How long a reachable host may keep a switch armed that should be disarmed."""
FIRES_AWAKE_S = 3.0
KNOWN_S = 6.0
"""How long a daemon may take to learn from a renewal that the switch is not armed."""
RECORD_WITHIN_S = 35.0
"""How long a reachable primary may lack its record, including one retry delay."""
START_WITHIN_S = 5.0
WITNESS_HEARD_S = 0.7
"""A witness that has been reachable for this long has been asked."""
DAEMON_HEARD_S = 3.2
"""A daemon that has been reachable for this long has renewed, even after a call that timed out."""


@dataclass(frozen=True, slots=True)
class Slept:
    """A host that was suspended when the daemon concluded that its dead-man switch had fired."""

    life: int
    excused: bool
    """Whether its commits are exempt from the invariants only because the host was suspended."""
    highest_timeline: int
    """The highest timeline of any server at that moment. A higher one shows a promotion."""


def _watched_name(host: Host) -> str:
    """Return the ID of the switch that a running watcher enforces on the host, or ""."""
    return host.watcher.name if host.watcher.is_running and host.watcher.is_armed else ""


@dataclass(slots=True)
class DeadManChecks:
    world: World
    fail: Callable[[str], None]
    daemons: list[Daemon]
    since: dict[tuple[str, str, str], float] = field(default_factory=dict)
    slept: dict[NodeName, Slept] = field(default_factory=dict)
    suspended_in: dict[NodeName, int] = field(default_factory=dict[NodeName, int])
    """The run of each server that was only suspended when its fence was proven."""
    stood_still: dict[NodeName, float] = field(default_factory=dict)
    awake: dict[NodeName, float] = field(default_factory=dict)
    vouching_since: dict[NodeName, dict[str, float]] = field(default_factory=dict)
    """For each host with a lease, since when each daemon and witness could have vouched for it."""
    startable_since: dict[NodeName, float] = field(default_factory=dict)

    def counted_as_expired(self, d: Daemon, server: Server, *, excused: bool) -> None:
        """Check that the server cannot commit once the daemon takes its switch to have fired."""
        if self.world.now - self.stood_still.get(server.name, -9.0) < FIRES_AWAKE_S:
            # Commits between resuming and firing are a known limit (docs/fencing.md).
            excused = not (server.standby_signal or server.powered_off)
            self.slept[server.name] = Slept(server.life, excused, self._highest_timeline)
        elif server.may_commit() and not excused and not self._booted_unseen(d, server):
            self.fail(f"{d.name} takes {server.name} for ended by its dead-man, and it is not")
        if not server.standby_signal:
            # Without a guard or a gate, the server starts as a primary when its host boots.
            server.powered_off = True
        if server.is_held_by_watcher:
            self.suspended_in[server.name] = server.life

    def _booted_unseen(self, d: Daemon, server: Server) -> bool:
        """Return whether a host without a start gate rebooted, and the daemon has not seen that."""
        host, arming = self.world.hosts[server.name], d.machine.dead_man
        facts, boot = d.machine.view.report(server.name).host.facts, f"{host.name}-{host.boot}"
        if arming is None or arming.armed_for is None or arming.inherited_at is not None:
            return False
        is_seen = facts is not None and facts.boot_id == boot
        return arming.armed_for.boot_id != boot and not is_seen and not host.is_protected

    # No harm.

    def killing(self, host: Host) -> None:
        """Check that the watcher stops no primary that a daemon or a witness could vouch for."""
        now, reached = self.world.now, self.vouching_since.get(host.name, {})
        if now == host.server.started_at and not host.is_protected:
            return  # Without a gate, a start under an expired lease is killed and then repeated.
        for name in self._vouchers(host):
            needs_s = WITNESS_HEARD_S if name in self.world.hosts else DAEMON_HEARD_S
            if now - reached.get(name, now) > needs_s:
                self.fail(f"the watcher of {host.name} kills it, although it reaches {name}")

    def _vouchers(self, host: Host) -> Iterator[str]:
        """Yield the attached witnesses, the daemons that are not fencing, or else the keeper."""
        world, watcher = self.world, host.watcher
        if watcher is None or watcher.lease is None or not host.runs or world.slow:
            return
        if host.server.processes and not host.late_answers_s:
            yield from (name for name in watcher.lease.witnesses if vouches(world, host, name))
        keeper, journaled = world.keeper, self.daemons[0].journaled
        arming = None if journaled is None or journaled.incident else journaled.dead_man
        is_known = arming is not None and watcher.name in arming.names
        if keeper is not None and is_known and keeper.serves_alone(host.server):
            yield KEEPER
        for d in self.daemons:
            if d.life is None or d.life.owner.stalled_until > world.now or not d.may_act:
                continue
            machine = d.machine
            if machine.incident is not None or machine.memory.primary != host.name:
                continue
            if world.store is None and len(self.daemons) > 1 and machine.epoch < watcher.epoch:
                continue  # Without etcd, the other daemon's switch refuses these renewals.
            over_ssh = world.both_ways(d.name, host.name) and not host.refuses_ssh
            over_ssh = over_ssh and not host.answers_lost
            if over_ssh or connect_outcome(world, d.name, host.name) is Outcome.OK:
                yield d.name

    def sample_hosts(self, promoted: NodeName | None) -> None:
        """Note who could vouch for each primary, and check that its peers start a stopped one."""
        now = self.world.now
        for name, host in self.world.hosts.items():
            if host.paused:
                self.stood_still[name] = now
            watcher = host.watcher
            if watcher is None:
                continue
            if watcher.is_armed and now - watcher.renewed > 2.0:
                before = self.vouching_since.get(name, {})
                self.vouching_since[name] = {n: before.get(n, now) for n in self._vouchers(host)}
            elif self.vouching_since:
                self.vouching_since.pop(name, None)
            is_wanted = watcher.has_killed or host.start_requested
            if not (is_wanted and promoted in (None, name) and self._could_start(host)):
                self.startable_since.pop(name, None)
            elif now - self.startable_since.setdefault(name, now) > START_WITHIN_S:
                self.fail(f"{name} reaches all its peers, and is not started")
        if self.slept:
            self._woken()

    def _could_start(self, host: Host) -> bool:
        world, server, record = self.world, host.server, host.record
        is_hindered = host.kept_down or host.late_answers_s or world.slow or not host.runs
        if is_hindered or server.processes or server.standby_signal or record is None:
            return False
        return bool(record.peers) and all(
            vouches(world, host, peer) and world.server(peer).received <= len(server.wal)
            for peer in record.peers
        )

    # What the daemon believes.

    def sample(self, d: Daemon) -> None:
        """Check that an unneeded switch is disarmed, an armed one runs, and the record is right."""
        m = d.machine
        if d.policy.dead_man is None and not m.gates:
            return
        arming = m.dead_man
        nobody = isinstance(m.state, Paused) or d.policy.mode is not Mode.AUTOMATIC
        nobody |= isinstance(m.state, Blocked) and m.state.returns_to is None
        nobody &= not d.journal_fails
        for host in self.world.hosts.values():
            name = _watched_name(host)
            # The expired lease of a replaced primary only helps to keep it down.
            is_needless = bool(name) and nobody and host.name == m.memory.primary
            if self._for(DISARM_WITHIN_S, "armed", d, host, is_needless):
                self.fail(
                    f"{d.name} leaves a dead-man armed on {host.name}, and takes nothing over"
                )
            is_false = arming is not None and arming.node == host.name and arming.can_prove
            is_false = is_false and arming is not None and name not in arming.names
            if self._for(KNOWN_S, "counted", d, host, is_false and not m.in_procedure):
                self.fail(f"{d.name} counts on a dead-man of {host.name}, and none watches there")
            if self._for(RECORD_WITHIN_S, "record", d, host, self._lacks_record(d, host)):
                self.fail(f"{d.name} leaves {host.name} with the record {host.record}")

    def _lacks_record(self, d: Daemon, host: Host) -> bool:
        m = d.machine
        if host.name != m.memory.primary or host.watcher is None or not host.gate_attached:
            return False
        is_watched = isinstance(m.state, Watching) and d.policy.mode is not Mode.OBSERVE
        if not is_watched or d.journal_fails or not self.world.can_commit(host):
            return False
        peers = tuple(name for name in d.policy.nodes if name != host.name)
        return host.record != Record(host.server.timeline, peers)

    def _woken(self) -> None:
        """Check that a resumed host's switch fires within seconds."""
        for name, slept in [*self.slept.items()]:
            host = self.world.hosts[name]
            if not (host.runs and host.server.life == slept.life and host.server.may_commit()):
                self.awake.pop(name, None)
            elif self._highest_timeline <= slept.highest_timeline and self._given_back(host.server):
                self.awake.pop(name, None)
                del self.slept[name]
                host.server.powered_off &= not slept.excused
            elif self.world.now - self.awake.setdefault(name, self.world.now) > FIRES_AWAKE_S:
                self.fail(f"{name} has been awake for {FIRES_AWAKE_S:.0f} s, and is not ended")

    @property
    def _highest_timeline(self) -> int:
        return max(server.timeline for server in self.world.servers())

    def _given_back(self, server: Server) -> bool:
        """Return whether the failover was given up, and the node kept, before any promotion."""
        servers = [one for one in self.world.servers() if one.system == server.system]
        others = [one for one in servers if one is not server]
        alone = not any(one.may_commit() or one.promote_at is not None for one in others)
        return alone and not any(d.alive and d.machine.in_procedure for d in self.daemons)

    def _for(self, seconds: float, what: str, d: Daemon, host: Host, holds: bool) -> bool:  # noqa: FBT001
        """Return whether the condition has held for `seconds` while the host was reachable."""
        key = (what, d.name, host.name)
        if not holds:
            if self.since:
                self.since.pop(key, None)
            return False
        reached = self.world.both_ways(d.name, host.name) and host.runs and not host.refuses_ssh
        stalled = d.life is not None and d.life.owner.stalled_until > self.world.now
        if not reached or stalled or host.slow_acts or self.world.slow:
            self.since.pop(key, None)
            return False
        return self.world.now - self.since.setdefault(key, self.world.now) > seconds
