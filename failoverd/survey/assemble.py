"""Combine the probe results and the cluster state into the input of the readiness checks."""

from dataclasses import replace

from failoverd.core.diagnosis.replay import backlog_bytes
from failoverd.core.facts.values import NodeName, Now
from failoverd.core.failover.displaced import is_displaced
from failoverd.core.failover.incident_elections import trial_election
from failoverd.core.failover.power_off import why_not_power_off
from failoverd.core.failover.preview import RuleCode, preview_failover
from failoverd.core.policy import Policy
from failoverd.core.readiness.recovery_time import Backlog, FailoverTiming, Objective, objectives
from failoverd.core.readiness.survey import Survey
from failoverd.core.reconcile.coverage import coverage
from failoverd.core.reconcile.dead_man_conditions import lost_until_it_ends
from failoverd.core.reconcile.dead_man_status import why_not_armed, why_not_to_count_on
from failoverd.core.reconcile.rejoins import (
    is_held_back,
    keeps_failing_to_rejoin,
    rejoins_by_itself,
)
from failoverd.core.reconcile.site_coverage import site_losses
from failoverd.core.reporting.synchronous import keeper_fix, keeper_report, way_to_release_commits
from failoverd.core.reporting.takeover_steps import orders_loss
from failoverd.core.reporting.way_back import refused_commands
from failoverd.core.reporting.way_out import way_out
from failoverd.core.state.events import OperatorFailover
from failoverd.core.state.jobs import Job
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked
from failoverd.survey.findings import ReadinessFindings


def survey_of(
    findings: ReadinessFindings, machine: Machine, now: Now, policy: Policy, timing: FailoverTiming
) -> Survey:
    """Build the input of the readiness checks from the probe results and the cluster state."""
    if policy.dead_man is not None and findings.own.in_daemon:
        timing = replace(timing, dead_man_off=why_not_to_count_on(machine, now, policy))
    preview = preview_failover(machine, now, policy)
    host_loss = coverage(machine, now, policy).host_loss
    # Without a running daemon the dead-man switch is never armed, so the response to a lost host
    # cannot be predicted.
    is_in_daemon = findings.own.in_daemon
    is_predictable = is_in_daemon or policy.dead_man is None
    is_arming = _is_arming_pending(machine, now, policy)
    way = way_out(machine, now, policy)
    is_order = bool(way.steps) and isinstance(way.steps[0].event, OperatorFailover)
    is_order = is_order and not isinstance(machine.state, Blocked)
    by_hand = way.command if is_order and not orders_loss(way.steps[0], machine) else ""
    # Otherwise each check has a more specific fix. A server may be down on purpose in a pause.
    is_stuck = isinstance(machine.state, Blocked) or not machine.memory.primary
    is_disputed = is_displaced(machine) or bool(machine.stopped_successor)
    is_stuck = (is_stuck or is_order or is_disputed) and machine.paused_by is None
    survey = Survey(
        at=now.wall,
        view=machine.view,
        memory=machine.memory,
        policy=policy,
        found=findings,
        timeouts=findings.completions.timeouts(now.monotonic),
        targets={
            name: report
            for name, report in machine.targets_seen.items()
            # A probe from before the last verified redirect is out of date.
            if name not in machine.targets or report.look.began_at > machine.targets[name].since
        },
        dead_man=None if policy.dead_man is None else why_not_armed(machine, now, policy),
        dead_man_loss_bytes=lost_until_it_ends(machine, policy),
        dead_man_pending=is_arming,
        host_loss_gap=host_loss.why
        if is_predictable and not (preview.obstacles or is_arming or host_loss.node)
        else "",
        site_losses=site_losses(machine, now, policy),
        keeper=keeper_report(machine, policy),
        keeper_fix=keeper_fix(machine, policy),
        given_up_wal=machine.given_up_wal,
        release_commits=way_to_release_commits(machine, policy),
        fenced=frozenset(node for node in policy.nodes if _is_held_down(machine, node)),
        rejoining=frozenset(n for n, job in machine.jobs.items() if job.job is Job.REJOINING),
        rebuilding=frozenset(node for node, job in machine.jobs.items() if job.is_rebuilding),
        failed_rebuilds={
            node: result.sentence
            for node, result in machine.rebuilds.items()
            if node in machine.jobs and machine.jobs[node].detail == result.sentence
        },
        failed_rejoins={
            node: job.detail
            for node, job in machine.jobs.items()
            if keeps_failing_to_rejoin(job, policy)
        },
        retried=frozenset(n for n in machine.jobs if rejoins_by_itself(machine, n, policy)),
        is_held=machine.is_held,
        preserved=frozenset(
            machine.saved
            if machine.is_held
            else machine.memory.forked
            if machine.memory.restore
            else ()
        ),
        awaiting_upgrade=frozenset(filter(machine.awaits_upgrade, policy.nodes)),
        to_add_again=frozenset(filter(machine.must_be_added_again, policy.nodes)),
        held_back=frozenset(node for node, job in machine.jobs.items() if is_held_back(job)),
        refused_commands=refused_commands(machine, policy) if is_in_daemon else frozenset(),
        to_do=way.advice_with_risks if is_stuck and not by_hand else "",
        by_hand=by_hand,
        obstacles=preview.obstacles,
        commands=preview.commands,
        is_paused=RuleCode.PAUSED in preview.rules,
        means=timing,
    )
    can_elect = findings.own.in_daemon or not policy.keeper
    return replace(survey, objectives=objectives_now(machine, policy, timing, can_elect=can_elect))


def _is_arming_pending(machine: Machine, now: Now, policy: Policy) -> bool:
    """Return whether the dead-man switch is not armed yet but is about to be.

    Either arming is in progress, or it waits only for the primary's start gate, the script that
    prevents an unauthorized start, to be closed.
    """
    if policy.dead_man is None or machine.memory.primary is None:
        return False
    if not why_not_armed(machine, now, policy):
        return False
    gate = machine.gates.get(machine.primary_report.name)
    is_closing = gate is not None and gate.closed and not gate.confirmed and not gate.attempt
    return is_closing or not why_not_to_count_on(machine, now, policy)


def _is_held_down(machine: Machine, node: NodeName) -> bool:
    """Return whether failoverd is deliberately keeping the node out of service.

    That applies to a fenced node, and to a stopped primary that was replaced by hand. It also
    applies to the primary during a failover, if its host is reachable.
    """
    report = machine.view.report(node)
    is_disputed = machine.in_procedure or machine.promoted_by_others
    begun = is_disputed and node == machine.memory.primary and report.host.look.ok
    # The host of a standby that has just rejoined may not have been probed since.
    is_guarded = report.has_our_guard and (node in machine.jobs or not report.is_standby)
    job = machine.jobs.get(node)
    was_replaced = job is not None and job.job is Job.SUPERSEDED and report.server is None
    return machine.kept_out(node) or is_guarded or begun or was_replaced


def objectives_now(
    machine: Machine, policy: Policy, timing: FailoverTiming, *, can_elect: bool = True
) -> tuple[Objective, ...]:
    """Estimate the outage and data loss of a failover that started now.

    Return the estimates together with the recovery objectives. They assume that the standby with
    the most WAL is promoted. `can_elect` is false if the keeper's state is unknown, because a trial
    election would take the keeper for lost.
    """
    backlogs = [
        Backlog(
            max(0, machine.memory.primary_lsn - server.received_lsn), backlog_bytes(server) or 0
        )
        for name in policy.nodes
        if (server := machine.view.report(name).server) is not None
        and server.in_recovery
        and server.received_lsn is not None
        and machine.memory.primary_lsn is not None
        and not policy.nodes[name].never
        and name not in machine.memory.maintenance
    ]
    least = min(backlogs, key=lambda backlog: backlog.missing_bytes, default=Backlog())
    if machine.memory.primary is not None and can_elect:
        without_disk = trial_election(None, machine, policy, disk_is_lost=True)
        if without_disk.candidate is None:
            least = replace(least, why_disk_is_needed=without_disk.sentence)
        elif policy.fences_without_host:
            timing = replace(timing, power_off_refused=why_not_power_off(None, machine, policy))
    return objectives(policy, timing, least)
