"""The keeper: keeper/receiver.py, keeper/relay.py and transport/keeper.py in virtual time.

It obeys the core's real order. Like the real one, it acknowledges its starting position, which
releases commits that it never received.
"""

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from failoverd.core.facts.keeper import (
    KEEPER,
    KEEPER_PREFIX,
    KeeperOrder,
    KeeperReport,
    KeeperState,
    KeptWal,
    advance_keep_from,
)
from failoverd.core.facts.values import Lsn, NodeName, SystemIdentifier, Timeline
from failoverd.keeper.connection import SENDER_TIMEOUT_S, SILENCE_S
from failoverd.keeper.receiver import LONGEST_RETRY_S
from failoverd.transport.keeper import SILENT_S
from tests.sim.model.kernel import Owner, Process, Steps
from tests.sim.model.postgres import RECORD_BYTES, Server, Stream, lsn, position_of

if TYPE_CHECKING:
    from tests.sim.model.world import World

SEGMENT = 4
"""The records in a WAL segment. The keeper starts and releases WAL in whole segments."""
START_S = 0.2


@dataclass(slots=True)
class Directory:
    """The keeper's directory, which survives its process."""

    name: str
    system: str
    timeline: int
    start: int
    wal: list[int]
    """The cluster's WAL up to the keeper's end. It has only the records from `start` on."""
    history: tuple[tuple[int, int], ...] = ()

    def holds(self, position: int, record: int) -> bool:
        return self.start <= position < len(self.wal) and self.wal[position] == record

    @property
    def kept(self) -> KeptWal:
        end = len(self.wal)
        return KeptWal(
            self.name, SystemIdentifier(self.system), Timeline(self.timeline),
            lsn(self.start), lsn(end), lsn(max(self.start, end - 1)),
            tuple((Timeline(parent), lsn(fork)) for parent, fork in self.history),
        )  # fmt: skip


class Keeper:
    def __init__(self, world: World, place: str, max_records: int) -> None:
        self.world, self.place, self.max_records = world, place, max_records
        self.directory: Directory | None = None
        self.report: KeeperReport | None = None
        self.order: KeeperOrder | None = None
        self.stream: Stream | None = None
        self.is_disk_full = False
        self.hung_since: float | None = None
        """Since when its disk has not responded. Replacing the process does not help then."""
        self.starts_at = 0.0
        self._process: Process | None = None
        self._owner = Owner()
        self._names = 0
        self.has_daemon = self.needs_single_sender = False
        self.standbys: list[list[NodeName]] = []

    # The daemon's side.

    def begin(self) -> None:
        """Connect a new daemon, and start the process unless it has outlived the last one."""
        self.has_daemon = True
        if self._process is None:
            self.report, self.starts_at, self._owner = None, self.world.now + START_S, Owner()
            self._process = self.world.kernel.spawn(self._run(), self._owner)

    def end(self) -> None:
        """Lose the process and the standing order, as a reboot does."""
        self._owner.alive = False
        self.stream = None
        self.report = self.order = self._process = None

    def obey(self, order: KeeperOrder | None) -> None:
        old, self.order = self.order, order
        if self.may_drop_oldest and self.report is not None:
            self.report = replace(self.report, may_drop_oldest=True)
        if (old and (old.node, old.timeline)) == (order and (order.node, order.timeline)):
            return
        if self.is_responsive:
            self.stream = None
        if self._process is not None:
            self.world.kernel.poke(self._process)

    def detach(self, timeout_s: float) -> Steps:
        """Return the report of the detached keeper, or None if it stays silent."""
        deadline = self.world.now + timeout_s
        self.obey(None)
        yield 0.01
        while not self.is_responsive:
            if self.world.now >= deadline:
                return None
            yield 0.1
        self.stream = None
        self._enter(KeeperState.DETACHED)
        self.world.happened("keeper detached", self.report.wal)
        return self.report

    def fail(self, for_s: float) -> None:
        """End the connection. The last report stays until the directory has been opened again."""
        self.stream = None
        self.starts_at = self.world.now + for_s
        self._report_failing()

    # What the cluster sees.

    @property
    def name(self) -> NodeName:
        return NodeName("" if self.directory is None else self.directory.name)

    @property
    def is_responsive(self) -> bool:
        is_started = self._process is not None and self.world.now >= self.starts_at
        return is_started and self.hung_since is None

    @property
    def may_drop_oldest(self) -> bool:
        return self.order is not None and self.order.keep_from is None

    @property
    def has_room(self) -> bool:
        directory = self.directory
        if directory is None or len(directory.wal) % SEGMENT:
            return True
        return not self.is_disk_full and len(directory.wal) - directory.start < self.max_records

    def is_connected(self, server: Server) -> bool:
        stream = self.stream
        return stream is not None and (stream.upstream, stream.life) == (server.name, server.life)

    def serves_alone(self, server: Server) -> bool:
        """Return whether it can acknowledge the server's commits, and no daemon runs."""
        is_named = server.sync is not None and self.name in server.sync.names
        answers = self._reaches(server) and server.lets_in(self.world.now)
        return not self.has_daemon and is_named and answers and self.is_connected(server)

    def deliver_soon(self, server: Server) -> None:
        if self.is_connected(server):
            self.world.kernel.after(
                self.world.delay(server.name, self.place), self._receive, server, self.stream
            )

    # The process.

    def _run(self) -> Steps:
        yield START_S
        while True:
            self._extend_lease()
            if self.is_responsive:
                self._ask_standbys()
                self._work()
            elif self.hung_since is not None and self.world.now - self.hung_since > SILENT_S:
                self._report_failing()
            yield LONGEST_RETRY_S

    def _extend_lease(self) -> None:
        order, world = self.order, self.world
        if order is None or not order.lease:
            return
        server, watcher = world.server(order.node), world.hosts[order.node].watcher
        if watcher is not None and self.serves_alone(server):
            delay_s = world.delay(self.place, server.name)
            world.kernel.after(delay_s, watcher.retain, order.lease, world.now)

    def _ask_standbys(self) -> None:
        order = self.order
        if self.has_daemon or order is None:
            return
        followed = max(order.timeline, 0 if self.directory is None else self.directory.timeline)
        for name in sorted({name for group in self.standbys for name in group} - {order.node}):
            server = self.world.server(name)
            answers = self._reaches(server) and server.lets_in(self.world.now)
            if answers and server.system == order.system_identifier and server.timeline > followed:
                self.order = None
        if self.order is None or order.keep_from is None:
            return

        def position(name: NodeName) -> int:
            server = self.world.server(name)
            is_named = (server.system, server.timeline) == (order.system_identifier, order.timeline)
            answers = self._reaches(server) and server.lets_in(self.world.now)
            return lsn(len(server.wal)).bytes if answers and server.recovery and is_named else 0

        groups = [map(position, group) for group in self.standbys if group]
        self.order = replace(order, keep_from=Lsn(advance_keep_from(order.keep_from.bytes, groups)))

    def _work(self) -> None:
        order, stream = self.order, self.stream
        if order is None:
            self.stream = None
            self._enter(KeeperState.DETACHED)
            return
        server = self.world.server(order.node)
        is_current = self.directory is not None and self.directory.timeline >= order.timeline
        if order.keep_from is not None and self.directory is not None and is_current:
            self._release(min(position_of(order.keep_from), len(self.directory.wal)))
        if stream is not None:
            was_reset = not server.processes and self._reaches(server)
            is_silent = self.world.now - stream.heard_at > SILENCE_S
            if is_silent and not self._reaches(server):
                self.world.strand_sender(stream, self.name, SENDER_TIMEOUT_S - SILENCE_S)
            if was_reset or is_silent or not self.is_connected(server):
                self.stream = None
        if self.stream is None:
            self._enter(self._connect(server, order))
        else:
            self._enter(KeeperState.STREAMING)
        self.deliver_soon(server)

    def _connect(self, server: Server, order: KeeperOrder) -> KeeperState:
        needed_from = len(server.wal)
        if order.keep_from is not None:
            needed_from = min(needed_from, position_of(order.keep_from))
        directory = self.directory
        may_skip = order.keep_from is not None and directory is not None
        may_skip = may_skip and _segment_of(needed_from) > len(directory.wal)
        is_current = directory is not None and directory.timeline >= order.timeline
        if is_current and not may_skip and not self._make_room():
            return KeeperState.FULL
        is_primary = server.lets_in(self.world.now) and not server.recovery
        is_named = server.system == order.system_identifier and server.timeline >= order.timeline
        if not (self._reaches(server) and is_primary and is_named):
            return KeeperState.CONNECTING
        directory = self._follow(server, _segment_of(needed_from), may_skip=may_skip)
        if len(directory.wal) < server.oldest:
            if order.keep_from is not None:
                return KeeperState.GAP
            self._follow(server, _segment_of(needed_from), may_skip=True)
            return KeeperState.CONNECTING
        if self.needs_single_sender and self.world.stranded_position(server, self.name) is not None:
            return KeeperState.CONNECTING
        self.stream = Stream(server.name, server.life, self.world.now)
        server.flushed[self.name] = len(directory.wal)
        self.world.release(server)
        return KeeperState.STREAMING

    def _follow(self, server: Server, needed_from: int, *, may_skip: bool) -> Directory:
        """Bring the directory in line with the server's history."""
        directory = self.directory
        if directory is not None:
            start, end = directory.start, len(directory.wal)
            fork = dict(server.history).get(directory.timeline, -1)
            shared = end if directory.timeline == server.timeline else min(end, fork)
            if shared < start or server.wal[start:shared] != directory.wal[start:shared]:
                self.world.log(KEEPER, "sets its WAL aside")
                directory = None
            else:
                directory.name = directory.name if shared == end else ""
                directory.wal, directory.timeline = directory.wal[:shared], server.timeline
        if directory is None:
            directory = self.directory = Directory("", server.system, server.timeline, 0, [])
            may_skip = True
        directory.history = tuple(server.history)
        if may_skip and needed_from >= len(directory.wal):
            directory.wal = server.wal[:needed_from]
            self._release(needed_from)
        if not directory.name:
            self._names += 1
            directory.name = f"{KEEPER_PREFIX}{self._names:08x}"
            self.world.log(KEEPER, f"is named {directory.name}, and starts at {directory.start}")
        return directory

    def _receive(self, server: Server, stream: Stream) -> None:
        world, directory = self.world, self.directory
        is_sending = server.processes and not server.stopped and world.hosts[server.name].runs
        if stream is not self.stream or not self.is_connected(server) or not self.is_responsive:
            return
        if directory is None or not is_sending or not world.passes(server.name, self.place):
            return
        stream.heard_at = world.now
        while len(directory.wal) < len(server.wal):
            if not self._make_room():
                self.stream = None
                self._enter(KeeperState.FULL)
                return
            directory.wal.append(server.wal[len(directory.wal)])
        flushed = len(directory.wal)

        def acknowledge() -> None:
            if stream is self.stream and self.is_connected(server):
                server.flushed[self.name] = max(flushed, server.flushed.get(self.name, 0))
                world.release(server)

        if server.flushed.get(self.name, 0) < flushed and world.passes(self.place, server.name):
            world.kernel.after(world.delay(self.place, server.name), acknowledge)

    def _make_room(self) -> bool:
        """Return whether the next record fits. WAL that no standby could use is dropped for it."""
        directory = self.directory
        if self.has_room or directory is None:
            return True
        if self.may_drop_oldest and directory.start + SEGMENT <= len(directory.wal):
            self._release(directory.start + SEGMENT)
            return True
        return False

    def _release(self, position: int) -> None:
        assert self.directory is not None
        if _segment_of(position) > self.directory.start:
            self.directory.start = _segment_of(position)
            self.world.happened("keeper released", self)

    def _reaches(self, server: Server) -> bool:
        return self.world.hosts[server.name].runs and self.world.both_ways(self.place, server.name)

    def _enter(self, state: KeeperState) -> None:
        wal = None if self.directory is None else self.directory.kept
        if self.report is None or self.report.state is not state:
            self.world.log(KEEPER, f"is {state}")
        used_bytes = 0 if wal is None else wal.end - wal.start
        room_bytes = max(0, self.max_records * RECORD_BYTES - used_bytes)
        if self.may_drop_oldest:
            room_bytes += used_bytes
        detail = "timed out" if state is KeeperState.CONNECTING else ""
        self.report = KeeperReport(
            state, wal, detail, used_bytes, room_bytes, may_drop_oldest=self.may_drop_oldest
        )

    def _report_failing(self) -> None:
        if self._process is not None:
            report = self.report or KeeperReport(KeeperState.FAILING)
            self.report = replace(report, state=KeeperState.FAILING)


def _segment_of(position: int) -> int:
    return position - position % SEGMENT
