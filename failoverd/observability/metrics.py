"""Defines every metric that has the label `cluster`, and computes its values.

Every series exists from the start with the value 0, because `increase()` misses a counter that
first appears with 1. docs/metrics.md is generated from this file.
"""

import itertools
import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Literal

from failoverd.core.diagnosis.diagnosis import Diagnosis, diagnose
from failoverd.core.facts.cluster import NodeReport, Outcome, ServerFacts
from failoverd.core.facts.dead_man import Phase
from failoverd.core.facts.divergence import Divergence
from failoverd.core.facts.keeper import KeeperReport, KeeperState
from failoverd.core.facts.values import NodeName
from failoverd.core.failover.loss_estimate import wal_loss
from failoverd.core.failover.preconditions import cooldown_remaining_s
from failoverd.core.failover.preview import preview_failover
from failoverd.core.readiness.checks import NAMES, failing
from failoverd.core.readiness.end_to_end import Reach
from failoverd.core.readiness.recovery_time import Fault
from failoverd.core.readiness.survey import Verdict
from failoverd.core.reconcile.coverage import coverage, is_configured
from failoverd.core.reporting.journal_entry import IncidentOutcome
from failoverd.core.reporting.legal_transitions import declared_transitions
from failoverd.core.reporting.synchronous import exclusive_bytes, keeper_report
from failoverd.core.state.events import Trigger
from failoverd.core.state.jobs import Job, TargetJob, leads_to_primary
from failoverd.core.state.recovery import RestartPhase
from failoverd.core.state.states import BlockReason, StateName, name_of
from failoverd.observability.cluster_metrics import LOOKS, STEPS, ClusterMetrics, Durations
from failoverd.observability.node_status import current_role, lag_bytes
from failoverd.observability.problems.problem import Kind, Level

Labels = tuple[str, ...]
Value = float | Durations
Samples = Iterable[tuple[Labels, Value]]


@dataclass(frozen=True, slots=True)
class Metric:
    name: str
    kind: Literal["gauge", "counter", "histogram"]
    labels: Labels
    """The label names other than `cluster`."""
    meaning: str
    samples: Callable[[ClusterMetrics], Samples]
    """A function that returns the label values and the value of each of the metric's series."""


def _single(value: Value) -> Samples:
    return (((), value),)


def _one_of(members: Iterable[str], present: str | None) -> Samples:
    """Return one sample per label value, for a metric that represents an enum.

    The sample is 1 for the label value given in the `present` parameter, and 0 for all others.
    """
    return (((member,), member == present) for member in members)


def _counted(counts: Mapping[Any, Value], *labels: Iterable[str], never: Value = 0) -> Samples:
    """Return a metric sample for every combination of labels, using `never` for missing ones."""
    keys = tuple(itertools.product(*labels))
    return zip(keys, map(counts.get, keys, itertools.repeat(never)), strict=True)


_NEVER = Durations()
_RENEWALS = ("acknowledged", "unanswered", "refused")
_NO_JOB = "ok"
_TRANSITIONS = dict.fromkeys(declared_transitions(), 0)
_FAILOVERS: dict[tuple[str, str], int] = dict.fromkeys(
    itertools.product(Trigger, IncidentOutcome), 0
)
_FAILED = tuple(outcome for outcome in Outcome if outcome not in (Outcome.OK, Outcome.NOT_TRIED))


def _ready(cluster: ClusterMetrics) -> bool:
    """Return whether a failover would work now.

    A single late probe, perhaps because this daemon was delayed, does not change the answer.
    """
    preview = cluster.health.preview
    if failing(cluster.health.checks) or len(preview.obstacles) > len(preview.by_looks):
        return False
    if not preview.by_looks or len(cluster.health.earlier) < 2:
        return True
    machine, memory = cluster.machine, cluster.machine.memory
    if all(
        map(machine.kept_out, cluster.policy.nodes.keys() - {memory.primary, *memory.maintenance})
    ):
        return False  # No standby is in service, whatever the next probe shows.
    return not preview_failover(*cluster.health.earlier[0], cluster.policy).by_looks


def _ready_but_for_maintenance(cluster: ClusterMetrics) -> bool:
    """Return whether a failover would work if the standbys were not in maintenance."""
    preview = cluster.health.preview
    memory, nodes = cluster.machine.memory, cluster.policy.nodes
    eligible = {name for name, node in nodes.items() if name != memory.primary and not node.never}
    if preview.candidate is not None or not eligible or not eligible <= memory.maintenance.keys():
        return _ready(cluster)
    return len(preview.obstacles) == 1 and failing(cluster.health.checks) <= {"failover_possible"}


def _diagnosis(cluster: ClusterMetrics) -> Diagnosis | None:
    machine = cluster.machine
    return diagnose(machine.view, machine.memory, cluster.policy) if machine.looked_at else None


def _reports(cluster: ClusterMetrics) -> Iterator[NodeReport]:
    """Return each node's latest probe results, which are empty if it has not been probed yet."""
    return (
        cluster.looks[node][0] if node in cluster.looks else NodeReport(node)
        for node in cluster.policy.nodes
    )


def _roles(cluster: ClusterMetrics) -> Samples:
    for report in _reports(cluster):
        current = current_role(report, _reports(cluster), cluster.machine)
        for role in ("primary", "standby", "unknown"):
            yield (report.name, role), role == current


def _jobs(cluster: ClusterMetrics) -> Samples:
    for node in cluster.policy.nodes:
        job = cluster.machine.jobs[node].job if node in cluster.machine.jobs else _NO_JOB
        for kind in (_NO_JOB, *Job):
            yield (node, kind), kind == job


def _lagging(cluster: ClusterMetrics) -> Iterator[tuple[Labels, int, ServerFacts, int]]:
    """Yield the replication figures of each standby whose lag is known.

    Each tuple holds the metric labels, the lag in bytes, the server's probe data, and the bytes of
    WAL that would be lost if this standby were promoted.
    """
    for node in cluster.policy.nodes:
        if node not in cluster.looks:
            continue
        report, machine = cluster.looks[node]
        lag, server = lag_bytes(report, machine), report.server
        if lag is not None and server is not None and server.received_lsn is not None:
            loss = wal_loss(server.received_lsn, machine.memory, None)
            yield (node,), lag, server, loss.lost_bytes


def _lag_seconds(cluster: ClusterMetrics) -> Samples:
    for (node,), _, server, _ in _lagging(cluster):
        if (lag_s := cluster.health.ongoing.replay_lag_s(NodeName(node), server)) is not None:
            yield (node,), lag_s


def _diverged(cluster: ClusterMetrics, value: Callable[[Divergence], int]) -> Samples:
    for node in cluster.policy.nodes:
        count = cluster.machine.divergences.get(node)
        if count is not None and count.divergence is not None:
            yield (node,), value(count.divergence)


def _targets(cluster: ClusterMetrics) -> Samples:
    machine = cluster.machine
    for target in cluster.policy.targets:
        job, seen = machine.targets.get(target, TargetJob()), machine.targets_seen.get(target)
        has_failed = _end_to_end_result(cluster, target) == Reach.FAILED
        yield (target,), leads_to_primary(job, seen, machine.memory.primary) and not has_failed


def _end_to_end_result(cluster: ClusterMetrics, target: str) -> str:
    """Return the result of connecting through a redirect target, or "" if there is none yet."""
    status = cluster.end_to_end and cluster.end_to_end["targets"].get(target)
    return status["result"] if status else ""


def _end_to_end(cluster: ClusterMetrics) -> Samples:
    for target in cluster.policy.targets:
        for reach in Reach:
            yield (target, reach), _end_to_end_result(cluster, target) == reach


def _application(cluster: ClusterMetrics) -> Samples:
    status = cluster.end_to_end and cluster.end_to_end["application"]
    if status and status["result"] in (Reach.VERIFIED, Reach.FAILED):
        yield (), status["result"] == Reach.VERIFIED


def _read_pools(cluster: ClusterMetrics) -> Samples:
    for target, pool in cluster.readers.items():
        for node in cluster.policy.nodes:
            yield (target, node), node in pool["nodes"]


def _checks(cluster: ClusterMetrics) -> Samples:
    failed = failing(cluster.health.checks)
    return (((name,), name not in failed) for name in NAMES)


def _warnings(cluster: ClusterMetrics) -> Samples:
    warns = {
        check.name
        for check in cluster.health.checks
        if check.verdict in (Verdict.WARN, Verdict.FAIL)
    }
    return (((name,), name in warns) for name in NAMES)


def _objectives(cluster: ClusterMetrics) -> Samples:
    worst = {objective.fault: objective.worst_s for objective in cluster.health.objectives}
    for fault in Fault:
        worst_s = worst.get(fault)
        yield (fault,), math.inf if worst_s is None else worst_s


def _maintenance(cluster: ClusterMetrics) -> Samples:
    if cluster.machine.paused_until is not None:
        yield ("",), cluster.machine.paused_until
    for node, window in cluster.machine.memory.maintenance.items():
        yield (node,), window.until


def _problems(cluster: ClusterMetrics) -> Samples:
    present = {problem.kind for problem in cluster.health.verdict.problems}
    return (((kind,), kind in present) for kind in Kind)


def _node_problems(cluster: ClusterMetrics) -> Samples:
    nodes = cluster.policy.nodes
    present = {
        (problem.subject if problem.subject in nodes else "", problem.kind)
        for problem in cluster.health.verdict.problems
        if problem.level is not Level.PENDING  # A rolling restart causes it.
    }
    return _counted(dict.fromkeys(present, 1), (*nodes, ""), (Kind.DISK_FULL, Kind.REPLICATION))


def _state(cluster: ClusterMetrics) -> Samples:
    machine = cluster.machine
    return _one_of(StateName, name_of(cluster.health.ongoing.block_of(machine) or machine.state))


def _blocked(cluster: ClusterMetrics) -> Samples:
    block = cluster.health.ongoing.block_of(cluster.machine)
    return _one_of(BlockReason, None if block is None else block.reason)


def _covered(cluster: ClusterMetrics) -> Samples:
    health = cluster.health
    responses = coverage(health.machine, health.now, health.policy, health.preview).by_fault
    return (((fault,), response.is_covered) for fault, response in responses.items())


def _cooldown(cluster: ClusterMetrics) -> Samples:
    return _single(cooldown_remaining_s(cluster.machine, cluster.health.now, cluster.policy))


def _given_up(cluster: ClusterMetrics) -> Samples:
    for node in cluster.policy.nodes:
        restart = cluster.machine.restarts.get(node)
        yield (node,), restart is not None and restart.phase is RestartPhase.GAVE_UP


def _dead_man_armed(cluster: ClusterMetrics) -> bool:
    dead_man = cluster.machine.dead_man
    return dead_man is not None and dead_man.phase is Phase.ARMED


def _of_keeper(value: Callable[[KeeperReport], float]) -> Callable[[ClusterMetrics], Samples]:
    def samples(cluster: ClusterMetrics) -> Samples:
        report = keeper_report(cluster.machine, cluster.policy)
        return () if report is None else _single(value(report))

    return samples


def _keeper_state(cluster: ClusterMetrics) -> Samples:
    report = keeper_report(cluster.machine, cluster.policy)
    return () if report is None else _one_of(KeeperState, report.state)


def _keeper_exclusive(cluster: ClusterMetrics) -> Samples:
    machine, policy = cluster.machine, cluster.policy
    return _single(exclusive_bytes(machine, policy)) if policy.keeper else ()


def _relaxed(cluster: ClusterMetrics) -> Samples:
    return _single(cluster.machine.relaxed is not None) if cluster.policy.synchronous_strict else ()


METRICS = (
    # Monitoring.
    Metric(
        "failoverd_verdict", "gauge", ("level",),
        "1 for the level of the verdict (docs/monitoring.md#the-verdict).",
        lambda cluster: _one_of(Level, cluster.health.verdict.level),
    ),
    Metric(
        "failoverd_problem", "gauge", ("kind",),
        "1 if the verdict has a problem of this kind.",
        _problems,
    ),
    Metric(
        "failoverd_node_problem", "gauge", ("node", "kind"),
        "1 if the verdict has a `disk_full` or `replication` problem on this node. An empty `node`"
        " stands for failoverd's own disks, or for a WAL consumer that is not a node.",
        _node_problems,
    ),
    Metric(
        "failoverd_state", "gauge", ("state",),
        "1 for the current state (docs/design.md#states). A blocked failover stays `blocked`"
        " while it is retried.",
        _state,
    ),
    Metric(
        "failoverd_state_transitions_total", "counter", ("from_state", "to_state", "trigger"),
        "Changes of the cluster's state since the journal was created. The `trigger` label names"
        " the cause: what started the failover, or which command an operator ran. For all other"
        " changes it is `automatic`.",
        lambda cluster: {**_TRANSITIONS, **cluster.transitions}.items(),
    ),
    Metric(
        "failoverd_state_entered_timestamp_seconds", "gauge", (),
        "Unix time at which the current state began.",
        lambda cluster: _single(cluster.entered_at),
    ),
    Metric(
        "failoverd_diagnosis", "gauge", ("diagnosis",),
        "1 for the current diagnosis of the primary (docs/detection.md).",
        lambda cluster: _one_of(Diagnosis, _diagnosis(cluster)),
    ),
    Metric(
        "failoverd_commits_hang", "gauge", (),
        "1 if commits hang, because too few synchronous standbys acknowledge them.",
        lambda cluster: _single(cluster.health.ongoing.commits_hang(cluster.machine)),
    ),
    Metric(
        "failoverd_timeline", "gauge", (),
        "Highest timeline seen on a primary.",
        lambda cluster: _single(cluster.machine.memory.timeline),
    ),
    Metric(
        "failoverd_consecutive_failures", "gauge", (),
        "Failed polls since the primary last responded.",
        lambda cluster: _single(cluster.machine.memory.failed_rounds),
    ),
    Metric(
        "failoverd_ready", "gauge", (),
        "1 if a failover would work now, according to the readiness checks (docs/readiness.md).",
        lambda cluster: _single(_ready(cluster)),
    ),
    Metric(
        "failoverd_ready_but_for_maintenance", "gauge", (),
        "1 if a failover would work now, or is prevented only by standbys in maintenance.",
        lambda cluster: _single(_ready_but_for_maintenance(cluster)),
    ),
    Metric(
        "failoverd_covered", "gauge", ("fault",),
        "1 if failoverd could now recover from this fault without an operator, by a failover or a"
        " restart. The fault is `crash` (the primary crashes) or `host_loss` (its host is lost).",
        _covered,
    ),
    Metric(
        "failoverd_coverage_configured", "gauge", ("fault",),
        "1 if failoverd is configured to recover from this fault without an operator."
        " `failoverd_covered` shows whether it could do so now.",
        lambda cluster: (((fault,), on) for fault, on in is_configured(cluster.policy).items()),
    ),
    Metric(
        "failoverd_paused", "gauge", (),
        "1 while failovers are paused.",
        lambda cluster: _single(cluster.machine.paused_by is not None),
    ),
    Metric(
        "failoverd_maintenance_end_timestamp_seconds", "gauge", ("node",),
        "Unix time at which a node's maintenance ends; absent outside maintenance. An empty"
        " `node` stands for a pause of the whole cluster, if that has a time limit.",
        _maintenance,
    ),
    Metric(
        "failoverd_cooldown_remaining_seconds", "gauge", (),
        "Seconds that are left of `failover.cooldown`. `max_per_day` is not taken into account.",
        _cooldown,
    ),
    Metric(
        "failoverd_dead_man_armed", "gauge", (),
        "1 while the dead-man switch is armed on the primary's host.",
        lambda cluster: _single(_dead_man_armed(cluster)),
    ),
    Metric(
        "failoverd_dead_man_renewals_total", "counter", ("outcome",),
        "Renewals of the dead-man switch, by outcome: `acknowledged`, `unanswered` or `refused`"
        " (the switch is no longer running).",
        lambda cluster: (((outcome,), cluster.renewals[outcome]) for outcome in _RENEWALS),
    ),
    Metric(
        "failoverd_leader", "gauge", (),
        "1 if this daemon is the leader and may take action.",
        lambda cluster: _single(cluster.leads),
    ),
    # Failovers.
    Metric(
        "failoverd_failovers_total", "counter", ("trigger", "outcome"),
        "Failovers and switchovers since the journal was created: `succeeded`, `cancelled` (the"
        " primary was alive, or something else intervened), `reverted` (no standby could be"
        " promoted after fencing), `refused` (not started), `observed` (only reported, because the"
        " mode is not automatic).",
        lambda cluster: {**_FAILOVERS, **cluster.failovers}.items(),
    ),
    Metric(
        "failoverd_failover_duration_seconds", "histogram", (),
        "Time from the first failed probe, or the command, until the new primary was confirmed."
        " Includes switchovers, but not failovers that a daemon restart interrupted.",
        lambda cluster: _single(cluster.failover_took),
    ),
    Metric(
        "failoverd_step_duration_seconds", "histogram", ("step",),
        "Duration of each failover step.",
        lambda cluster: (((s,), cluster.step_took.get(s, _NEVER)) for s in STEPS.values()),
    ),
    Metric(
        "failoverd_blocked", "gauge", ("reason",),
        "1 for the reason why a failover is blocked. It stays 1 while the failover is retried"
        " (docs/recovery.md).",
        _blocked,
    ),
    Metric(
        "failoverd_last_failover_timestamp_seconds", "gauge", (),
        "Unix time at which the last failover was confirmed; 0 if there was none. A switchover"
        " does not count. After `failoverd ack`, the daemon's next start resets the time to 0.",
        lambda cluster: _single(cluster.last_failover),
    ),
    Metric(
        "failoverd_last_incident_info", "gauge", ("incident", "trigger", "outcome"),
        "1 for the latest incident, labelled with its ID for `failoverd report` and its outcome"
        " (`under_way` until it ends). Absent before the first incident.",
        lambda cluster: () if cluster.last_incident is None else ((cluster.last_incident, 1),),
    ),
    Metric(
        "failoverd_last_failover_cause_info", "gauge", ("node", "diagnosis"),
        "1 for the primary and its diagnosis when the latest failover began. Absent if none has"
        " begun since the daemon started.",
        lambda cluster: () if cluster.last_cause is None else ((cluster.last_cause, 1),),
    ),
    Metric(
        "failoverd_wal_lost_bytes", "gauge", (),
        "WAL lost in the last failover or switchover. A restart of the daemon resets it to 0. See"
        " `failoverd_wal_lost_exact` for its accuracy.",
        lambda cluster: _single(cluster.wal_lost_bytes),
    ),
    Metric(
        "failoverd_wal_lost_exact", "gauge", (),
        "1 if `failoverd_wal_lost_bytes` was read from the old primary's disk, or is 0 because no"
        " synchronous commit was lost. 0 if it is an estimate or a minimum (docs/data-loss.md).",
        lambda cluster: _single(cluster.wal_lost_exact),
    ),
    Metric(
        "failoverd_wal_salvaged_bytes_total", "counter", (),
        "WAL copied from another node's disk or the keeper to a standby before its promotion.",
        lambda cluster: _single(cluster.wal_salvaged_bytes),
    ),
    Metric(
        "failoverd_split_brains_total", "counter", (),
        "Number of times that two nodes were seen accepting writes at once.",
        lambda cluster: _single(cluster.split_brains),
    ),
    Metric(
        "failoverd_diverged_commits", "gauge", ("node",),
        "Transactions that exist only on this former primary; absent if not measured.",
        lambda cluster: _diverged(cluster, lambda divergence: divergence.commits),
    ),
    Metric(
        "failoverd_diverged_wal_bytes", "gauge", ("node",),
        "WAL that this former primary wrote after its timeline diverged from the new primary's;"
        " absent if not measured.",
        lambda cluster: _diverged(cluster, lambda divergence: divergence.wal_bytes),
    ),
    # Nodes.
    Metric(
        "failoverd_primary", "gauge", ("node",),
        "1 if this node is the primary.",
        lambda cluster: _one_of(cluster.policy.nodes, cluster.machine.memory.primary),
    ),
    Metric(
        "failoverd_node_up", "gauge", ("node",),
        "1 if PostgreSQL responded in the last poll, even with an error.",
        lambda cluster: (((report.name,), report.heard) for report in _reports(cluster)),
    ),
    Metric(
        "failoverd_node_role", "gauge", ("node", "role"),
        "1 for the node's role in the latest poll. The role is unknown if the node did not answer,"
        " or if failoverd has replaced it as the primary since that poll.",
        _roles,
    ),
    Metric(
        "failoverd_node_promotable", "gauge", ("node",),
        "0 if the node has `priority: never`, and otherwise 1.",
        lambda cluster: (((name,), int(not n.never)) for name, n in cluster.policy.nodes.items()),
    ),
    Metric(
        "failoverd_node_job", "gauge", ("node", "job"),
        "1 if the action in the `job` label, such as a rejoin, is pending on the node"
        " (docs/recovery.md). If no action is pending, the series with `job` = `ok` is 1.",
        _jobs,
    ),
    Metric(
        "failoverd_restarts_total", "counter", ("node", "role"),
        "Times that failoverd started this server after it was found down, by role: `primary` or"
        " `standby`. Rolling restarts do not count.",
        lambda cluster: _counted(cluster.restarts, cluster.policy.nodes, ("primary", "standby")),
    ),
    Metric(
        "failoverd_restart_given_up", "gauge", ("node",),
        "1 if the server failed to start three times, and failoverd has stopped trying.",
        _given_up,
    ),
    Metric(
        "failoverd_probe_duration_seconds", "histogram", ("node", "kind"),
        "Probe duration by kind: `held` (persistent session), `fresh` (new connection), `write`,"
        " `host`, `local_socket` (on the host), `reach_primary` (from the host to the primary).",
        lambda cluster: _counted(cluster.look_took, cluster.policy.nodes, LOOKS, never=_NEVER),
    ),
    Metric(
        "failoverd_probe_failures_total", "counter", ("node", "kind", "outcome"),
        "Failed probes, by the kinds of `failoverd_probe_duration_seconds` and by how they failed.",
        lambda cluster: _counted(cluster.failed_looks, cluster.policy.nodes, LOOKS, _FAILED),
    ),
    Metric(
        "failoverd_fence_attempts_total", "counter", ("node", "rung", "outcome"),
        "Attempts to fence a node: `fenced` (proven to be stopped), `still_alive` (it still"
        " responded), `failed`.",
        lambda cluster: _counted(
            cluster.fences,
            cluster.policy.nodes,
            ("stop", "agent", "command", "dead_man"),
            ("fenced", "still_alive", "failed"),
        ),
    ),
    Metric(
        "failoverd_replication_lag_bytes", "gauge", ("node",),
        "WAL that the standby has not received yet; absent if unknown.",
        lambda cluster: ((node, lag) for node, lag, _, _ in _lagging(cluster)),
    ),
    Metric(
        "failoverd_replication_lag_seconds", "gauge", ("node",),
        "Age of the last transaction that the standby replayed, but at most the time since it"
        " was last streaming and caught up. Absent if unknown.",
        _lag_seconds,
    ),
    Metric(
        "failoverd_wal_at_risk_bytes", "gauge", ("node",),
        "Estimated WAL that a failover to this standby would lose now; absent if unknown.",
        lambda cluster: ((node, lost) for node, _, _, lost in _lagging(cluster)),
    ),
    # The keeper.
    Metric(
        "failoverd_keeper_state", "gauge", ("state",),
        "1 for the keeper's state (docs/keeper.md). It acknowledges commits only while `streaming`."
        " Like the other `failoverd_keeper_` metrics, present only if `keeper` is configured.",
        _keeper_state,
    ),
    Metric(
        "failoverd_keeper_exclusive_bytes", "gauge", (),
        "WAL that the keeper has and no standby is known to have. A failover must copy it.",
        _keeper_exclusive,
    ),
    Metric(
        "failoverd_keeper_used_bytes", "gauge", (),
        "Size of the keeper's directory.",
        _of_keeper(lambda report: report.used_bytes),
    ),
    Metric(
        "failoverd_keeper_room_bytes", "gauge", (),
        "WAL that still fits, given `keeper.max_size` and the free space on the keeper's disk.",
        _of_keeper(lambda report: report.room_bytes),
    ),
    Metric(
        "failoverd_keeper_flush_seconds", "gauge", (),
        "Moving average of the time that the keeper takes to flush WAL.",
        _of_keeper(lambda report: report.flush_s),
    ),
    Metric(
        "failoverd_keeper_salvaged_bytes_total", "counter", (),
        "The part of `failoverd_wal_salvaged_bytes_total` that came from the keeper.",
        lambda cluster: _single(cluster.keeper_salvaged_bytes) if cluster.policy.keeper else (),
    ),
    Metric(
        "failoverd_synchronous_relaxed", "gauge", (),
        "1 while `failoverd relax` allows asynchronous commits. Present only with"
        " `synchronous: strict`.",
        _relaxed,
    ),
    # Redirect targets.
    Metric(
        "failoverd_redirect_leads_to_primary", "gauge", ("target",),
        "1 if the redirect target points only at the primary. 0 if it points elsewhere, is"
        " unreachable, or a connection through it fails.",
        _targets,
    ),
    Metric(
        "failoverd_redirect_end_to_end", "gauge", ("target", "result"),
        "1 for the result of the last test connection through the redirect target: `verified`,"
        " `not_verified` or `failed`.",
        _end_to_end,
    ),
    Metric(
        "failoverd_application_ok", "gauge", (),
        "1 if the login and query of the `application` section work on the primary; absent if"
        " unknown.",
        _application,
    ),
    Metric(
        "failoverd_redirects_total", "counter", ("target", "outcome"),
        "Attempts to redirect applications to the primary: `led` (redirected and verified),"
        " `failed`.",
        lambda cluster: _counted(cluster.redirects, cluster.policy.targets, ("led", "failed")),
    ),
    Metric(
        "failoverd_read_pool_member", "gauge", ("target", "node"),
        "1 if the redirect target sent reads to this node at its last check. Present only if"
        " `readers` is configured.",
        _read_pools,
    ),
    Metric(
        "failoverd_read_pool_failing", "gauge", ("target",),
        "1 if failoverd cannot check or change where the redirect target sends reads. Present only"
        " if `readers` is configured.",
        lambda cluster: (((name,), bool(pool["error"])) for name, pool in cluster.readers.items()),
    ),
    # Readiness.
    Metric(
        "failoverd_ready_check", "gauge", ("check",),
        "0 if this check fails on any node (docs/readiness.md).",
        _checks,
    ),
    Metric(
        "failoverd_ready_check_warns", "gauge", ("check",),
        "1 if this check warns or fails on any node.",
        _warnings,
    ),
    Metric(
        "failoverd_recovery_time_objective_seconds", "gauge", ("fault",),
        "Worst-case outage for each kind of fault; +Inf if failoverd would not recover from the"
        " fault automatically.",
        _objectives,
    ),
)  # fmt: skip
