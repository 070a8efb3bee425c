"""Types of the JSON documents that the daemon serves and the CLI and the status page read.

This module imports nothing from the rest of failoverd, so that the CLI starts quickly. Keys that
end in `_s` are seconds, and numeric times are Unix times. The CLI may talk to the daemon of
the previous release, so a key that this daemon does not send is `NotRequired`.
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
    """Whether the check's message is shown as a note to the operator although the check passed."""
    in_verdict: bool
    """Whether this result keeps the cluster's verdict from being "All is well"."""
    overdue: bool
    """Whether it does so only because timeouts have left it without a recent result."""
    timed_out: str
    """The activity whose timeout is all that this warning reports. Otherwise it is empty."""
    downgraded: bool
    """Whether this is a failure that counts as a warning, since another standby could take over."""
    hazard: str
    """The verdict's sentence for a warning that degrades it. Otherwise it is empty."""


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


class LoadedFile(TypedDict):
    """The configuration file with which the daemon runs."""

    file: str
    identity: list[int] | None
    """The file's device and inode numbers, or None if it is gone."""


class ConfigurationDifference(TypedDict):
    """A key that a candidate file writes differently. A value is None if it is not written."""

    key: str
    running: str | None
    candidate: str | None
    needs_restart: bool


class CandidateComparison(TypedDict):
    """What installing a candidate file would mean for the running daemon."""

    file: str
    differences: list[ConfigurationDifference]
    needs_restart: bool
    reload_refusal: str | None
    """Why a reload would be refused now, apart from `needs_restart`."""


class RefusedSignal(TypedDict):
    signal: str
    reason: str
    at: float


class WorstCaseOutage(TypedDict):
    """The longest outage to expect for one kind of fault."""

    fault: str
    worst_s: float | None
    by: str
    sentence: str


class Readiness(TypedDict):
    """The results of `failoverd check`."""

    ready: bool | None
    """Whether no readiness check fails, or None until the checks have run."""
    seen_s_ago: float | None
    checks: list[CheckResult]
    objectives: list[WorstCaseOutage]


class Takeover(TypedDict):
    """The result of a failover: old and new primary, length of the outage, and WAL lost."""

    old_primary: str | None
    new_primary: str | None
    outage_s: float | None
    """The seconds from the last commit seen until the first one after it."""
    outage_min_s: float | None
    outage_max_s: float | None
    """The longest that the outage can have lasted for applications, or None if that is unknown.

    `outage_min_s` is the corresponding lower bound.
    """
    outage_observed: bool
    """Whether failoverd watched the whole outage. If not, only the bounds are reliable."""
    outage_open: bool
    """Whether failoverd watched all of `outage_s`, at the end of which commits still hung."""
    lost_bytes: int | None
    lost_commits: int | None
    """The transactions that only the old primary has, or None unless all were counted.

    With `loss_unverified`, this is a lower bound.
    """
    waiting_commits: NotRequired[int]
    """How many of the lost or diverged commits were still waiting, and so never acknowledged."""
    loss_proven: bool
    loss_unverified: str
    """Which evidence is missing to verify that no more than `lost_bytes` was lost, or ""."""
    loss_is_minimum: bool
    """Whether the loss is unknown, and `lost_bytes` is only the standby's last known lag."""
    synchronous_only: bool
    """Whether the loss is proven only for commits that waited for a synchronous standby."""
    bypasses: list[str]
    """The roles and databases that may have lost commits because of their `synchronous_commit`."""
    keeper_bytes: int
    """The WAL that the new primary got from the keeper."""
    missing_data: str
    """The parts of tables and indexes that the new primary lacks, or "" if none are known."""
    awaits_names: NotRequired[bool]
    """Whether `not_replicated` lists files whose relations the new primary has yet to name."""
    not_replicated: str
    """A description of the data that was lost because it is not replicated, or "" if none was.

    Unlogged tables are an example.
    """


class IncidentSummary(Takeover):
    """One row of `failoverd history`. Times are ISO 8601, in UTC."""

    diverged_commits: int | None
    """The number of commits that exist only on a former primary after a split brain.

    It is None if they were not counted.
    """
    diverged_commits_exact: bool
    """Whether `diverged_commits` is exact. If not, it is a lower bound."""
    id: int | str
    cluster: str
    blocked: bool
    """Whether the incident is an unfinished failover that cannot continue by itself."""
    outcome: str
    trigger: str
    diagnosis: str
    switch_fired: bool
    """Whether the diagnosis is `crashed` because the dead-man switch stopped the primary."""
    read_only: NotRequired[bool]
    """Whether the new primary was read-only, and has not been seen to accept writes since."""
    was_down: bool
    """Whether the primary's server is known to have been down, whatever the first diagnosis."""
    lacks_data_directory: bool
    """Whether the primary was replaced because its data directory was gone."""
    host_shutdown: bool
    """Whether the shutdown of the primary's host caused this incident."""
    abandoned_hold: bool
    """Whether an operator gave up a restore or an upgrade, and returned to a standby's data."""
    announced_restore: bool
    """Whether the outcome `promoted_by_hand` is a restore that an operator had announced."""
    promoted_node: NotRequired[str | None]
    """The node that someone else had promoted when the incident ended."""
    fallback_open: NotRequired[bool]
    """Whether the outcome is a `fallback` that has not ended."""
    suspected: str
    began: str
    ended: str
    duration_s: float
    sentence: str
    restarted: list[str]
    """The nodes that failoverd restarted in this incident, or tried in vain to restart."""
    statement: str
    """The text of `sentence` without its advice to the operator, which may be out of date."""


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
    command_effect: str
    retrying: bool
    """Whether failoverd is currently retrying the step at which the failover was blocked."""
    retry_in_s: float


class NextStepStatus(TypedDict):
    """One of the steps that an operator must take (core/reporting/next_steps.py)."""

    action: str
    preface: NotRequired[str]
    summary: str
    node: str | None
    command: str
    run_on: str | None
    risk: str
    detail: str


class OfferedCommand(TypedDict):
    """A command that was recently one of the next steps (observability/offered_commands.py)."""

    verb: str
    fields: dict[str, str | bool | None]
    needless_because: str


class ActiveIncident(TypedDict):
    epoch: int
    trigger: str
    diagnosis: str | None
    by: str


class ScheduledSwitchover(TypedDict):
    kind: str
    by: str
    to: str | None
    site: str
    at: float
    home: str | None
    """The node that becomes the primary again at the end of a drill, or None for a switchover."""
    in_s: float
    obstacles: list[str]
    """Why a drill cannot switch back yet."""


class RollingRestartStatus(TypedDict):
    """A rolling restart that is in progress, has stopped, or has recently finished."""

    id: int
    by: str
    request: Mapping[str, object]
    """The arguments of the restart command: `node`, `if_pending` and the others."""
    step: str
    remaining: list[str]
    """The nodes that are still to be restarted, in order. The first is the current node."""
    done: list[str]
    sentence: str
    detail: str
    """What the rolling restart is currently waiting for, or "" if there is nothing to report."""
    awaits_program: bool
    """Whether the daemon is waiting for the result of `--run` on the current node."""
    awaits_client: bool
    """Whether it is waiting for `failoverd restart` to carry out the current step, of any kind."""
    boot_id: str
    """The boot of the current node's host that `--reboot` ends, or ""."""
    command: str
    """The command line with which an operator can resume the rolling restart if it has stopped."""


class RestartPlan(TypedDict):
    """What `failoverd restart` would do now."""

    refused: str | None
    nodes: list[str]
    steps: list[str]
    resumes: bool
    done: list[str]
    """The nodes that are skipped because an earlier, interrupted run has already restarted them."""
    primary_by: str | None
    """How the primary is restarted: `switchover`, `in_place`, or None if it is not restarted."""
    reboots: bool


class Outlook(TypedDict):
    """What would happen if the primary failed now."""

    would: str
    why: str
    obstacles: Sequence[str]
    rules: list[str]
    """A code for each obstacle that comes from a rule, such as `cooldown`, `mode` or `paused`."""
    candidate: str | None
    expected: str


class FaultCoverage(TypedDict):
    """How failoverd would respond to one kind of fault."""

    action: str
    """What failoverd would do: `failover`, `restart`, or `wait` if writes might stay down."""
    node: str | None
    why: str
    configured: bool
    """Whether failoverd is configured to recover from this kind of fault without an operator."""


class RestartStatus(TypedDict):
    """What failoverd is doing about a server that is down."""

    phase: str
    why: str
    failed_starts: int


class DeadManStatus(TypedDict):
    armed: bool
    arming: bool
    """Whether it is about to be armed."""
    why: str
    phase: str | None
    node: str | None
    standbys: list[str]


class SynchronousStatus(TypedDict):
    mode: str
    """The setting `synchronous`: `unmanaged`, `managed` or `strict`."""
    in_force: bool
    """Whether every commit that waited is known to be on a standby or the keeper."""
    bypasses: list[str]
    """The roles and databases whose `synchronous_commit` skips the wait."""
    relaxed_by: str | None
    relaxed_until: float | None
    why_commits_wait: str
    command: str
    """While commits wait, the command that allows asynchronous commits."""
    command_by_hand: NotRequired[str]
    """The command that allows asynchronous commits while the daemon is paused or stopped."""
    strict_warning: str
    """That commits will begin to wait once `strict` is enforced again. Empty if they will not."""
    wait_warning: NotRequired[str]
    """What would make commits wait, if they depend on a single receiver. Otherwise empty."""
    conversion_command: NotRequired[str]
    """The command that converts a cluster which is `unmanaged` without that being configured."""


class KeeperStatus(TypedDict):
    state: str
    name: str
    """The keeper's `application_name`, or "" if it has none yet."""
    detail: str
    sentence: str
    stopped: bool
    """Whether the keeper is not streaming, other than for a brief reconnection."""
    fix: str
    start: str | None
    end: str | None
    outlives_daemon: bool
    lag_bytes: NotRequired[int | None]
    """The primary's WAL that the keeper has not flushed, or None if that is unknown."""
    exclusive_bytes: int
    """The WAL that the keeper has and no standby is known to have."""
    dropped_bytes: NotRequired[int | None]
    """The WAL before `start` that no standby is known to have, or None if that is unknown."""
    drops_oldest: NotRequired[bool]
    """Whether the keeper drops its oldest WAL when it is full. `room_bytes` includes that WAL."""
    used_bytes: int
    room_bytes: int
    flush_s: float
    set_aside: list[str]
    """The directories with WAL that the primary lacks."""


class SlotStatus(TypedDict):
    name: str
    active: bool
    wal_status: str | None
    retained_bytes: int | None
    has_consumer: bool
    """Whether it is a physical slot for something other than a node, such as a backup server."""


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
    commits_would_hang: bool
    pending: list[str]
    """The effects of the maintenance that no probe has shown yet."""


class ProgressStatus(TypedDict):
    phase: str
    """How the data directory is being filled: `copying`, `restoring` or `rewinding`."""
    activity: str
    """The node's `job_detail` without the amounts, or "" until the next poll after a restart."""
    done_bytes: int
    total_bytes: int
    rate_bytes_s: int
    remaining_s: float | None


class RebuildStatus(TypedDict):
    succeeded: bool
    sentence: str
    damaged_file: str | None
    """The file on the source node whose damaged page made the rebuild fail, or None."""


class NodeStatus(TypedDict):
    address: str
    site: str
    up: bool
    role: str
    expected_primary: bool
    held: str
    """The outcome of the last probe over failoverd's persistent SQL session, such as `ok`."""
    fresh: str
    """The outcome of the last probe that opened a new SQL connection, such as `ok`."""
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
    """The role (primary or standby) that the server had when it last responded."""
    stale: bool
    """Whether the node's last probe result is too old to be trusted."""
    lag_is_current: bool
    """Whether the lag was measured against the primary's current WAL position.

    While the primary does not respond, this is False and its last known position is used.
    """
    upstream_is_up: bool
    """False if this standby's upstream server does not respond.

    The `receiver` field may then still say `streaming`.
    """
    replay_backlog_bytes: int | None
    replay: str
    replay_paused: bool
    replication_fault: str
    """The `fault` of the standby's `Condition`, such as `not streaming`; otherwise empty."""
    follows: str | None
    receiver: str | None
    slots: list[SlotStatus]
    seen_s_ago: float | None
    host: str
    """The outcome of the last probe of the node's host, which normally uses SSH."""
    host_detail: str
    calibrated: bool
    recovering: str
    guard: str | None
    other_manager: str
    job: str
    being_replaced: bool
    job_detail: str
    way_back: str
    """What an operator must know or do to bring the node back as a standby; otherwise empty."""
    stands_by: bool
    """Whether a rejoining node runs as a standby on its own data, because the primary is down."""
    rejoin_in_s: float | None
    progress: ProgressStatus | None
    """The progress of the copy or rewind that is running on this node."""
    last_rebuild: RebuildStatus | None
    divergence: DivergenceStatus | None
    maintenance: MaintenanceStatus | None
    stop_warning: str
    """Why commits would wait if this node were stopped, or replaced as the primary, or ""."""
    rebuild_refusal: str
    """The refusal that `rebuild` would get because commits depend on this node, or ""."""
    restart: RestartStatus | None
    start_gate: str | None
    """The last known state of the script that prevents an unauthorized start as a primary.

    It is `closed` (enforcing), `open`, `none` (not installed), or None if it is unknown.
    """
    held_by: str | None
    """What keeps a replaced primary from starting as a primary again.

    It is `standby_signal`, `start_gate` or `nothing`. For other nodes it is None.
    """
    awaits_upgrade: bool
    """Whether `setup` has yet to finish a major upgrade on this node."""
    fence_confirmed: bool
    """Whether an operator ran `confirm-fenced` for this node, which failoverd has yet to stop."""
    last_error: str
    """If the server is down, the last fatal error in its log, with its detail and hint."""
    stopped_by_dead_man: bool
    """Whether the server is down, and its host reports that the dead-man switch has stopped it."""
    has_responder: NotRequired[bool]
    """Whether the node's host answers the health checks of load balancers. Absent if unknown."""
    boot_warning: str
    """A message that says what a replaced primary would do if its unreachable host booted now."""
    installation: Mapping[str, str]
    """The server's detected `data_dir`, `bin_dir`, `port`, `socket_dir` and `debian_cluster`."""
    changed: Mapping[str, str]
    """A message for each identifier of the node that has changed, such as its SSH host key."""


class TargetStatus(TypedDict):
    """The state of one proxy, virtual IP or DNS name that failoverd points at the primary."""

    leads_to: list[str]
    owed: bool
    """Whether the proxy, virtual IP or DNS name still has to be pointed at the current primary."""
    reached: bool | None
    sentence: str
    seen_s_ago: float | None
    failures: int
    retry_in_s: float | None
    pauses: bool
    """Whether it makes clients wait during a planned stop of the primary."""


class ReadersStatus(TypedDict):
    """The nodes to which one proxy or DNS record sends read-only traffic."""

    nodes: Sequence[str]
    """The nodes that were receiving reads when the proxy or name server was last queried."""
    fallback: bool
    """Whether the primary is among the nodes that receive read-only traffic."""
    wanted: Sequence[str] | None
    """The nodes that should receive reads, or None while this daemon is not routing reads."""
    excluded: Mapping[str, str]
    """The standbys that receive no read-only traffic, each with the reason."""
    error: str
    """Why the last attempt to query or change the read routing failed, or "" if it succeeded."""


class VerificationStatus(TypedDict):
    """The result of connecting as an application does."""

    result: str
    """The outcome of the connection test: `verified`, `not_verified`, `failed` or `pending`."""
    sentence: str


class EndToEndStatus(TypedDict):
    """The results of the test connections that check whether applications can reach the primary.

    There is one for each redirect target (such as a pooler), and one with the application's login.
    """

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


class ProblemStatus(TypedDict):
    kind: str
    level: str
    subject: str
    """The node or the check that has the problem, or "" if it concerns the whole cluster."""
    sentence: str
    detail: str


class VerdictStatus(TypedDict):
    """The verdict on a cluster."""

    level: str
    """`well`, `pending`, `degraded` or `critical`."""
    needs_operator: bool
    problems: list[ProblemStatus]
    """Everything that keeps the cluster from being well, the most urgent first."""


class SlotProspect(TypedDict):
    survives: str
    """`nothing`, `crash` (including a switchover) or `host_loss`."""
    why: str


class SiteStatus(TypedDict):
    """What the loss of one site would mean."""

    survived: bool
    """Whether writes would go on without an operator."""
    sentence: str


class LogicalSlotStatus(TypedDict):
    sentence: str
    standbys: dict[str, SlotProspect]
    """What the slot survives if each of these standbys takes over."""
    fixes: list[str]


class HoldStatus(TypedDict):
    """A restore or an upgrade of the primary that an operator has announced."""

    node: str
    purpose: str
    phase: str
    detached: list[str]
    lacking_bytes: dict[str, int]
    """The WAL from before the hold that each detached standby lacks."""
    open_targets: list[str]
    """The redirect targets that do not hold applications back."""
    responder_closed: bool
    """Whether the primary's host fails the health checks of load balancers."""


class RestoreStatus(TypedDict):
    """The choice between two histories. All fields are empty if there is none to make."""

    sentence: str
    other_history: list[str]
    """The nodes that may have commits which the primary lacks."""
    adoptable: dict[str, str]
    """The nodes whose history `adopt` can keep, each with the reason why not yet, or ""."""


class WriteOutageStatus(TypedDict):
    """A period in which writes are seen to fail, or have not been seen to work for 15 s."""

    lasted_s: float
    sentence: str
    excused_by: str | None
    """The announced work that explains it, such as `maintenance`."""
    witness: str | None
    """A standby which shows that the primary is alive."""


class Status(TypedDict):
    """The status of one cluster."""

    cluster: str
    state: str
    sentence: str
    since_s: float
    diagnosis: str | None
    diagnosis_sentence: str | None
    diagnosis_detail: str
    last_probe: NotRequired[str]
    """A sentence with the result of the primary's last probe, unless that is healthy."""
    fault: str
    writes_down_s: float | None
    """The seconds for which writes have been failing or hanging, or None if they are not."""
    write_outage: WriteOutageStatus | None
    commits_hang: bool
    """Whether too few synchronous standbys acknowledge the primary's commits."""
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
    pending: Mapping[str, list[str]]
    """For `pause`, `resume`, `relax`, `hold` and `adopt`, the effects that no probe has shown."""
    hold: HoldStatus | None
    restore: RestoreStatus
    cooldown_remaining_s: float
    blocked: BlockedStatus | None
    obstacle: str
    offered_commands: list[OfferedCommand]
    next_steps: list[NextStepStatus]
    repair_steps: list[NextStepStatus]
    """The steps back to a protected cluster. There are none while there are `next_steps`."""
    encryption_command: NotRequired[str]
    """The command that makes failoverd's connections encrypted and verified, until it has run."""
    activity: str
    """What failoverd is doing or waiting for, if the verdict is not `well`."""
    incident: ActiveIncident | None
    split_brain: int | None
    scheduled: ScheduledSwitchover | None
    plan_ended: str
    rolling_restart: RollingRestartStatus | None
    switchover_obstacles: list[str]
    unlogged_data: NotRequired[str]
    """The unlogged data that a failover would lose, as of the last inspection, or ""."""
    outlook: Outlook
    coverage: dict[str, FaultCoverage]
    """How failoverd would respond now to a `crash` of the primary and to its `host_loss`."""
    dead_man: DeadManStatus | None
    synchronous: SynchronousStatus
    keeper: KeeperStatus | None
    nodes: dict[str, NodeStatus]
    targets: dict[str, TargetStatus]
    last_incident: IncidentSummary | None
    readers: NotRequired[Mapping[str, ReadersStatus]]
    """The read routing of each target that has `readers` configured. Absent if none has."""
    end_to_end: NotRequired[EndToEndStatus]
    """The results of connecting as an application does.

    The key is absent if neither a redirect target nor an `application` section is configured.
    """
    readiness: NotRequired[Readiness]
    headline: NotRequired[tuple[str, str]]
    """The current situation, and what would happen if the primary failed."""
    verdict: NotRequired[VerdictStatus]
    details: NotRequired[list[str]]
    """The lines that follow the headline: what did not fit into it, and the last failover."""
    logical_slots: NotRequired[dict[str, LogicalSlotStatus]]
    sites: NotRequired[dict[str, SiteStatus]]
    leadership: NotRequired[LeadershipSummary]
    refused_signal: NotRequired[RefusedSignal]
    """The last SIGUSR1 or SIGUSR2, if it was refused within the last hour."""


class RecentSeries(TypedDict):
    """Chart data: the test write's latency and each standby's lag, one value per minute."""

    until: float
    minutes: int
    whole: bool
    observed: int
    """How many of the chart's minutes have passed since this daemon started."""
    series: dict[str, list[float | None]]
