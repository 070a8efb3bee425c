"""The true state of the cluster, and how it evolves: starts, replication and promotions."""

import random
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from failoverd.core.facts.cluster import ControlState, GateState
from failoverd.core.facts.values import NodeName
from tests.sim.model.kernel import Kernel, Steps
from tests.sim.model.logical_slots import LogicalSlots
from tests.sim.model.postgres import (
    CHECKPOINT,
    NEW_TIMELINE,
    Host,
    Server,
    Stream,
    SyncNames,
    Waiting,
)

if TYPE_CHECKING:
    from tests.sim.model.keeper import Keeper
    from tests.sim.model.store import Store
    from tests.sim.model.targets import Target

APPLICATIONS = "app"
RECEIVER_RETRY_S = 0.5
RECEIVER_TIMEOUT_S = 60.0
GATE_WAIT_S = 20.0
GATE_POLL_S = 0.05


@dataclass(frozen=True, slots=True)
class Acknowledged:
    """A commit that was acknowledged to an application."""

    number: int
    node: NodeName
    at: float
    synchronous: bool
    setting: str
    """The `synchronous_standby_names` that it waited for, in force since `promised_since`."""
    promised_since: float
    is_local: bool
    """Whether the session chose not to wait, with `synchronous_commit = local`."""


@dataclass(slots=True)
class World:
    kernel: Kernel
    random: random.Random
    hosts: dict[NodeName, Host]
    cut: set[tuple[str, str]] = field(default_factory=set[tuple[str, str]])
    """The directed links that drop all traffic."""
    slow: dict[tuple[str, str], float] = field(default_factory=dict[tuple[str, str], float])
    acknowledged: list[Acknowledged] = field(default_factory=list[Acknowledged])
    commits: int = 0
    has_unlogged_table: bool = False
    has_unfit_standby: bool = False
    story: list[tuple[float, str, str]] = field(default_factory=list[tuple[float, str, str]])
    checks: list[Callable[[str, object], None]] = field(default_factory=list[Callable])  # type: ignore[type-arg]
    targets: dict[str, Target] = field(default_factory=dict)
    store: Store | None = None
    keeper: Keeper | None = None
    logical: LogicalSlots | None = None
    lied: bool = False
    hands: bool = False
    relaxed_for_good: bool = False
    """Whether an operator has relaxed `strict` for longer than the rest of the run."""
    promotes_in: float | None = None
    has_real_probes: bool = False
    view_changes: dict[int, frozenset[str]] = field(default_factory=dict[int, frozenset[str]])
    """For each commit that creates or drops a watcher's view, the views that exist after it."""
    erased: set[int] = field(default_factory=set[int])
    """The commits of which a restore from an image has destroyed a copy, or all knowledge."""
    given_up_history: NodeName | None = None
    """The restored node whose history an operator has given up."""
    may_have_forked: bool = False
    """Whether an operator had a standby promoted that had not reached the primary's timeline."""
    restored_in_life: dict[str, int] = field(default_factory=dict[str, int])
    """For each restored host, the last run of its server or daemon before that."""
    unaware_checkpointers: set[tuple[NodeName, int]] = field(
        default_factory=set[tuple[NodeName, int]]
    )
    """The runs of servers whose checkpointer still has an empty `synchronous_standby_names`."""
    _names: int = 0
    _servers: tuple[Server, ...] = ()

    def __post_init__(self) -> None:
        self._servers = tuple(host.server for host in self.hosts.values())

    @property
    def now(self) -> float:
        return self.kernel.now

    def log(self, who: str, what: str) -> None:
        self.story.append((self.now, who, what))

    def happened(self, what: str, about: object) -> None:
        for check in self.checks:
            check(what, about)

    def new_name(self) -> str:
        """Return a unique ID for a lease."""
        self._names += 1
        return f"lease{self._names}"

    def server(self, name: NodeName) -> Server:
        return self.hosts[name].server

    def servers(self) -> tuple[Server, ...]:
        return self._servers

    # Links.

    def address(self, name: NodeName) -> str:
        return f"10.0.0.{list(self.hosts).index(name) + 1}"

    def node_at(self, address: str) -> NodeName:
        return list(self.hosts)[int(address.removeprefix("10.0.0.")) - 1]

    def passes(self, a: str, b: str) -> bool:
        return not self.cut or (a, b) not in self.cut

    def both_ways(self, a: str, b: str) -> bool:
        return not self.cut or ((a, b) not in self.cut and (b, a) not in self.cut)

    def delay(self, a: str, b: str) -> float:
        extra = self.slow.get((a, b), 0.0) if self.slow else 0.0
        return self.random.uniform(0.0005, 0.003) + extra * self.random.random()

    # Starting and stopping servers.

    def start(self, name: NodeName, *, by: str) -> bool:
        host = self.hosts[name]
        server = host.server
        if not host.runs or server.postmaster or server.orphan or host.disk_full:
            return False
        if host.shutdown is not None or host.lacks_data or host.is_disk_hung:
            return False
        if host.starts_fail or server.placeholders:
            self.log(name, f"is started by {by}, and fails")
            host.last_error = f"FATAL: {name} cannot start"
            return False
        host.start_requested, host.stopped_on_purpose_at, host.last_error = False, None, ""
        server.life += 1
        server.postmaster, server.stopped, server.postmaster_stopped = True, False, False
        server.is_held_by_watcher = False
        server.shutting_down = server.has_received = False
        server.started_at = self.now
        server.recovery = server.standby_signal
        server.promote_at = None
        server.stream = None
        server.flushed, server.waiting, server.stranded_senders = {}, [], {}
        clean = server.control in (ControlState.SHUT_DOWN, ControlState.SHUT_DOWN_IN_RECOVERY)
        server.has_unlogged_rows &= clean and not server.recovery
        server.ready_at = self.now + (0.1 if clean else host.recovery_s)
        server.replayed = server.checkpoint if server.recovery and not clean else len(server.wal)
        recovering = ControlState.IN_ARCHIVE_RECOVERY
        server.control = recovering if server.recovery else ControlState.IN_CRASH_RECOVERY
        role = "a standby" if server.recovery else "a primary"
        self.log(name, f"is started by {by} as {role} on timeline {server.timeline}")
        self.kernel.at(server.ready_at, self._ready, server, server.life)
        if host.watcher is not None and host.watcher.keep_down():
            return False  # The watcher polls far faster than a server starts.
        self.happened("started", server)
        return True

    def start_service(self, host: Host, *, by: str) -> None:
        """Start the server through its unit, which runs the start gate if that is attached."""
        is_pending = host.is_starting or host.start_waits_until > self.now
        if not host.runs or host.server.processes or is_pending or host.shutdown is not None:
            return
        if not host.gate_attached:
            self.start(host.name, by=by)
        elif host.server.standby_signal or self._passes_gate(host):
            self._start_behind_gate(host, by)
        else:
            self.log(host.name, f"its start by {by} is held at the gate")
            host.start_requested, host.start_waits_until = True, self.now + GATE_WAIT_S
            self.kernel.spawn(self._wait_at_gate(host, by))
            if host.watcher is not None and host.record is not None:
                host.watcher.start()
                host.watcher.want_start()

    def _start_behind_gate(self, host: Host, by: str) -> None:
        boot, host.start_requested = host.boot, False
        if host.server.standby_signal:
            self.forget_lease(host)
        elif host.watcher is not None and host.watcher.is_running:
            host.watcher.note_passed()

        def start() -> None:
            if host.boot == boot and host.is_starting:
                host.is_starting = False
                self.start(host.name, by=by)

        host.is_starting = True
        if host.start_stalls_s:
            self.kernel.after(host.start_stalls_s, start)
        else:
            start()

    def _passes_gate(self, host: Host) -> bool:
        if host.gate is not GateState.CLOSED:
            return True
        permit_until, host.permit_until = host.permit_until, None
        return permit_until is not None and self.now <= permit_until

    def _wait_at_gate(self, host: Host, by: str) -> Steps:
        until = host.start_waits_until
        while host.start_waits_until == until and self.now < until:
            fenced = host.server.standby_signal
            if host.runs and (fenced or self._passes_gate(host)):
                host.start_requested, host.start_waits_until = False, 0.0
                if not fenced:
                    self._start_behind_gate(host, by)
            yield GATE_POLL_S

    def _ready(self, server: Server, life: int) -> None:
        if server.life != life or not server.postmaster:
            return
        if not server.recovery:
            server.control = ControlState.IN_PRODUCTION
            return
        self.replay(server, life)

    def replay(self, server: Server, life: int) -> None:
        """Replay a standby's own WAL a few records at a time, then connect to its upstream."""
        if server.life != life or not server.postmaster or not server.recovery:
            return
        if not server.stopped and not server.replay_paused:
            server.replayed = min(len(server.wal), server.replayed + 3)
        if server.replayed < len(server.wal):
            self.kernel.after(0.05, self.replay, server, life)
        else:
            self._receive(server, life)

    def die(self, server: Server, *, orphan: bool = False) -> None:
        """Kill the server's processes at once. `orphan` leaves one backend running."""
        if not server.postmaster and not (server.orphan and not orphan):
            return
        server.orphan = orphan and not server.recovery
        server.postmaster = server.stopped = server.postmaster_stopped = False
        server.is_held_by_watcher = False
        server.shutting_down = False
        server.promote_at, server.stream = None, None
        if not server.orphan:
            server.waiting, server.flushed = [], {}
        self._end_streams_from(server)
        self.happened("died", server)
        host = self.hosts[server.name]
        if host.watcher is not None:
            host.watcher.notice_exit()
        if host.restarts and host.enabled and not host.kept_down:
            self.kernel.after(1.0, self._restarted, host)

    def _restarted(self, host: Host) -> None:
        started = host.enabled and not host.kept_down
        if host.restarts and started and not host.server.processes:
            self.start_service(host, by="its service manager")

    def _end_streams_from(self, server: Server) -> None:
        """Reset the replication connections of a dead server, where the link delivers the reset."""
        for other in self.servers():
            stream = other.stream
            if stream is None or stream.upstream != server.name:
                continue
            if self.passes(server.name, other.name) and self.hosts[server.name].up:
                other.stream = None
                self._again(other)

    def shut_down(self, server: Server, *, fast: bool = True) -> None:
        """Shut down cleanly, sending connected standbys all WAL up to the shutdown checkpoint."""
        if not server.postmaster:
            return
        if not fast:
            self.die(server)
            return
        if not server.recovery:
            self.set_views(server, frozenset())  # Temporary views end with their sessions.
            server.wal.append(CHECKPOINT)
            server.checkpoint = len(server.wal) - 1
            server.control = ControlState.SHUT_DOWN
            for other in self.servers():
                if self.streams(other, server):
                    self._deliver(other, server)
        else:
            server.control = ControlState.SHUT_DOWN_IN_RECOVERY
            server.checkpoint = server.replayed
        self.die(server)

    def power_off(self, host: Host) -> None:
        """Cut the host's power. Its peers are not notified."""
        if not host.up:
            return
        host.up = host.start_requested = host.is_starting = False
        if host.shutdown is not None:
            host.shutdown.process.alive = False
        host.shutdown = None
        if host.rejoin is not None:
            host.rejoin.process.alive = False
        if host.watcher is not None:
            host.watcher.process.alive = False
            host.watcher = type(host.watcher)(self, host, knows_sizes=host.watcher.knows_sizes)
        host.permit_until, host.start_waits_until, host.stopped_on_purpose_at = None, 0.0, None
        server = host.server
        if (
            server.stream is not None
            and server.name not in self.server(server.stream.upstream).slots
        ):
            self.strand_sender(server.stream, server.name, RECEIVER_TIMEOUT_S)
        server.postmaster = server.orphan = server.stopped = server.postmaster_stopped = False
        server.is_held_by_watcher = False
        server.shutting_down = False
        server.promote_at, server.stream, server.waiting = None, None, []

    def power_on(self, host: Host) -> None:
        if host.up or host.lost:
            return
        host.up, host.paused = True, False
        host.boot += 1
        host.booted_at = self.now
        host.locked = None
        self.log(host.name, "its host is up again")
        if host.gate_closes_at_boot:
            host.gate, host.gate_closes_at_boot = GateState.CLOSED, False
        if host.watcher is not None and host.has_units:
            self.kernel.after(0.9, host.watcher.start)
        if host.enabled and not host.kept_down:
            self.kernel.after(1.0, lambda: self.start_service(host, by="its host's boot"))

    # Leases.

    def release_lease(self, host: Host, why: str) -> None:
        if host.watcher is not None and host.watcher.is_running:
            host.watcher.release(why)
        host.lease = None

    def forget_lease(self, host: Host) -> None:
        """Remove the record and the lease of a server that is becoming a standby."""
        host.record, host.watcher_restarts = None, False
        self.release_lease(host, "the server becomes a standby")

    # Replication.

    def can_flush(self, host: Host) -> bool:
        is_stalled = host.server.stopped or host.server.receiver_stalled or host.is_disk_hung
        return host.runs and not is_stalled and not host.disk_full

    def streams(self, standby: Server, upstream: Server) -> bool:
        stream = standby.stream
        return (
            stream is not None
            and stream.upstream == upstream.name
            and stream.life == upstream.life
            and upstream.processes
            and not upstream.stopped
            and self.hosts[upstream.name].runs
            and self.passes(upstream.name, standby.name)
        )

    def _receive(self, server: Server, life: int) -> None:
        """Connect a standby to its upstream, retrying until that succeeds."""
        if server.life != life or not server.postmaster or not server.recovery:
            return
        name = server.conninfo
        if name is None or server.stream is not None:
            return
        upstream = self.hosts[name].server
        host = self.hosts[server.name]
        possible = (
            host.runs
            and not server.stopped
            and self.both_ways(name, server.name)
            and self.hosts[name].runs
            and upstream.serving(self.now)
            and not upstream.logins_hang
            and upstream.system == server.system
            and server.replayed >= len(server.wal)
            and upstream.descends(server.timeline, len(server.wal))
            and upstream.oldest <= len(server.wal)
        )
        if not possible:
            self.kernel.after(RECEIVER_RETRY_S, self._receive, server, life)
            return
        server.stream, server.has_received = Stream(name, upstream.life, self.now), True
        upstream.flushed[server.name] = len(server.wal)
        self.deliver_soon(server, upstream)

    def waits_in_vain(self, server: Server) -> bool:
        """Return whether the upstream forked before the standby's position (status "waiting")."""
        if server.conninfo is None or server.stream is not None:
            return False
        upstream = self.hosts[server.conninfo].server
        reached = self.both_ways(server.conninfo, server.name) and upstream.serving(self.now)
        other = upstream.system == server.system and upstream.timeline != server.timeline
        return reached and other and not upstream.descends(server.timeline, len(server.wal))

    def _again(self, server: Server) -> None:
        self.kernel.after(RECEIVER_RETRY_S, self._receive, server, server.life)

    def deliver_soon(self, standby: Server, upstream: Server) -> None:
        life = standby.life
        delay = self.delay(upstream.name, standby.name)

        def arrive() -> None:
            if standby.life == life and self.streams(standby, upstream):
                self._deliver(standby, upstream)

        self.kernel.after(delay, arrive)

    def _deliver(self, standby: Server, upstream: Server) -> None:
        host = self.hosts[standby.name]
        if not host.runs or standby.stopped or not standby.postmaster or not standby.recovery:
            return
        assert standby.stream is not None
        standby.stream.heard_at = self.now
        if not self.can_flush(host):
            return
        if not upstream.descends(standby.timeline, len(standby.wal)):
            return
        standby.wal.extend(upstream.wal[len(standby.wal) :])
        standby.replayed = len(standby.wal)
        standby.timeline, standby.history = upstream.timeline, upstream.history
        if not self.passes(standby.name, upstream.name):
            return
        flushed, life = len(standby.wal), upstream.life

        def acknowledge() -> None:
            if upstream.life == life and upstream.flushed.get(standby.name, 0) < flushed:
                upstream.flushed[standby.name] = flushed
                if self.keeper is not None:
                    upstream.slots[standby.name] = flushed
                self.release(upstream)

        self.kernel.after(self.delay(standby.name, upstream.name), acknowledge)

    def timed_out_streams(self) -> None:
        """End the connections that have been silent for `wal_receiver_timeout`."""
        for server in self.servers():
            stream = server.stream
            if stream is not None and self.now - stream.heard_at > RECEIVER_TIMEOUT_S:
                if self.streams(server, self.server(stream.upstream)):
                    stream.heard_at = self.now
                else:
                    server.stream = None
                    self._again(server)

    def retransmit(self) -> Steps:
        """Deliver the WAL and the resets that a link dropped, without waiting for a new commit."""
        while True:
            yield RECEIVER_RETRY_S
            for server in self.servers():
                stream = server.stream
                if stream is None or not self.both_ways(stream.upstream, server.name):
                    continue
                upstream = self.server(stream.upstream)
                is_gone = upstream.life != stream.life or not upstream.processes
                if is_gone and self.hosts[upstream.name].runs:
                    server.stream = None
                    self._again(server)
                elif upstream.flushed.get(server.name, 0) < len(upstream.wal):
                    self.deliver_soon(server, upstream)

    def detach(self, server: Server) -> None:
        server.conninfo, server.stream = None, None
        for other in self.servers():
            other.flushed.pop(server.name, None)

    def attach(self, server: Server, to: NodeName | None) -> None:
        if server.conninfo != to:
            server.conninfo, server.stream = to, None
        if to is not None and server.postmaster and server.stream is None:
            self.kernel.after(0.05, self._receive, server, server.life)

    # Commits.

    def commit(self, server: Server, client: str) -> int:
        """Write a commit to the WAL without acknowledging it yet, and return its number."""
        self.commits += 1
        server.wal.append(self.commits)
        server.committed_at = self.now
        server.replayed = len(server.wal)
        server.waiting.append(Waiting(self.commits, len(server.wal), client))
        for other in self.servers():
            if self.streams(other, server):
                self.deliver_soon(other, server)
        if self.keeper is not None:
            self.keeper.deliver_soon(server)
        return self.commits

    def release(self, server: Server) -> None:
        """Acknowledge the waiting commits that enough standbys have flushed."""
        host = self.hosts[server.name]
        if not server.processes or server.stopped or not host.runs or host.is_disk_hung:
            return
        left: list[Waiting] = []
        sync = None if self.skips_wait(server) else server.sync
        for one in server.waiting:
            local = one.client.endswith("local")
            if local or self.held(server, sync, one.position):
                self._acknowledge(server, one, synchronous=not local and sync is not None)
            else:
                left.append(one)
        server.waiting = left

    def skips_wait(self, server: Server) -> bool:
        return (server.name, server.life) in self.unaware_checkpointers

    def held(self, server: Server, sync: SyncNames | None, position: int) -> bool:
        if sync is None:
            return True
        senders = [flushed for n in sync.names for flushed in self.senders_for(server, n)]
        chosen = senders if sync.any_of else senders[: sync.count]
        return sum(flushed >= position for flushed in chosen) >= sync.count

    def strand_sender(self, stream: Stream, name: NodeName, for_s: float) -> None:
        """Leave a WAL sender running until its timeout, because its receiver's end went unseen."""
        upstream = self.server(stream.upstream)
        if upstream.life == stream.life and name in upstream.flushed:
            upstream.stranded_senders[name] = upstream.flushed[name], self.now + for_s

    def stranded_position(self, server: Server, name: NodeName) -> int | None:
        flushed, until = server.stranded_senders.get(name, (0, 0.0))
        return flushed if self.now < until else None

    def senders_for(self, server: Server, name: NodeName) -> list[int]:
        """Return the position of each WAL sender of a connected receiver. PostgreSQL counts all."""
        if not self.connected(server, name):
            return []
        stranded = self.stranded_position(server, name)
        return [server.flushed.get(name, 0), *(() if stranded is None else (stranded,))]

    def connected(self, server: Server, name: NodeName) -> bool:
        if name not in self.hosts:
            keeper = self.keeper
            return keeper is not None and keeper.name == name and keeper.is_connected(server)
        stream = self.server(name).stream
        return name in server.flushed and stream is not None and stream.upstream == server.name

    def _acknowledge(self, server: Server, one: Waiting, *, synchronous: bool) -> None:
        if one.client.startswith("check") or not self.passes(server.name, APPLICATIONS):
            return
        setting = "" if server.sync is None else server.sync.setting
        is_local = one.client.endswith("local")
        told = Acknowledged(
            one.number, server.name, self.now, synchronous, setting, server.sync_since, is_local
        )
        self.acknowledged.append(told)
        self.happened("acknowledged", (told, server))

    # The temporary view of a watcher that nothing restarts. It is replicated like any commit.

    def can_commit(self, host: Host) -> bool:
        server = host.server
        has_disk = not (host.disk_full or host.is_disk_hung)
        return host.runs and server.serving(self.now) and not server.recovery and has_disk

    def views(self, server: Server) -> frozenset[str]:
        """Return the watchers' views that a query on the server would find."""
        if self.view_changes:
            for record in reversed(server.wal[: server.received]):
                if record in self.view_changes:
                    return self.view_changes[record]
        return frozenset()

    def set_views(self, server: Server, views: frozenset[str]) -> None:
        if views != self.views(server):
            self.view_changes[self.commit(server, "check local")] = views
            self.release(server)

    def drop_view(self, host: Host, name: str) -> Steps:
        """Drop the view of a session that has ended, as soon as its backend can."""
        server, life = host.server, host.server.life
        while server.life == life and server.postmaster and name in self.views(server):
            if self.can_commit(host):
                self.set_views(server, self.views(server) - {name})
            yield 0.2

    # Promotions. A request cannot be revoked, and may take effect late.

    def ask_to_promote(self, server: Server, by: str, within: float) -> None:
        if not server.serving(self.now) or not server.recovery or server.promote_at is not None:
            return
        server.promote_at = self.now + within
        self.kernel.at(server.promote_at, self._promoted, server, server.life, by)

    def _promoted(self, server: Server, life: int, by: str) -> None:
        if server.life != life or not server.postmaster or not server.recovery:
            return
        if server.stopped or not self.hosts[server.name].runs:
            self.kernel.after(0.5, self._promoted, server, life, by)
            return
        server.replayed = len(server.wal)
        left = len(server.wal)
        parent, history = max((server.timeline, server.history), server.heading)
        server.history = (*history, (parent, left))
        server.timeline = max(parent, server.placeholders) + 1
        server.heading, server.placeholders = (0, ()), 0
        server.slots, server.oldest = {}, 0
        server.wal.append(NEW_TIMELINE)
        server.replayed = len(server.wal)
        server.checkpoint = len(server.wal)
        server.recovery, server.standby_signal = False, False
        server.promote_at, server.stream = None, None
        server.control = ControlState.IN_PRODUCTION
        server.promoted_by, server.promoted_at = by, self.now
        server.by_hand = by == "a hand"
        server.powered_off = False
        self.log(server.name, f"is a primary now, on timeline {server.timeline} (asked by {by})")
        self.happened("promoted", server)
