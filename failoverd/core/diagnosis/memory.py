"""What is remembered of the cluster from one look to the next.

`observe` folds each view into the memory; it is a pure function. A primary counts as silent only
after enough failed rounds *and* enough time since its last sign of life. A sign of life is any
answer of PostgreSQL, whoever received it: this daemon, a standby, the host, or another daemon.

Other daemons of the same cluster report what they see. One that reaches the primary stops a
failover. One that watches the same primary is waited for before the primary is called unreachable,
unless its lease has ended.

A host that finds no server proves a death only if it has seen this very server alive before
(`Calibration`).

What must survive a restart is journaled with the machine; instants are those of this process. The
write rate is journaled only when it passes a power of two, since a busy primary would otherwise
cause several records a minute.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field

from failoverd.core.facts.cluster import (
    HOST_KEY,
    SILENT,
    SPOKE,
    ClusterView,
    Epoch,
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
)
from failoverd.core.facts.sync_guarantee import ManagedStandbys, SyncGuarantee, update_guarantee
from failoverd.core.policy import Policy
from failoverd.text import size, span
from failoverd.values import replace


@dataclass(frozen=True, slots=True)
class Calibration:
    """The host program has seen this very server alive, as this user, since the host booted."""

    boot_id: str
    user: str
    directory_identity: str
    postmaster_pid: int
    postmaster_started: str

    def is_of(self, facts: HostFacts) -> bool:
        """Whether the host hasn't booted since, and the program looks as the same user."""
        known = (self.boot_id, self.user, self.directory_identity)
        return known == (facts.boot_id, facts.user, facts.directory_identity)


def update_calibrations(
    known: Mapping[NodeName, Calibration], report: NodeReport
) -> Mapping[NodeName, Calibration]:
    """Add a host that saw the server that SQL saw; drop it once the server is another one."""
    server, before = report.server, known.get(report.name)
    if server is None:
        return known
    found = _calibration(report) or before
    if found is None or not same_start(server.postmaster_started, found.postmaster_started):
        return {n: one for n, one in known.items() if n != report.name} if before else known
    return known if found == before else {**known, report.name: found}


def _calibration(report: NodeReport) -> Calibration | None:
    server, facts = report.server, report.host.facts
    if server is None or facts is None:
        return None
    pids = dict(facts.processes)
    if (
        server.system_identifier != facts.system_identifier
        or server.backend_pid not in pids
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
    """Both are seconds of the same host's clock; postmaster.pid is written up to 1 s apart."""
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
    """When this position was first seen."""
    seen_at: Instant
    restarted: bool = False
    """Since its start it has had no receiver: what it replays is what its own disk holds."""
    rate: float = 0.0
    """Bytes a second, between the last two looks in which it moved."""


def update_replays(
    known: Mapping[NodeName, Replay], report: NodeReport
) -> Mapping[NodeName, Replay]:
    """With what one report says of a standby's replay."""
    server = report.server
    if server is None or not server.in_recovery or server.replayed_lsn is None:
        return known
    at, before, rate = server.seen_at, known.get(report.name), 0.0
    if before is not None:
        if at <= before.seen_at:
            return known
        if (server.replayed_lsn, server.position_unknown) == (before.position, before.restarted):
            return {**known, report.name: replace(before, seen_at=at)}
        rate = max(0, server.replayed_lsn - before.position) / (at - before.seen_at)
    found = Replay(server.replayed_lsn, at, at, server.position_unknown, rate)
    return {**known, report.name: found}


def backlog_bytes(server: ServerFacts | None) -> int:
    """Received and not replayed yet: what a promotion has to replay first."""
    if server is None or server.received_lsn is None or server.replayed_lsn is None:
        return 0
    return max(0, server.received_lsn - server.replayed_lsn)


def backlog_sentence(server: ServerFacts | None, replay: Replay | None) -> str:
    """How much is left to replay, and about how long that takes; empty if hardly anything."""
    left = backlog_bytes(server)
    if left < MIB:
        return ""
    if replay is None or replay.rate <= 0:
        return f"{size(left)} of WAL are still to be replayed"
    seconds = left / replay.rate
    return f"{size(left)} of WAL are still to be replayed, which takes about {span(seconds)}"


def other_daemon_hears(view: ClusterView, primary: NodeName, since: Instant) -> bool:
    """Whether another daemon has reached the primary since that instant."""
    heard = (one for one in view.daemons.values() if one.heard and one.primary == primary)
    return any(one.looked_at >= since for one in heard)


def awaits_other_daemons(view: ClusterView, primary: NodeName, since: Instant) -> bool:
    """Whether a daemon that watches this primary has yet to report since that instant."""
    return any(one.primary == primary and one.looked_at < since for one in view.daemons.values())


@dataclass(frozen=True, slots=True)
class Doubt:
    """Since when the primary hasn't answered, and what the standbys had heard by then."""

    since: Instant
    """When the first failed round began."""
    began_at: Instant
    """When the latest failed round began."""
    previous_began_at: Instant | None = None
    previous_positions: Mapping[NodeName, Lsn] = field(default_factory=dict[NodeName, Lsn])
    positions: Mapping[NodeName, Lsn] = field(default_factory=dict[NodeName, Lsn])
    dead_at: Instant | None = None
    """When its host was first seen to run nothing of it, and ever since; None: it may write."""
    stopped_at: Instant | None = None
    """When its host first saw every process of it stopped by a signal, and ever since."""

    @property
    def heard_after(self) -> Instant:
        """A standby that heard the primary later than this still hears it.

        It isn't counted from the last answer to us: the last WAL of a busy primary always arrives
        after that, so a crash would never be believed.
        """
        return self.began_at if self.previous_began_at is None else self.previous_began_at


@dataclass(frozen=True)
class Memory:
    primary: NodeName | None = None
    system_identifier: SystemIdentifier | None = None
    timeline: Timeline = Timeline(0)
    """The highest timeline on which a primary was seen or confirmed."""
    version: int = 0
    seen_healthy: bool = False
    highest_epoch: Epoch = Epoch(0)
    calibrations: Mapping[NodeName, Calibration] = field(
        default_factory=dict[NodeName, Calibration]
    )
    standby_timelines: Mapping[NodeName, Timeline] = field(default_factory=dict[NodeName, Timeline])
    upstreams: Mapping[NodeName, NodeName] = field(default_factory=dict[NodeName, NodeName])
    """Standbys that were last seen streaming from another standby, and from which one."""
    application_names: Mapping[NodeName, str] = field(default_factory=dict[NodeName, str])
    """What a standby calls itself on the primary, where its address alone tells them apart."""
    slots: tuple[Slot, ...] = ()
    """Of the primary, as they were last seen."""
    slots_owed: tuple[Slot, ...] = ()
    """Of the primary before, to be made on the present one."""
    required: tuple[tuple[str, int], ...] = ()
    """The primary's settings that must not be lower on a standby."""
    other_managers: Mapping[NodeName, str] = field(default_factory=dict[NodeName, str])
    """Patroni and the like, by the node on whose host it was last seen to run."""
    promise: SyncGuarantee | None = None
    maintenance: Mapping[NodeName, Maintenance] = field(default_factory=dict[NodeName, Maintenance])
    installations: Mapping[NodeName, Installation] = field(
        default_factory=dict[NodeName, Installation]
    )
    """Where servers were found, for the time when they are dead."""
    moved: Mapping[NodeName, Installation] = field(default_factory=dict[NodeName, Installation])
    """Where another data directory was found later: nothing is done there before it is accepted."""
    # Of this process alone.
    primary_since: Instant = Instant(0.0)
    """Looks that began before this one became the primary say nothing of it as one."""
    primary_lsn: Lsn | None = None
    """The furthest position known of the primary, from itself or from its control file."""
    primary_lsn_at: Instant | None = None
    """None: of an earlier process, or of the control file."""
    peak_wal_rate: float = 0.0
    """Bytes a second, as it wrote at its fastest lately, of whichever primary."""
    last_alive_at: Instant | None = None
    failed_rounds: int = 0
    replay_stands: Mapping[NodeName, Replay] = field(default_factory=dict[NodeName, Replay])
    keeping: Mapping[NodeName, ManagedStandbys] = field(
        default_factory=dict[NodeName, ManagedStandbys]
    )
    doubt: Doubt | None = None
    writable_since: Mapping[NodeName, Instant] = field(default_factory=dict[NodeName, Instant])
    """For each node that takes writes: the first of the unbroken looks that saw it do so."""
    shutting_down_since: Instant | None = None
    """Since when it says that it is shutting down, and nothing else."""
    blinded: bool = False
    """The last look was spoilt by our own fault."""
    seen_since: Instant = Instant(0.0)
    """Since when we have not been blind to it for longer than it may be silent."""
    thawed_at: Mapping[NodeName, Instant] = field(default_factory=dict[NodeName, Instant])
    """When we thawed each: looks that began before may say that it is frozen."""

    def name_on_primary(self, node: NodeName) -> str:
        """What a standby calls itself there: its application_name."""
        return self.application_names.get(node, node)

    def is_of_another_cluster(self, server: ServerFacts) -> bool:
        """It was set up anew, or upgraded, or is somebody else's."""
        return self.system_identifier not in (None, server.system_identifier)


def writable_servers(view: ClusterView, memory: Memory) -> dict[NodeName, ServerFacts]:
    """The nodes that take writes: of this cluster, or of any while its identifier isn't known."""
    return {
        report.name: report.server
        for report in view.nodes.values()
        if report.server is not None
        and not report.server.in_recovery
        and not memory.is_of_another_cluster(report.server)
    }


def observe(memory: Memory, view: ClusterView, policy: Policy) -> Memory:
    """Fold one view into the memory."""
    replays = memory.replay_stands
    for report in view.nodes.values():
        memory = _remember_host(memory, report)
        memory = _remember_standby(memory, report, policy)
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
    if primary.began_at <= memory.primary_since:
        return memory
    memory = _remember_primary(memory, primary, policy)
    memory = _remember_checkpoint(memory, primary)
    return _count_round(memory, primary, view, policy)


def _remember_host(memory: Memory, report: NodeReport) -> Memory:
    calibrations = update_calibrations(memory.calibrations, report)
    if calibrations is not memory.calibrations:
        memory = replace(memory, calibrations=calibrations)
    facts = report.host.facts
    if facts is None:
        return memory
    if facts.epoch > memory.highest_epoch:
        memory = replace(memory, highest_epoch=facts.epoch)
    known, found = memory.other_managers.get(report.name, ""), facts.other_manager
    if known == found or (not found and report.server is None):
        # Another failover manager that died together with the server may come back with it.
        return memory
    others = {n: one for n, one in memory.other_managers.items() if n != report.name}
    return replace(memory, other_managers={**others, **({report.name: found} if found else {})})


def _remember_installation(memory: Memory, report: NodeReport) -> Memory:
    """Its data directory is learnt once."""
    found, known = report.installation, memory.installations.get(report.name)
    if found is None or (found == known and report.name not in memory.moved):
        return memory
    if known is not None and found.data_dir != known.data_dir:
        return replace(memory, moved={**memory.moved, report.name: found})
    return with_installation(memory, report.name, found)


def changed_identity(memory: Memory, report: NodeReport) -> Mapping[str, str]:
    """What a node is known by and is another now: nothing is done there until that is accepted."""
    server, moved = report.server, memory.moved.get(report.name)
    changed: dict[str, str] = {}
    if report.host.look.code == HOST_KEY:
        changed[HOST_KEY] = "its SSH host key is not the known one"
    if server is not None and memory.is_of_another_cluster(server):
        system = f"{server.system_identifier}, not {memory.system_identifier}"
        changed["system_identifier"] = f"it belongs to another cluster ({system})"
    if moved is not None:
        was = memory.installations[report.name].data_dir
        changed["data_dir"] = f"its data directory was {was} and is {moved.data_dir} now"
    return changed


def with_installation(memory: Memory, node: NodeName, found: Installation) -> Memory:
    """What was found there is its server from now on."""
    moved = {name: one for name, one in memory.moved.items() if name != node}
    return replace(memory, installations={**memory.installations, node: found}, moved=moved)


def _remember_standby(memory: Memory, report: NodeReport, policy: Policy) -> Memory:
    server = report.server
    if server is None or not server.in_recovery or server.receiver is None:
        return memory
    if server.system_identifier != memory.system_identifier or not server.timeline:
        return memory
    if memory.primary is not None and server.receiver.streams:
        # One that follows the primary needs no entry.
        upstreams = {name: one for name, one in memory.upstreams.items() if name != report.name}
        upstream = policy.node_at(server.receiver.sender_host, server.receiver.sender_port)
        if upstream is not None and upstream not in (memory.primary, report.name):
            upstreams[report.name] = upstream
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
    if server.written_lsn is not None:
        rate = _peak_wal_rate(memory, server, server.written_lsn, policy)
        lsn, lsn_at = server.written_lsn, server.seen_at
    return replace(
        memory,
        system_identifier=server.system_identifier,
        timeline=max(memory.timeline, server.timeline),
        version=server.version,
        seen_healthy=memory.seen_healthy
        or (report.serves and (report.write.ok or not policy.write_check)),
        promise=update_guarantee(
            memory.promise, server.synchronous_standby_names, server.senders, server.written_lsn
        ),
        # Without figures that change at each look, so that they aren't journaled each time.
        slots=tuple(
            replace(slot, wal_status="", retained_bytes=None)
            for slot in server.slots
            if not slot.temporary
        ),
        required=server.limits or memory.required,
        application_names=_application_names(memory, server, policy),
        primary_lsn=lsn,
        primary_lsn_at=lsn_at,
        peak_wal_rate=rate,
    )


RATE_HALVES_S = 60.0
"""A burst counts by half after so long.

It is measured over a second and held against many, so that it counts for more than was written.
"""


def _peak_wal_rate(memory: Memory, server: ServerFacts, written: Lsn, policy: Policy) -> float:
    """Bytes a second: the rate since the last round or the former peak, which fades.

    While the primary isn't seen the peak stays: it bounds what may be written meanwhile.
    """
    rate = memory.peak_wal_rate
    if memory.primary_lsn is not None and memory.primary_lsn_at is not None:
        seconds = server.seen_at - memory.primary_lsn_at
        if seconds >= policy.interval_s / 2:
            faded = rate * 0.5 ** (seconds / RATE_HALVES_S)
            rate = max(faded, (written - memory.primary_lsn) / seconds)
    return rate


def _remember_checkpoint(memory: Memory, report: NodeReport) -> Memory:
    """Where no position is known, take the last checkpoint that the host shows.

    A daemon that starts beside a dead primary then knows at least that much.
    """
    facts = report.host.facts
    if facts is None or facts.system_identifier != memory.system_identifier:
        return memory
    if facts.checkpoint_lsn is None:
        return memory
    if memory.primary_lsn is not None and memory.primary_lsn >= facts.checkpoint_lsn:
        return memory
    return replace(memory, primary_lsn=facts.checkpoint_lsn)


def _application_names(
    memory: Memory, server: ServerFacts, policy: Policy
) -> Mapping[NodeName, str]:
    hosts = [node.host for node in policy.nodes.values()]
    found: dict[NodeName, str] = {}
    for name, node in policy.nodes.items():
        names = {
            sender.application_name
            for sender in server.senders
            if sender.client_address == node.host
        }
        if len(names) == 1 and hosts.count(node.host) == 1:
            found[name] = names.pop()
    return {**memory.application_names, **found}


def _count_round(memory: Memory, primary: NodeReport, view: ClusterView, policy: Policy) -> Memory:
    if primary.our_fault or view.our_network_down or view.journal_failing or not primary.round:
        return memory if memory.blinded else replace(memory, blinded=True)
    # Silence is counted from our first look, never from before it.
    alive_at = primary.began_at if memory.last_alive_at is None else memory.last_alive_at
    if memory.blinded or memory.doubt is not None:
        memory = _forget_before_blindness(memory, primary, alive_at, policy)
    life = _signs_of_life(memory, primary, view, policy)
    heard_at = max([alive_at, *life])
    stops = not primary.held.ok and primary.fresh.outcome is Outcome.SHUTTING_DOWN
    down_since = (memory.shutting_down_since or primary.began_at) if stops else None
    rounds, doubt = memory.failed_rounds, memory.doubt
    if primary.heard:
        rounds, doubt = 0, None
    elif primary.fresh.outcome in SILENT | {Outcome.FAILING}:
        if doubt is None or doubt.began_at != primary.began_at:
            # Rounds that failed before somebody heard it are void: it was alive.
            void = doubt is not None and alive_at < heard_at >= doubt.began_at
            rounds, doubt = 1 if void else rounds + 1, _next_doubt(memory, primary, view)
        if alive_at > primary.began_at or any(at >= primary.began_at for at in life):
            rounds = 0
    return replace(
        memory,
        last_alive_at=heard_at,
        shutting_down_since=down_since,
        failed_rounds=rounds,
        doubt=doubt,
    )


def _forget_before_blindness(
    memory: Memory, primary: NodeReport, alive_at: Instant, policy: Policy
) -> Memory:
    """After long blindness, start anew: old looks don't connect with the present ones."""
    memory = replace(memory, blinded=False)
    if not primary.heard or primary.began_at - alive_at <= policy.threshold_s:
        return memory
    return replace(memory, seen_since=primary.began_at, shutting_down_since=None)


def _signs_of_life(
    memory: Memory, primary: NodeReport, view: ClusterView, policy: Policy
) -> list[Instant]:
    """When the primary was last heard by us, by a standby, by its host and by other daemons."""
    looks = [primary.held, primary.fresh, primary.host.local_socket]
    proofs = [look.ended_at for look in looks if look.outcome in SPOKE]
    others = view.daemons.values()
    proofs += [one.looked_at for one in others if one.heard and one.primary == primary.name]
    standbys = view.others(primary.name)
    heard = (last_heard_by(report, primary, memory, policy) for report in standbys)
    return [*proofs, *(at for at in heard if at is not None)]


def last_heard_by(
    standby: NodeReport, primary: NodeReport, memory: Memory, policy: Policy
) -> Instant | None:
    """When a direct standby or its host last heard the primary, if that was in this doubt.

    A row in pg_stat_wal_receiver isn't enough: it stays until wal_receiver_timeout.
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
    # Or it has received more WAL than in an earlier failed round.
    replays_alone = receiver is None and server.receiver_readable
    if doubt is None or server.received_lsn is None or replays_alone:
        return None
    before = doubt.previous_positions.get(standby.name)
    if before is not None and server.received_lsn > before and server.seen_at > doubt.began_at:
        return doubt.began_at
    return None


def follows_primary_directly(receiver: Receiver, primary: NodeName, policy: Policy) -> bool:
    """Whether its upstream is the primary, as far as addresses tell."""
    return not any(
        node.host == receiver.sender_host and node.port == receiver.sender_port
        for name, node in policy.nodes.items()
        if name != primary
    )


def streams_directly(report: NodeReport, primary: NodeName, policy: Policy) -> bool:
    """Whether its receiver streams, and that from the primary."""
    receiver = None if report.server is None else report.server.receiver
    return (
        receiver is not None
        and receiver.streams
        and follows_primary_directly(receiver, primary, policy)
    )


def _next_doubt(memory: Memory, primary: NodeReport, view: ClusterView) -> Doubt:
    """With one more failed round."""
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
    # Neither one that waits for a disk (D) nor one in a debugger (t). Source: proc_pid_stat(5).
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
    """The host's facts, if it was asked in this round and has seen its server alive before."""
    facts = report.host.facts
    if not report.host.look.ok or facts is None or not report.host_of_now:
        return None
    known = memory.calibrations.get(report.name)
    if known is None or facts.system_identifier != memory.system_identifier:
        return None
    return facts if known.is_of(facts) else None


OF_ONE_PROCESS = (
    "primary_since",
    "primary_lsn",
    "primary_lsn_at",
    "last_alive_at",
    "failed_rounds",
    "replay_stands",
    "keeping",
    "doubt",
    "shutting_down_since",
    "blinded",
    "seen_since",
    "writable_since",
    "thawed_at",
)
"""Of what is remembered, what belongs to one process and one primary.

How fast it wrote does not: the same applications write on, wherever they are led.
"""


def without_process_fields(memory: Memory) -> Memory:
    """Without what was learnt of one primary by one process."""
    fresh = Memory()
    return replace(memory, **{name: getattr(fresh, name) for name in OF_ONE_PROCESS})


NO_MATTER = 16_384.0
"""Bytes a second. In ten minutes they come to less than `max_data_loss` is by default."""


def capped_wal_rate(rate: float) -> float:
    """The rate rounded up to a power of two, as it is journaled."""
    return 2.0 ** (math.ceil(rate) - 1).bit_length() if rate > 0 else 0.0
