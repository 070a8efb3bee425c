"""Builds the status of a cluster for the API, the page and the CLI. It contains no secrets."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from failoverd.core.commands.stopping_standby import commits_would_hang, why_not_to_stop_yet
from failoverd.core.diagnosis.diagnosis import FINE, ROW_OF, Diagnosis, diagnose, fault_text
from failoverd.core.diagnosis.memory import backlog_bytes, backlog_sentence, changed_identity
from failoverd.core.facts.cluster import (
    GateState,
    NodeName,
    NodeReport,
    Now,
    ServerFacts,
    TargetName,
)
from failoverd.core.facts.dead_man import FIRED, Phase
from failoverd.core.facts.safeguards import GATE_PARTS
from failoverd.core.failover.crash_restart_safety import down_facts, why_not_restart
from failoverd.core.failover.preconditions import cooldown_remaining_s, preview_failover
from failoverd.core.failover.resuming import resume_warning
from failoverd.core.failover.switchover import drill_obstacles, obstacles
from failoverd.core.policy import Policy
from failoverd.core.readiness.checks import failing
from failoverd.core.readiness.recovery_time import Objective
from failoverd.core.readiness.slot_survival import slot_prospects
from failoverd.core.readiness.survey import Check, Verdict
from failoverd.core.reconcile.coverage import coverage, is_configured
from failoverd.core.reconcile.dead_man import why_not_armed
from failoverd.core.reconcile.site_coverage import site_losses
from failoverd.core.reporting.advice import (
    advice_to_unblock,
    command_to_unblock,
    effect_of_unblocking,
    expectation,
    way_back,
)
from failoverd.core.reporting.recovery import Hold, hold_of, hold_text
from failoverd.core.reporting.sentences import primary_message, state_sentence
from failoverd.core.routing.health import is_synchronous
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.recovery import RestartPhase
from failoverd.core.state.states import Blocked, Suspect, Watching, name_of
from failoverd.observability.documents import (
    ActiveIncident,
    BlockedStatus,
    DeadManStatus,
    DivergenceStatus,
    IncidentSummary,
    LogicalSlotStatus,
    MaintenanceStatus,
    NodeStatus,
    ProgressStatus,
    Readiness,
    RebuildStatus,
    RestartStatus,
    ScheduledSwitchover,
    Status,
    TargetStatus,
    VerdictStatus,
)
from failoverd.observability.headline import headline
from failoverd.observability.ongoing_problems import Ongoing
from failoverd.observability.rolling_restart import rolling_restart_status
from failoverd.observability.synchronous_status import keeper_status, synchronous_status
from failoverd.observability.verdict import (
    ClusterVerdict,
    FailedChecks,
    is_stale,
    judge,
    replication_of,
)


def readiness_document(
    checks: tuple[Check, ...], objectives: Sequence[Objective], seen_s_ago: float | None
) -> Readiness:
    """Return the results of the readiness checks as a JSON document."""
    return {
        "ready": None if not checks else not failing(checks),
        "seen_s_ago": seen_s_ago,
        "checks": [
            {
                "check": item.name,
                "node": item.node,
                "verdict": item.verdict,
                "sentence": item.sentence,
                "fix": item.fix,
                "note": item.is_note,
                "in_verdict": item.in_verdict,
            }
            for item in checks
        ],
        "objectives": [
            {"fault": item.fault, "worst_s": item.worst_s, "by": item.by, "sentence": item.sentence}
            for item in objectives
        ],
    }


def changes(before: tuple[Check, ...], after: tuple[Check, ...]) -> list[tuple[Verdict, str]]:
    """Return a log message for each readiness check whose verdict has changed."""
    previous = {(check.name, check.node): check.verdict for check in before}
    messages: list[tuple[Verdict, str]] = []
    for check in after:
        was = previous.get((check.name, check.node), Verdict.PASS)
        if was is check.verdict or Verdict.UNKNOWN in (was, check.verdict):
            continue
        where = f"{check.node}: " if check.node else ""
        fix = f"; fix: {check.fix}" if check.fix else ""
        messages.append(
            (
                check.verdict,
                f"readiness: {where}{check.name} {check.verdict}: {check.sentence}{fix}",
            )
        )
    return messages


def status_document(  # noqa: PLR0913 - all but four are optional
    name: str,
    machine: Machine,
    now: Now,
    policy: Policy,
    last_incident: IncidentSummary | None = None,
    *,
    leads: bool = True,
    readiness: Readiness | None = None,
    ongoing: Ongoing | None = None,
) -> Status:
    """Return the status of a cluster as a JSON document.

    Durations are seconds, and LSNs are in PostgreSQL's format. If this daemon is not the leader,
    the document suggests no commands to the operator, because the daemon would refuse them.

    The `readiness` parameter holds the results of the latest readiness checks. If the `ongoing`
    parameter is given, a blocked failover is still reported as blocked during a retry.
    """
    diagnosis = diagnose(machine.view, machine.memory, policy) if machine.looked_at else None
    preview = preview_failover(machine, now, policy)
    ongoing = ongoing or Ongoing()
    block = ongoing.block_of(machine)
    as_blocked = machine if block is None else replace(machine, state=block)
    document: Status = {
        "cluster": name,
        "state": str(name_of(as_blocked.state)),
        "sentence": state_sentence(as_blocked),
        "since_s": round(max(0.0, now.monotonic - machine.entered_at), 3),
        "diagnosis": str(diagnosis) if diagnosis is not None else None,
        "diagnosis_sentence": ROW_OF[diagnosis].sentence if diagnosis is not None else None,
        "diagnosis_detail": _diagnosis_detail(machine, now, policy),
        "fault": fault_text(machine.memory.primary, diagnosis),
        "writes_down_s": ongoing.writes_down_s(machine, now),
        "commits_hang": ongoing.commits_hang(machine),
        "journal_failing": machine.view.journal_failing,
        "would": machine.state.would if isinstance(machine.state, Suspect) else "",
        "primary": machine.memory.primary,
        "timeline": machine.memory.timeline,
        "system_identifier": machine.memory.system_identifier,
        "epoch": machine.epoch,
        "mode": str(mode_of(machine, policy)),
        "consecutive_failures": machine.memory.failed_rounds,
        "paused_by": machine.paused_by,
        "resume_warning": resume_warning(machine, policy),
        "paused_until": machine.paused_until,
        "cooldown_remaining_s": round(cooldown_remaining_s(machine, now, policy), 1),
        "blocked": _blocked(
            as_blocked, now, policy, leads=leads, retrying=block is not machine.state
        ),
        "incident": _incident(machine),
        "split_brain": machine.split_brain or None,
        "scheduled": _scheduled(machine, now, policy),
        "plan_ended": machine.plan_ended,
        "rolling_restart": rolling_restart_status(machine, policy),
        "switchover_obstacles": list(obstacles(machine, None, policy)),
        "outlook": {
            "would": preview.would,
            "why": preview.why,
            "obstacles": preview.obstacles,
            "candidate": preview.candidate,
            "expected": expectation(machine, preview, policy),
        },
        "coverage": {
            fault: {
                "action": str(response.action),
                "node": response.node,
                "why": response.why,
                "configured": is_configured(policy)[fault],
            }
            for fault, response in coverage(machine, now, policy, preview).by_fault.items()
        },
        "dead_man": _dead_man(machine, now, policy),
        "synchronous": synchronous_status(machine, policy, ongoing),
        "keeper": keeper_status(machine, policy, ongoing),
        "nodes": {n: _node(n, machine, now, policy, ongoing) for n in sorted(policy.nodes)},
        "targets": {n: _target(n, machine, now, policy) for n in sorted(machine.targets)},
        "last_incident": last_incident,
    }
    if slots := _logical_slots(machine, policy):
        document["logical_slots"] = slots
    if losses := site_losses(machine, now, policy):
        document["sites"] = {
            loss.site: {"survived": loss.is_survived, "sentence": loss.sentence} for loss in losses
        }
    if readiness is not None:
        document["readiness"] = readiness
    verdict = judge(machine, now, policy, ongoing, preview, _failed_checks(readiness))
    document["verdict"] = verdict_document(verdict)
    document["headline"], document["details"] = headline(document, now.wall)
    return document


def _logical_slots(machine: Machine, policy: Policy) -> dict[str, LogicalSlotStatus]:
    return {
        slot.name: {
            "sentence": f"Slot {slot.name}: {slot.summary}.",
            "standbys": {
                node: {"survives": str(prospect.survives), "why": prospect.why}
                for node, prospect in slot.standbys.items()
            },
            "fixes": list(map(str, slot.fixes)),
        }
        for slot in slot_prospects(machine.view, machine.memory, policy)
    }


def verdict_document(verdict: ClusterVerdict) -> VerdictStatus:
    return {
        "level": str(verdict.level),
        "needs_operator": verdict.needs_operator,
        "problems": [
            {
                "kind": str(problem.kind),
                "level": str(problem.level),
                "subject": problem.subject,
                "sentence": problem.sentence,
                "detail": problem.detail,
            }
            for problem in verdict.problems
        ],
    }


def _failed_checks(readiness: Readiness | None) -> FailedChecks | None:
    if readiness is not None and readiness["ready"] is None:
        return None
    checks = [] if readiness is None else readiness["checks"]
    return [(c["check"], c["node"], c["verdict"]) for c in checks if c["in_verdict"]]


def _incident(machine: Machine) -> ActiveIncident | None:
    incident = machine.incident
    if incident is None:
        return None
    return {
        "epoch": incident.epoch,
        "trigger": incident.trigger,
        "diagnosis": incident.diagnosis,
        "by": incident.by,
    }


def _diagnosis_detail(machine: Machine, now: Now, policy: Policy) -> str:
    """Return the primary's last error message.

    If the primary is recovering, overloaded or partly hung, add how long that has lasted and the
    configured limit.
    """
    if not machine.looked_at:
        return ""
    limits = {
        Diagnosis.RECOVERING: ("recovery_limit", policy.recovery_limit_s),
        Diagnosis.BUSY: ("busy_limit", policy.busy_limit_s),
        Diagnosis.HALF_HUNG: ("half_hung_after", policy.half_hung_after_s),
    }
    state, lasted = machine.state, ""
    if isinstance(state, Suspect) and state.diagnosis in limits:
        key, limit_s = limits[state.diagnosis]
        lasted = f" for {now.monotonic - state.since:.0f} s ({key} is {limit_s:.0f} s)"
    return f"{primary_message(machine).strip()}{lasted}".strip()


def _dead_man(machine: Machine, now: Now, policy: Policy) -> DeadManStatus | None:
    """Return the status of the dead-man switch, or None if it is not configured."""
    armed = machine.dead_man
    if policy.dead_man is None and armed is None:
        return None
    return {
        "armed": armed is not None and armed.phase is Phase.ARMED,
        "why": why_not_armed(machine, now, policy),
        "phase": str(armed.phase) if armed is not None else None,
        "node": armed.node if armed is not None else None,
        "standbys": sorted(armed.standbys) if armed is not None else [],
    }


def _blocked(
    machine: Machine, now: Now, policy: Policy, *, leads: bool, retrying: bool
) -> BlockedStatus | None:
    state = machine.state
    if not isinstance(state, Blocked):
        return None
    return {
        "reason": state.reason,
        "why": state.why,
        "advice": advice_to_unblock(machine, policy) if leads else "",
        "command": command_to_unblock(machine, policy) if leads else "",
        "command_effect": effect_of_unblocking(machine, policy) if leads else "",
        "retrying": retrying,
        "retry_in_s": round(max(0.0, state.retry_at - now.monotonic), 1),
    }


def _scheduled(machine: Machine, now: Now, policy: Policy) -> ScheduledSwitchover | None:
    plan = machine.scheduled
    if plan is None:
        return None
    return {
        "kind": "switchover" if plan.home is None else "drill",
        "by": plan.by,
        "to": plan.to,
        "site": plan.site,
        "at": plan.at,
        "home": plan.home,
        "in_s": round(plan.at - now.wall, 1),
        "obstacles": list(drill_obstacles(machine, policy)),
    }


def _target(name: TargetName, machine: Machine, now: Now, policy: Policy) -> TargetStatus:
    """Return where a proxy, virtual IP or DNS name points, and whether it must be redirected."""
    job, report = machine.targets[name], machine.targets_seen.get(name)
    is_current = report is not None and report.look.began_at > job.since
    verified = {None if policy.is_idle(name, job.points_at) else job.points_at} - {None}
    points_at = report.points_at if report is not None and is_current else verified
    waits = None if job.retry_at is None else round(max(0.0, job.retry_at - now.monotonic), 1)
    return {
        "leads_to": sorted(str(node) for node in points_at),
        "owed": job.points_at is None or job.points_at != machine.memory.primary,
        "reached": report.look.ok if report is not None else None,
        "sentence": report.sentence if report is not None else "",
        "seen_s_ago": None if report is None else round(now.monotonic - report.look.began_at, 3),
        "failures": job.failures,
        "retry_in_s": waits,
    }


def _is_stopped_by_switch(report: NodeReport) -> bool:
    facts = report.host.facts
    return not report.heard and facts is not None and facts.dead_man == FIRED


def _last_error(report: NodeReport) -> str:
    """Return the last error in the log of a server that is down, if that could be the cause."""
    facts = report.host.facts
    return "" if report.heard or facts is None or facts.dead_man == FIRED else facts.last_error


def _node(
    name: NodeName, machine: Machine, now: Now, policy: Policy, ongoing: Ongoing
) -> NodeStatus:
    report = machine.view.report(name)
    server, position = report.server, None
    if server is not None:
        position = server.received_lsn if server.in_recovery else server.written_lsn
    follows, primary = _upstream_of(server, policy), machine.view.server(machine.memory.primary)
    upstream = None if follows is None else machine.view.nodes.get(NodeName(follows))
    job, hold = machine.jobs.get(name), hold_of(machine, name)
    may_boot = hold is not None and hold is not Hold.STANDBY_SIGNAL and not report.heard
    may_boot = may_boot and not (job and job.job is Job.QUARANTINED and job.rejoin_at)
    return {
        "address": f"{policy.nodes[name].host}:{policy.nodes[name].port}",
        "site": policy.nodes[name].site,
        "up": report.heard,
        "role": role_of(report),
        "expected_primary": name == machine.memory.primary,
        "held": str(report.held.outcome),
        "fresh": str(report.fresh.outcome),
        "detail": report.fresh.detail or report.held.detail,
        "timeline": server.timeline if server is not None else None,
        "lsn": None if position is None else str(position),
        "lag_bytes": lag_bytes(report, machine),
        "lag_s": server.replay_lag_s if server is not None and server.in_recovery else None,
        "synchronous": is_synchronous(machine, name),
        "sync_state": _sync_state(name, machine),
        "replay_lag_bytes": _replay_lag_bytes(report, machine),
        "version": None if server is None else "{}.{}".format(*divmod(server.version, 10_000)),
        "pending_restart": [] if server is None else list(server.pending_restart),
        "last_role": role_of(replace(report, server=server or report.last_server)),
        "stale": is_stale(machine, name, now, policy),
        "lag_is_current": primary is not None and not primary.in_recovery,
        "upstream_is_up": upstream is None or upstream.heard,
        "replay_backlog_bytes": backlog_bytes(server),
        "replay": backlog_sentence(server, machine.memory.replay_stands.get(name)),
        "replay_paused": server is not None and server.replay_paused,
        "replication_fault": replication_of(machine, name, policy, ongoing).fault,
        "follows": follows,
        "receiver": server.receiver.status if server is not None and server.receiver else None,
        "slots": [
            {
                "name": slot.name,
                "active": slot.active,
                "wal_status": slot.wal_status,
                "retained_bytes": slot.retained_bytes,
            }
            for slot in (server.slots if server is not None else ())
        ],
        "seen_s_ago": round(now.monotonic - report.began_at, 3) if report.round else None,
        "host": str(report.host.look.outcome),
        "host_detail": report.host.look.detail,
        "calibrated": name in machine.memory.calibrations,
        "recovering": report.host.facts.recovering if report.host.facts is not None else "",
        "guard": str(report.host.facts.guard) if report.host.facts is not None else None,
        "other_manager": machine.memory.other_managers.get(name, ""),
        "job": str(job.job) if job is not None else "ok",
        "being_replaced": machine.incident is not None and name == machine.memory.primary,
        "job_detail": job.detail if job is not None else "",
        "way_back": way_back(machine, name, policy),
        "rejoin_in_s": _rejoin_in_s(job, machine, now),
        "progress": _progress(job),
        "last_rebuild": _last_rebuild(name, machine),
        "divergence": _divergence(machine, name),
        "maintenance": _maintenance(name, machine, policy),
        "restart": _restart(name, machine, policy),
        "start_gate": _start_gate(name, machine),
        "fence_confirmed": job is not None and job.is_confirmed_off,
        "held_by": None if hold is None else str(hold),
        "last_error": _last_error(report),
        "stopped_by_dead_man": _is_stopped_by_switch(report),
        "boot_warning": hold_text(name, hold) if hold is not None and may_boot else "",
        "installation": _installation(name, machine),
        "changed": changed_identity(machine.memory, report),
    }


def _installation(node: NodeName, machine: Machine) -> dict[str, str]:
    detected = None if node in machine.memory.moved else machine.memory.installations.get(node)
    keys = ("data_dir", "bin_dir", "port", "socket_dir", "debian_cluster")
    return {} if detected is None else {key: str(getattr(detected, key)) for key in keys}


def _sync_state(node: NodeName, machine: Machine) -> str | None:
    primary, server = machine.view.server(machine.memory.primary), machine.view.server(node)
    if primary is None or server is None or not server.in_recovery:
        return None
    name = machine.memory.name_on_primary(node)
    states = (sender.sync_state for sender in primary.senders if sender.application_name == name)
    is_async = not primary.synchronous_standby_names or node in machine.memory.upstreams
    return next(states, "async" if is_async else None) or None


def _replay_lag_bytes(report: NodeReport, machine: Machine) -> int | None:
    lag = lag_bytes(report, machine)
    return None if lag is None else lag + backlog_bytes(report.server)


def _restart(node: NodeName, machine: Machine, policy: Policy) -> RestartStatus | None:
    """Return the restart in progress, or the reason why a server that is down is not restarted."""
    restart = machine.restarts.get(node)
    if restart is not None and restart.phase is not RestartPhase.RUNNING:
        if restart.phase is RestartPhase.REFUSED and machine.view.report(node).heard:
            return None  # The request was withdrawn because the server is up.
        is_pending = restart.phase in (RestartPhase.REQUESTED, RestartPhase.STARTED)
        failed = max(0, len(restart.failed_starts) - is_pending)
        return {"phase": str(restart.phase), "why": restart.why, "failed_starts": failed}
    is_expected = machine.kept_out(node) or node in machine.memory.maintenance
    if is_expected or machine.in_procedure or down_facts(machine, node) is None:
        return None
    why = why_not_restart(machine, node, policy)
    return {"phase": str(RestartPhase.REFUSED), "why": why, "failed_starts": 0} if why else None


def _start_gate(node: NodeName, machine: Machine) -> str | None:
    """Return the last known state of a node's start gate, even if its host is unreachable.

    The start gate is the script that keeps PostgreSQL from starting as a primary without
    permission.
    """
    gate, facts = machine.gates.get(node), machine.view.report(node).host.facts
    if gate is not None and not gate.missing.isdisjoint(GATE_PARTS):
        return str(GateState.NONE)
    if gate is not None and gate.confirmed:
        return str(GateState.CLOSED if gate.closed else GateState.OPEN)
    return None if facts is None else str(facts.start_gate or GateState.NONE)


def _progress(job: NodeJob | None) -> ProgressStatus | None:
    if job is None or job.progress is None:
        return None
    progress = job.progress
    return {
        "phase": progress.phase,
        "done_bytes": progress.done_bytes,
        "total_bytes": progress.total_bytes,
        "rate_bytes_s": progress.rate_bytes_s,
        "remaining_s": None if progress.remaining_s is None else round(progress.remaining_s, 1),
    }


def _last_rebuild(node: NodeName, machine: Machine) -> RebuildStatus | None:
    """Return how the node's last rebuild ended, unless another one is in progress."""
    result, job = machine.rebuilds.get(node), machine.jobs.get(node)
    if result is None or (job is not None and job.rebuild is not None):
        return None
    damaged_file = None if result.damaged is None else result.damaged.path
    return {
        "succeeded": result.succeeded,
        "sentence": result.sentence,
        "damaged_file": damaged_file,
    }


def _rejoin_in_s(job: NodeJob | None, machine: Machine, now: Now) -> float | None:
    """Return the seconds until the node is automatically rejoined as a standby.

    An automatic rejoin runs only while the primary is healthy.
    """
    waits = machine.diagnosis not in FINE or not isinstance(machine.state, Watching)
    if job is None or job.rejoin_at is None or waits:
        return None
    return round(max(0.0, job.rejoin_at - now.monotonic), 1)


def _maintenance(node: NodeName, machine: Machine, policy: Policy) -> MaintenanceStatus | None:
    window = machine.memory.maintenance.get(node)
    if window is None:
        return None
    return {
        "by": window.by,
        "reason": window.reason,
        "until": window.until,
        "wait": why_not_to_stop_yet(machine, node, policy),
        "commits_would_hang": commits_would_hang(machine, node, policy),
    }


def _upstream_of(server: ServerFacts | None, policy: Policy) -> str | None:
    """Return the server's upstream: a node name, or an address if it is not a configured node."""
    receiver = server.receiver if server is not None else None
    if receiver is None or not receiver.sender_host:
        return None
    where = (receiver.sender_host, receiver.sender_port)
    named = (name for name, node in policy.nodes.items() if (node.host, node.port) == where)
    return next(named, f"{where[0]}:{where[1]}")


def _divergence(machine: Machine, node: NodeName) -> DivergenceStatus | None:
    """Return the WAL that only this node has, if it has been measured."""
    count = machine.divergences.get(node)
    if count is None or count.divergence is None:
        return None
    divergence = count.divergence
    return {
        "against": divergence.against,
        "timeline": divergence.timeline,
        "commits": divergence.commits,
        "wal_bytes": divergence.wal_bytes,
        "complete": divergence.complete,
        "running": divergence.running,
        "sentence": divergence.sentence,
        "fork": str(divergence.fork),
        "commands": list(divergence.commands),
    }


def role_of(report: NodeReport) -> str:
    if report.server is None:
        return "unknown"
    return "standby" if report.server.in_recovery else "primary"


def lag_bytes(report: NodeReport, machine: Machine) -> int | None:
    """Return the bytes by which a standby trails the primary's last known position, or None."""
    server = report.server
    if server is None or not server.in_recovery or server.received_lsn is None:
        return None
    if machine.memory.primary_lsn is None:
        return None
    return max(0, machine.memory.primary_lsn - server.received_lsn)
