"""The cluster state (`Machine`): everything that failoverd knows about one cluster.

It is journaled before any action runs, and a restarted daemon resumes from it (daemon_restart.py).
A field that does not survive a restart says so in its declaration (facts/storage.py).
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from failoverd.core.diagnosis.diagnosis import FINE, Diagnosis
from failoverd.core.diagnosis.memory import Memory, writable_servers
from failoverd.core.diagnosis.restored_primary import with_primary_kept
from failoverd.core.facts.cluster import ClusterView, Guard, NodeReport
from failoverd.core.facts.dead_man import Arming
from failoverd.core.facts.divergence import Divergence, DivergenceCount
from failoverd.core.facts.evidence import Frozen, SavedSettings, WalEnd, WalLoss
from failoverd.core.facts.keeper import KeeperReport, KeptWal
from failoverd.core.facts.reserved_names import FROZEN_SLOT
from failoverd.core.facts.storage import CLEAR, CUSTOM, NOW, stored
from failoverd.core.facts.sync_guarantee import Fallback, Relaxation, SyncChange
from failoverd.core.facts.values import (
    Epoch,
    Instant,
    Lsn,
    NodeName,
    TargetName,
    Timeline,
    WallTime,
)
from failoverd.core.policy import Mode, Policy
from failoverd.core.state.hold import HoldPurpose, PrimaryHold
from failoverd.core.state.jobs import (
    KEPT_OUT,
    RECORDED,
    Job,
    LossToMeasure,
    NodeJob,
    Scheduled,
    TargetJob,
    TargetReport,
    Targets,
)
from failoverd.core.state.rebuild import RebuildResult
from failoverd.core.state.recovery import (
    Gate,
    PendingPowerOff,
    PrimaryRecord,
    ServerRestart,
    SlotChange,
    WalRetention,
)
from failoverd.core.state.rolling_restart import RollingRestart
from failoverd.core.state.states import (
    Blocked,
    Confirming,
    Electing,
    Fencing,
    Incident,
    Promoting,
    Reverting,
    Salvaging,
    Settling,
    Starting,
    State,
    Watching,
)
from failoverd.fast_replace import replace
from failoverd.text import listed


@dataclass(frozen=True)
class Machine:
    state: State = stored(factory=Starting, on_restart=CUSTOM)
    visit: int = 0
    """A counter that increases each time the state machine enters a state.

    Each action carries the current value, so that a reply to an earlier state can be ignored.
    """
    entered_at: Instant = stored(Instant(0.0), lazy=True, on_restart=NOW, timer=None)
    epoch: Epoch = Epoch(0)
    memory: Memory = field(default_factory=Memory)
    view: ClusterView = stored(
        factory=lambda: ClusterView({}), lazy=True, on_restart=CLEAR, timer=None
    )
    incident: Incident | None = None
    saved: Mapping[NodeName, SavedSettings] = field(default_factory=dict[NodeName, SavedSettings])
    frozen: Mapping[NodeName, Frozen] = stored(factory=dict[NodeName, Frozen], on_restart=CLEAR)
    """A resumed failover freezes the standbys again, because they may have been thawed."""
    freezes_from: int = 0
    """The value of the counter `visit` from which replies about detaching standbys are trusted.

    An older reply that a standby was detached or reattached is ignored, because the action may have
    been reversed since.
    """
    promotion_requested: frozenset[NodeName] = stored(frozenset[NodeName](), name="asked")
    """The nodes that may have received a promotion request during the current failover."""
    requested_position: Lsn | None = stored(None, name="asked_at")
    requested_loss: WalLoss | None = stored(None, name="asked_loss")
    """The data loss that was calculated when the promotion was requested.

    It remains valid as long as failoverd's standby.signal keeps the old primary from writing.
    """
    requested_wal_end: WalEnd | None = stored(None, name="asked_end")
    """The end of the old primary's WAL, if it was known at the promotion request."""
    frozen_by_others: frozenset[NodeName] = frozenset()
    """Standbys that another daemon has detached from the primary, and may have asked to promote."""
    jobs: Mapping[NodeName, NodeJob] = field(default_factory=dict[NodeName, NodeJob])
    dead_man: Arming | None = None
    """The dead-man switch that is or may be armed, or None."""
    dead_man_number: int = 0
    """The sequence number of the last request to arm or disarm the dead-man switch."""
    dead_man_unlike_since: Instant | None = stored(None, lazy=True, on_restart=CLEAR, timer=None)
    """Since when the armed dead-man switch has needed to be armed again with other parameters.

    For example, the set of streaming standbys may have changed. This is not journaled.
    """
    divergences: Mapping[NodeName, DivergenceCount] = field(
        default_factory=dict[NodeName, DivergenceCount]
    )
    """For each former primary or diverged standby, a measurement of the WAL that only it has."""
    split_brain: Epoch = stored(Epoch(0), name="split")
    """The number that identifies the current split-brain incident, or 0 if there is none."""
    paused_by: str | None = None
    paused_until: WallTime | None = stored(None, shifts=True)
    is_pause_maintenance: bool = stored(False, added=True)
    """Whether `paused_until` was set by `maintenance on`, which announces an outage until then."""
    last_confirmed: WallTime | None = stored(None, shifts=True)
    failovers: tuple[WallTime, ...] = stored((), shifts=True)
    """The times of the confirmed automatic failovers in the last 24 hours."""
    stall_failover_at: WallTime | None = stored(None, added=True, shifts=True)
    """When a primary was last replaced automatically because it could not commit."""
    manages_sync_standbys: bool = stored(False, name="managed")
    """Whether failoverd sets synchronous_standby_names."""
    synchronous: SyncChange | None = None
    """A change of synchronous standbys that has been decided but not yet seen in effect."""
    unmeasured: LossToMeasure | None = None
    """The last failover, if its data loss is still only an estimate."""
    earlier_unmeasured: tuple[LossToMeasure, ...] = stored((), added=True)
    """The same for earlier failovers, at most one for each old primary."""
    diagnosis: Diagnosis | None = stored(None, on_restart=CLEAR)
    """The primary's health according to the latest probes, or None if it has not been probed."""
    scheduled: Scheduled | None = None
    plan_ended: str = ""
    """A message on how the last scheduled switchover or drill ended.

    It is empty if a scheduled switchover simply started as planned.
    """
    stopping_since: Instant | None = stored(None, on_restart=CLEAR, timer=None)
    """In a switchover, the earliest time at which clients were paused or turned away."""
    unproved_since: Instant | None = stored(None, added=True, on_restart=CLEAR, timer=None)
    """When the current failover was first blocked because the old primary could not be fenced.

    From then on, `failoverd status` asks the operator to confirm that the old primary is off, and
    shows how much data may be lost.
    """
    targets: Targets = field(default_factory=dict[TargetName, TargetJob])
    """For each redirect target, such as HAProxy, the node that it points at and its retry state."""
    targets_seen: Mapping[TargetName, TargetReport] = stored(
        factory=dict[TargetName, TargetReport], lazy=True, on_restart=CLEAR, timer=None
    )
    gates: Mapping[NodeName, Gate] = stored(factory=dict[NodeName, Gate], added=True)
    """For each node that has a start gate script, whether that gate should be open or closed."""
    restarts: Mapping[NodeName, ServerRestart] = stored(
        factory=dict[NodeName, ServerRestart], added=True
    )
    powering_off: Mapping[NodeName, PendingPowerOff] = stored(
        factory=dict[NodeName, PendingPowerOff], added=True
    )
    """Nodes for which a power-off was requested and may still take effect.

    Until then, they must not be restarted or rejoined.
    """
    rebuilds: Mapping[NodeName, RebuildResult] = stored(
        factory=dict[NodeName, RebuildResult], added=True
    )
    """How the last rebuild of each node ended."""
    rolling_restart: RollingRestart | None = stored(None, added=True)
    hold: PrimaryHold | None = stored(None, added=True)
    primary_record: PrimaryRecord | None = stored(None, added=True)
    keeper_seen: KeeperReport | None = stored(None, added=True, lazy=True, on_restart=CLEAR)
    """The keeper's latest report. A change of it alone is not journaled."""
    keeper_frozen: KeptWal | None = stored(None, added=True)
    """The keeper's WAL, read after the old primary was last fenced in the current failover."""
    given_up_wal: frozenset[str] = stored(frozenset[str](), added=True)
    """The keeper's directories of set-aside WAL from before an adopted restore or upgrade."""
    is_giving_up_wal: bool = stored(False, added=True)
    """Whether the keeper has yet to follow that adopted primary, and so to set its WAL aside."""
    relaxed: Relaxation | None = stored(None, added=True)
    fallback: Fallback | None = stored(None, added=True)
    restores_receivers: bool = stored(False, added=True)
    """Whether a pause has yet to put the absent receivers back into `synchronous_standby_names`."""
    keeps_slots: bool = stored(False, added=True)
    """Whether `logical_slots` is `keep`."""
    slot_changes: Mapping[NodeName, SlotChange] = stored(
        factory=dict[NodeName, SlotChange], added=True, on_restart=CLEAR
    )
    synchronized_subscriptions: frozenset[int] = stored(
        frozenset[int](), added=True, on_restart=CLEAR
    )
    """The OIDs of the subscriptions that were made to wait, if a poll cannot show that."""
    wal_retention: Mapping[NodeName, WalRetention] = stored(
        factory=dict[NodeName, WalRetention], added=True, on_restart=CLEAR
    )
    unsafe_slots: Mapping[NodeName, tuple[str, ...]] = stored(
        factory=dict[NodeName, tuple[str, ...]], added=True
    )
    """The logical slots on each node that may have a gap. They are dropped after the failover."""

    @property
    def primary_report(self) -> NodeReport:
        assert self.memory.primary is not None
        return self.view.report(self.memory.primary)

    @property
    def looked_at(self) -> bool:
        """Return whether the primary is known and has been probed since it became the primary."""
        return self.memory.primary is not None and self.primary_report.round > 0

    @property
    def is_upgrading(self) -> bool:
        return self.hold is not None and self.hold.purpose is HoldPurpose.UPGRADE

    def awaits_upgrade(self, node: NodeName) -> bool:
        """Return whether `setup` has yet to admit this node's new version, or to copy it there."""
        server, job = self.view.server(node), self.jobs.get(node)
        if self.is_upgrading and server is not None and self.memory.is_of_another_cluster(server):
            return True
        return node in self.memory.not_upgraded and (job is None or job.job is not Job.REJOINING)

    def must_be_added_again(self, node: NodeName) -> bool:
        """Return whether only `add` restores this node, because an upgrade has changed its unit."""
        job, memory = self.jobs.get(node), self.memory
        is_abandoned = node in memory.abandoned_upgrades and node in memory.forked
        return is_abandoned and (job is None or job.job is not Job.REJOINING)

    @property
    def is_held(self) -> bool:
        """Return whether an operator is restoring or upgrading the primary."""
        return self.hold is not None and not self.hold.is_adopted

    @property
    def has_epoch(self) -> bool:
        """Return whether `epoch` is this daemon's own, rather than the 0 that any may use."""
        return bool(self.epoch) or self.memory.claims_epoch_zero

    @property
    def can_choose_epoch(self) -> bool:
        """Return whether the journal has an epoch, or the primary's host has reported its own.

        A guess may be a number that an earlier journal has used, which the hosts would refuse.
        """
        return self.has_epoch or self.primary_report.host.facts is not None

    @property
    def next_epoch(self) -> Epoch:
        """Return the number for the next failover, higher than any in the journal or on a host."""
        return Epoch(max(self.epoch, self.memory.highest_epoch) + 1)

    @property
    def in_procedure(self) -> bool:
        """Return whether a failover has started and must be either completed or undone."""
        state = self.state  # A step asks this several times, and `match` is slower.
        if isinstance(state, Starting):
            return state.resuming
        if isinstance(state, Blocked):
            return state.returns_to is not None
        return isinstance(state, (Fencing, Electing, Salvaging, Promoting, Confirming, Reverting))

    @property
    def is_redirecting(self) -> bool:
        """Return whether applications are being redirected to a new primary, or soon will be."""
        if isinstance(self.state, Starting):
            return self.state.settling is not None
        return isinstance(self.state, Settling)

    @property
    def targets_to_redirect(self) -> list[TargetName]:
        """Return the redirect targets that are not yet known to point at the primary."""
        primary = self.memory.primary
        return sorted(name for name, job in self.targets.items() if job.points_at != primary)

    @property
    def losses_to_measure(self) -> tuple[LossToMeasure, ...]:
        """Return the failovers whose data loss is still only an estimate, oldest first."""
        return (*self.earlier_unmeasured, *filter(None, [self.unmeasured]))

    def with_losses_to_measure(self, losses: Iterable[LossToMeasure]) -> Machine:
        kept = tuple({loss.node: loss for loss in losses}.values())
        return replace(self, earlier_unmeasured=kept[:-1], unmeasured=kept[-1] if kept else None)

    @property
    def writers(self) -> list[NodeName]:
        """Return the nodes that accepted writes when they were last probed."""
        return sorted(writable_servers(self.view, self.memory))

    @property
    def several_write(self) -> bool:
        """Return whether several nodes appear writable. This alone does not prove a split brain."""
        return len(self.writers) > 1

    @property
    def only_writer(self) -> NodeName | None:
        """Return the writable node on the latest known timeline, or None unless exactly one is."""
        servers = writable_servers(self.view, self.memory).items()
        latest = [node for node, server in servers if server.timeline >= self.memory.timeline]
        if self.memory.is_primary_abandoned:
            latest = [node for node in latest if node != self.memory.primary]
        return latest[0] if len(latest) == 1 else None

    @property
    def other_writers(self) -> list[NodeName]:
        """Return the writable nodes other than the primary.

        No server is started while any exist.
        """
        return [node for node in self.writers if node != self.memory.primary]

    @property
    def unexpected_writers(self) -> list[NodeName]:
        """Return the writable nodes that are not the primary and were not asked to promote."""
        return [node for node in self.other_writers if node not in self.promotion_requested]

    @property
    def promoted_by_others(self) -> bool:
        """Return whether a node was promoted by someone else and is now the only writable node."""
        writer = self.only_writer
        if writer is None or writer in self.promotion_requested or self.several_write:
            return False
        server = self.view.server(writer)
        return server is not None and server.timeline > self.memory.timeline

    @property
    def unfenced_successors(self) -> list[NodeName]:
        """Return the nodes that someone else has promoted, even if they are silent by now."""
        promoted = self.memory.promoted_nodes - {self.memory.primary, *self.promotion_requested}
        return sorted(node for node in promoted if not self.kept_out(node))

    @property
    def on_later_timeline(self) -> list[NodeName]:
        """Return the standbys that are on a later timeline than the known primary.

        Such a standby shows that someone else has promoted a node, even if that node is down by
        now.
        """
        timelines = {node: frozen.timeline for node, frozen in self.frozen.items()}
        for report in self.view.nodes.values():
            if report.server is not None and report.server.in_recovery:
                timeline = timelines.get(report.name, Timeline(0))
                timelines[report.name] = max(timeline, report.server.timeline)
        # A standby that merely has to be repointed has no reason to be on a later timeline.
        repointed = (Job.DETACHED, Job.REPOINTING)
        explained = (node for node, job in self.jobs.items() if job.job not in repointed)
        accounted_for = {*explained, *self.promotion_requested, self.memory.primary}
        return sorted(
            n
            for n, timeline in timelines.items()
            if timeline > self.memory.timeline and n not in accounted_for
        )

    @property
    def stopped_successor(self) -> tuple[Timeline, NodeName] | None:
        """Return the timeline and name of a stopped node that has replaced the journal's primary.

        Its host shows that. The journal lacks it after a restore, or after a promotion by hand.
        """
        memory = self.memory
        explained = {*self.promotion_requested, memory.primary}
        explained |= {node for node, job in self.jobs.items() if job.job in RECORDED}
        successors = (
            (timeline, name)
            for name, report in self.view.nodes.items()
            if name not in explained and report.server is None and (facts := report.host.facts)
            if facts.guard is Guard.NONE and facts.system_identifier == memory.system_identifier
            if (timeline := facts.recorded_timeline or facts.control_timeline) > memory.timeline
        )
        return max(successors, default=None) if memory.primary and not self.writers else None

    @property
    def may_be_replaced(self) -> bool:
        """Return whether someone else has promoted a node that could still become the primary."""
        return bool(self.unfenced_successors or self.stopped_successor)

    @property
    def frozen_elsewhere(self) -> list[NodeName]:
        """Return the standbys that another daemon has detached from their upstream."""
        observed = {
            report.name
            for report in self.view.nodes.values()
            if report.server is not None
            and report.server.in_recovery
            and report.server.primary_slot_name.startswith(FROZEN_SLOT)
            and not self.memory.is_of_another_cluster(report.server)
            and report.name not in self.saved
            and report.began_at > self.memory.thawed_at.get(report.name, Instant(-1.0))
        }
        return sorted(observed.union(self.frozen_by_others, self.forgotten_freezes))

    @property
    def forgotten_freezes(self) -> list[NodeName]:
        """Return the standbys that are to be thawed although the journal lacks their settings."""
        owed = (node for node, job in self.jobs.items() if job.job is Job.OWED_THAW)
        return sorted(node for node in owed if node not in self.saved)

    @property
    def measured_divergences(self) -> Mapping[NodeName, Divergence]:
        """Return the WAL of their own that was found on the nodes that have not rejoined yet."""
        return {
            node: count.divergence
            for node, count in self.divergences.items()
            if node in self.jobs and count.divergence and count.divergence.wal_bytes
        }

    def divergence_of(self, node: NodeName | None, against: NodeName | None) -> Divergence | None:
        """Return the latest measurement of the WAL that one node has and the other lacks."""
        count = None if node is None else self.divergences.get(node)
        divergence = None if count is None else count.divergence
        return divergence if divergence is not None and divergence.against == against else None

    @property
    def other_managers_text(self) -> str:
        """Describe the other failover managers that were detected, or return an empty string."""
        managers = sorted(self.memory.other_managers.items())
        nodes_by_program = {
            program: [node for node, manager in managers if manager == program]
            for _, program in managers
        }
        return listed(
            (f"{program} also manages {listed(n)}" for program, n in nodes_by_program.items()), ""
        )

    def standbys(self, policy: Policy) -> tuple[NodeName, ...]:
        """Return every standby that answers, including those that cannot be promoted."""
        others = sorted(policy.nodes.keys() - {self.memory.primary, *self.memory.forked})
        return tuple(n for n in others if self.view.report(n).answers and not self.must_rejoin(n))

    def stands_by(self, node: NodeName) -> bool:
        """Return whether a rejoining node runs on its own data, because the primary is down."""
        job = self.jobs.get(node)
        is_started = job is not None and job.job is Job.REJOINING and job.is_carried_out
        return is_started and self.view.report(node).is_standby

    def must_rejoin(self, node: NodeName) -> bool:
        """Return whether the node is left out of elections, whatever WAL it has."""
        return self.kept_out(node) and not (self.stands_by(node) or self._is_rebuilt(node))

    def _is_rebuilt(self, node: NodeName) -> bool:
        """Return whether someone else has made a fenced node a standby, which now runs."""
        report = self.view.report(node)
        is_regular = report.host.facts is not None and report.host.facts.guard is Guard.FOREIGN
        return self.jobs[node].job is Job.QUARANTINED and is_regular and report.is_standby

    def kept_out(self, node: NodeName) -> bool:
        """Return whether the node is fenced or about to be."""
        return node in self.jobs and self.jobs[node].job in KEPT_OUT

    def with_job(self, node: NodeName, job: NodeJob) -> Machine:
        return replace(self, jobs={**self.jobs, node: job})

    def without_job(self, node: NodeName) -> Machine:
        return replace(self, jobs={n: job for n, job in self.jobs.items() if n != node})

    def with_unsafe_slots(self, node: NodeName, names: Iterable[str]) -> Machine:
        slots = {**self.unsafe_slots, node: tuple(sorted(set(names)))}
        return replace(self, unsafe_slots={n: names for n, names in slots.items() if names})

    def with_target(self, name: TargetName, job: TargetJob) -> Machine:
        return replace(self, targets={**self.targets, name: job})

    def without_request(self, node: NodeName) -> Machine:
        """Forget a promotion request that was never sent or can no longer take effect."""
        return replace(self, promotion_requested=self.promotion_requested - {node})

    def without_position(self, node: NodeName) -> Machine:
        """Forget the WAL position at which a standby was detached, as it may be streaming again."""
        return replace(self, frozen={n: f for n, f in self.frozen.items() if n != node})

    def without_freeze(self, node: NodeName) -> Machine:
        """Forget that a standby was detached, once its saved settings are no longer needed."""
        saved = {n: s for n, s in self.saved.items() if n != node}
        return replace(self.without_position(node), saved=saved)


def incident_over(machine: Machine) -> Machine:
    """Forget what was recorded only for the failover that has now ended."""
    return replace(
        without_known_loss(machine),
        memory=with_primary_kept(machine.memory),
        incident=None,
        promotion_requested=frozenset(),
        requested_position=None,
        frozen_by_others=frozenset(),
        keeper_frozen=None,
        stopping_since=None,
        unproved_since=None,
    )


def without_known_loss(machine: Machine) -> Machine:
    """Discard the data loss that was recorded with the promotion request.

    The figure is outdated once the old primary may have written more.
    """
    if machine.requested_loss is None:
        return machine
    return replace(machine, requested_loss=None, requested_wal_end=None)


def mode_of(machine: Machine, policy: Policy) -> Mode:
    """Return the effective mode, which is `observe` if another failover manager is running.

    Two active managers would undo each other's actions.
    """
    return Mode.OBSERVE if machine.memory.other_managers else policy.mode


def is_calm(machine: Machine) -> bool:
    """Return whether the state is `Watching` and the latest probes found the primary fine."""
    return isinstance(machine.state, Watching) and machine.diagnosis in FINE
