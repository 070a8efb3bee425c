"""What is remembered about the cluster from one round of probes to the next.

observation.py updates the `Memory` after each round. Whatever must survive a restart is journaled
with the cluster state; timestamps are valid only in this process.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, fields

from failoverd.core.diagnosis.overload import Overload
from failoverd.core.facts.cluster import (
    ClusterView,
    GateState,
    HostFacts,
    Installation,
    ServerFacts,
    Slot,
)
from failoverd.core.facts.logical_slots import Wait
from failoverd.core.facts.losses import Loss
from failoverd.core.facts.maintenance import Maintenance
from failoverd.core.facts.reserved_names import slot_name
from failoverd.core.facts.storage import CLEAR, CUSTOM, marks_of, stored
from failoverd.core.facts.sync_guarantee import ManagedStandbys, SyncGuarantee
from failoverd.core.facts.unreplicated import Inventory
from failoverd.core.facts.values import (
    Epoch,
    Instant,
    Lsn,
    NodeName,
    SystemIdentifier,
    Timeline,
    TimelineHistory,
)
from failoverd.fast_replace import replace


@dataclass(frozen=True, slots=True)
class Calibration:
    """A record that a host probe has seen the server running.

    It is tied to the probe's operating system user, the data directory and the host's current boot.
    """

    boot_id: str
    user: str
    directory_identity: str
    postmaster_pid: int
    postmaster_started: str

    def is_of(self, facts: HostFacts) -> bool:
        """Return whether a host probe shows the recorded user, data directory and boot ID.

        A probe after a reboot also matches if the host's start gate is closed or its guard is older
        than the boot, because either keeps a primary from starting unnoticed. The data directory is
        then compared by inode alone, since a reboot can change device numbers.
        """
        if self.user != facts.user:
            return False
        if self.boot_id == facts.boot_id:
            return self.directory_identity == facts.directory_identity
        inodes = {
            identity.rpartition(":")[2]
            for identity in (self.directory_identity, facts.directory_identity)
        }
        is_held = facts.start_gate is GateState.CLOSED or facts.guard_predates_boot
        return is_held and len(inodes) == 1


@dataclass(frozen=True)
class Replay:
    position: Lsn
    since: Instant
    """When the standby was first seen at its current replay position."""
    seen_at: Instant
    restarted: bool = False
    """Whether the standby's WAL receiver has not run since it started.

    Such a standby replays only the WAL that is on its own disk.
    """
    rate: float = 0.0
    """The replay rate in bytes per second, measured when the position last advanced."""
    confirmed_at: Instant | None = stored(None, added=True)
    """When the second probe that found this position began. The first had ended by then."""


@dataclass(frozen=True, slots=True)
class Doubt:
    """The evidence collected during consecutive rounds in which the primary did not answer."""

    since: Instant
    """When the first round of probes that the primary did not answer began."""
    began_at: Instant
    """When the latest round of probes that the primary did not answer began."""
    previous_began_at: Instant | None = None
    previous_positions: Mapping[NodeName, Lsn] = field(default_factory=dict[NodeName, Lsn])
    positions: Mapping[NodeName, Lsn] = field(default_factory=dict[NodeName, Lsn])
    dead_at: Instant | None = None
    """Since when the host has shown no process of the server, or None if it may still write."""
    stopped_at: Instant | None = stored(None, added=True)
    """Since when the host has shown every process of the server stopped by a signal."""
    wal_written: int | None = stored(None, added=True)
    """When the host last showed a WAL file as modified, by its own clock."""
    is_writing: bool = stored(False, added=True)
    """Whether that time has changed since the previous round."""

    @property
    def heard_after(self) -> Instant:
        """Return the time after which a message to a standby shows that the primary is alive.

        This cutoff is the start of the previous failed round of probes, or of the current one if it
        is the first. The primary's last answer to us would be too early a cutoff. A busy primary
        always sends more WAL after that answer, so it would seem alive even after a crash.
        """
        return self.began_at if self.previous_began_at is None else self.previous_began_at


CERTAIN_STALL_S = 3.0
"""How long a stall must last before it is reported, or changes the probes and the fence."""


@dataclass(frozen=True, slots=True)
class CommitStall:
    """A period in which applications have mostly been unable to commit (commit_stall.py)."""

    since: Instant
    seen_at: Instant
    worked_s: float = 0.0
    """For how much of the period the primary has worked."""
    works_since: Instant | None = None
    unfit_at: Instant | None = None
    """When every standby was last seen to be full or stalled too."""
    has_relapsed: bool = False
    """Whether the primary has worked during the period, and then failed again."""
    works_for_others: bool = False
    """Whether the primary counts as working, although our own test has failed."""
    is_due: bool = False
    """Whether the stall calls for a failover now."""

    @property
    def lasted_s(self) -> float:
        return self.seen_at - self.since


@dataclass(frozen=True, slots=True)
class CommitWait:
    """The time for which commits have been seen to wait for a synchronous receiver."""

    commit: int
    began_after: Instant | None
    """When the previous probe, which did not show this commit, read the primary."""
    since: Instant
    seen_at: Instant
    is_certain: bool = stored(False, added=True)
    """Whether the wait is known to be more than the usual round trip to a receiver."""

    @property
    def lasted_s(self) -> float:
        return self.seen_at - self.since


@dataclass(frozen=True, slots=True)
class Outage:
    """A period in which the primary has not been seen to work. A time is None if it is unknown."""

    last_worked: Instant | None
    failed_by: Instant | None = None
    """Since when the primary has been seen to accept no writes."""
    last_failed: Instant | None = None
    """When the primary was last seen to accept no writes."""
    has_gap: bool = False
    """Whether failoverd was not watching when the outage began."""
    incident: Epoch = Epoch(0)
    """The number of the last failover that was attempted during the outage, or 0."""
    hangs_since: Instant | None = None
    """Since when commits have been hanging, if the primary has not failed yet."""
    was_unseen: bool = stored(False, added=True)
    """Whether failoverd lost sight of the primary since it last saw it working or failing."""
    is_only_unreachable: bool = stored(False, added=True)
    """Whether the primary has not been seen down yet, so that it may still serve some clients."""
    down_by: Instant | None = stored(None, added=True, timer=None)
    """When the primary was first seen down, if it was only unreachable before."""


@dataclass(frozen=True, slots=True)
class Session:
    """A monitoring session on a standby, which was open while the primary was seen running."""

    since: Instant
    primary_lsn: Lsn
    """The primary's WAL position at its first probe after the session was opened."""


@dataclass(frozen=True, slots=True)
class Restore:
    """A restore of the primary that no operator has adopted yet (restored_primary.py)."""

    branch: Lsn
    """Where the primary left its former history. It is an upper bound unless `is_exact`."""
    is_exact: bool
    unchecked: frozenset[NodeName]
    """The nodes that have not been compared with that position yet."""
    # The rest is what `Memory` held before the restore.
    timeline: Timeline
    history: TimelineHistory | None
    position: Lsn | None
    flushed: Mapping[NodeName, Lsn]
    promise: SyncGuarantee | None
    slots: tuple[Slot, ...]
    required: tuple[tuple[str, int], ...]
    keep_from: Lsn | None
    was_announced: bool = stored(False, added=True)
    """Whether it happened during a hold, so that no receiver has followed the restored primary."""


@dataclass(frozen=True)
class Memory:
    primary: NodeName | None = None
    system_identifier: SystemIdentifier | None = None
    timeline: Timeline = Timeline(0)
    """The highest timeline on which a primary was seen or confirmed."""
    version: int = 0
    seen_healthy: bool = False
    is_presumed: bool = stored(False, added=True)
    """Whether `primary` and `timeline` were only inferred (failover/presumed_primary.py)."""
    highest_epoch: Epoch = Epoch(0)
    claims_epoch_zero: bool = stored(False, added=True)
    """Whether this daemon's actions in epoch 0 make a host refuse those of other daemons."""
    calibrations: Mapping[NodeName, Calibration] = field(
        default_factory=dict[NodeName, Calibration]
    )
    standby_timelines: Mapping[NodeName, Timeline] = field(default_factory=dict[NodeName, Timeline])
    upstreams: Mapping[NodeName, NodeName] = field(default_factory=dict[NodeName, NodeName])
    """For each cascading standby, the standby that it was last seen streaming from."""
    application_names: Mapping[NodeName, str] = field(default_factory=dict[NodeName, str])
    """Each standby's application_name on the primary, if its address identifies it uniquely."""
    slots: tuple[Slot, ...] = ()
    """The primary's replication slots, as last observed."""
    invalidated_slots: frozenset[str] = stored(frozenset[str](), added=True)
    """Those of `slots` whose WAL was removed. `slots` does not tell them from unused ones."""
    custom_slots: Mapping[NodeName, str] = stored(factory=dict[NodeName, str], added=True)
    """The `primary_slot_name` of each standby whose slot is not simply named after the node."""
    may_have_diverged_peer: bool = stored(False, added=True)
    """Whether a node may have WAL beyond the last fork, while the primary is in that segment."""
    single_senders: frozenset[NodeName] = stored(frozenset[NodeName](), added=True)
    """The standbys whose slot keeps the primary from counting them twice for one commit."""
    slots_owed: tuple[Slot, ...] = ()
    """The previous primary's slots, which the current one lacks or whose consumers it awaits."""
    archive_gaps: frozenset[str] = stored(frozenset[str](), added=True)
    """The known and possible gaps in the WAL archive that no operator has acknowledged."""
    slots_wait_for: Mapping[NodeName, Lsn] = stored(factory=dict[NodeName, Lsn], added=True)
    """The standbys that failover slots wait for, each with the primary's position when that began.

    Beyond that position, no consumer has received WAL that the standby lacks.
    """
    awaited_slots: Mapping[str, Wait] = stored(factory=dict[str, Wait], added=True)
    """The names that are in the primary's `synchronized_standby_slots`, or must return there."""
    required: tuple[tuple[str, int], ...] = ()
    """The primary's values of settings, such as `max_connections`, that limit a standby.

    A standby with a lower value cannot replay the primary's WAL.
    """
    other_managers: Mapping[NodeName, str] = field(default_factory=dict[NodeName, str])
    """The other failover manager (such as Patroni) last seen running on each node's host."""
    promise: SyncGuarantee | None = None
    maintenance: Mapping[NodeName, Maintenance] = stored(
        factory=dict[NodeName, Maintenance], added=True
    )
    installations: Mapping[NodeName, Installation] = stored(
        factory=dict[NodeName, Installation], added=True
    )
    """Where each server is installed. This is remembered because a dead server cannot be asked."""
    not_upgraded: frozenset[NodeName] = stored(frozenset[NodeName](), added=True)
    """The standbys that have not streamed since the last major upgrade."""
    abandoned_upgrades: frozenset[NodeName] = stored(frozenset[NodeName](), added=True)
    """The nodes that were replaced during their upgrade, and have not been copied since."""
    moved: Mapping[NodeName, Installation] = stored(
        factory=dict[NodeName, Installation], added=True
    )
    """Nodes whose data directory has changed, each with its new paths.

    failoverd takes no action on such a node until an operator runs `failoverd accept`.
    """
    forked: Mapping[NodeName, str] = stored(factory=dict[NodeName, str], added=True)
    """Nodes whose WAL conflicts with the primary's since a restore or a last resort, with why.

    They are not promoted, repointed or rejoined automatically, and can rejoin only by a full copy.
    """
    promoted_nodes: frozenset[NodeName] = stored(frozenset[NodeName](), added=True)
    """The nodes that someone else has promoted, until they are adopted, fenced or standbys."""
    unaccounted_nodes: frozenset[NodeName] = stored(frozenset[NodeName](), added=True)
    """The nodes that may hold commits which the primary lacks, and whose loss nobody accepted."""
    restore: Restore | None = stored(None, added=True)
    history: TimelineHistory | None = stored(None, added=True, lazy=True)
    """The history of `timeline`, if it has been read."""
    inventory: Inventory = stored(factory=Inventory, added=True)
    """The primary's objects that physical replication does not carry, such as unlogged tables."""
    planned_stop: Inventory | None = stored(None, added=True, lazy=True)
    """What attempts to replace the primary have found at stake since its shutdown began.

    It is None unless the primary is shutting down or was shut down (planned_stop.py).
    """
    unarchived_from: Lsn | None = stored(None, added=True, lazy=True)
    """During `planned_stop`, where the WAL begins that the primary has not archived."""
    losses: tuple[Loss, ...] = stored((), added=True)
    """What changes of primary have lost, or may have, since the last `failoverd ack`."""
    lacking_data: frozenset[NodeName] = stored(frozenset[NodeName](), added=True)
    """The nodes that lacked pages of a table or index when they were last compared as standbys."""
    data_gaps: Mapping[NodeName, str] = stored(factory=dict[NodeName, str], added=True)
    """What each node in `lacking_data` lacked, in words for the report."""
    backup_gaps: Mapping[NodeName, Inventory] = stored(
        factory=dict[NodeName, Inventory], added=True, lazy=True
    )
    """The WAL of the primary's consumers that each standby did not retain at the last poll."""
    other_collations: frozenset[NodeName] = stored(frozenset[NodeName](), added=True)
    """The standbys that may sort text differently, as of their last comparison with a primary."""
    keep_from: Lsn | None = stored(None, added=True, lazy=True)
    """The position from which the keeper holds WAL, because a standby may lack it.

    It changes with every poll, so it is stored only along with other changes. An older value just
    makes the keeper hold more.
    """
    flushed: Mapping[NodeName, Lsn] = stored(factory=dict[NodeName, Lsn], added=True, lazy=True)
    """How much of the primary's timeline each node, and the keeper, was seen to have on disk.

    Like `keep_from`, it is stored only along with other changes. An older value exposes fewer
    restores (restores.py).
    """
    primary_boot_id: str = stored("", added=True, lazy=True)
    """The boot of the primary's host in which its server was last seen running."""
    shut_down_primary: NodeName | None = stored(None, added=True)
    """The primary, from the announcement of its host's shutdown until that host is seen back."""
    # A field with `on_restart` is also lazy, and is cleared when the primary changes.
    primary_since: Instant = stored(Instant(0.0), on_restart=CLEAR, timer=None)
    """When the current primary became the primary. Probes that began earlier are ignored."""
    primary_lsn: Lsn | None = stored(None, on_restart=CUSTOM)
    """The primary's highest known WAL position, from SQL or from its control file."""
    primary_lsn_at: Instant | None = stored(None, on_restart=CUSTOM, timer=None)
    """When the primary's WAL position was last read over SQL, or None if that time is unknown."""
    peak_wal_rate: float = stored(0.0, lazy=True)
    """The recent peak WAL rate in bytes per second. It carries over to a new primary."""
    mean_wal_rate: float = stored(0.0, lazy=True, added=True, omitted=True, compare=False)
    """The moving average of the WAL rate in bytes per second. Only readiness checks use it."""
    recent_wal_rates: tuple[float, ...] = stored(
        (), on_restart=CLEAR, added=True, omitted=True, compare=False
    )
    """The WAL rates between the latest probes of the primary. They show what rate is usual."""
    last_alive_at: Instant | None = stored(None, on_restart=CLEAR, timer=None)
    failed_rounds: int = stored(0, on_restart=CLEAR)
    replay_stands: Mapping[NodeName, Replay] = stored(
        factory=dict[NodeName, Replay], on_restart=CLEAR, timer=None
    )
    keeping: Mapping[NodeName, ManagedStandbys] = stored(
        factory=dict[NodeName, ManagedStandbys], on_restart=CLEAR, timer=None
    )
    doubt: Doubt | None = stored(None, on_restart=CLEAR, timer=None)
    overload: Overload = stored(factory=Overload, added=True, on_restart=CLEAR, timer=None)
    commit_stall: CommitStall | None = stored(None, added=True, on_restart=CLEAR, timer=None)
    commit_wait: CommitWait | None = stored(None, added=True, on_restart=CLEAR, timer=None)
    outage: Outage | None = stored(None, added=True, on_restart=CLEAR, timer=None)
    writable_since: Mapping[NodeName, Instant] = stored(
        factory=dict[NodeName, Instant], on_restart=CLEAR, timer=None
    )
    """For each writable node, since when every probe has seen it writable."""
    shutting_down_since: Instant | None = stored(None, on_restart=CLEAR, timer=None)
    """Since when the primary has refused new sessions because it is shutting down."""
    drained_since: Instant | None = stored(None, added=True, on_restart=CLEAR, timer=None)
    """Since when that shutdown has not been seen to wait for an application's session."""
    blinded: bool = stored(False, on_restart=CLEAR)
    """Whether the last round of probes was discarded because of a problem in the daemon itself."""
    seen_since: Instant = stored(Instant(0.0), on_restart=CLEAR, timer=None)
    """When failoverd last resumed observing the primary after a long interruption.

    An interruption is long if it exceeds the failure threshold. Time before this point does not
    count toward how long a problem has lasted.
    """
    thawed_at: Mapping[NodeName, Instant] = stored(
        factory=dict[NodeName, Instant], on_restart=CLEAR, timer=None
    )
    """When each detached standby was reattached. Older probes may still show it as detached."""
    sessions: Mapping[NodeName, Session] = stored(
        factory=dict[NodeName, Session], added=True, on_restart=CLEAR, timer=None
    )
    followed_sessions: Mapping[NodeName, Instant] = stored(
        factory=dict[NodeName, Instant], added=True, on_restart=CLEAR, timer=None
    )
    """For each standby, the primary's `session_since` when it was last seen to follow it."""

    @property
    def is_stalled(self) -> bool:
        """Whether applications have been unable to commit for more than a moment."""
        return self.commit_stall is not None and self.commit_stall.lasted_s >= CERTAIN_STALL_S

    @property
    def are_commits_protected(self) -> bool:
        """Whether the primary acknowledges no ordinary commit once its receivers are detached."""
        guarantee = self.promise
        if guarantee is None or not guarantee.is_dependable:
            return False
        return all(bypass.role or bypass.database for bypass in guarantee.bypasses)

    @property
    def is_primary_abandoned(self) -> bool:
        """Whether a failover is returning to the history from before the primary's restore.

        Neither the primary nor its disk then says anything about that history.
        """
        return self.primary in self.forked

    def may_have_lost_commits(self, node: NodeName) -> bool:
        """Return whether the node may have commits that the primary has lost in a restore."""
        return node in self.forked or (self.restore is not None and node in self.restore.unchecked)

    @property
    def shut_down_standbys(self) -> list[NodeName]:
        """Return the nodes that are in maintenance because their hosts were shut down."""
        return sorted(node for node, window in self.maintenance.items() if window.is_host_shutdown)

    @property
    def announced_maintenance(self) -> list[NodeName]:
        """Return the nodes that an operator's command has put into maintenance."""
        return [node for node, window in self.maintenance.items() if not window.is_host_shutdown]

    def name_on_primary(self, node: NodeName) -> str:
        """Return the application_name under which a standby appears on the primary."""
        return self.application_names.get(node, node)

    def slot_of(self, node: NodeName) -> str:
        """Return the name of the physical slot that a standby uses or would get."""
        return self.custom_slots.get(node, slot_name(node))

    @property
    def operators_awaited_slots(self) -> set[str]:
        """Return the names that an operator has added to `synchronized_standby_slots`."""
        return {name for name, wait in self.awaited_slots.items() if wait is not Wait.FOR_NODE}

    def holds_back_consumers(self, node: NodeName, position: Lsn | None) -> bool:
        """Return whether no failover slot's consumer can be ahead of a standby at this position."""
        since = self.slots_wait_for.get(node)
        return since is not None and position is not None and position >= since

    def is_of_another_cluster(self, server: ServerFacts) -> bool:
        """Return whether the server belongs to another cluster, judging by its system identifier.

        The identifier changes after initdb or pg_upgrade, for example.
        """
        return self.system_identifier not in (None, server.system_identifier)

    def has_seen_running(self, node: NodeName) -> bool:
        """Return whether the node's server was ever seen to stream, or to run on its host."""
        return node in self.standby_timelines or node in self.calibrations


def writable_servers(view: ClusterView, memory: Memory) -> dict[NodeName, ServerFacts]:
    """Return the nodes that accept writes, leaving out servers known to be of another cluster."""
    return {
        report.name: report.server
        for report in view.nodes.values()
        if report.server is not None
        and not report.server.in_recovery
        and not memory.is_of_another_cluster(report.server)
    }


OF_ONE_PROCESS = tuple(f.name for f in fields(Memory) if "on_restart" in marks_of(f))
"""The fields of `Memory` that are valid only for one daemon process and one primary.

The peak WAL rate is not among them, because the same applications keep writing after a failover.
"""


def without_process_fields(memory: Memory) -> Memory:
    """Clear the parts of `memory` that do not survive a daemon restart or a change of primary."""
    defaults = Memory()
    return replace(memory, **{name: getattr(defaults, name) for name in OF_ONE_PROCESS})
