"""Choose the order of a rolling restart (`failoverd restart`), or refuse it.

A standby cannot replay WAL while its `max_connections`, or one of four similar settings, is lower
than the primary's. Standbys are therefore restarted first and the primary last, after a switchover.
If the primary lowers such a setting, the order is reversed and the primary is restarted in place.
It is also restarted in place if a switchover would lose data that replication does not carry.
Source: PostgreSQL documentation, "Hot Standby", "Administrator's Overview".
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from failoverd.core.commands.applied import Applied
from failoverd.core.commands.refusals import paused_message
from failoverd.core.commands.stopping_standby import (
    commits_would_hang,
    how_to_avoid_waiting,
    why_not_to_stop_yet,
)
from failoverd.core.commands.suggestion import suggesting
from failoverd.core.diagnosis.diagnosis import FINE, describe
from failoverd.core.facts.maintenance import Maintenance
from failoverd.core.facts.sync_guarantee import parse_setting
from failoverd.core.facts.unreplicated_text import losses_text
from failoverd.core.facts.values import NodeName, Now, WallTime
from failoverd.core.failover.planned_loss import TO_ACCEPT, expected_loss, unlogged_loss
from failoverd.core.failover.switchover import no_such_node, obstacles
from failoverd.core.failover.sync_setting import would_wait_without
from failoverd.core.policy import Mode, Policy
from failoverd.core.state.epochs import with_epoch
from failoverd.core.state.events import (
    OperatorCancels,
    OperatorCancelsRestart,
    OperatorReportsProgram,
    OperatorRestarts,
)
from failoverd.core.state.jobs import Job
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.rolling_restart import (
    PROGRAM_LEASE_S,
    NextStart,
    ProgramOutcome,
    RestartMethod,
    RestartRequest,
    RollingRestart,
    RollingStep,
)
from failoverd.core.state.states import Watching
from failoverd.text import listed, shell_word, span

STEP_LIMIT_S = 120.0
"""How long a step of a rolling restart may go without progress."""

Limits = Mapping[str, int]


def plan_restart(
    machine: Machine, command: OperatorRestarts, policy: Policy
) -> RollingRestart | str:
    """Return the rolling restart that the command would start or resume, or why it is refused."""
    if (running := restart_to_take_over(machine, command.request)) is not None:
        return replace(running, by=command.by, request=command.request, cancelled_by="")
    if refusal := _why_cluster_not_ready(machine, command.request, policy):
        return refusal
    primary, resumed = machine.primary_report.name, restart_to_resume(machine, command.request)
    nodes = _nodes_to_restart(machine, command, policy)
    done = () if resumed is None else tuple(node for node in resumed.done if node not in nodes)
    # A standby that is down goes first, so that stopping the others does not make commits hang.
    standbys = sorted(nodes - {primary}, key=lambda n: (machine.view.report(n).heard, n))
    plan = RollingRestart(0, command.by, command.request, primary, tuple(standbys), done)
    if resumed is not None and resumed.boot_id and resumed.node in standbys:
        standbys.sort(key=lambda node: node != resumed.node)
        plan = replace(plan, remaining=tuple(standbys), boot_id=resumed.boot_id)
    elif resumed is not None and resumed.node == primary and has_rebooted(machine, resumed):
        nodes, plan = nodes - {primary}, replace(plan, done=(*done, primary))
    lowered = _lowered_setting(machine, command) if primary in nodes else ""
    loss = why_primary_stays(machine, command, policy) if primary in nodes else ""
    if loss and command.request.reboot:
        return (
            f"{loss}. {TO_ACCEPT}.\n"
            f"To keep {primary} as the primary instead, reboot each host yourself"
        )
    if primary in nodes:
        candidates = () if lowered or loss else _possible_successors(machine, policy)
        order = (*standbys, primary) if not lowered else (primary, *standbys)
        plan = replace(plan, remaining=order, successors=candidates)
    if lowered and (command.request.program_digest or command.request.reboot):
        return (
            f"the restart lowers {lowered} on {primary}, so {primary} must be restarted before its"
            " standbys, without a switchover. Apply the setting first, in a restart without --run"
            " and --reboot: failoverd restart --if-pending"
        )
    if command.request.reboot and primary in nodes and not plan.successors:
        return (
            f"no standby may take over from {primary}, so its reboot would be an outage.\n"
            f"To reboot it yourself, first run: failoverd maintenance on {shell_word(primary)}"
        )
    refusals = (
        _why_node_not_restartable(machine, command, node, policy) for node in plan.remaining
    )
    if refusal := next(filter(None, refusals), ""):
        return refusal
    return _with_safe_successors(machine, plan, command.next_starts, policy)


def why_primary_stays(machine: Machine, command: OperatorRestarts, policy: Policy) -> str:
    """Return what makes a rolling restart do without its switchover (rule 39), or ""."""
    unlogged = unlogged_loss(command.inventory or machine.memory.inventory, policy)
    losses = [
        expected_loss(machine, node, policy).with_unlogged(unlogged)
        for node in _possible_successors(machine, policy)
    ]
    if command.request.lose_slots or not (losses and all(loss.objects for loss in losses)):
        return ""
    return f"a switchover would lose {losses_text(losses[0])}"


def has_rebooted(machine: Machine, plan: RollingRestart) -> bool:
    """Return whether the current node's host was seen in a later boot than the journaled one."""
    facts = machine.view.report(plan.node).host.facts if plan.boot_id else None
    return facts is not None and facts.boot_id not in ("", plan.boot_id)


def restart_to_take_over(machine: Machine, request: RestartRequest) -> RollingRestart | None:
    """Return the rolling reboot in progress whose lost client this request may replace, or None.

    It gets a new ID, which ends any earlier client. That must not make a step run twice at once.
    """
    plan = machine.rolling_restart
    if plan is None or not (plan.is_active and request.reboot and plan.request == request):
        return None
    is_busy = plan.step in (RollingStep.PROGRAM, RollingStep.RESTARTING)
    return None if is_busy else plan


def restart_to_resume(machine: Machine, request: RestartRequest) -> RollingRestart | None:
    """Return the interrupted rolling restart that had the same options as this request, or None.

    Repeating the command resumes that restart instead of starting a new one.
    """
    earlier = machine.rolling_restart
    if earlier is None or earlier.step is not RollingStep.STOPPED:
        return None
    return earlier if earlier.request == request else None


def _why_cluster_not_ready(machine: Machine, request: RestartRequest, policy: Policy) -> str:
    current, primary = machine.rolling_restart, machine.memory.primary
    if request.node is not None and request.node not in policy.nodes:
        return no_such_node(request.node, policy)
    if current is not None and current.is_active:
        lease = (
            " If the terminal that started the rolling restart was closed, the restart stops within"
            f" {span(PROGRAM_LEASE_S)}."
        )
        return (
            f"a rolling restart by {current.by} is in progress."
            f"{lease if current.step is RollingStep.PROGRAM else ''}"
            " To stop it: failoverd restart --cancel"
        )
    if machine.paused_by is not None:
        return paused_message(machine, policy)
    if mode_of(machine, policy) is Mode.OBSERVE:
        cause = machine.other_managers_text or "failover.mode is observe"
        return f"{cause}, so failoverd only monitors"
    if machine.scheduled is not None:
        return suggesting("a switchover or drill is pending", "To cancel it", OperatorCancels(""))
    if primary is None or machine.diagnosis is None:
        return "the primary is not known yet"
    if machine.diagnosis not in FINE:
        return describe(primary, machine.diagnosis)
    if not isinstance(machine.state, Watching):
        return "a failover is in progress. Try again when it has finished"
    return ""


def _nodes_to_restart(
    machine: Machine, command: OperatorRestarts, policy: Policy
) -> frozenset[NodeName]:
    """Return the nodes that a `failoverd restart` command must restart.

    With `--if-pending`, these are the nodes whose changed settings need a restart. A node whose
    settings could not be read is included too.
    """
    request, resumed = command.request, restart_to_resume(machine, command.request)
    named = frozenset(policy.nodes if request.node is None else {request.node})
    starts = {node: command.next_starts.get(node, NextStart()) for node in named}
    pending = frozenset(n for n, start in starts.items() if start.needs_restart or start.problem)
    if resumed is not None:
        return pending | (named & frozenset(resumed.remaining))
    return pending if request.if_pending else named


def _why_node_not_restartable(
    machine: Machine, command: OperatorRestarts, node: NodeName, policy: Policy
) -> str:
    """Return why this node cannot be restarted, or "" if it can."""
    report, job, word = machine.view.report(node), machine.jobs.get(node), shell_word(node)
    resumed = restart_to_resume(machine, command.request)
    is_chosen = command.request.node == node or (resumed is not None and resumed.node == node)
    if job is not None and not (is_chosen and job.job is Job.REJOINING):
        return f"{node} is not a working standby yet. For details: failoverd status"
    if node in machine.memory.maintenance and command.request.node != node:
        return f"{node} is in maintenance. To end it: failoverd maintenance off {word}"
    if job is None and (problem := command.next_starts.get(node, NextStart()).problem):
        return f"{node} cannot be restarted: {problem}"
    if node == machine.memory.primary:
        return ""
    if not report.heard and not is_chosen:
        return f"{node} is not running. To start it: failoverd restart {word}"
    # If the standby at which the restart stopped is still down, this check waits until it is back.
    all_run = resumed is None or machine.view.report(resumed.node).heard
    return why_commits_would_hang(machine, node, policy) if all_run else ""


def why_commits_would_hang(machine: Machine, node: NodeName, policy: Policy) -> str:
    """Return why commits would hang if this standby were stopped now, or "" if they would not."""
    maintenance = {**machine.memory.maintenance, node: Maintenance("", WallTime(0.0))}
    without = replace(machine, memory=replace(machine.memory, maintenance=maintenance))
    if not machine.view.report(node).heard or not commits_would_hang(without, node, policy):
        return ""
    return why_not_to_stop_yet(without, node, policy)


def _running_limits(machine: Machine, node: NodeName) -> Limits:
    server = machine.view.server(node)
    return {} if server is None else dict(server.limits)


def _lowered_setting(machine: Machine, command: OperatorRestarts) -> str:
    """Return the name of a setting such as `max_connections` that a restart lowers on the primary.

    Only the settings that a standby needs to have at least as high as its primary are considered.
    Return "" if none of them is lowered.
    """
    primary = machine.primary_report.name
    running, start = _running_limits(machine, primary), command.next_starts.get(primary)
    changed = () if start is None else start.limits
    return next((name for name, value in changed if value < running.get(name, value)), "")


def _possible_successors(machine: Machine, policy: Policy) -> tuple[NodeName, ...]:
    """Return the standbys that the configuration allows to be promoted, the preferred one first."""
    primary = machine.memory.primary
    standbys = [name for name, node in policy.nodes.items() if name != primary and not node.never]
    standbys = [n for n in standbys if policy.site_of(n) == policy.site_of(primary)] or standbys
    return tuple(sorted(standbys, key=lambda name: (-policy.nodes[name].priority, name)))


def _with_safe_successors(
    machine: Machine, plan: RollingRestart, starts: Mapping[NodeName, NextStart], policy: Policy
) -> RollingRestart | str:
    """Remove from a rolling restart's plan the standbys that could not take over as the primary.

    If no standby is left, or a setting would stop a standby's WAL replay, return an error message
    instead of the plan.
    """
    if not plan.successors:
        return next(_limit_conflicts(machine, plan, plan.primary, starts, policy), "") or plan
    reasons = {
        node: next(_limit_conflicts(machine, plan, node, starts, policy), "")
        or _why_change_would_be_lost(plan, node, starts)
        or _why_not_successor(machine, plan, node, policy)
        for node in plan.successors
    }
    successors = tuple(node for node, reason in reasons.items() if not reason)
    return replace(plan, successors=successors) if successors else reasons[plan.successors[0]]


def _limit_conflicts(
    machine: Machine,
    plan: RollingRestart,
    final_primary: NodeName,
    starts: Mapping[NodeName, NextStart],
    policy: Policy,
) -> Iterator[str]:
    """Yield an error message for each step of a rolling restart that would stop WAL replay.

    A standby stops replaying if a setting such as `max_connections` is lower than on its primary.
    The plan is simulated node by node, with the values that each node will have after its restart.
    """
    if plan.done and plan.request.program_digest:
        # The --run command may have changed these settings on the nodes that are done. It has yet
        # to do the same on the others, so their files do not show their future values.
        return
    limits = {node: _running_limits(machine, node) for node in policy.nodes}
    for node in plan.remaining:
        limits[node] = {**limits[node], **dict(starts.get(node, NextStart()).limits)}
        primary = final_primary if node == plan.primary else plan.primary
        standbys: Sequence[NodeName] = sorted(limits) if node == plan.primary else [node]
        for standby in standbys:
            for name, value in sorted(limits[standby].items()):
                if value < (needed := limits[primary].get(name, value)):
                    yield (
                        f"{name} would be {value} on {standby} but {needed} on its primary"
                        f" {primary}, so {standby} would stop replaying WAL."
                        f" {_conflict_advice(plan, node)}"
                    )


def _conflict_advice(plan: RollingRestart, restarted: NodeName) -> str:
    if plan.method_for(restarted) is RestartMethod.IN_PLACE:
        return (
            "Use two rolling restarts of all nodes: one for the settings that you raise, and one"
            " for those that you lower"
        )
    return "To give every node the same value: failoverd set NAME=VALUE"


def _why_change_would_be_lost(
    plan: RollingRestart, node: NodeName, starts: Mapping[NodeName, NextStart]
) -> str:
    """Return why a switchover to this standby would drop a pending change of the primary, or ""."""
    start, changes = starts.get(node, NextStart()), starts.get(plan.primary, NextStart()).pending
    problem = f"{node} would become the primary without {plan.primary}'s pending change of"
    if start.lacks:
        first = f"failoverd restart {shell_word(node)} && " if start.pending else ""
        return (
            f"{problem} {listed(start.lacks)}.\n"
            f"To change it on every node: failoverd set {start.lacks[0]}=VALUE"
            "   # failoverd diff shows the value\n"
            f"If the nodes are meant to differ, run instead: {first}failoverd switchover"
        )
    unapplied = [name for name in start.pending if name in changes]
    if unapplied and node not in plan.remaining:
        return f"{problem} {listed(unapplied)}.\nTo restart both: failoverd restart --if-pending"
    return ""


def _why_not_successor(
    machine: Machine, plan: RollingRestart, node: NodeName, policy: Policy
) -> str:
    """Return why the primary cannot be switched over to this standby, or "" if it can."""
    server = machine.view.server(node)
    if server is None and node in plan.remaining and policy.can_rejoin:
        return ""  # It is started first, and is checked again before the switchover.
    return why_no_switchover_to(machine, plan, node, policy)


def why_no_switchover_to(
    machine: Machine, plan: RollingRestart, node: NodeName, policy: Policy
) -> str:
    """Return why the primary cannot be switched over to this standby now, or "" if it can."""
    if reasons := obstacles(machine, node, policy, lose_slots=plan.request.lose_slots):
        return f"no switchover is possible: {reasons[0]}"
    server, primary = machine.view.server(node), machine.primary_report.name
    is_wait_long = policy.synchronous_from_other_site or plan.request.reboot
    if is_wait_long and would_wait_without(machine, policy, node, [primary]):
        hang = f"after a switchover, commits on {node} would hang while {primary} is down"
        return f"{hang}. {how_to_avoid_waiting(policy)}"
    setting = "" if server is None else server.synchronous_standby_names
    required = None if policy.synchronous_managed else parse_setting(setting)
    if required is None:
        return ""
    staying = [
        other
        for other in policy.nodes.keys() - {node, primary, *machine.memory.upstreams}
        if machine.view.report(other).is_standby
        and required.covers(machine.memory.name_on_primary(other))
    ]
    if len(staying) >= required.count:
        return ""
    return (
        f"after a switchover, commits on {node} would hang while {primary} is down"
        f" (synchronous_standby_names = '{setting}' on {node}). Change that setting first, or set"
        " synchronous: managed so that failoverd adjusts it"
    )


# The operator commands.


def refuse_restart(machine: Machine, command: OperatorRestarts, policy: Policy) -> str | None:
    plan = plan_restart(machine, command, policy)
    return plan if isinstance(plan, str) else None


def start_restart(machine: Machine, command: OperatorRestarts, now: Now, policy: Policy) -> Applied:
    plan = plan_restart(machine, command, policy)
    assert not isinstance(plan, str)
    until = WallTime(max(plan.until, now.wall + STEP_LIMIT_S))
    plan = replace(plan, id=int(now.wall * 1000), since=now.monotonic, until=until)
    plan = plan if plan.remaining else replace(plan, step=RollingStep.FINISHED)
    return replace(with_epoch(machine), rolling_restart=plan), machine.state


def refuse_cancelling(machine: Machine, *_: object) -> str | None:
    plan = machine.rolling_restart
    is_over = plan is None or plan.step is RollingStep.FINISHED
    return "there is no rolling restart to cancel" if is_over else None


def cancel_restart(machine: Machine, command: OperatorCancelsRestart, *_: object) -> Applied:
    """Apply `failoverd restart --cancel`.

    A rolling restart in progress stops as soon as that is safe. One that has already stopped is
    discarded, so that it can no longer be resumed.
    """
    plan = machine.rolling_restart
    assert plan is not None
    if plan.is_active:
        return replace(
            machine, rolling_restart=replace(plan, cancelled_by=command.by)
        ), machine.state
    # The record is needed until the redirect targets that it paused have been resumed.
    forgotten = replace(plan, step=RollingStep.FINISHED, remaining=()) if plan.paused else None
    return replace(machine, rolling_restart=forgotten), machine.state


def refuse_program_report(
    machine: Machine, command: OperatorReportsProgram, _: Policy
) -> str | None:
    plan = machine.rolling_restart
    awaited = (command.id, command.step, (command.node,))
    if plan is None or (plan.id, plan.step, plan.remaining[:1]) != awaited:
        return f"no rolling restart is at the step {command.step} on {command.node}"
    if plan.step is RollingStep.REBOOTING and command.outcome is not ProgramOutcome.FAILED:
        is_calm = isinstance(machine.state, Watching) and machine.diagnosis in FINE
        is_drained = plan.node in machine.memory.maintenance and plan.node != machine.memory.primary
        if plan.cancelled_by or not (plan.boot_id and is_calm and is_drained):
            return f"{plan.node} may not be rebooted now"
    return None


_FAILURES = {
    RollingStep.PROGRAM: "the --run command failed",
    RollingStep.REBOOTING: "the reboot failed",
    RollingStep.CHECKING: "the readiness checks failed",
}


def record_program_report(
    machine: Machine, command: OperatorReportsProgram, now: Now, _: Policy
) -> Applied:
    """Record the status of a step that the operator's `failoverd restart` carries out.

    The client reports that the step has succeeded, has failed or is still running. Each report
    extends the time that the rolling restart waits for the client.
    """
    plan = machine.rolling_restart
    assert plan is not None
    is_reboot = plan.step is RollingStep.REBOOTING
    limit_s = plan.request.reboot_timeout_s if is_reboot else PROGRAM_LEASE_S
    plan = replace(plan, until=WallTime(now.wall + limit_s))
    if command.outcome is ProgramOutcome.FAILED:
        plan = replace(plan, failure=f"{_FAILURES[plan.step]} on {command.node}: {command.detail}")
    elif command.outcome is ProgramOutcome.SUCCEEDED:
        plan = replace(plan, program_succeeded=True)
    return replace(machine, rolling_restart=plan), machine.state
