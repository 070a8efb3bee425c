"""Background jobs for nodes and redirect targets, which are retried until they succeed.

Jobs run alongside the cluster's state. A redirect target (HAProxy, PgBouncer, a virtual IP, a DNS
name or a command) has pending work until it is known to point at the primary. That happens after a
failover, after the target was down or changed externally, and after it was closed during a fence.
"""

import enum
from collections.abc import Mapping
from dataclasses import dataclass, replace

from failoverd.core.facts.cluster import Look
from failoverd.core.facts.evidence import FenceProof, ProofKind
from failoverd.core.facts.storage import CLEAR, DEADLINE, RETRY, stored
from failoverd.core.facts.values import (
    Epoch,
    Instant,
    Lsn,
    NodeName,
    TargetName,
    Timeline,
    WallTime,
)
from failoverd.core.state.rebuild import CopyProgress, RebuildRequest


@dataclass(frozen=True, slots=True)
class TargetReport:
    """The result of asking a proxy, virtual IP or DNS name where it sends applications."""

    name: TargetName
    look: Look = Look()
    points_at: frozenset[NodeName] = frozenset()
    """The nodes that the proxy or address sends applications to.

    The set is empty if it blocks all connections, or points at no known node.
    """
    sentence: str = ""
    paused: bool = False
    """Whether the proxy is holding its clients, because failoverd or an operator has paused it."""
    limited_to: frozenset[NodeName] = stored(frozenset[NodeName](), added=True)
    """The only nodes that the target can point at, if it cannot leave its site."""

    def leads_to(self, primary: NodeName | None) -> bool:
        """Return whether the target points at the primary, or at no node if it cannot."""
        if not self.look.ok or primary is None:
            return False
        is_idle = self.limited_to and primary not in self.limited_to
        return self.points_at == frozenset(() if is_idle else {primary})


@dataclass(frozen=True, slots=True)
class TargetJob:
    points_at: NodeName | None = None
    """The node that this redirect target was last verified to point at.

    It is None if that is unknown, or if failoverd has made the target block connections.
    """
    closes: bool = False
    pauses: bool = False
    attempt: int = 0
    """The number of the attempt, so that each retry of the redirect runs as a new action."""
    failures: int = 0
    """The number of consecutive failures."""
    retry_at: Instant | None = stored(None, on_restart=CLEAR, timer=RETRY)
    since: Instant = stored(Instant(0.0), on_restart=CLEAR, timer=None)
    """When the redirect target's destination was verified. Older probe results are ignored."""
    is_owed: bool = stored(False, added=True)
    """Whether the redirect that follows a promotion has yet to succeed."""


Targets = Mapping[TargetName, TargetJob]


def after_closing(targets: Targets, *, pausing: bool = False) -> Targets:
    """Mark the proxies that are about to block connections, so that they are reopened later."""
    return {
        name: restart_job(job) if job.closes or (pausing and job.pauses) else job
        for name, job in targets.items()
    }


def restart_job(job: TargetJob) -> TargetJob:
    return replace(job, points_at=None, attempt=job.attempt + 1, failures=0, retry_at=None)


def leads_to_primary(job: TargetJob, report: TargetReport | None, primary: NodeName | None) -> bool:
    """Return whether a redirect target, such as HAProxy, was last seen using only the primary."""
    if primary is None or job.points_at != primary:
        return False
    outdated = report is None or report.look.began_at <= job.since
    return outdated or (report is not None and report.leads_to(primary))


@dataclass(frozen=True, slots=True)
class Scheduled:
    """A switchover that is scheduled for later, or a drill (a switchover and back) in progress."""

    by: str
    to: NodeName | None = None
    at: WallTime = stored(WallTime(0.0), shifts=False)
    home: NodeName | None = None
    """For a drill, the original primary, to which the drill switches back."""
    lose_slots: bool = stored(False, added=True)
    site: str = stored("", added=True)
    force: bool = stored(False, added=True)
    failed_pauses: int = stored(0, added=True)
    """How often the switchover was undone and postponed, because clients could not be paused."""
    failure: str = stored("", added=True)
    allow_other_collation: bool = stored(False, added=True)


TRIES = 3
"""The number of quick rejoin attempts, after which the checks report the node as failing."""


class Job(enum.StrEnum):
    """The kind of background work that is pending for one node, such as a rejoin.

    Such work can take hours, so it runs independently of the cluster's state.
    """

    OWED_UNGUARD = "owed_unguard"
    OWED_FENCE = "owed_fence"
    """An operator has requested that the node be fenced."""
    OWED_GUARD = "owed_guard"
    """The node was fenced from outside, for example by a power-off, and has no standby.signal.

    As soon as its host answers, failoverd writes that file and stops the server.
    """
    QUARANTINED = "quarantined"
    """The node is fenced and has been replaced. It must not come back as a primary."""
    SUPERSEDED = "superseded"
    """The node is a former primary that has been replaced but not fenced."""
    REJOINING = "rejoining"
    """The node is rejoining, and can only start as a standby."""
    DETACHED = "frozen"
    """The standby was detached from the old primary and does not follow the new one yet.

    Only journals of older releases contain this value.
    """
    REPOINTING = "repointing"
    """The standby must replicate from the current primary, and has not been seen doing so yet."""
    DIVERGED = "diverged"
    """The standby must be rewound or copied again.

    It is either ahead of the point where the new timeline forked, or needs WAL that the new primary
    no longer has.
    """
    EQUIPPING = "equipping"
    """The node is the new primary, and still needs the old primary's slots and a checkpoint."""
    OWED_THAW = "owed_thaw"
    """The standby was detached for a failover, and its settings must still be restored."""


KEPT_OUT = frozenset({Job.OWED_FENCE, Job.OWED_GUARD, Job.QUARANTINED, Job.REJOINING})
RECORDED = KEPT_OUT | {Job.SUPERSEDED}
"""The kinds of background work that mark a node as fenced or as a replaced primary."""

TO_FOLLOW = frozenset({Job.DETACHED, Job.REPOINTING, Job.DIVERGED})
"""The kinds of background work that make a standby follow the current primary.

Such a standby never has its previous `primary_conninfo` restored.
"""


@dataclass(frozen=True, slots=True)
class NodeJob:
    """A piece of background work that is pending for one node, such as a fence or a rejoin.

    All kinds share one class because they are retried, displayed and journaled alike. Fields that a
    kind does not use keep their defaults.
    """

    job: Job
    epoch: Epoch
    attempt: int = 0
    retry_at: Instant | None = stored(None, on_restart=CLEAR, timer=RETRY)
    told: bool = False
    """The stored value behind `is_carried_out` and `is_confirmed_off`."""
    keep_down_at: Instant | None = stored(None, on_restart=CLEAR, timer=RETRY)
    """When to retry a failed attempt to keep the node's service stopped."""
    timeline: Timeline = Timeline(0)
    """The timeline that the node was on when it was replaced.

    A fenced node has one only while its successor is proved to have every synchronous commit of
    that timeline (rule 24).
    """
    begun: bool = False
    """Whether the rejoin process has been started on the host."""
    failures: int = 0
    """The number of failed rejoin attempts."""
    rejoin_at: Instant | None = stored(None, on_restart=CLEAR, timer=DEADLINE)
    """When the node rejoins automatically."""
    detail: str = stored("", name="said")
    """A message for operators with the progress of this work, or the reason why it failed."""
    rebuild: RebuildRequest | None = stored(None, added=True)
    """The operator's request, if this rejoin must replace the node's data with a full copy."""
    progress: CopyProgress | None = stored(None, added=True)
    compares_data: bool = stored(False, added=True)
    """Whether this rejoin is given up if the primary has lost data that the node still has."""
    keeps_data: bool | None = stored(None, added=True)
    """Whether a rejoin makes a full copy to keep the rows of lost commits, or None if undecided."""
    failed_comparisons: int = stored(0, added=True)
    """How often this rejoin has tried in vain to compare the node's data with the primary's."""
    is_stranded: bool = stored(False, added=True)
    """Whether the standby lost its WAL or slot outside a failover, so that a copy needs a key."""
    was_replaced: bool = stored(False, added=True)
    """Whether this rejoin of a forked node belongs to the failover that has fenced it."""
    retries_slowly: bool = stored(False, added=True)
    """Whether the rejoin is tried again although its quick attempts have failed.

    It is not if the node may have the only copy of some data, which older releases record in the
    same way as failed attempts.
    """
    returns_to: Job | None = stored(None, added=True)
    """For a node that an operator has only had started as a standby, its job from before that.

    The command was given while there was no primary, and does not allow a rewind or a copy.
    """
    was_shut_down: bool = stored(False, added=True)
    """Whether this old primary's host was shut down, so that it rejoins when the host is back."""

    @property
    def is_carried_out(self) -> bool:
        """Return whether the job's action is done, and only its result remains to be observed."""
        return self.told and self.job is not Job.OWED_GUARD

    @property
    def is_confirmed_off(self) -> bool:
        """Return whether an operator has confirmed that the node is off and will stay off."""
        return self.told and self.job is Job.OWED_GUARD

    @property
    def is_rebuilding(self) -> bool:
        """Return whether the node is being rebuilt, on request or automatically."""
        return self.rebuild is not None or (self.is_stranded and self.job is Job.REJOINING)


def earlier_job(job: NodeJob) -> NodeJob:
    """Return the job that an operator's request to start the node as a standby has interrupted."""
    kind = job.returns_to or job.job
    return replace(job, job=kind, returns_to=None, told=False, retry_at=None, detail="")


def start_by_hand_advice(primary: NodeName) -> str:
    """Return the advice for an old primary that was stopped and failed to restart."""
    return f"check the primary's server log for the cause, then: failoverd unfence {primary}"


def job_after_proof(proof: FenceProof | None) -> Job:
    """Return the kind of background work that remains for a node that has just been fenced.

    Stopping the server through its host also writes a standby.signal. After any other fencing
    method, such as a power-off, that file still has to be written.
    """
    stopped = proof is not None and proof.kind is ProofKind.STOPPED
    return Job.QUARANTINED if stopped else Job.OWED_GUARD


@dataclass(frozen=True, slots=True)
class LossToMeasure:
    """A failover whose data loss is only an estimate, and still has to be measured."""

    node: NodeName
    """The old primary, on whose disk the lost WAL is to be measured."""
    incident: Epoch
    timeline: Timeline
    """The timeline on which the old primary wrote."""
    switch_point: Lsn
    attempt: int = 0
    retry_at: Instant | None = stored(None, on_restart=CLEAR, timer=RETRY)
    flushed: Lsn | None = stored(None, added=True)
    """How much WAL the old primary was seen to have. A disk with less is from an image."""
    boot_id: str | None = stored(None, added=True)
    """The only boot in which its disk gives an exact figure. Older journals have None."""
