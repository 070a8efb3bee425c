"""Builds the status of a cluster for the API, the page and the CLI. It contains no secrets."""

from collections.abc import Sequence
from dataclasses import replace

from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.commands.restore import is_choice_of_history
from failoverd.core.diagnosis.diagnosis import (
    REFUSALS,
    ROW_OF,
    Diagnosis,
    diagnose,
    fault_text,
    was_stopped_by_switch,
)
from failoverd.core.facts.dead_man import Phase
from failoverd.core.facts.unreplicated import UNLOGGED
from failoverd.core.facts.unreplicated_text import losses_text
from failoverd.core.facts.values import Instant, Now, TargetName
from failoverd.core.failover.preconditions import cooldown_remaining_s
from failoverd.core.failover.preview import FailoverPreview, preview_failover
from failoverd.core.failover.resuming import resume_warning
from failoverd.core.failover.stalled_primary import time_to_failover_s
from failoverd.core.failover.switchover import drill_obstacles, obstacles
from failoverd.core.policy import Policy
from failoverd.core.readiness.checks import failing
from failoverd.core.readiness.recovery_time import Objective
from failoverd.core.readiness.slot_survival import slot_prospects
from failoverd.core.readiness.survey import Check, Verdict
from failoverd.core.reconcile.coverage import coverage, is_configured
from failoverd.core.reconcile.dead_man_status import is_being_armed, why_not_armed
from failoverd.core.reconcile.hold import is_responder_closed
from failoverd.core.reconcile.site_coverage import site_losses
from failoverd.core.reporting.advice import expectation
from failoverd.core.reporting.next_steps import Action, WayOut
from failoverd.core.reporting.pending_effects import pending_pause, pending_relax, pending_resume
from failoverd.core.reporting.restore import pending_adopt, pending_hold, restore_text
from failoverd.core.reporting.sentences import (
    is_balanced,
    last_probe_text,
    primary_message,
    state_sentence,
)
from failoverd.core.reporting.way_back import SETUP
from failoverd.core.reporting.way_out import advice_for_block, with_confirmation
from failoverd.core.state.events import OperatorAdopts
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.states import Blocked, Suspect, name_of
from failoverd.observability.cluster_health import ClusterHealth
from failoverd.observability.documents import (
    ActiveIncident,
    BlockedStatus,
    DeadManStatus,
    FaultCoverage,
    HoldStatus,
    IncidentSummary,
    LogicalSlotStatus,
    Outlook,
    Readiness,
    RestoreStatus,
    ScheduledSwitchover,
    Status,
    TargetStatus,
    VerdictStatus,
    WriteOutageStatus,
)
from failoverd.observability.headline import headline
from failoverd.observability.node_status import node_status
from failoverd.observability.problems.problem import CLUSTER_OPTION
from failoverd.observability.rolling_restart import rolling_restart_status
from failoverd.observability.step_lines import for_cluster, step_document
from failoverd.observability.synchronous_status import keeper_status, synchronous_status
from failoverd.observability.verdict import ClusterVerdict
from failoverd.observability.write_outage import WriteOutage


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
                "overdue": item.is_overdue,
                "timed_out": item.timed_out,
                "downgraded": item.is_downgraded,
                "hazard": item.hazard,
            }
            for item in checks
        ],
        "objectives": [
            {"fault": item.fault, "worst_s": item.worst_s, "by": item.by, "sentence": item.sentence}
            for item in objectives
        ],
    }


def latest_readiness(health: ClusterHealth, now: Instant, cluster_option: str = "") -> Readiness:
    """Return the most recent results of the readiness checks, even if they are outdated."""
    ago_s = None if health.checked_at is None else round(now - health.checked_at, 1)
    checks = tuple(
        replace(check, fixes=tuple(fix.with_option(cluster_option) for fix in check.fixes))
        if cluster_option and check.fixes
        else check
        for check in health.checks
    )
    return readiness_document(checks, health.objectives, ago_s)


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


def status_document(  # noqa: PLR0913 - the last four are optional
    name: str,
    machine: Machine,
    now: Now,
    policy: Policy,
    last_incident: IncidentSummary | None = None,
    *,
    leads: bool = True,
    health: ClusterHealth | None = None,
    is_one_of_several: bool = False,
) -> Status:
    """Return the status of a cluster as a JSON document.

    Durations are seconds, and LSNs are in PostgreSQL's format. If this daemon is not the leader,
    the document suggests no commands to the operator, because the daemon would refuse them.

    `health` adds what one state does not show: the readiness checks, and problems that last, such
    as a block during its retry. The verdict is that of `now`, not that of the latest step.

    If the cluster is one of several, the commands in the steps and the problems get `--cluster`.
    """
    diagnosis = diagnose(machine.view, machine.memory, policy) if machine.looked_at else None
    preview = preview_failover(machine, now, policy)
    health = health or ClusterHealth(policy)
    ongoing, checks = health.ongoing, health.current_checks()
    block = ongoing.block_of(machine)
    as_blocked = machine if block is None else replace(machine, state=block)
    verdict = health.verdict_at(machine, now, policy, preview, checks)
    outage = ongoing.write_outage(machine, now, policy)
    doubt = ongoing.doubt_text(machine) if isinstance(machine.state, Suspect) else ""
    document: Status = {
        "cluster": name,
        "state": str(name_of(as_blocked.state)),
        "sentence": doubt or state_sentence(as_blocked),
        "since_s": round(max(0.0, now.monotonic - machine.entered_at), 3),
        "diagnosis": str(diagnosis) if diagnosis is not None else None,
        "diagnosis_sentence": ROW_OF[diagnosis].sentence if diagnosis is not None else None,
        "diagnosis_detail": _diagnosis_detail(machine, now, policy),
        "fault": fault_text(machine.memory.primary, diagnosis),
        "writes_down_s": round(outage.lasted_s, 1) if outage and not outage.witness else None,
        "write_outage": None if outage is None else _write_outage(outage),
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
        "pending": _pending(machine, now, policy),
        "hold": _hold(machine),
        "restore": _restore(machine, policy),
        "cooldown_remaining_s": round(cooldown_remaining_s(machine, now, policy), 1),
        "blocked": _blocked(
            as_blocked,
            now,
            with_confirmation(verdict.way_out, as_blocked, now, policy) if leads else None,
            retrying=block is not machine.state,
        ),
        "obstacle": verdict.way_out.obstacle,
        "next_steps": list(map(step_document, verdict.way_out.steps)) if leads else [],
        "repair_steps": list(map(step_document, verdict.way_back.steps)) if leads else [],
        "activity": verdict.way_back.activity,
        "offered_commands": ongoing.offered.document(machine, now.monotonic),
        "incident": _incident(machine),
        "split_brain": machine.split_brain or None,
        "scheduled": _scheduled(machine, now, policy),
        "plan_ended": machine.plan_ended,
        "rolling_restart": rolling_restart_status(machine, policy),
        "switchover_obstacles": list(obstacles(machine, None, policy)),
        "unlogged_data": losses_text(machine.memory.inventory.only(UNLOGGED)),
        "outlook": _outlook(machine, preview, now, policy, has_steps=bool(verdict.way_out.steps)),
        "coverage": _coverage(machine, now, policy, preview),
        "dead_man": _dead_man(machine, now, policy),
        "synchronous": synchronous_status(machine, policy, ongoing),
        "keeper": keeper_status(machine, policy, ongoing),
        "nodes": {n: node_status(n, machine, now, policy, ongoing) for n in sorted(policy.nodes)},
        "targets": {n: _target(n, machine, now, policy) for n in sorted(machine.targets)},
        "last_incident": last_incident,
    }
    if diagnosis is not None and diagnosis is not Diagnosis.HEALTHY:
        detail = document["diagnosis_detail"]
        document["last_probe"] = _last_probe(machine, diagnosis, detail, health)
    if slots := _logical_slots(machine, policy):
        document["logical_slots"] = slots
    if losses := site_losses(machine, now, policy):
        document["sites"] = {
            loss.site: {"survived": loss.is_survived, "sentence": loss.sentence} for loss in losses
        }
    option = f" --cluster {name}" if is_one_of_several else ""
    if policy.synchronous_by_default and not policy.synchronous_managed:
        document["synchronous"]["conversion_command"] = f"{SETUP}{option}"
    if policy.awaits_encryption:
        document["encryption_command"] = f"{SETUP}{option}"
    if checks is None:
        document["readiness"] = readiness_document((), (), None)
    elif checks:
        document["readiness"] = latest_readiness(health, now.monotonic, option)
    if is_one_of_several:
        document["next_steps"] = for_cluster(document["next_steps"], name)
        document["repair_steps"] = for_cluster(document["repair_steps"], name)
    document["verdict"] = verdict_document(verdict, option)
    lines = headline(document, now.wall, is_balanced=is_balanced(machine))
    document["headline"], document["details"] = lines
    return document


def _pending(machine: Machine, now: Now, policy: Policy) -> dict[str, list[str]]:
    pause = list(pending_pause(machine, policy))
    return {
        "pause": pause,
        "resume": list(pending_resume(machine, now, policy)),
        "relax": list(pending_relax(machine, policy)),
        "hold": [*pause, *pending_hold(machine, policy)] if machine.is_held else [],
        "adopt": list(pending_adopt(machine, policy)),
    }


def _outlook(
    machine: Machine, preview: FailoverPreview, now: Now, policy: Policy, *, has_steps: bool
) -> Outlook:
    return {
        "would": preview.would,
        "why": preview.why,
        "obstacles": preview.obstacles,
        "rules": list(map(str, preview.rules)),
        "candidate": preview.candidate,
        "expected": expectation(machine, preview, now, policy, has_steps=has_steps),
    }


def _write_outage(outage: WriteOutage) -> WriteOutageStatus:
    return {
        "lasted_s": round(outage.lasted_s, 1),
        "sentence": outage.sentence,
        "excused_by": None if outage.excuse is None else str(outage.excuse),
        "witness": outage.witness,
    }


def _hold(machine: Machine) -> HoldStatus | None:
    hold = machine.hold
    if hold is None:
        return None
    end = hold.position or machine.memory.primary_lsn
    return {
        "node": hold.node,
        "purpose": str(hold.purpose),
        "phase": str(hold.phase),
        "detached": sorted(machine.frozen),
        "lacking_bytes": {n: max(0, end - f.position) for n, f in machine.frozen.items() if end},
        "open_targets": sorted(machine.targets.keys() - hold.closed),
        "responder_closed": is_responder_closed(machine),
    }


def _restore(machine: Machine, policy: Policy) -> RestoreStatus:
    return {
        "sentence": restore_text(machine),
        "other_history": sorted(n for n in policy.nodes if machine.memory.may_have_lost_commits(n)),
        "adoptable": {
            node: command_refusal(machine, OperatorAdopts("", node), policy) or ""
            for node in policy.nodes
            if is_choice_of_history(machine, node)
            or (machine.is_held and machine.view.report(node).is_standby)
        },
    }


def _coverage(
    machine: Machine, now: Now, policy: Policy, preview: FailoverPreview
) -> dict[str, FaultCoverage]:
    return {
        fault: {
            "action": str(response.action),
            "node": response.node,
            "why": response.lacking or response.why,
            "configured": is_configured(policy)[fault],
        }
        for fault, response in coverage(machine, now, policy, preview).by_fault.items()
    }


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


def verdict_document(verdict: ClusterVerdict, cluster_option: str) -> VerdictStatus:
    def filled(*texts: str) -> str:
        return " ".join(filter(None, texts)).replace(CLUSTER_OPTION, cluster_option)

    return {
        "level": str(verdict.level),
        "needs_operator": verdict.needs_operator,
        "problems": [
            {
                "kind": str(problem.kind),
                "level": str(problem.level),
                "subject": problem.subject,
                "sentence": filled(problem.sentence),
                "detail": filled(problem.detail, problem.hint),
            }
            for problem in verdict.problems
        ],
    }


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


def _last_probe(machine: Machine, diagnosis: Diagnosis, detail: str, health: ClusterHealth) -> str:
    report, text = machine.primary_report, last_probe_text(machine, diagnosis)
    if health.ongoing.partition.is_unproven(machine):
        text = f"{report.name} did not answer"
    if was_stopped_by_switch(report, diagnosis):
        detail = ""  # It would repeat the text.
    return f"{text} {detail}." if detail else f"{text}."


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
    is_shutting_down = machine.memory.shutting_down_since is not None
    if is_shutting_down:
        limits[Diagnosis.BUSY] = limits[Diagnosis.RECOVERING]
    state, lasted = machine.state, ""
    # The state keeps its last diagnosis while failoverd is blind.
    if isinstance(state, Suspect) and state.diagnosis in limits.keys() & {machine.diagnosis}:
        key, limit_s = limits[state.diagnosis]
        lasted = f" for {now.monotonic - state.since:.0f} s"
        applies = state.diagnosis is not Diagnosis.BUSY or is_shutting_down or _refuses(machine)
        if applies and time_to_failover_s(machine, policy) is None:
            lasted += f" (detection.{key} is {limit_s:.0f} s)"
    return f"{primary_message(machine).strip()}{lasted}".strip()


def _refuses(machine: Machine) -> bool:
    """Return whether the primary turns logins away, as opposed to letting them wait.

    Beside a lock or a slow answer, `busy_limit` would read as the time until the wait is ended.
    """
    report = machine.primary_report
    has_refused = report.held.outcome in REFUSALS or report.fresh.outcome in REFUSALS
    return has_refused and not report.logins_wait


def _dead_man(machine: Machine, now: Now, policy: Policy) -> DeadManStatus | None:
    """Return the status of the dead-man switch, or None if it is not configured."""
    armed = machine.dead_man
    if policy.dead_man is None and armed is None:
        return None
    return {
        "armed": armed is not None and armed.phase is Phase.ARMED,
        "arming": is_being_armed(machine, now, policy),
        "why": why_not_armed(machine, now, policy),
        "phase": str(armed.phase) if armed is not None else None,
        "node": armed.node if armed is not None else None,
        "standbys": sorted(armed.standbys) if armed is not None else [],
    }


def _blocked(
    machine: Machine, now: Now, way_out: WayOut | None, *, retrying: bool
) -> BlockedStatus | None:
    state = machine.state
    if not isinstance(state, Blocked):
        return None
    way = way_out or WayOut()
    step = next((step for step in way.steps if step.command), None)
    # A script may run this command, and a reload achieves nothing without the edit before it.
    step = None if step is None or step.action is Action.CONFIGURE else step
    return {
        "reason": state.reason,
        "why": state.why,
        "advice": "" if way_out is None else advice_for_block(machine, way_out),
        "command": "" if step is None else way.command,
        "command_effect": "" if step is None else step.risk,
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
        "pauses": job.pauses,
    }
