"""A model of PostgreSQL: WAL as a list of records, timelines, and the data directory.

Positions count records, and `lsn` converts them to bytes. What a server reports can differ from the
truth: a standby that was just started does not report WAL that it has not replayed yet.
"""

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from failoverd.core.facts.cluster import ControlState, GateState, Guard
from failoverd.core.facts.derived import Derived
from failoverd.core.facts.safeguards import Safeguard
from failoverd.core.facts.values import Lsn, NodeName

if TYPE_CHECKING:
    from tests.sim.model.backends import Backend
    from tests.sim.model.load import HostCall
    from tests.sim.model.rejoin_verbs import RejoinState
    from tests.sim.model.shutdown import Shutdown
    from tests.sim.model.watcher import Watcher

PORT = 5432
RECORD_BYTES = 100
FIRST_BYTE = 50_000_000
"""Where the WAL begins. This is the start of a segment."""
SYSTEM = "7000000000000000001"
FOREIGN_SYSTEM = "7000000000000000999"
CHECKPOINT = -1
"""The WAL record for a shutdown checkpoint. Commits are numbered from 1."""
NEW_TIMELINE = -2


def lsn(position: int) -> Lsn:
    return Lsn(FIRST_BYTE + position * RECORD_BYTES)


def position_of(at: Lsn) -> int:
    return (at.bytes - FIRST_BYTE) // RECORD_BYTES


@dataclass(frozen=True, slots=True)
class SyncNames:
    """`synchronous_standby_names`. Source: PostgreSQL, "Multiple Synchronous Standbys"."""

    any_of: bool
    count: int
    names: tuple[NodeName, ...]

    @property
    def setting(self) -> str:
        method = "ANY" if self.any_of else "FIRST"
        return f"{method} {self.count} ({', '.join(self.names)})"


@dataclass(slots=True)
class Stream:
    """A WAL receiver's connection. The upstream may be gone without the receiver knowing."""

    upstream: NodeName
    life: int
    """The run of the upstream server that this connection belongs to."""
    heard_at: float


@dataclass(slots=True)
class Waiting:
    """A commit that is in the WAL and not acknowledged yet."""

    number: int
    position: int
    client: str


@dataclass(frozen=True, slots=True)
class Record:
    """What the host of a confirmed primary needs to ask its peers."""

    timeline: int
    peers: tuple[NodeName, ...]


@dataclass(frozen=True, slots=True)
class Lease:
    """An armed lease, as it is stored on the primary's host."""

    name: str
    epoch: int
    grant_s: float
    mode: str
    """Whether the lease is supervised, gated or bare (see host_program/watcher/dead_man.sh)."""
    witnesses: tuple[NodeName, ...]


@dataclass(slots=True, eq=False)
class Server:
    """One data directory, and the processes that run on it."""

    name: NodeName
    system: str = SYSTEM
    # On disk.
    wal: list[int] = field(default_factory=list)
    timeline: int = 1
    history: tuple[tuple[int, int], ...] = ()
    """Each earlier timeline, with the position at which it ended."""
    heading: tuple[int, tuple[tuple[int, int], ...]] = (0, ())
    """A later timeline whose history file the standby was given, with that history."""
    placeholders: int = 0
    """The number of its newest history file, if that is a placeholder. It prevents a start."""
    standby_signal: bool = False
    marker: tuple[int, str, float] | None = None
    """The contents of `failoverd.guard`: the epoch, the owner and the time of creation."""
    control: ControlState = ControlState.SHUT_DOWN
    checkpoint: int = 0
    conninfo: NodeName | None = None
    slot: str = ""
    marker_slots: frozenset[str] = frozenset()
    """The IDs of the leases that this server is a witness of."""
    slots: dict[NodeName, int] = field(default_factory=dict[NodeName, int])
    """The position of each standby's replication slot. Only runs with a keeper have slots."""
    backup_slots: frozenset[str] = frozenset()
    """A backup server's slot, and the one that retains WAL for it."""
    oldest: int = 0
    """The first position that is still in `pg_wal`."""
    sync: SyncNames | None = None
    sync_since: float = -1e9
    unloaded_sync: str | None = None
    """A `synchronous_standby_names` that ALTER SYSTEM has written, until the next reload."""
    has_unlogged_rows: bool = False
    lacks_table_data: bool = False
    """Whether a table's file is too short. Only a full copy from an intact server repairs that."""
    collation: int = 1
    """The version of its host's collation library."""
    stays_read_only: bool = False
    """Whether it has `default_transaction_read_only` on, which is modeled only on a standby."""
    directory: int = 1
    connections: int = 100
    """`max_connections`. A standby with a lower value than its primary stops replaying."""
    # In memory.
    life: int = 0
    """The number of the current run of the server. Each start increments it."""
    postmaster: bool = False
    orphan: bool = False
    """Whether a backend outlived its postmaster and can still commit."""
    stopped: bool = False
    """Whether all processes are suspended, by SIGSTOP or by unresponsive storage."""
    stopped_as: str = "T"
    is_held_by_watcher: bool = False
    """Whether its watcher has suspended it, and continues it only with a lease or a release."""
    """Their state in /proc while suspended: T for a signal, D for a disk wait."""
    postmaster_stopped: bool = False
    started_at: float = 0.0
    ready_at: float = 0.0
    shutting_down: bool = False
    smart_stop_life: int | None = None
    """The run of the server that got a smart shutdown request."""
    drained_life: int | None = None
    """The run of the server whose applications have left since that request."""
    recovery: bool = True
    replayed: int = 0
    """How much of its own WAL a restarted standby has replayed so far."""
    replay_paused: bool = False
    receiver_stalled: bool = False
    has_received: bool = False
    """Whether the standby has connected to its upstream server since it started."""
    frozen_by: str = ""
    conninfo_before_freeze: str | None = None
    promote_at: float | None = None
    stream: Stream | None = None
    flushed: dict[NodeName, int] = field(default_factory=dict[NodeName, int])
    """The flush position that each connected standby has reported."""
    stranded_senders: dict[NodeName, tuple[int, float]] = field(
        default_factory=dict[NodeName, tuple[int, float]]
    )
    """The position and the timeout of each WAL sender whose receiver has left without notice."""
    waiting: list[Waiting] = field(default_factory=list[Waiting])
    slots_full: bool = False
    locked_life: int | None = None
    """The run of the server in which pg_authid is locked. Logins wait, and sessions commit."""
    committed_at: float = 0.0
    role_broken: bool = False
    privileges_revoked: bool = False
    """Whether the daemon's role may only read, so that changes must go through the host."""
    # History, for the invariants.
    by_hand: bool = False
    """Whether a person promoted it or started it read-write without failoverd."""
    promoted_by: str = ""
    promoted_at: float = 0.0
    powered_off: bool = False
    is_from_snapshot: bool = False
    """Whether its disk was replaced by an older copy, which excuses no loss of commits."""

    @property
    def guard(self) -> Guard:
        if not self.standby_signal:
            return Guard.NONE
        return Guard.FOREIGN if self.marker is None else Guard.OURS

    @property
    def processes(self) -> bool:
        return self.postmaster or self.orphan

    def is_unfit_to_replace(self, primary: Server) -> bool:
        return self.lacks_table_data or self.collation != primary.collation

    def serving(self, now: float) -> bool:
        """Return whether the server answers queries in existing sessions."""
        frozen = self.stopped or self.shutting_down
        return self.postmaster and not frozen and now >= self.ready_at

    def lets_in(self, now: float) -> bool:
        """Return whether the server accepts new sessions, which the host program needs."""
        return self.serving(now) and not (self.logins_hang or self.awaits_sessions)

    @property
    def is_catalog_locked(self) -> bool:
        return self.locked_life == self.life

    @property
    def logins_hang(self) -> bool:
        return self.stopped or self.postmaster_stopped or self.locked_life == self.life

    @property
    def awaits_sessions(self) -> bool:
        """Whether a smart shutdown refuses new sessions, while old ones and replication work."""
        return self.smart_stop_life == self.life

    @property
    def has_applications(self) -> bool:
        return self.drained_life != self.life

    def may_commit(self) -> bool:
        """Return whether the server can commit now, or could as soon as it resumes."""
        is_held = self.is_held_by_watcher and self.stopped
        return self.processes and not self.recovery and not is_held

    @property
    def received(self) -> int:
        return min(self.replayed, len(self.wal))

    def descends(self, timeline: int, position: int) -> bool:
        """Return whether a standby at that timeline and position can follow this server."""
        if timeline == self.timeline:
            return position <= len(self.wal)
        return any(t == timeline and position <= left for t, left in self.history)


@dataclass(slots=True, eq=False)
class Host:
    """A machine, with its disk and the state that the host program keeps on it."""

    name: NodeName
    server: Server
    up: bool = True
    paused: bool = False
    """Whether the whole machine is suspended, like a virtual machine being migrated."""
    boot: int = 1
    booted_at: float = -1000.0
    epoch: int = 0
    owner: str = ""
    disk_full: bool = False
    notifications: int = 0
    """How many transactions have committed here without the disk, as NOTIFY does while it hangs."""
    is_disk_hung: bool = False
    """Whether every write to its disks waits. Reads are served from the cache."""
    restarts: bool = False
    """Whether a service manager restarts the server when it dies."""
    enabled: bool = True
    """Whether the server starts at boot."""
    locked: object | None = None
    """The request that holds the data directory's lock."""
    ssh_broken: bool = False
    last_error: str = ""
    answers_lost: int = 0
    slow_acts: float = 0.0
    cpu_share: float = 1.0
    """The part of a core that is left for failoverd's work. With a whole one, work is instant."""
    busy_processes: int = 0
    backends: list[Backend] = field(default_factory=list)
    """The sessions and logins of failoverd on its server. Some may have ended."""
    calls: list[HostCall] = field(default_factory=list)
    agent: str = ""
    """The kind of fence agent: honest, slow, late, lying or broken. Empty if there is none.

    The kind `command` is an operator's fence command, which resets the host. A `failing command`
    does nothing.
    """
    recovery_s: float = 0.5
    rebuilt_at: float = -100.0
    kept_down: bool = False
    """Whether failoverd has told the service manager not to start the server."""
    watcher: Watcher | None = None
    """The watcher of this boot, running or not."""
    has_units: bool = False
    """Whether systemd starts the watcher at boot, and restarts it."""
    record: Record | None = None
    lease: Lease | None = None
    late_answers_s: float = 0.0
    """How long the peers' answers to the watcher are delayed."""
    start_stalls_s: float = 0.0
    """The time between a start's passing the gate and its postmaster's start."""
    is_starting: bool = False
    gate: GateState = GateState.NONE
    gate_closes_at_boot: bool = False
    gate_attached: bool = False
    """Whether the server's unit runs the start gate."""
    missing_safeguards: frozenset[Safeguard] = frozenset()
    """What has been removed since `failoverd setup` installed it."""
    outdated: frozenset[Derived] = frozenset()
    gate_excused: bool = False
    """Whether the node was fenced without failoverd being able to close its gate first."""
    permit_until: float | None = None
    last_restart_id: int = 0
    """The rolling restart that last stopped the server."""
    start_requested: bool = False
    start_waits_until: float = 0.0
    """The time at which a start that is waiting at the start gate times out."""
    wal_unreadable: bool = False
    """Whether the host program fails to find the end of the WAL."""
    drops_writes: bool = False
    """Whether WAL that the host program writes is reported as written, but is not on the disk."""
    other_manager: str = ""
    clone: Host | None = None
    """A copy of the machine, which the calls of effects reach instead of it."""
    rejoin: RejoinState | None = None
    starts_fail: bool = False
    lacks_data: bool = False
    """Whether the data directory is missing, because the node is new or a volume is not mounted."""
    watcher_restarts: bool = False
    """Whether the record lets the watcher restart the primary after a crash."""
    stopped_on_purpose_at: float | None = None
    powers_off_at: float = 0.0
    """When a power-off that its fence agent has reported as failed takes effect."""
    lost: bool = False
    """Whether the host stays off for the rest of the run."""
    shutdown: Shutdown | None = None
    """The shutdown in progress, during which systemd refuses every start."""
    logouts: int = 0
    """How often a shutdown has ended all SSH sessions."""

    @property
    def refuses_ssh(self) -> bool:
        return self.ssh_broken or (self.shutdown is not None and self.shutdown.is_ssh_stopped)

    @property
    def is_protected(self) -> bool:
        """Whether the start gate must keep this node from starting once it has been replaced."""
        return (self.gate_attached or bool(self.missing_safeguards)) and not self.gate_excused

    @property
    def runs(self) -> bool:
        return self.up and not self.paused

    def uptime(self, now: float) -> float:
        return now - self.booted_at
