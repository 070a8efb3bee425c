"""What the probes have found out about a cluster, each fact with the time of its observation.

This module makes no decisions. A failed probe is a fact too: its `Outcome` records how it failed,
because a refused port, a lost connection and a timeout are different evidence.
"""

import enum
from collections.abc import Mapping
from dataclasses import dataclass, field

from failoverd.core.facts.commits import Activity
from failoverd.core.facts.derived import Derived
from failoverd.core.facts.reserved_names import COPY_CLIENTS
from failoverd.core.facts.safeguards import Safeguard
from failoverd.core.facts.storage import stored
from failoverd.core.facts.subscriptions import Subscription
from failoverd.core.facts.values import (
    Epoch,
    Instant,
    Lsn,
    NodeName,
    SystemIdentifier,
    Timeline,
    TimelineHistory,
)

STREAMING = "streaming"


@dataclass(frozen=True, slots=True)
class Receiver:
    """A standby's `pg_stat_wal_receiver`. `message_age_s` is measured on the standby's clock."""

    status: str
    sender_host: str
    sender_port: int
    message_age_s: float | None

    @property
    def streams(self) -> bool:
        return self.status == STREAMING


@dataclass(frozen=True, slots=True)
class Sender:
    """A row of the primary's `pg_stat_replication`."""

    application_name: str
    client_address: str
    state: str
    sync_state: str
    flush_lsn: Lsn | None
    is_logical: bool = stored(False, added=True)
    only_stores: bool = stored(False, added=True)
    """Whether the client reports WAL as written but never as replayed, as pg_receivewal does."""

    @property
    def streams(self) -> bool:
        return self.state == STREAMING

    @property
    def is_copy_client(self) -> bool:
        """Return whether the client is a backup tool, whatever its name, and so not a standby."""
        return self.only_stores or self.application_name in COPY_CLIENTS


@dataclass(frozen=True)
class Slot:
    """A row of `pg_replication_slots`; `retained_bytes` is the WAL that it holds back."""

    name: str
    active: bool
    wal_status: str
    retained_bytes: int | None
    logical: bool = False
    failover: bool = False
    """Whether this is a logical slot that PostgreSQL 17 and later synchronize to standbys."""
    synced: bool = False
    """On a standby, whether this is a failover slot copied from the primary."""
    temporary: bool = False
    plugin: str = stored("", added=True)


@dataclass(frozen=True, slots=True)
class SlotSettings:
    """The settings of a server that decide whether logical slots survive its promotion."""

    is_logical: bool = True
    """Whether `wal_level` is logical or, from version 19, `effective_wal_level`."""
    synchronizes: bool = False
    """Whether `sync_replication_slots` and `hot_standby_feedback` are both on."""
    has_dbname: bool = True
    """Whether `primary_conninfo` names a database. It is also true if that cannot be read."""
    awaited: tuple[str, ...] = ()
    """The physical slots in `synchronized_standby_slots`, sorted."""
    max_wal_bytes: int = 0
    """`max_wal_size`, which is about the most WAL that a restart replays."""
    wal_keep_bytes: int = stored(0, added=True)
    """`wal_keep_size`, which is the WAL that a new primary can archive for its predecessor."""


class Outcome(enum.StrEnum):
    """The result of a probe. transport/error_outcomes.py derives it from exceptions."""

    OK = "ok"
    NOT_TRIED = "not_tried"
    # The server answered, so it is alive.
    TOO_MANY_CONNECTIONS = "too_many_connections"
    STARTING_UP = "starting_up"
    SHUTTING_DOWN = "shutting_down"
    MISCONFIGURED = "misconfigured"
    REJECTED = "rejected"
    # The server answered with a fatal condition (SQLSTATE 53100, 58xxx, XX, or 42501 at connect).
    FAILING = "failing"
    # There was no answer.
    REFUSED = "refused"
    LOST = "lost"
    TIMED_OUT = "timed_out"
    HOST_UNREACHABLE = "host_unreachable"
    UNKNOWN = "unknown"
    # The problem is on our side, and is never evidence against a node.
    OUR_FAULT = "our_fault"

    @property
    def words(self) -> str:
        """Return the outcome as it is written in messages."""
        return _OUTCOME_WORDS.get(self, self.replace("_", " "))


_OUTCOME_WORDS = {
    Outcome.REFUSED: "connection refused",
    Outcome.LOST: "connection lost",
    Outcome.OUR_FAULT: "an error on failoverd's side",
}

HOST_KEY = "host_key"
"""Failure code: the SSH host key does not match the known one."""

NO_HOST_KEY = "no_host_key"
"""Failure code: no SSH host key is known for the address, which may be new."""

BECOME = "become"
"""Failure code: the command that switches user, such as sudo, was refused."""

NO_HOST_PROGRAM = "no_host_program"
"""Failure code: the SSH login worked, but the host's shell did not find the command to run."""

OUTDATED_HOST_PROGRAM = "outdated_host_program"
"""Failure code: the installed host program is from a release that this one does not support."""

HOST_PROGRAM = "host_program"
"""Failure code: failoverd's program on the host refused an SSH call.

This happens only if that program is installed as the forced command of the daemon's SSH key.
"""

NO_DATA_DIR = "no_data_dir"
"""Failure code: the host answers, but the data directory is missing or empty."""

UNANSWERED = "unanswered"
"""Failure code of a timeout: the host accepted the connection, but the server was silent."""

LOCK_NOT_AVAILABLE = "55P03"
"""Failure code: a statement, or the last part of a login, has met our `lock_timeout`."""

CANNOT_FORK = "53F00"
"""Failure code: the postmaster could not start a process for the connection.

PostgreSQL sends no SQLSTATE for this, so we use a free one of the class "insufficient resources".
"""

SPOKE = frozenset(
    {
        Outcome.OK,
        Outcome.TOO_MANY_CONNECTIONS,
        Outcome.STARTING_UP,
        Outcome.SHUTTING_DOWN,
        Outcome.MISCONFIGURED,
        Outcome.REJECTED,
    }
)
"""Outcomes that prove the server is alive, because it sent a well-formed PostgreSQL answer."""

SILENT = frozenset(
    {Outcome.REFUSED, Outcome.LOST, Outcome.TIMED_OUT, Outcome.HOST_UNREACHABLE, Outcome.UNKNOWN}
)


@dataclass(frozen=True, slots=True)
class Look:
    """The result of one probe: its outcome, its start and end times, and any message received."""

    outcome: Outcome = Outcome.NOT_TRIED
    began_at: Instant = Instant(0.0)
    ended_at: Instant = Instant(0.0)
    detail: str = ""
    code: str = stored("", added=True)
    """A machine-readable failure code, such as an SQLSTATE or HOST_KEY. It may be empty."""

    @property
    def ok(self) -> bool:
        return self.outcome is Outcome.OK


NOT_TRIED = Look()


@dataclass(frozen=True, slots=True)
class SyncBypass:
    """A default of `synchronous_commit` other than `on`. Most values skip the wait for a flush."""

    role: str
    """The role that has the setting, or "" for all roles."""
    database: str
    """The database that has the setting, or "" for all databases."""
    value: str

    def __str__(self) -> str:
        role, database = f"the role {self.role}", f"the database {self.database}"
        both = f"{role} in {database}" if self.role else database
        scope = both if self.database else role if self.role else "the whole server"
        return f"{scope} (synchronous_commit = {self.value})"

    @property
    def skips_flush(self) -> bool:
        """Return whether a commit does not even wait for the primary's own disk."""
        return self.value not in ("local", "remote_write")


@dataclass(frozen=True, slots=True)
class LockSession:
    """A session that holds or awaits a lock. The `pid` of a prepared transaction is 0."""

    pid: int
    statement: str
    """The beginning of its latest statement, up to the first literal, which may be a secret."""
    is_idle: bool


@dataclass(frozen=True, slots=True)
class LockWait:
    """The session for whose lock logins wait, and the one that it waits for in turn, if any."""

    session: LockSession
    blocker: LockSession | None


@dataclass(frozen=True)
class ServerFacts:
    """What a server reports about itself through SQL, read in a single statement."""

    seen_at: Instant
    system_identifier: SystemIdentifier
    in_recovery: bool
    timeline: Timeline
    """The timeline being written (primary) or received (standby), or 0 if a standby cannot tell."""
    version: int
    """`server_version_num`, for example 150020."""
    postmaster_started: str
    """The postmaster's start time in whole Unix seconds, by the server's clock.

    The value from postmaster.pid is used if the host was probed, because
    `pg_postmaster_start_time()` is taken later, after libraries and shared memory are set up.
    """
    backend_pid: int
    data_directory: str
    written_lsn: Lsn | None
    """`pg_current_wal_lsn()` on a primary."""
    received_lsn: Lsn | None
    """On a standby, the received LSN or the replayed LSN, whichever is greater.

    A promotion preserves at least the WAL up to this position.
    """
    replayed_lsn: Lsn | None
    replay_paused: bool = False
    """Whether replay is paused, by a user or because a setting is lower than on the primary."""
    limits: tuple[tuple[str, int], ...] = ()
    """Settings that must not be lower on a standby than on its primary."""
    position_unknown: bool = False
    """Whether the standby may have more WAL on its disk than it reports.

    That is the case if its WAL receiver has not run since the server started.
    """
    read_only: bool = False
    """`default_transaction_read_only` on a server that is not in recovery."""
    receiver: Receiver | None = None
    receiver_readable: bool = True
    """Whether our role may read `pg_stat_wal_receiver`, which needs pg_monitor.

    If it may not, a standby that shows no WAL receiver may still be streaming.
    """
    senders: tuple[Sender, ...] = ()
    slots: tuple[Slot, ...] = ()
    synchronous_standby_names: str = ""
    sync_waiters: int = 0
    """The number of sessions whose commits are waiting for a synchronous standby."""
    primary_slot_name: str = ""
    apply_delay_ms: int = 0
    recovery_target: bool = False
    """Whether a recovery target is set, probably left over from a restore.

    Replay stops at the target, and a promotion can then bring the server down.
    """
    replay_lag_s: float | None = None
    upstream_host: str = ""
    """The host exactly as written in primary_conninfo, or empty if there is none."""
    upstream_port: int = 5432
    collations: str = stored("", added=True)
    """The versions of the collation libraries. Empty if they are unknown or none are used."""
    other_daemon: str = stored("", added=True)
    """The address of another daemon that was acting when the monitoring session was opened."""
    settings_loaded: str = stored("", added=True)
    """A stamp that changes with each reload of the configuration, and `effective_wal_level`."""
    pending_restart: tuple[str, ...] = stored((), added=True)
    """Settings that were changed, and take effect only after a restart."""
    markers: frozenset[str] = stored(frozenset[str](), added=True)
    """The IDs of the leases whose marker slots this server has. `slots` omits them."""
    read_only_databases: tuple[str, ...] = stored((), added=True)
    """The databases of a primary that set `default_transaction_read_only` for all roles."""
    is_near_wraparound: bool = stored(False, added=True)
    """Whether fewer than 150 million transaction IDs are left."""
    sync_bypasses: tuple[SyncBypass, ...] = stored((), added=True)
    """The settings of `synchronous_commit` that skip the wait for the synchronous standbys."""
    waiting_xid: int | None = stored(None, added=True)
    """The ID of the oldest transaction whose commit is waiting for a synchronous standby.

    COMMIT PREPARED has no ID, and is identified by its start in microseconds since 1970.
    """
    waiting_s: float = stored(0.0, added=True)
    """For how long the oldest of the statements that wait for a standby has been running.

    A procedure counts from the start of its current transaction.
    """
    slot_settings: SlotSettings | None = stored(None, added=True)
    is_replaying: bool = stored(False, added=True)
    """Whether a standby needs no WAL receiver yet, because it has WAL on disk or in an archive."""
    flushed_lsn: Lsn | None = stored(None, added=True)
    """On a primary, how much of the WAL up to `written_lsn` is on its disk."""
    session_since: Instant = stored(Instant(0.0), added=True)
    """When the monitoring session was opened. It does not survive a restore of either host."""
    may_skip_wait: bool = stored(False, added=True)
    """Whether a primary has `synchronous_standby_names`, but no commit was seen to wait yet."""
    history: TimelineHistory | None = stored(None, added=True)
    """A primary's timeline history, once it has been read on its host."""
    archives: bool = stored(False, added=True)
    """Whether `archive_mode` is enabled."""
    application_sessions: int = stored(0, added=True)
    """The number of client sessions that are not failoverd's."""
    has_watcher: bool = stored(False, added=True)
    """Whether the host's watcher has a session."""
    is_host_shutting_down: bool = stored(False, added=True)
    """Whether the host is announcing its shutdown in a session (rule 34)."""
    lock_wait: LockWait | None = stored(None, added=True)
    """What logins wait for. It is looked for only after one has timed out."""
    activity: Activity | None = stored(None, added=True)
    allows_alter_system: bool = stored(True, added=True)
    remote_apply_defaults: tuple[SyncBypass, ...] = stored((), added=True)
    """Where `synchronous_commit` is `remote_apply`. The keeper cannot acknowledge such commits."""
    stays_read_only: bool = stored(False, added=True)
    """`default_transaction_read_only` on a standby, which its promotion does not turn off."""
    subscriptions: tuple[Subscription, ...] = stored((), added=True)
    fetches_partial_wal: bool = stored(False, added=True)
    """Whether `restore_command` passes the option --partial to Barman."""

    @property
    def is_unused(self) -> bool:
        """Return whether a smart shutdown would wait only for the sessions of daemons."""
        return not (self.application_sessions or self.has_watcher)

    @property
    def streams(self) -> bool:
        """Return whether the server has a WAL receiver that is seen to stream."""
        return self.receiver is not None and self.receiver.streams

    @property
    def holds_back_replay(self) -> bool:
        """Return whether replay is paused, or delayed by `recovery_min_apply_delay`."""
        return self.replay_paused or self.apply_delay_ms > 0


class ControlState(enum.StrEnum):
    """The `Database cluster state` that pg_controldata prints, reduced to a few categories.

    Source: src/bin/pg_controldata.
    """

    STARTING_UP = "starting up"
    SHUT_DOWN = "shut down"
    SHUT_DOWN_IN_RECOVERY = "shut down in recovery"
    SHUTTING_DOWN = "shutting down"
    IN_CRASH_RECOVERY = "in crash recovery"
    IN_ARCHIVE_RECOVERY = "in archive recovery"
    IN_PRODUCTION = "in production"
    UNKNOWN = "unknown"


class Guard(enum.StrEnum):
    """Whether a data directory has a `standby.signal` file, and whether failoverd wrote it."""

    NONE = "none"
    OURS = "ours"
    FOREIGN = "foreign"
    """A `standby.signal` that failoverd did not write, such as that of a normal standby."""


class GateState(enum.StrEnum):
    """The state of a node's start gate, the script that can keep a primary from starting."""

    UNSUPPORTED = ""
    """Only the journals of older releases contain this value."""
    NONE = "none"
    """No start gate script is installed for this data directory."""
    OPEN = "open"
    CLOSED = "closed"


@dataclass(frozen=True, slots=True)
class HostFacts:
    """What one probe of a database host found out about the server's processes and files."""

    seen_at: Instant
    boot_id: str
    uptime_s: float
    user: str
    directory_identity: str
    """Device and inode of the data directory."""
    system_identifier: SystemIdentifier
    control_state: ControlState
    control_timeline: Timeline
    checkpoint_lsn: Lsn | None
    processes: tuple[tuple[int, str], ...]
    """PostgreSQL processes whose working directory is the data directory: (pid, state letter)."""
    postmaster_pid: int | None
    """The PID in postmaster.pid. It is trusted only if it also appears in `processes`."""
    postmaster_started: str
    listener: bool
    guard: Guard
    guard_epoch: Epoch | None
    epoch: Epoch
    """The highest epoch that this host has seen, or 0 if it has seen none."""
    recovering: str = ""
    """The WAL file that the startup process is reading, if the server is in recovery."""
    dead_man: str = ""
    """The status of the host's dead-man switch, or "" if none was armed since the host booted.

    The values are `armed`, `disarmed` and `fired`.
    """
    other_manager: str = ""
    """Another failover manager on the host, such as Patroni. failoverd then only observes."""
    postmaster_status: str = stored("", added=True)
    """The status in postmaster.pid (starting, stopping, ready or standby), or empty if unknown."""
    start_gate: GateState = stored(GateState.UNSUPPORTED, added=True)
    start_requested: bool = stored(False, added=True)
    """Whether the server is down because it tried to start and the start gate held it back.

    Only attempts since the host's last boot count.
    """
    unit_crashed: bool = stored(False, added=True)
    """Whether the server is down after an out-of-memory kill, or is a standby whose unit failed."""
    last_error: str = stored("", added=True)
    """The last FATAL or PANIC in the log of a server that is down or does not stream."""
    recorded_timeline: Timeline | None = stored(None, added=True)
    """The timeline in the host's record of the confirmed primary, or 0 if it has no record."""
    free_bytes: int | None = stored(None, added=True)
    """The least free space for the data, the WAL or a tablespace, if it was asked for."""
    full_directory: str = stored("", added=True)
    """The state or data directory, if a routine probe found it full and short of spare files."""
    oldest_wal: Lsn | None = stored(None, added=True)
    """Where the WAL in pg_wal begins. It is read during a stall, and routinely on a standby."""
    missing_safeguards: frozenset[Safeguard] | None = stored(None, added=True)
    """The safeguards that are not in place, or None if this probe did not verify them."""
    is_restoring: bool = stored(False, added=True)
    """Whether the data directory has `recovery.signal`, as after the restore of a backup."""
    is_host_shutting_down: bool = stored(False, added=True)
    guard_predates_boot: bool = stored(False, added=True)
    """Whether failoverd's guard is in place, and was written before the host last booted."""
    is_responder_open: bool | None = stored(None, added=True)
    """Whether the responder lets a primary pass its check, or None without a responder."""
    wal_timeline: Timeline | None = stored(None, added=True)
    """The timeline of a standby's newest WAL file, or 0 if the server is not a standby."""
    wal_history: TimelineHistory = stored((), added=True)
    """The history of `wal_timeline`. It is empty if there is no such file."""
    is_half_overwritten: bool = stored(False, added=True)
    """Whether a rewind or a copy has begun to replace the data, and has not finished."""
    has_archive: bool = stored(False, added=True)
    """Whether the server is a standby or was shut down, and is seen to have a restore_command."""
    outdated: frozenset[Derived] = stored(frozenset[Derived](), added=True)
    """What failoverd has derived there and must refresh. Only a routine probe looks for it."""
    is_epoch_owned: bool | None = stored(None, added=True)
    """Whether the host accepts `epoch` from one daemon only."""
    has_sized_watcher: bool = stored(False, added=True)
    """Whether the host's watcher knows renewals that name their length."""
    logins_wait: bool = stored(False, added=True)
    """Whether a process title shows a login that waits for a lock."""
    lock_wait: LockWait | None = stored(None, added=True)
    """What they wait for, if a login to another database could tell."""
    wal_written: int | None = stored(None, added=True)
    """When a WAL file was last modified, in Unix seconds. It is read only on a suspicion."""
    has_disk_fault: bool = stored(False, added=True)
    """Whether a synced test write has failed or hung. It is tried while the primary is stalled."""
    unlogged_files: tuple[str, ...] | None = stored(None, added=True)
    """The files that hold unlogged data. A primary is searched from its shutdown on."""
    unarchived_from: Lsn | None = stored(None, added=True)
    """Where the WAL begins that a primary has not archived, once it has been shut down."""

    @property
    def log_quote(self) -> str:
        """Return `last_error` as a clause to append to a message, or "" if there is none."""
        return f"; the last error in its log is {self.last_error}" if self.last_error else ""


@dataclass(frozen=True, slots=True)
class HostReport:
    look: Look = NOT_TRIED
    facts: HostFacts | None = None
    """What this probe of the host found, or None if it failed. Older results are not kept here."""
    local_socket: Look = NOT_TRIED
    """A connection attempt on the server's Unix socket, made from its own host."""


@dataclass(frozen=True, slots=True)
class Installation:
    """A server's detected paths and port, which are used where the configuration omits them."""

    data_dir: str
    """The server's data directory. If it changes, the server counts as a different installation."""
    bin_dir: str
    port: int
    socket_dir: str
    service: str = ""
    debian_cluster: str = ""

    def __str__(self) -> str:
        managed_as = ""
        if self.debian_cluster:
            managed_as = f", Debian cluster {self.debian_cluster} (see pg_lsclusters)"
        elif self.service:
            managed_as = f", run by the systemd unit {self.service}"
        return (
            f"port {self.port}, data in {self.data_dir}, binaries in {self.bin_dir}, socket in"
            f" {self.socket_dir}{managed_as}"
        )


class Cause(enum.StrEnum):
    """Why a round of probes began. The values are journaled, so they must not change."""

    BEAT = "its beat"
    SESSION_DIED = "the held session died"
    SECOND_LOOK = "a second look at conclusive evidence"
    DOUBT = "the primary is in doubt"
    NEW_PRIMARY = "the primary has changed"


@dataclass(frozen=True, slots=True)
class NodeReport:
    """Everything that one round of probes found out about one node."""

    name: NodeName
    round: int = 0
    """How many rounds of probes this node has had. A failure is counted once per round."""
    began_at: Instant = Instant(0.0)
    held: Look = NOT_TRIED
    fresh: Look = NOT_TRIED
    server: ServerFacts | None = None
    """What the server reported over SQL in this round of probes, or None if it did not answer."""
    last_server: ServerFacts | None = None
    """What the server last reported over SQL, in this round of probes or an earlier one."""
    write: Look = NOT_TRIED
    """The result of the latest test write, which commits without waiting for standbys."""
    host: HostReport = field(default_factory=HostReport)
    reach_primary: Look = NOT_TRIED
    """An attempt to connect to the primary from this node's host."""
    cause: Cause = Cause.BEAT
    our_fault: bool = stored(False, name="ours")
    """Whether these probes must be ignored because the daemon itself had a problem.

    An example is a stalled event loop, which makes a healthy server appear to time out.
    """
    installation: Installation | None = stored(None, added=True)
    """The server's paths and port, if they were detected in this round of probes.

    They are detected only if the configuration omits them.
    """
    is_slow: bool = stored(False, added=True)
    """Whether several of the server's recent answers were slow."""
    is_overloaded: bool = stored(False, added=True)
    """Whether the server or its host is too slow for the dead-man switch to be armed."""
    late_answer_at: Instant | None = stored(None, added=True)
    """When the server answered a request that had timed out, if it has since the previous round."""

    @property
    def host_of_now(self) -> bool:
        """Return whether the node's host was probed in the same round as its server.

        The result of an earlier probe of the host is too old to prove anything.
        """
        return self.host.look.began_at >= self.began_at

    @property
    def host_answers(self) -> bool:
        """Return whether the host answered in this round."""
        return self.host.look.ok and self.host_of_now

    @property
    def is_host_slow(self) -> bool:
        """Return whether the host's probe timed out, although a refused port shows it to be up."""
        return self.fresh.outcome is Outcome.REFUSED and self.host.look.outcome is Outcome.TIMED_OUT

    @property
    def current_host_facts(self) -> HostFacts | None:
        """Return what the host reported in this round, if it answered."""
        return self.host.facts if self.host_answers else None

    @property
    def refuses_starts(self) -> bool:
        """Return whether the host was shutting down at its last probe, which it answered."""
        facts = self.host.facts
        return self.host.look.ok and facts is not None and facts.is_host_shutting_down

    @property
    def announces_shutdown(self) -> bool:
        return self.server is not None and self.server.is_host_shutting_down

    @property
    def is_host_staying(self) -> bool:
        """Return whether this round shows that the host is up, and is not shutting down."""
        facts = self.current_host_facts
        return not (facts is None or facts.is_host_shutting_down or self.announces_shutdown)

    @property
    def answers(self) -> bool:
        """Return whether PostgreSQL or its host answers."""
        return self.server is not None or self.host_answers

    @property
    def heard(self) -> bool:
        """Return whether PostgreSQL answered in this round, even if only with an error."""
        return self.held.outcome in SPOKE or self.fresh.outcome in SPOKE

    @property
    def writable(self) -> bool:
        return self.server is not None and not self.server.in_recovery

    @property
    def serves(self) -> bool:
        """Return whether the server is writable and answers on both of our connections.

        One is the session that we keep open, and the other is a new connection.
        """
        return self.held.ok and self.fresh.ok and self.writable

    @property
    def is_shutting_down(self) -> bool:
        """Return whether a shutdown keeps new sessions out. Open ones may still commit."""
        return self.fresh.outcome is Outcome.SHUTTING_DOWN

    @property
    def lock_wait(self) -> LockWait | None:
        """Return what logins wait for, if this round has shown it."""
        facts, by_sql = self.current_host_facts, self.server.lock_wait if self.server else None
        return by_sql or (facts.lock_wait if facts else None)

    @property
    def logins_wait(self) -> bool:
        """Return whether a new connection has failed because logins wait for a lock."""
        if self.fresh.code != UNANSWERED:
            return self.fresh.code == LOCK_NOT_AVAILABLE
        facts = self.current_host_facts
        return self.lock_wait is not None or (facts is not None and facts.logins_wait)

    @property
    def is_merely_late(self) -> bool:
        """Return whether a slow server has failed this round only by timeouts, if at all."""
        is_accepted = self.fresh.ok or self.fresh.code == UNANSWERED
        was_kept = self.held.outcome in (Outcome.OK, Outcome.TIMED_OUT, Outcome.NOT_TRIED)
        return self.is_slow and is_accepted and was_kept

    @property
    def is_standby(self) -> bool:
        return self.server is not None and self.server.in_recovery

    @property
    def lacks_data_directory(self) -> bool:
        """Return whether the server is silent, and its host found no data directory."""
        return self.host.look.code == NO_DATA_DIR and self.server is None

    @property
    def has_our_guard(self) -> bool:
        """Return whether the last host probe found a standby.signal that failoverd wrote."""
        return self.host.facts is not None and self.host.facts.guard is Guard.OURS

    @property
    def held_by_our_guard(self) -> bool:
        """Return whether this round of probes found a standby.signal that failoverd wrote.

        The server can then start only as a standby.
        """
        return self.host_of_now and self.has_our_guard


@dataclass(frozen=True, slots=True)
class DaemonReport:
    """Another daemon's latest report about the primary."""

    name: str
    primary: NodeName
    """The node that the daemon probed as the primary."""
    heard: bool
    """Whether PostgreSQL answered the daemon's new connection."""
    looked_at: Instant
    """When the other daemon probed the primary, converted to this daemon's clock.

    The conversion is an estimate that may be too late, but is never too early.
    """
    blind: bool = False
    """Whether the daemon cannot reach any node, or cannot write its journal."""


@dataclass(frozen=True, slots=True)
class ClusterView:
    """The latest probe results for every node of the cluster, not only those that changed."""

    nodes: Mapping[NodeName, NodeReport]
    our_network_down: bool = False
    """Whether a probe failed in a way that shows that the daemon's own network is down."""
    journal_failing: str = ""
    """Why the journal cannot be written, or empty if it can. No action starts without it."""
    daemons: Mapping[str, DaemonReport] = field(default_factory=dict[str, DaemonReport])
    """The reports of the other live daemons, keyed by their identity."""
    login_stamp: str = stored("", added=True)
    """A value that changes whenever the nodes' replication login or addresses may have changed."""
    slot_obstacles: Mapping[NodeName, Mapping[str, str]] = stored(
        factory=dict[NodeName, Mapping[str, str]], added=True
    )
    """By standby and logical slot, the name of an `Obstacle` that the readiness checks found."""
    is_journal_disk_full: bool = stored(False, added=True)
    """Whether the journal is down to the space that it has reserved. No decision uses this."""
    is_replication_password_refused: bool = stored(False, added=True)
    """Whether the primary has refused the password that the keeper and a rejoin would use."""

    def report(self, name: NodeName) -> NodeReport:
        return self.nodes.get(name) or NodeReport(name)

    def server(self, name: NodeName | None) -> ServerFacts | None:
        """Return what the node's server reported over SQL, or None if it did not answer."""
        return None if name is None else self.report(name).server

    def others(self, name: NodeName) -> tuple[NodeReport, ...]:
        return tuple(report for node, report in sorted(self.nodes.items()) if node != name)
