"""Types of the JSON documents that the daemon serves and the CLI and the status page read.

This module imports nothing from the rest of failoverd, so that the CLI starts quickly. Keys that
end in `_s` are seconds, and numeric times are Unix times. The CLI may talk to an older daemon, so
it reads recently added keys with `get`.
"""

from collections.abc import Mapping, Sequence
from typing import NotRequired, TypedDict


class CheckResult(TypedDict):
    """The result of one readiness check, for one node or for the whole cluster."""

    check: str
    node: str | None
    verdict: str
    sentence: str
    fix: str
    note: bool
    """Whether the sentence is worth showing although the check has passed."""


class NodeDifference(TypedDict):
    """One way in which a standby differs from the primary. Values never contain secrets."""

    key: str
    consequence: str
    accepted: bool
    after_restart: bool
    primary: str
    standby: str
    effect: str
    fix: str


class StandbyDifferences(TypedDict):
    """The result of comparing one standby with the primary."""

    candidate: bool
    compared: bool
    not_compared: list[str]
    differences: list[NodeDifference]


class Differences(TypedDict):
    """The results of `failoverd diff`."""

    primary: str | None
    standbys: dict[str, StandbyDifferences]


class WorstCaseOutage(TypedDict):
    """The longest outage to expect for one kind of fault."""

    fault: str
    worst_s: float | None
    by: str
    sentence: str


class Readiness(TypedDict):
    """The results of `failoverd check`."""

    ready: bool | None
    """None until the checks have run."""
    seen_s_ago: float | None
    checks: list[CheckResult]
    objectives: list[WorstCaseOutage]


class Takeover(TypedDict):
    """The result of a failover: old and new primary, length of the outage, and WAL lost."""

    old_primary: str | None
    new_primary: str | None
    outage_s: float | None
    """From the first failed probe until the new primary was seen to accept commits."""
    outage_min_s: float | None
    outage_max_s: float | None
    """The bounds of what applications saw. The upper one is None if it is not known."""
    lost_bytes: int | None
    loss_proven: bool
    synchronous_only: bool
    """Whether the loss is proven only for commits that waited for a synchronous standby."""
    not_replicated: str
    """The data that was lost in addition, because replication does not carry it. Often empty."""


class IncidentSummary(Takeover):
    """One row of `failoverd history`. Times are ISO 8601, in UTC."""

    diverged_commits: int | None
    """In a split brain, the commits that only stale primaries have. None if not measured."""
    diverged_commits_exact: bool
    """False if that number is a lower bound."""
    id: int | str
    cluster: str
    blocked: bool
    """Whether the incident is an unfinished failover that cannot continue by itself."""
    outcome: str
    trigger: str
    diagnosis: str
    suspected: str
    began: str
    ended: str
    duration_s: float
    sentence: str
    restarted: list[str]
    """The nodes that failoverd restarted or, in a `restart_failed`, gave up on."""
    statement: str
    """`sentence` without the advice that applied at the time."""


class Milestone(TypedDict):
    """One step in the timeline of an incident."""

    at: str
    after_s: float
    what: str


class IncidentWithTimeline(IncidentSummary):
    course: list[Milestone]


class BlockedStatus(TypedDict):
    """Why failoverd cannot proceed, and what an operator can do about it."""

    reason: str
    why: str
    advice: str
    command: str
    command_effect: NotRequired[str]
    retrying: bool
    """Whether the blocked step is being retried. `state` is then the state of that step."""
    retry_in_s: float


class ActiveIncident(TypedDict):
    epoch: int
    trigger: str
    diagnosis: str | None
    by: str


class ScheduledSwitchover(TypedDict):
    kind: str
    by: str
    to: str | None
    at: float
    home: str | None
    """The primary that a drill returns to; None for a plain switchover."""
    in_s: float


class RollingRestartStatus(TypedDict):
    """A rolling restart that is in progress, has stopped, or has recently finished."""

    id: int
    by: str
    request: Mapping[str, object]
    """The arguments that started it: `node`, `if_pending` and `program_digest`."""
    step: str
    remaining: list[str]
    """The nodes that are still to be restarted, in order. The first is the current node."""
    done: list[str]
    sentence: str
    detail: str
    """What the current step is waiting for. Often empty."""
    awaits_program: bool
    """Whether the daemon is waiting for the result of `--run` on the current node."""
    command: str
    """The command that resumes it if it has stopped."""


class RestartPlan(TypedDict):
    """What `failoverd restart` would do now."""

    refused: str | None
    nodes: list[str]
    steps: list[str]
    resumes: bool
    done: list[str]
    """The nodes that are skipped because the rolling restart that is resumed has restarted them."""
    primary_by: str | None
    """`switchover`, `in_place`, or None if the primary is not restarted."""


class Outlook(TypedDict):
    """What would happen if the primary failed now."""

    would: str
    why: str
    obstacles: Sequence[str]
    candidate: str | None
    expected: str


class FaultCoverage(TypedDict):
    """How failoverd would respond to one kind of fault."""

    action: str
    """`failover`, `restart`, or `wait` if writes would stay down."""
    node: str | None
    why: str
    configured: bool
    """Whether the configuration is meant to cover the fault."""


class RestartStatus(TypedDict):
    """What failoverd is doing about a server that is down."""

    phase: str
    why: str
    failed_starts: int


class DeadManStatus(TypedDict):
    armed: bool
    why: str
    phase: str | None
    node: str | None
    standbys: list[str]


class SlotStatus(TypedDict):
    name: str
    active: bool
    wal_status: str | None
    retained_bytes: int | None


class DivergenceStatus(TypedDict):
    """The WAL that exists only on a former primary and not on the current one."""

    against: str
    timeline: int
    commits: int
    wal_bytes: int
    complete: bool
    running: bool
    sentence: str
    fork: str
    commands: list[str]


class MaintenanceStatus(TypedDict):
    by: str
    reason: str
    until: float
    wait: str
    """Why the node must not be stopped yet; empty if it may be."""
    commits_would_hang: NotRequired[bool]


class ProgressStatus(TypedDict):
    phase: str
    """`copying`, `restoring` or `rewinding`."""
    done_bytes: int
    total_bytes: int
    rate_bytes_s: int
    remaining_s: float | None


class RebuildStatus(TypedDict):
    succeeded: bool
    sentence: str
    damaged_file: str | None
    """The file of the source in which a damaged page made the copy fail."""


class NodeStatus(TypedDict):
    address: str
    up: bool
    role: str
    expected_primary: bool
    held: str
    """The outcome of the probe on the persistent session."""
    fresh: str
    """The outcome of the probe on a new connection."""
    detail: str
    timeline: int | None
    lsn: str | None
    lag_bytes: int | None
    lag_s: float | None
    synchronous: bool
    sync_state: str | None
    """The standby's `sync_state` on the primary, or None if that is not known now."""
    replay_lag_bytes: int | None
    version: str | None
    pending_restart: list[str]
    last_role: str
    """The role in which the server last answered."""
    stale: bool
    """Whether the last probe is too old to describe the present."""
    lag_is_current: bool
    """False while the primary does not answer. The lag is then relative to its last position."""
    upstream_is_up: bool
    """False if the node that this one follows does not answer, whatever `receiver` says."""
    replay_backlog_bytes: int | None
    replay: str
    replay_paused: bool
    follows: str | None
    receiver: str | None
    slots: list[SlotStatus]
    seen_s_ago: float | None
    host: str
    """The outcome of the probe of the node's host."""
    host_detail: str
    calibrated: bool
    recovering: str
    guard: str | None
    other_manager: str
    job: str
    being_replaced: bool
    job_detail: str
    rejoin_in_s: float | None
    progress: ProgressStatus | None
    """The progress of the copy or rewind that is running on this node."""
    last_rebuild: RebuildStatus | None
    divergence: DivergenceStatus | None
    maintenance: MaintenanceStatus | None
    restart: RestartStatus | None
    start_gate: str | None
    """`closed`, `open` or `none`, as last seen; None if it is unknown."""
    held_by: str | None
    """For a replaced primary: `standby_signal`, `start_gate` or `nothing`."""
    fence_confirmed: NotRequired[bool]
    """Whether an operator has confirmed that the node is off, while failoverd cannot stop it."""
    last_error: str
    """If the server is down, the last fatal error in its log, with its detail and hint."""
    boot_warning: str
    """What happens if the host of a replaced primary boots before failoverd has stopped it."""
    changed: Mapping[str, str]
    """A description of each part of the node's identity that has changed."""


class TargetStatus(TypedDict):
    """The state of one redirect target."""

    leads_to: list[str]
    owed: bool
    """Whether the target has yet to be pointed at the primary."""
    reached: bool | None
    sentence: str
    seen_s_ago: float | None
    failures: int
    retry_in_s: float | None


class ReadersStatus(TypedDict):
    """Where one redirect target routes reads."""

    nodes: Sequence[str]
    """The nodes that served reads when the target last answered."""
    fallback: bool
    """Whether the primary is one of them."""
    wanted: Sequence[str] | None
    """The nodes that should serve reads, or None if this daemon does not change the pool now."""
    excluded: Mapping[str, str]
    """Why each other standby serves no reads."""
    error: str
    """Why the last attempt to probe or change the target failed, or an empty string."""


class VerificationStatus(TypedDict):
    """The result of connecting as an application does."""

    result: str
    """`verified`, `not_verified`, `failed` or `pending`."""
    sentence: str


class EndToEndStatus(TypedDict):
    """Whether connections through each redirect target, and the application's own, work."""

    targets: Mapping[str, VerificationStatus]
    application: VerificationStatus | None


class LeadershipSummary(TypedDict):
    """Which of several daemons is the leader, the one that may act on the cluster."""

    kind: str
    leads: bool
    leader: str
    address: str
    term: int
    failing: str
    others: Sequence[str]
    sentence: str


class Status(TypedDict):
    """The status of one cluster."""

    cluster: str
    state: str
    sentence: str
    since_s: float
    diagnosis: str | None
    diagnosis_sentence: str | None
    diagnosis_detail: str
    fault: str
    writes_down_s: float | None
    """For how long writes are known to have been failing or hanging; None if they are not."""
    commits_hang: bool
    """Whether the primary has too few synchronous standbys to acknowledge a commit."""
    journal_failing: str
    would: str
    primary: str | None
    timeline: int
    system_identifier: str | None
    epoch: int
    mode: str
    consecutive_failures: int
    paused_by: str | None
    resume_warning: str
    """Why ending the pause may start a failover. Empty if it would not."""
    paused_until: float | None
    cooldown_remaining_s: float
    blocked: BlockedStatus | None
    incident: ActiveIncident | None
    split_brain: int | None
    scheduled: ScheduledSwitchover | None
    plan_ended: str
    rolling_restart: RollingRestartStatus | None
    switchover_obstacles: list[str]
    outlook: Outlook
    coverage: dict[str, FaultCoverage]
    """The responses to `crash` and to `host_loss`."""
    dead_man: DeadManStatus | None
    nodes: dict[str, NodeStatus]
    targets: dict[str, TargetStatus]
    last_incident: IncidentSummary | None
    readers: NotRequired[Mapping[str, ReadersStatus]]
    """The targets that have `readers`. It is absent if there are none."""
    end_to_end: NotRequired[EndToEndStatus]
    """It is absent without a redirect target and without an `application` section."""
    readiness: NotRequired[Readiness]
    headline: NotRequired[tuple[str, str]]
    """The current situation, and what would happen if the primary failed."""
    leadership: NotRequired[LeadershipSummary]


class RecentSeries(TypedDict):
    """Chart data: the test write's latency and each standby's lag, one value per minute."""

    until: float
    minutes: int
    whole: bool
    observed: int
    """How many of the last minutes this daemon has been running in."""
    series: dict[str, list[float | None]]
