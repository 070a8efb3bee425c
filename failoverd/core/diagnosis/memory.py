"""What is remembered about the cluster from one round of probes to the next.

`observe` is a pure function that merges the results of each round (the view) into the `Memory`. A
primary counts as silent only after enough failed rounds *and* enough time since its last sign of
life. A sign of life is any answer from PostgreSQL, whether it went to this daemon, a standby, the
host or another daemon.

Other daemons of the same cluster report what they see. If one of them reaches the primary, there is
no failover. Before the primary is declared unreachable, every daemon that monitors it must report,
unless that daemon's lease has expired.

A host that finds no server proves that it is dead only if the host has seen the same server alive
before (`Calibration`).

Whatever must survive a restart is journaled with the cluster state; timestamps are valid only in
this process. The write rate is journaled only when it crosses a power of two, because a busy
primary would otherwise cause several records a minute.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from operator import attrgetter

from failoverd.core.diagnosis.overload import Overload, update_overload
from failoverd.core.facts.cluster import (
    HOST_KEY,
    NO_HOST_KEY,
    SILENT,
    SPOKE,
    ClusterView,
    Epoch,
    GateState,
    HostFacts,
    Installation,
    Instant,
    Lsn,
    Maintenance,
    NodeName,
    NodeReport,
    Outcome,
    Receiver,
    ServerFacts,
    Slot,
    SystemIdentifier,
    Timeline,
    TimelineHistory,
    slot_name,
)
from failoverd.core.facts.keeper import is_keeper
from failoverd.core.facts.logical_slots import LOST
from failoverd.core.facts.storage import CLEAR, CUSTOM, marks_of, stored
from failoverd.core.facts.sync_guarantee import ManagedStandbys, SyncGuarantee, update_guarantee
from failoverd.core.facts.unreplicated import Inventory
from failoverd.core.policy import Policy
from failoverd.fast_replace import replace
from failoverd.text import size, span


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


def update_calibrations(
    calibrations: Mapping[NodeName, Calibration], report: NodeReport
) -> Mapping[NodeName, Calibration]:
    """Record that a node's host probe sees the same running server as its SQL probe.

    The record is dropped when that server restarts.
    """
    server, before = report.server, calibrations.get(report.name)
    if server is None:
        return calibrations
    calibration = (
        before if _is_unchanged(before, report) else _calibration(report, before) or before
    )
    if calibration is None or not same_start(
        server.postmaster_started, calibration.postmaster_started
    ):
        return (
            {n: other for n, other in calibrations.items() if n != report.name}
            if before
            else calibrations
        )
    return calibrations if calibration == before else {**calibrations, report.name: calibration}


def _is_unchanged(known: Calibration | None, report: NodeReport) -> bool:
    """Return whether the report could only repeat a calibration, which saves a pass over PIDs."""
    facts = report.host.facts
    return known is not None and facts is not None and _CALIBRATED(known) == _CALIBRATED(facts)


_CALIBRATED = attrgetter(*(part.name for part in fields(Calibration)))


def _calibration(report: NodeReport, before: Calibration | None) -> Calibration | None:
    server, facts = report.server, report.host.facts
    if server is None or facts is None:
        return None
    pids = dict(facts.processes)
    # After a restart, the probe of the host may predate our session. The postmaster is then enough.
    is_restart = before is not None and before.is_of(facts) and before.boot_id == facts.boot_id
    if (
        server.system_identifier != facts.system_identifier
        or not (server.backend_pid in pids or is_restart)
        or facts.postmaster_pid is None
        or facts.postmaster_pid not in pids
        or not facts.listener
        or not same_start(server.postmaster_started, facts.postmaster_started)
    ):
        return None
    return Calibration(
        boot_id=facts.boot_id,
        user=facts.user,
        directory_identity=facts.directory_identity,
        postmaster_pid=facts.postmaster_pid,
        postmaster_started=facts.postmaster_started,
    )


def same_start(by_sql: str, by_host: str) -> bool:
    """Return whether two start times match. postmaster.pid may differ from SQL by up to 1 s."""
    if by_sql == by_host:
        return by_sql.isdigit()
    try:
        return abs(int(by_sql) - int(by_host)) <= 1
    except ValueError:
        return False


MIB = 1024 * 1024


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


def update_replays(
    replays: Mapping[NodeName, Replay], report: NodeReport
) -> Mapping[NodeName, Replay]:
    """Return the replay progress of all standbys, updated with one report."""
    server = report.server
    if server is None or not server.in_recovery or server.replayed_lsn is None:
        return replays
    at, before, rate = server.seen_at, replays.get(report.name), 0.0
    if before is not None:
        if at <= before.seen_at:
            return replays
        if (server.replayed_lsn, server.position_unknown) == (before.position, before.restarted):
            replay = replace(before, seen_at=at, confirmed_at=before.confirmed_at or at)
            return {**replays, report.name: replay}
        rate = max(0, server.replayed_lsn - before.position) / (at - before.seen_at)
    replay = Replay(server.replayed_lsn, at, at, server.position_unknown, rate)
    return {**replays, report.name: replay}


def backlog_bytes(server: ServerFacts | None) -> int:
    """Return the bytes of WAL received but not replayed, which a promotion must replay first."""
    if server is None or server.received_lsn is None or server.replayed_lsn is None:
        return 0
    return max(0, server.received_lsn - server.replayed_lsn)


def backlog_sentence(server: ServerFacts | None, replay: Replay | None) -> str:
    """Describe the replay backlog and its estimated duration. Return an empty string below 1 MB."""
    backlog = backlog_bytes(server)
    if backlog < MIB:
        return ""
    if replay is None or replay.rate <= 0:
        return f"{size(backlog)} of WAL left to replay"
    seconds = backlog / replay.rate
    return f"{size(backlog)} of WAL left to replay (about {span(seconds)})"


def other_daemon_hears(view: ClusterView, primary: NodeName, since: Instant) -> bool:
    """Return whether another daemon has reached the primary since the given time."""
    heard = (
        daemon for daemon in view.daemons.values() if daemon.heard and daemon.primary == primary
    )
    return any(daemon.looked_at >= since for daemon in heard)


def awaits_other_daemons(view: ClusterView, primary: NodeName, since: Instant) -> bool:
    """Return whether a daemon that monitors this primary has not reported since the given time."""
    return any(
        daemon.primary == primary and daemon.looked_at < since for daemon in view.daemons.values()
    )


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

    @property
    def heard_after(self) -> Instant:
        """Return the time after which a message to a standby shows that the primary is alive.

        This cutoff is the start of the previous failed round of probes, or of the current one if it
        is the first. The primary's last answer to us would be too early a cutoff. A busy primary
        always sends more WAL after that answer, so it would seem alive even after a crash.
        """
        return self.began_at if self.previous_began_at is None else self.previous_began_at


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
    slots_owed: tuple[Slot, ...] = ()
    """The previous primary's slots, which the current one lacks or whose consumers it awaits."""
    archive_gaps: frozenset[str] = stored(frozenset[str](), added=True)
    """The known and possible gaps in the WAL archive that no operator has acknowledged."""
    slots_wait_for: Mapping[NodeName, Lsn] = stored(factory=dict[NodeName, Lsn], added=True)
    """The standbys that failover slots wait for, each with the primary's position when that began.

    Beyond that position, no consumer has received WAL that the standby lacks.
    """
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
    restore: Restore | None = stored(None, added=True)
    history: TimelineHistory | None = stored(None, added=True, lazy=True)
    """The history of `timeline`, if it has been read."""
    inventory: Inventory = stored(factory=Inventory, added=True)
    """The primary's objects that physical replication does not carry, such as unlogged tables."""
    lacking_data: frozenset[NodeName] = stored(frozenset[NodeName](), added=True)
    """The nodes that lacked pages of a table or index when they were last compared as standbys."""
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

    def holds_back_consumers(self, node: NodeName, position: Lsn | None) -> bool:
        """Return whether no failover slot's consumer can be ahead of a standby at this position."""
        since = self.slots_wait_for.get(node)
        return since is not None and position is not None and position >= since

    def is_of_another_cluster(self, server: ServerFacts) -> bool:
        """Return whether the server belongs to another cluster, judging by its system identifier.

        The identifier changes after initdb or pg_upgrade, for example.
        """
        return self.system_identifier not in (None, server.system_identifier)


def writable_servers(view: ClusterView, memory: Memory) -> dict[NodeName, ServerFacts]:
    """Return the nodes that accept writes, leaving out servers known to be of another cluster."""
    return {
        report.name: report.server
        for report in view.nodes.values()
        if report.server is not None
        and not report.server.in_recovery
        and not memory.is_of_another_cluster(report.server)
    }


def observe(
    memory: Memory, view: ClusterView, policy: Policy, *, is_upgrading: bool = False
) -> Memory:
    """Return what is remembered about the cluster, updated with the latest probe results."""
    replays = memory.replay_stands
    for report in view.nodes.values():
        memory = _remember_host(memory, report)
        memory = _remember_standby(memory, report, policy)
        if not _has_other_version(memory, report, is_upgrading=is_upgrading):
            memory = _remember_installation(memory, report)
        replays = update_replays(replays, report)
    since = {
        report.name: memory.writable_since.get(report.name, report.server.seen_at)
        for report in view.nodes.values()
        if report.server is not None and not report.server.in_recovery
    }
    if replays is not memory.replay_stands or since != memory.writable_since:
        memory = replace(memory, replay_stands=replays, writable_since=since)
    if memory.primary is None:
        return memory
    primary = view.report(memory.primary)
    memory = _remember_shutdown(memory, primary)
    if primary.began_at <= memory.primary_since:
        return memory
    if not memory.is_primary_abandoned:
        memory = _remember_primary(memory, primary, policy)
        memory = _remember_checkpoint(memory, primary)
    return _count_round(memory, primary, view, policy)


def _remember_shutdown(memory: Memory, primary: NodeReport) -> Memory:
    was_shut_down = memory.shut_down_primary == primary.name and not primary.is_host_staying
    node = primary.name if primary.announces_shutdown or was_shut_down else None
    return memory if node == memory.shut_down_primary else replace(memory, shut_down_primary=node)


def _remember_host(memory: Memory, report: NodeReport) -> Memory:
    calibrations = update_calibrations(memory.calibrations, report)
    if calibrations is not memory.calibrations:
        memory = replace(memory, calibrations=calibrations)
    facts = report.host.facts
    if facts is None:
        return memory
    if facts.epoch > memory.highest_epoch:
        memory = replace(memory, highest_epoch=facts.epoch)
    previous, manager = memory.other_managers.get(report.name, ""), facts.other_manager
    if previous == manager or (not manager and report.server is None):
        # Another failover manager that died together with the server may come back with it.
        return memory
    others = {n: program for n, program in memory.other_managers.items() if n != report.name}
    return replace(memory, other_managers={**others, **({report.name: manager} if manager else {})})


def _has_other_version(memory: Memory, report: NodeReport, *, is_upgrading: bool) -> bool:
    """Return whether a node runs an upgrade that is not admitted yet, or the version before one."""
    seen = report.server or report.host.facts
    is_same = seen is not None and seen.system_identifier == memory.system_identifier
    return not is_same and (is_upgrading or report.name in memory.not_upgraded)


def _remember_installation(memory: Memory, report: NodeReport) -> Memory:
    """Record the paths and port of a node's server.

    If its data directory has changed, keep the old record and mark the node as moved.
    """
    current, recorded = report.installation, memory.installations.get(report.name)
    if current is None or (current == recorded and report.name not in memory.moved):
        return memory
    if recorded is not None and current.data_dir != recorded.data_dir:
        return replace(memory, moved={**memory.moved, report.name: current})
    return with_installation(memory, report.name, current)


def changed_identity(memory: Memory, report: NodeReport) -> Mapping[str, str]:
    """Describe any change of the node's SSH host key, system identifier or data directory.

    No action runs on the node until the change is accepted.
    """
    server, moved = report.server, memory.moved.get(report.name)
    changed: dict[str, str] = {}
    if report.host.look.code == HOST_KEY:
        changed[HOST_KEY] = "the node's SSH host key has changed"
    if report.host.look.code == NO_HOST_KEY:
        changed[HOST_KEY] = "no SSH host key is known for the node's current address"
    if server is not None and memory.is_of_another_cluster(server):
        system = f"system identifier {server.system_identifier}, not {memory.system_identifier}"
        changed["system_identifier"] = f"the server belongs to another cluster ({system})"
    if moved is not None:
        old_dir = memory.installations[report.name].data_dir
        changed["data_dir"] = f"its data directory has changed from {old_dir} to {moved.data_dir}"
    return changed


def with_installation(memory: Memory, node: NodeName, installation: Installation) -> Memory:
    """Record these paths and this port as the node's server from now on."""
    moved = {name: other for name, other in memory.moved.items() if name != node}
    return replace(memory, installations={**memory.installations, node: installation}, moved=moved)


def has_missed_failover(memory: Memory, node: NodeName) -> bool:
    """Return whether the standby was last seen receiving an older timeline than the primary's."""
    return memory.standby_timelines.get(node, memory.timeline) < memory.timeline


def _remember_standby(memory: Memory, report: NodeReport, policy: Policy) -> Memory:
    server = report.server
    if server is None or not server.in_recovery or server.receiver is None:
        return memory
    if server.system_identifier != memory.system_identifier or not server.timeline:
        return memory
    if report.name in memory.not_upgraded and server.receiver.streams:
        memory = replace(memory, not_upgraded=memory.not_upgraded - {report.name})
    if memory.primary is not None and server.receiver.streams:
        # Only cascading standbys need an entry.
        upstreams = {name: other for name, other in memory.upstreams.items() if name != report.name}
        upstream = policy.node_at(server.receiver.sender_host, server.receiver.sender_port)
        if upstream is not None and upstream not in (memory.primary, report.name):
            # One that missed a failover may stream from the old primary, which has since rejoined.
            # It is recorded under the primary until it has been repointed.
            earlier = memory.upstreams.get(report.name)
            is_astray = earlier == memory.primary or has_missed_failover(memory, report.name)
            upstreams[report.name] = (
                memory.primary if is_astray and earlier != upstream else upstream
            )
        if upstreams != memory.upstreams:
            memory = replace(memory, upstreams=upstreams)
    if memory.standby_timelines.get(report.name) == server.timeline:
        return memory
    return replace(
        memory, standby_timelines={**memory.standby_timelines, report.name: server.timeline}
    )


def _remember_primary(memory: Memory, report: NodeReport, policy: Policy) -> Memory:
    server = report.server
    if server is None or server.in_recovery or memory.is_of_another_cluster(server):
        return memory
    lsn, lsn_at, rate = memory.primary_lsn, memory.primary_lsn_at, memory.peak_wal_rate
    mean_rate, recent_rates = memory.mean_wal_rate, memory.recent_wal_rates
    if server.written_lsn is not None:
        rate = _peak_wal_rate(memory, server, server.written_lsn, policy)
        mean_rate = _mean_wal_rate(memory, server, server.written_lsn)
        recent_rates = _recent_wal_rates(memory, server, server.written_lsn, policy)
        lsn, lsn_at = server.written_lsn, server.seen_at
    waits_from = None if server.may_skip_wait else server.written_lsn
    guarantee = update_guarantee(
        memory.promise, server.synchronous_standby_names, server.senders, waits_from
    )
    return replace(
        memory,
        system_identifier=server.system_identifier,
        timeline=max(memory.timeline, server.timeline),
        version=server.version,
        seen_healthy=memory.seen_healthy
        or (report.serves and (report.write.ok or not policy.write_check)),
        promise=guarantee and replace(guarantee, bypasses=server.sync_bypasses),
        # Omit the values that change on every probe, so that they do not cause journal writes.
        slots=tuple(_lasting_part(slot) for slot in server.slots if not slot.temporary),
        invalidated_slots=frozenset(s.name for s in server.slots if s.wal_status == LOST),
        required=server.limits or memory.required,
        application_names=_application_names(memory, server, policy),
        primary_lsn=lsn,
        primary_lsn_at=lsn_at,
        peak_wal_rate=rate,
        mean_wal_rate=mean_rate,
        recent_wal_rates=recent_rates,
    )


def _lasting_part(slot: Slot) -> Slot:
    retains_nothing = not (slot.logical or slot.active) and slot.retained_bytes is None
    status = LOST if slot.wal_status == LOST or retains_nothing else ""
    return replace(slot, wal_status=status, retained_bytes=None, plugin="")


RATE_HALVES_S = 60.0
"""The half-life with which the remembered peak WAL rate decays.

The peak is measured over about a second but applied to much longer periods, so without decay a
short burst would overstate the possible data loss.
"""


def _peak_wal_rate(memory: Memory, server: ServerFacts, written: Lsn, policy: Policy) -> float:
    """Return the higher of the current WAL rate and the decayed peak, in bytes per second.

    The peak does not decay while the primary is unobserved, because it bounds what the primary may
    write during that time.
    """
    rate = memory.peak_wal_rate
    if memory.primary_lsn is not None and memory.primary_lsn_at is not None:
        seconds = server.seen_at - memory.primary_lsn_at
        if seconds >= policy.interval_s / 2:
            faded = rate * 0.5 ** (seconds / RATE_HALVES_S)
            rate = max(faded, (written - memory.primary_lsn) / seconds)
    return rate


MEAN_RATE_WINDOW_S = 300.0
"""The time constant of the mean WAL rate. Over this period, a burst counts at most as its size."""


def _mean_wal_rate(memory: Memory, server: ServerFacts, written: Lsn) -> float:
    if memory.primary_lsn is None or memory.primary_lsn_at is None:
        return memory.mean_wal_rate
    seconds = server.seen_at - memory.primary_lsn_at
    if seconds <= 0:
        return memory.mean_wal_rate
    weight = math.exp(-seconds / MEAN_RATE_WINDOW_S)
    current = max(0, written - memory.primary_lsn) / seconds
    return weight * memory.mean_wal_rate + (1 - weight) * current


RECENT_RATES = 31
"""How many WAL rates are kept. A burst that spans fewer than half of them leaves their median."""


def _recent_wal_rates(
    memory: Memory, server: ServerFacts, written: Lsn, policy: Policy
) -> tuple[float, ...]:
    rates, seen_at = memory.recent_wal_rates, memory.primary_lsn_at
    seconds = 0.0 if seen_at is None else server.seen_at - seen_at
    if memory.primary_lsn is None or seconds < policy.interval_s / 2:
        return rates
    return (*rates[1 - RECENT_RATES :], max(0, written - memory.primary_lsn) / seconds)


def _remember_checkpoint(memory: Memory, report: NodeReport) -> Memory:
    """Advance the primary's known position to the last checkpoint that its host reports.

    This gives a lower bound to a daemon that starts while the primary is already dead.
    """
    facts = report.host.facts
    if facts is None or facts.system_identifier != memory.system_identifier:
        return memory
    if facts.checkpoint_lsn is None or facts.seen_at < (memory.primary_lsn_at or 0.0):
        return memory
    if memory.primary_lsn is not None and memory.primary_lsn >= facts.checkpoint_lsn:
        return memory
    return replace(memory, primary_lsn=facts.checkpoint_lsn)


def _application_names(
    memory: Memory, server: ServerFacts, policy: Policy
) -> Mapping[NodeName, str]:
    hosts = [node.host for node in policy.nodes.values()]
    identified: dict[NodeName, str] = {}
    for name, node in policy.nodes.items():
        names = {
            sender.application_name
            for sender in server.senders
            if sender.client_address == node.host
            # A client that has reported no position yet may still turn out to be a backup tool.
            and sender.flush_lsn is not None
            and not (is_keeper(sender.application_name) or sender.is_copy_client)
        }
        if len(names) == 1 and hosts.count(node.host) == 1:
            identified[name] = names.pop()
    return {**memory.application_names, **identified}


def _count_round(memory: Memory, primary: NodeReport, view: ClusterView, policy: Policy) -> Memory:
    if primary.our_fault or view.our_network_down or view.journal_failing or not primary.round:
        return memory if memory.blinded else replace(memory, blinded=True)
    # Silence is counted from our first probe at the earliest.
    alive_at = primary.began_at if memory.last_alive_at is None else memory.last_alive_at
    if memory.blinded or memory.doubt is not None:
        memory = _reset_timers_after_gap(memory, primary, alive_at, policy)
    signs_of_life = _signs_of_life(memory, primary, view, policy)
    heard_at = max([alive_at, *signs_of_life])
    down_since = drained_since = None
    if primary.is_shutting_down:
        down_since = memory.shutting_down_since or primary.began_at
        if primary.server is None or not primary.server.application_sessions:
            drained_since = memory.drained_since or primary.began_at
    rounds, doubt = memory.failed_rounds, memory.doubt
    if primary.heard:
        rounds, doubt = 0, None
    elif primary.fresh.outcome in SILENT | {Outcome.FAILING}:
        if doubt is None or doubt.began_at != primary.began_at:
            # A sign of life invalidates the rounds that failed before it.
            void = doubt is not None and alive_at < heard_at >= doubt.began_at
            rounds, doubt = 1 if void else rounds + 1, _add_failed_round(memory, primary, view)
        if alive_at > primary.began_at or any(at >= primary.began_at for at in signs_of_life):
            rounds = 0
    return replace(
        memory,
        last_alive_at=heard_at,
        shutting_down_since=down_since,
        drained_since=drained_since,
        failed_rounds=rounds,
        doubt=doubt,
        overload=update_overload(memory.overload, primary, view, heard_at),
    )


def _reset_timers_after_gap(
    memory: Memory, primary: NodeReport, alive_at: Instant, policy: Policy
) -> Memory:
    """Restart the failure timers after this daemon could not probe for a long time.

    Probes from before that gap no longer apply.
    """
    memory = replace(memory, blinded=False)
    if not primary.heard or primary.began_at - alive_at <= policy.threshold_s:
        return memory
    return replace(
        memory, seen_since=primary.began_at, shutting_down_since=None, drained_since=None
    )


def _signs_of_life(
    memory: Memory, primary: NodeReport, view: ClusterView, policy: Policy
) -> list[Instant]:
    """Return when we, the standbys, the host and other daemons last heard from the primary."""
    looks = [primary.held, primary.fresh, primary.host.local_socket]
    proofs = [look.ended_at for look in looks if look.outcome in SPOKE]
    others = view.daemons.values()
    proofs += [
        daemon.looked_at for daemon in others if daemon.heard and daemon.primary == primary.name
    ]
    standbys = view.others(primary.name)
    heard = (last_heard_by(report, primary, memory, policy) for report in standbys)
    return [*proofs, *(at for at in heard if at is not None)]


def last_heard_by(
    standby: NodeReport, primary: NodeReport, memory: Memory, policy: Policy
) -> Instant | None:
    """Return when a standby or its host last heard from the primary, or None if too long ago.

    Only contact after the cutoff `Doubt.heard_after` counts. WAL received from another standby does
    not count. Nor does the mere presence of a row in pg_stat_wal_receiver, because the row remains
    until wal_receiver_timeout.
    """
    doubt = memory.doubt
    since = primary.began_at if doubt is None else doubt.heard_after
    reached = standby.reach_primary
    if reached.outcome in SPOKE and reached.began_at >= since:
        return reached.ended_at
    server = standby.server
    if server is None or server.seen_at < since:
        return None
    receiver = server.receiver
    if receiver is not None and not follows_primary_directly(receiver, primary.name, policy):
        return None
    if receiver is not None and receiver.message_age_s is not None:
        heard_at = Instant(server.seen_at - receiver.message_age_s)
        if heard_at > since:
            return heard_at
    # Receiving more WAL than in an earlier failed round also counts.
    replays_alone = receiver is None and server.receiver_readable
    if doubt is None or server.received_lsn is None or replays_alone:
        return None
    before = doubt.previous_positions.get(standby.name)
    if before is not None and server.received_lsn > before and server.seen_at > doubt.began_at:
        return doubt.began_at
    return None


def follows_primary_directly(receiver: Receiver, primary: NodeName, policy: Policy) -> bool:
    """Return whether a standby's WAL receiver points at the primary rather than another node.

    An address that matches no configured node is assumed to be the primary's.
    """
    return not any(
        node.host == receiver.sender_host and node.port == receiver.sender_port
        for name, node in policy.nodes.items()
        if name != primary
    )


def streams_directly(report: NodeReport, primary: NodeName, policy: Policy) -> bool:
    """Return whether the node is streaming directly from the primary."""
    receiver = None if report.server is None else report.server.receiver
    return (
        receiver is not None
        and receiver.streams
        and follows_primary_directly(receiver, primary, policy)
    )


def _add_failed_round(memory: Memory, primary: NodeReport, view: ClusterView) -> Doubt:
    """Add one more failed round of probes to the evidence that the primary is down."""
    positions = {
        report.name: report.server.received_lsn
        for report in view.others(primary.name)
        if report.server is not None and report.server.received_lsn is not None
    }
    before = memory.doubt or Doubt(primary.began_at, primary.began_at)
    dead_at = stopped_at = None
    facts = calibrated_host(memory, primary)
    if facts is not None and not facts.processes and not facts.listener:
        dead_at = before.dead_at or facts.seen_at
    # Only state T counts, not D (waiting for disk) or t (in a debugger). See proc_pid_stat(5).
    if facts is not None and {state for _, state in facts.processes} == {"T"}:
        stopped_at = before.stopped_at or facts.seen_at
    return Doubt(
        since=before.since,
        began_at=primary.began_at,
        previous_began_at=None if memory.doubt is None else before.began_at,
        previous_positions=before.positions,
        positions=positions,
        dead_at=dead_at,
        stopped_at=stopped_at,
    )


def calibrated_host(memory: Memory, report: NodeReport) -> HostFacts | None:
    """Return what this round's probe found on the node's host, or None if it is unreliable.

    A host probe is trusted only if it has seen this server running before.
    """
    facts = report.current_host_facts
    if facts is None:
        return None
    calibration = memory.calibrations.get(report.name)
    if calibration is None or facts.system_identifier != memory.system_identifier:
        return None
    return facts if calibration.is_of(facts) else None


OF_ONE_PROCESS = tuple(f.name for f in fields(Memory) if "on_restart" in marks_of(f))
"""The fields of `Memory` that are valid only for one daemon process and one primary.

The peak WAL rate is not among them, because the same applications keep writing after a failover.
"""


def without_process_fields(memory: Memory) -> Memory:
    """Clear the parts of `memory` that do not survive a daemon restart or a change of primary."""
    defaults = Memory()
    return replace(memory, **{name: getattr(defaults, name) for name in OF_ONE_PROCESS})


NO_MATTER = 16_384.0
"""A WAL rate, in bytes per second, that is too low to affect a failover decision.

At this rate, ten minutes of writes stay under the default `max_data_loss`.
"""


def capped_wal_rate(rate: float) -> float:
    """Return the WAL write rate rounded up to a power of two, which is how it is journaled."""
    return 2.0 ** (math.ceil(rate) - 1).bit_length() if rate > 0 else 0.0
