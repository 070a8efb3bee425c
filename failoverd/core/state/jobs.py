"""Background jobs for nodes and redirect targets, which are retried until they succeed.

Jobs run alongside the cluster's state. A redirect target (HAProxy, PgBouncer, a virtual IP, a DNS
name or a command) has pending work until it is known to point at the primary. That happens after a
failover, after the target was down or changed externally, and after it was closed during a fence.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from dataclasses import dataclass, replace

from failoverd.core.facts.cluster import (
    Epoch,
    FenceProof,
    Instant,
    Look,
    Lsn,
    NodeName,
    ProofKind,
    TargetName,
    Timeline,
    WallTime,
)
from failoverd.core.state.rebuild import CopyProgress, RebuildRequest


@dataclass(frozen=True, slots=True)
class TargetReport:
    """The result of probing a redirect target. `look.ok` is true if the target answered."""

    name: TargetName
    look: Look = Look()
    points_at: frozenset[NodeName] = frozenset()
    """The nodes that the target points at. Empty if it is closed or points at no known node."""
    sentence: str = ""
    paused: bool = False
    """Whether clients are paused, by failoverd or by an operator (whose pause is left alone)."""

    def leads_to(self, primary: NodeName | None) -> bool:
        return self.look.ok and primary is not None and self.points_at == frozenset({primary})


@dataclass(frozen=True, slots=True)
class TargetJob:
    points_at: NodeName | None = None
    """The last verified destination, or None if it is unknown or failoverd closed the target."""
    closes: bool = False
    pauses: bool = False
    attempt: int = 0
    """A counter that makes each retry a distinct effect."""
    failures: int = 0
    """The number of consecutive failures."""
    retry_at: Instant | None = None
    since: Instant = Instant(0.0)
    """When `points_at` was verified. Probes that began earlier are ignored."""


Targets = Mapping[TargetName, TargetJob]


def after_closing(targets: Targets, *, pausing: bool = False) -> Targets:
    """Mark the redirect targets that are about to block connections, so they are reopened later."""
    return {
        name: restart_job(job) if job.closes or (pausing and job.pauses) else job
        for name, job in targets.items()
    }


def restart_job(job: TargetJob) -> TargetJob:
    return replace(job, points_at=None, attempt=job.attempt + 1, failures=0, retry_at=None)


def leads_to_primary(job: TargetJob, report: TargetReport | None, primary: NodeName | None) -> bool:
    """Return whether the target was last seen pointing at the primary and at no other node."""
    if primary is None or job.points_at != primary:
        return False
    outdated = report is None or report.look.began_at <= job.since
    return outdated or (report is not None and report.leads_to(primary))


@dataclass(frozen=True, slots=True)
class Scheduled:
    """A switchover that is scheduled for later, or a drill (a switchover and back) in progress."""

    by: str
    to: NodeName | None = None
    at: WallTime = WallTime(0.0)
    home: NodeName | None = None
    """For a drill, the original primary, to which the drill switches back."""


class Job(enum.StrEnum):
    """The kind of background work that is pending for one node, such as a rejoin.

    Such work can take hours, so it runs independently of the cluster's state.
    """

    OWED_UNGUARD = "owed_unguard"
    OWED_FENCE = "owed_fence"
    """An operator has requested that the node be fenced."""
    OWED_GUARD = "owed_guard"
    """The node was fenced without a guard. It is guarded and stopped once its host answers."""
    QUARANTINED = "quarantined"
    """The node is fenced and has been replaced. It must not come back as a primary."""
    SUPERSEDED = "superseded"
    """The node is a former primary that has been replaced but not fenced."""
    REJOINING = "rejoining"
    """The node is rejoining, and can only start as a standby."""
    DETACHED = "frozen"
    """The standby is frozen and not yet repointed. Only older journals contain this value."""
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
    """The settings that a freeze changed have not been restored yet."""


KEPT_OUT = frozenset({Job.OWED_FENCE, Job.OWED_GUARD, Job.QUARANTINED, Job.REJOINING})
RECORDED = KEPT_OUT | {Job.SUPERSEDED}
"""Jobs that mark a node as fenced or replaced, so that its writes no longer count."""

TO_FOLLOW = frozenset({Job.DETACHED, Job.REPOINTING, Job.DIVERGED})
"""Jobs of standbys that must follow the current primary, and never get their old upstream back."""


@dataclass(frozen=True, slots=True)
class NodeJob:
    """A pending job for one node.

    All kinds share one class because they are retried, displayed and journaled alike. Fields that a
    kind does not use keep their defaults.
    """

    job: Job
    epoch: Epoch
    attempt: int = 0
    retry_at: Instant | None = None
    told: bool = False
    """Whether the action has been carried out, so that only its result remains to be observed.

    For `OWED_GUARD`, it means that an operator has confirmed that the node is off and stays off.
    """
    keep_down_at: Instant | None = None
    """When to retry a failed attempt to keep the node's service stopped."""
    timeline: Timeline = Timeline(0)
    """The timeline that the node was on when it was replaced."""
    begun: bool = False
    """Whether the rejoin process has been started on the host."""
    failures: int = 0
    """The number of failed rejoin attempts."""
    rejoin_at: Instant | None = None
    """When the node rejoins automatically."""
    said: str = ""
    """A message with the job's progress or the reason for its failure."""
    rebuild: RebuildRequest | None = None
    """The operator's request, if this rejoin must replace the node's data with a full copy."""
    progress: CopyProgress | None = None


def start_by_hand_advice(primary: NodeName) -> str:
    """Return the advice for an old primary that was stopped and failed to restart."""
    return f"check its server log for the cause, then: failoverd unfence {primary}"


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
    """The old primary."""
    incident: Epoch
    timeline: Timeline
    """The timeline on which the old primary wrote."""
    switch_point: Lsn
    attempt: int = 0
    retry_at: Instant | None = None
