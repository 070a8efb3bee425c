"""Carry out a rolling restart, one node at a time.

commands/rolling_restart.py sets the order. Each node then goes through these steps, of which
`program` applies only to `--run`:

    a standby                 waiting, draining, program, restarting, verifying
    the primary               waiting, switching, program, verifying
    the primary, in place     waiting, program, checkpoint, draining, pausing, restarting, verifying

With `--reboot`, `rebooting` follows `program`, and `checking` follows `verifying` unless the node
is the last. `restarting` is then needed only if nothing else starts the server after the boot.

Automatic failover stays on, with two exceptions. A standby is in maintenance from `draining` until
it has been started again. A primary that is restarted in place is not replaced until its host has
answered, or has become unreachable. Every step has a timeout, and the first failure ends both
exceptions.
"""

from collections.abc import Iterator
from dataclasses import replace

from failoverd.core.commands.rolling_restart import (
    STEP_LIMIT_S,
    has_rebooted,
    why_commits_would_hang,
    why_no_switchover_to,
)
from failoverd.core.commands.stopping_standby import why_not_to_stop_yet
from failoverd.core.diagnosis.diagnosis import FINE, Diagnosis, describe
from failoverd.core.diagnosis.replay import backlog_bytes
from failoverd.core.diagnosis.streaming import streams_on
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.dead_man import Phase
from failoverd.core.facts.maintenance import Maintenance
from failoverd.core.facts.values import Lsn, NodeName, Now, WallTime, in_seconds, is_due
from failoverd.core.failover.crash_restart_safety import down_facts
from failoverd.core.failover.redirection import PAUSE_AGAIN_S, PAUSE_ATTEMPTS, why_not_paused
from failoverd.core.policy import Mode, Policy
from failoverd.core.reconcile.rejoins import LEFT_OUT
from failoverd.core.state import effects, results
from failoverd.core.state.events import Event, Observed, Replied
from failoverd.core.state.jobs import Job, Scheduled, restart_job
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.rolling_restart import (
    CLIENT_STEPS,
    PROGRAM_LEASE_S,
    RestartMethod,
    RollingRestart,
    RollingStep,
)
from failoverd.core.state.states import Blocked, Paused, Starting, Watching
from failoverd.text import as_sentence, listed, size, span

MAINTENANCE_REASON = "failoverd restart is restarting this node"
RETRY_S = 1.0

RESUMABLE_S = 86400.0
"""How long a rolling restart that has stopped can be resumed."""

FINISHED_S = 600.0
"""How long a finished rolling restart's record is kept, so that the client can show it."""

DRAIN_S = 1.0
"""How long a standby stays in maintenance before it is stopped, so that reads can move away."""


def update_rolling_restart(machine: Machine, event: Event, now: Now, policy: Policy) -> Machine:
    """Advance the rolling restart after a poll, or after the result of one of its actions."""
    plan = machine.rolling_restart
    if plan is None:
        return machine
    if plan.is_active and isinstance(event, Replied):
        machine = _after_reply(machine, plan, event, now, policy)
    elif plan.is_active and isinstance(event, Observed) and not isinstance(machine.state, Starting):
        machine = _after_poll(machine, plan, now, policy)
    return _with_maintenance(_without_finished_work(machine, now, policy), now)


def rolling_restart_effects(machine: Machine, policy: Policy) -> Iterator[effects.Effect]:
    """Yield the actions of the rolling restart's current step."""
    plan, primary = machine.rolling_restart, machine.memory.primary
    if plan is None or primary is None or not isinstance(machine.state, (Watching, Paused)):
        return
    if not keeps_clients_paused(machine):
        # Resume clients without waiting for the next poll, even during a pause or in observe mode.
        for name in sorted(plan.paused & machine.targets.keys()):
            if machine.targets[name].retry_at is None:
                yield effects.Redirect(primary, name, machine.epoch, machine.targets[name].attempt)
    if isinstance(machine.state, Paused) or primary != plan.primary or machine.other_writers:
        return
    if _only_observes(machine, policy):
        return
    if plan.step is RollingStep.CHECKPOINT:
        yield effects.Checkpoint(plan.node, machine.epoch)
    elif plan.step is RollingStep.PAUSING:
        force, attempt = plan.request.force, plan.failed_pauses
        for name in sorted(plan.pausing):
            yield effects.CloseTarget(primary, name, machine.epoch, force, attempt)
    elif plan.step is RollingStep.RESTARTING and plan.retry_at is None:
        as_primary = plan.method is RestartMethod.IN_PLACE
        yield effects.StopAndStart(plan.node, machine.epoch, as_primary, plan.id, plan.attempt)


def keeps_clients_paused(machine: Machine) -> bool:
    """Return whether proxies must keep clients paused while the primary is restarted in place."""
    plan = machine.rolling_restart
    steps = (RollingStep.PAUSING, RollingStep.RESTARTING)
    return plan is not None and plan.is_at(RestartMethod.IN_PLACE, *steps)


def is_primary_down_on_purpose(machine: Machine) -> bool:
    """Return whether the primary is being restarted in place, so that it must not be replaced."""
    plan = machine.rolling_restart
    if plan is None or plan.primary != machine.memory.primary:
        return False
    if machine.diagnosis is Diagnosis.UNREACHABLE or machine.other_writers:
        return False
    if plan.is_at(RestartMethod.IN_PLACE, RollingStep.VERIFYING):
        return machine.view.report(plan.node).began_at <= plan.since
    return plan.is_at(RestartMethod.IN_PLACE, RollingStep.RESTARTING)


def _is_restarting_primary(machine: Machine) -> bool:
    """Return whether the primary may have been told to stop, and has yet to be started again."""
    plan = machine.rolling_restart
    is_restarting = plan is not None and plan.step is RollingStep.RESTARTING
    return is_restarting and is_primary_down_on_purpose(machine)


def owes_primary_a_start(machine: Machine) -> bool:
    """Return whether the rolling restart has taken the primary down, so that it must not end yet.

    A slow shutdown outlasts a call, and only a later call starts the primary again.
    """
    return _is_restarting_primary(machine) and not machine.primary_report.writable


def _only_observes(machine: Machine, policy: Policy) -> bool:
    """Return whether observe mode applies. Another manager may have replaced a stopped primary.

    The reload that sets the mode cancels a call in progress, which is therefore repeated.
    """
    plan = machine.rolling_restart
    is_calling = plan is not None and plan.retry_at is None and _is_restarting_primary(machine)
    is_unfinished = is_calling or owes_primary_a_start(machine)
    is_deferred = is_unfinished and not machine.memory.other_managers
    return mode_of(machine, policy) is Mode.OBSERVE and not is_deferred


def is_shutdown_overdue(machine: Machine, now: Now, policy: Policy) -> bool:
    """Return whether a rolling restart has waited unusually long for the primary to shut down."""
    plan = machine.rolling_restart
    if plan is None or not _is_restarting_primary(machine):
        return False
    is_stopping = machine.primary_report.fresh.outcome is Outcome.SHUTTING_DOWN
    return is_stopping and now.monotonic - plan.since >= policy.recovery_limit_s


def needs_dead_man_disarmed(machine: Machine) -> bool:
    """Return whether the dead-man switch must be disarmed for a planned primary restart."""
    plan = machine.rolling_restart
    is_draining = plan is not None and plan.is_at(RestartMethod.IN_PLACE, RollingStep.DRAINING)
    return is_draining or keeps_clients_paused(machine) or is_primary_down_on_purpose(machine)


def awaits_program(effect: effects.Effect, machine: Machine) -> bool:
    """Return whether the old primary's rejoin must wait for `restart --run` or `--reboot`."""
    plan, method = machine.rolling_restart, RestartMethod.SWITCHOVER
    if plan is None or not isinstance(effect, effects.Rejoin):
        return False
    has_client = bool(plan.request.program_digest) or plan.request.reboot
    return has_client and plan.is_at(method, *_STEPS[method]) and effect.node == plan.node


def needs_boot_id(machine: Machine, node: NodeName) -> bool:
    """Return whether the rolling restart is waiting for a probe of this node's host."""
    plan = machine.rolling_restart
    if plan is None or plan.remaining[:1] != (node,):
        return False
    is_resumed = plan.step is RollingStep.WAITING and bool(plan.boot_id)
    return is_resumed or plan.step is RollingStep.REBOOTING


# The results of actions.


def _after_reply(
    machine: Machine, plan: RollingRestart, reply: Replied, now: Now, policy: Policy
) -> Machine:
    match plan.step, reply.effect, reply.result:
        case RollingStep.CHECKPOINT, effects.Checkpoint(), results.EffectFailed(evidence=evidence):
            return _stop_rolling_restart(
                machine, plan, f"the checkpoint failed: {evidence.sentence}", now
            )
        case RollingStep.CHECKPOINT, effects.Checkpoint(), _:
            return _enter_step(machine, plan, RollingStep.DRAINING, now, policy)
        case RollingStep.PAUSING, effects.CloseTarget(target=target) as closing, result:
            if why := why_not_paused(closing, result, machine):
                return _after_failed_pause(machine, plan, why, now)
            plan = replace(plan, pausing=plan.pausing - {target})
            if plan.pausing or _why_stop(machine, plan, policy):
                return replace(machine, rolling_restart=plan)
            return _enter_step(machine, plan, RollingStep.RESTARTING, now, policy)
        case RollingStep.RESTARTING, effects.StopAndStart() as effect, result if (
            effect.node,
            effect.restart_id,
        ) == (plan.node, plan.id):
            if not isinstance(result, results.EffectFailed):
                return _enter_step(machine, plan, RollingStep.VERIFYING, now, policy)
            why = f"{plan.node} could not be restarted: {result.evidence.sentence}"
            if result.reason == results.NOT_STARTED:
                return _stop_rolling_restart(machine, plan, as_sentence(why), now)
            if result.reason == results.STILL_STOPPING:
                until = WallTime(now.wall + STEP_LIMIT_S + policy.limits.start_s)
                plan = replace(plan, until=until)
                why = f"{plan.node} is still shutting down, and has unlogged data to write"
            retry_at = in_seconds(now, RETRY_S)
            retry = replace(plan, attempt=plan.attempt + 1, retry_at=retry_at, failure=why)
            return replace(machine, rolling_restart=retry)
        case _:
            return machine


def _after_failed_pause(machine: Machine, plan: RollingRestart, why: str, now: Now) -> Machine:
    """Go back one step, which resumes the clients, and pause them again later."""
    plan = replace(plan, failed_pauses=plan.failed_pauses + 1, failure=why)
    if plan.failed_pauses >= PAUSE_ATTEMPTS:
        return _stop_rolling_restart(machine, plan, as_sentence(why), now)
    plan = replace(plan, step=RollingStep.DRAINING, retry_at=in_seconds(now, PAUSE_AGAIN_S))
    return replace(machine, rolling_restart=plan)


# Polls.


def _after_poll(machine: Machine, plan: RollingRestart, now: Now, policy: Policy) -> Machine:
    if failure := _why_stop(machine, plan, policy):
        return _stop_rolling_restart(machine, plan, failure, now)
    if plan.step is RollingStep.VERIFYING:
        plan = _with_catch_up_position(machine, plan, now)
    elif plan.step is RollingStep.REBOOTING and not plan.boot_id:
        plan = replace(plan, boot_id=_current_boot_id(machine, plan))
    elif is_due(plan.retry_at, now) and isinstance(machine.state, Watching):
        plan = replace(plan, retry_at=None)
    machine = replace(machine, rolling_restart=plan)
    waiting_for = why_waiting(machine, plan, policy)
    if not waiting_for:
        return _advance(machine, plan, now, policy)
    if now.wall < plan.until:
        return machine
    progress = _progress_marker(machine, plan)
    if progress is None or progress != plan.progress:
        extended = replace(plan, until=WallTime(now.wall + STEP_LIMIT_S), progress=progress or "")
        return replace(machine, rolling_restart=extended)
    if plan.awaits_client:
        why = (
            "the `failoverd restart` command stopped reporting to the daemon for"
            f" {span(PROGRAM_LEASE_S)}."
        )
    elif _is_reboot_under_way(machine, plan):
        why = f"its host was not back from a reboot within {span(plan.request.reboot_timeout_s)}."
    else:
        # What it waited for may end with a command.
        why = as_sentence(plan.failure) or f"the step timed out while {waiting_for}"
    return _stop_rolling_restart(machine, plan, why, now)


def _current_boot_id(machine: Machine, plan: RollingRestart) -> str:
    """Return the boot ID of the node's host, or "" if it has not answered in the current step."""
    facts = machine.view.report(plan.node).host.facts
    return facts.boot_id if facts is not None and facts.seen_at > plan.since else ""


def _is_reboot_under_way(machine: Machine, plan: RollingRestart) -> bool:
    is_sent = plan.step is RollingStep.REBOOTING and plan.program_succeeded
    return is_sent and not has_rebooted(machine, plan)


def _why_stop(machine: Machine, plan: RollingRestart, policy: Policy) -> str:
    """Return why the rolling restart must stop now, ready to print, or "" if it may continue."""
    node = plan.node
    if node not in policy.nodes:
        return f"{node} was removed from the configuration."
    if plan.step in CLIENT_STEPS and plan.failure:
        return as_sentence(plan.failure)
    is_drained = plan.is_at(RestartMethod.STANDBY, RollingStep.DRAINING, RollingStep.PROGRAM)
    if (
        is_drained or plan.step is RollingStep.REBOOTING
    ) and node not in machine.memory.maintenance:
        return f"the maintenance of {node} has ended."
    # The server may stop at any moment while the --run command or a restart is running on its host.
    # The standby must therefore stay in maintenance until that has ended.
    program_runs = plan.step is RollingStep.PROGRAM and not plan.program_succeeded
    call_runs = plan.step is RollingStep.RESTARTING and plan.retry_at is None
    if program_runs or (call_runs and machine.memory.primary == plan.primary):
        return ""
    # The same holds for a reboot, but an operator need not wait for a host that stays down.
    is_abandoned = plan.cancelled_by and not machine.view.report(node).host.look.ok
    if _is_reboot_under_way(machine, plan) and not is_abandoned:
        return ""
    if plan.cancelled_by and not owes_primary_a_start(machine):
        return f"{plan.cancelled_by} cancelled it."
    return as_sentence(_cluster_problem(machine, plan, policy)) or _node_problem(machine, plan)


def _cluster_problem(machine: Machine, plan: RollingRestart, policy: Policy) -> str:
    incident, primary = machine.incident, machine.memory.primary
    has_switched = plan.method is RestartMethod.SWITCHOVER and plan.step is not RollingStep.WAITING
    if incident is not None:
        is_ours = has_switched and incident.is_requested_switchover
        return "" if is_ours else "a failover or another switchover began"
    is_pause_deferred = isinstance(machine.state, Watching) and owes_primary_a_start(machine)
    if machine.paused_by is not None and not is_pause_deferred:
        return f"failoverd was paused by {machine.paused_by}"
    if _only_observes(machine, policy):
        return machine.other_managers_text or "failover.mode is observe"
    if primary is None or (primary != plan.primary and not has_switched):
        return f"{plan.primary} is no longer the primary"
    # These steps do not hold up a failover, so they can wait to see whether the primary recovers.
    can_wait = plan.step in (RollingStep.WAITING, RollingStep.SWITCHING, *_LAST_STEPS)
    if isinstance(machine.state, Watching) or (can_wait and not isinstance(machine.state, Blocked)):
        return ""
    return describe(primary, machine.diagnosis or Diagnosis.UNCLEAR)


def _node_problem(machine: Machine, plan: RollingRestart) -> str:
    node, job = plan.node, machine.jobs.get(plan.node)
    if plan.step is RollingStep.SWITCHING:
        has_ended = machine.scheduled is None and machine.incident is None
        failed = has_ended and machine.memory.primary == node
        why = f"the switchover from {node} did not take place. {machine.plan_ended}"
        return as_sentence(why.rstrip()) if failed else ""
    if plan.step is not RollingStep.VERIFYING:
        return ""
    if job is not None:
        failed = job.job in LEFT_OUT
        return (job.detail or f"{node} has not rejoined as a standby.") if failed else ""
    if plan.request.reboot:
        return ""  # The host answers before its server has been started.
    facts = down_facts(machine, node) if _is_probed(machine, plan, node) else None
    if facts is None:
        return ""
    return as_sentence(f"{node} stopped again after its restart{facts.log_quote}")


def _is_probed(machine: Machine, plan: RollingRestart, node: NodeName) -> bool:
    """Return whether the node has been probed since the rolling restart's current step began."""
    return machine.view.report(node).began_at > plan.since


def _is_primary_fine(machine: Machine) -> bool:
    is_watching = isinstance(machine.state, Watching)
    return machine.memory.primary is not None and is_watching and machine.diagnosis in FINE


def awaits_next_poll(machine: Machine, plan: RollingRestart) -> bool:
    """Return whether the primary is healthy, but has not been probed in the current step yet."""
    return _is_primary_fine(machine) and not _is_probed(machine, plan, machine.primary_report.name)


def why_waiting(machine: Machine, plan: RollingRestart, policy: Policy) -> str:
    """Return what the rolling restart is waiting for, or "" if its current step is done."""
    node = plan.node
    match plan.step:
        case RollingStep.PROGRAM if not plan.program_succeeded:
            return f"the --run command is running on {node}"
        case RollingStep.REBOOTING if not has_rebooted(machine, plan):
            return f"the host of {node} is being rebooted"
        case RollingStep.CHECKING if not plan.program_succeeded:
            return f"the readiness checks are running on {node}"
        case RollingStep.CHECKPOINT:
            return f"{node} is running a checkpoint"
        case RollingStep.DRAINING if plan.failure and (plan.retry_at is not None or plan.paused):
            return plan.failure
        case RollingStep.PAUSING if plan.pausing:
            return f"client connections through {listed(sorted(plan.pausing))} are being paused"
        case RollingStep.RESTARTING:
            return f"{node} is being stopped and started"
        case RollingStep.SWITCHING if machine.memory.primary == node or machine.incident:
            return "the switchover is in progress"
        case _:
            pass
    if not _is_primary_fine(machine) or awaits_next_poll(machine, plan):
        return "the primary is not confirmed to be healthy"
    if plan.step is RollingStep.WAITING:
        return _why_node_cannot_stop(machine, plan, policy)
    if plan.step is RollingStep.VERIFYING:
        return _why_not_verified(machine, plan)
    if plan.is_at(RestartMethod.IN_PLACE, RollingStep.DRAINING) and machine.dead_man is not None:
        return f"the dead-man switch on {node} is being disarmed"
    is_about_to_stop = plan.is_at(RestartMethod.STANDBY, RollingStep.DRAINING, RollingStep.PROGRAM)
    return _why_not_drained(machine, plan, policy) if is_about_to_stop else ""


def _why_node_cannot_stop(machine: Machine, plan: RollingRestart, policy: Policy) -> str:
    """Return why the rolling restart cannot stop its next node yet, or "" if it can."""
    node = plan.node
    if node in machine.jobs:
        return f"{node} is not a working standby yet"
    if plan.boot_id and not _current_boot_id(machine, plan):
        return f"the host of {node} has not responded yet"
    if node in machine.memory.maintenance and plan.request.node != node:
        return f"{node} is in maintenance"
    if machine.synchronous is not None:
        return "synchronous_standby_names is being changed"
    if plan.method is RestartMethod.STANDBY:
        return why_commits_would_hang(machine, node, policy)
    if plan.method is RestartMethod.IN_PLACE:
        return ""
    if machine.scheduled is not None:
        return "another switchover is scheduled"
    reasons = [why_no_switchover_to(machine, plan, standby, policy) for standby in plan.successors]
    return reasons[0] if all(reasons) else ""


def _why_not_drained(machine: Machine, plan: RollingRestart, policy: Policy) -> str:
    node, arming = plan.node, machine.dead_man
    if not machine.view.report(node).heard:
        return ""
    if plan.step is RollingStep.DRAINING and machine.primary_report.began_at < plan.since + DRAIN_S:
        return f"{node} is being taken out of service"
    if arming is not None and arming.phase is Phase.ASKED and not arming.failed:
        return f"the dead-man switch is being armed without {node}"
    return why_not_to_stop_yet(machine, node, policy)


def _standbys_to_verify(machine: Machine, plan: RollingRestart) -> tuple[NodeName, ...]:
    """Return the standbys that must catch up before the rolling restart moves to the next node.

    Normally that is the restarted node itself. If the primary was restarted in place, it is the
    standbys that come next. They can lower a setting such as `max_connections` only after they have
    replayed the WAL record in which the primary lowered it.
    """
    if plan.method is not RestartMethod.IN_PLACE:
        return (plan.node,)
    return tuple(node for node in plan.remaining[1:] if machine.view.report(node).heard)


def _with_catch_up_position(machine: Machine, plan: RollingRestart, now: Now) -> RollingRestart:
    """Record the primary's WAL position as the point that the standbys must catch up with.

    This is done once for each node, as soon as the restarted node answers again.
    """
    primary = machine.view.server(machine.memory.primary)
    is_back = _is_probed(machine, plan, plan.node) and machine.view.server(plan.node) is not None
    if plan.goal is not None or primary is None or not is_back:
        return plan
    plan = replace(plan, goal=primary.written_lsn, until=WallTime(now.wall + STEP_LIMIT_S))
    return replace(plan, progress=_progress_marker(machine, plan) or "")


def _why_not_verified(machine: Machine, plan: RollingRestart) -> str:
    if plan.node in machine.jobs:
        return f"{plan.node} is rejoining as a standby"
    if plan.goal is None:
        return f"{plan.node} does not accept connections yet"
    for node in _standbys_to_verify(machine, plan):
        if reason := _why_not_caught_up(machine, node, plan.goal):
            return reason
    if machine.synchronous is not None:
        return "synchronous_standby_names is being changed"
    # Only a restart of the primary changes where the redirect targets point.
    pending = [] if plan.method is RestartMethod.STANDBY else machine.targets_to_redirect
    return f"applications are not yet redirected by {listed(pending)}" if pending else ""


def _why_not_caught_up(machine: Machine, node: NodeName, goal: Lsn) -> str:
    server = machine.view.server(node)
    if server is None:
        return f"{node} does not accept connections"
    if server.apply_delay_ms:
        return ""  # A delayed standby streams only after it has replayed the WAL on its disk.
    if not streams_on(server, machine.memory):
        return f"{node} is not streaming yet"
    if server.replayed_lsn is not None and server.replayed_lsn >= goal:
        return ""
    if server.replay_paused:
        return f"WAL replay on {node} is paused"
    backlog = backlog_bytes(server)
    return f"{node} is catching up{f' ({size(backlog)} of WAL to replay)' if backlog else ''}"


def _progress_marker(machine: Machine, plan: RollingRestart) -> str | None:
    """Return a value that changes as long as a rolling restart's step is making progress.

    The step's timeout is extended whenever the value changes. Return None during a switchover or a
    rejoin, because these have their own timeouts.
    """
    job = machine.jobs.get(plan.node)
    if plan.step is RollingStep.SWITCHING:
        return None
    if plan.step not in (RollingStep.WAITING, RollingStep.VERIFYING):
        return plan.progress
    if job is not None and job.job is Job.REJOINING:
        return None
    if plan.step is RollingStep.WAITING:
        return plan.progress
    positions: list[str] = []
    for node in _standbys_to_verify(machine, plan):
        server, facts = machine.view.server(node), machine.view.report(node).host.facts
        if server is None:
            positions.append("" if facts is None else facts.recovering)
        elif plan.goal is None or _why_not_caught_up(machine, node, plan.goal):
            positions.append(str(server.replayed_lsn))
    return " ".join(positions)


# Changing from one step to the next.

_STEPS = {
    RestartMethod.STANDBY: (
        RollingStep.DRAINING,
        RollingStep.PROGRAM,
        RollingStep.REBOOTING,
        RollingStep.RESTARTING,
    ),
    RestartMethod.SWITCHOVER: (RollingStep.SWITCHING, RollingStep.PROGRAM, RollingStep.REBOOTING),
    RestartMethod.IN_PLACE: (
        RollingStep.PROGRAM,
        RollingStep.CHECKPOINT,
        RollingStep.DRAINING,
        RollingStep.PAUSING,
        RollingStep.RESTARTING,
    ),
}
"""For each way of restarting a node, the steps that come between WAITING and VERIFYING."""

_LAST_STEPS = (RollingStep.VERIFYING, RollingStep.CHECKING)


def _advance(machine: Machine, plan: RollingRestart, now: Now, policy: Policy) -> Machine:
    """Move the rolling restart to its next step, or to the next node after the last step."""
    is_rebooted = has_rebooted(machine, plan)
    restarts_after_boot = policy.restart and mode_of(machine, policy) is Mode.AUTOMATIC
    has_just_booted = plan.step is RollingStep.REBOOTING
    starts = machine.view.report(plan.node).heard or (has_just_booted and restarts_after_boot)
    is_skipped = {
        RollingStep.DRAINING: is_rebooted,
        RollingStep.PROGRAM: is_rebooted or not plan.request.program_digest,
        RollingStep.REBOOTING: is_rebooted or not plan.request.reboot,
        RollingStep.PAUSING: not any(job.pauses for job in machine.targets.values()),
        RollingStep.RESTARTING: is_rebooted and starts,
        RollingStep.CHECKING: not (plan.request.reboot and plan.remaining[1:]),
    }
    steps = (RollingStep.WAITING, *_STEPS[plan.method], *_LAST_STEPS)
    step = next((s for s in steps[steps.index(plan.step) + 1 :] if not is_skipped.get(s)), None)
    if step in (None, RollingStep.DRAINING):
        plan = replace(plan, boot_id="")
    if step is None:
        plan = replace(plan, remaining=plan.remaining[1:], done=(*plan.done, plan.node))
        step = RollingStep.WAITING if plan.remaining else RollingStep.FINISHED
    return _enter_step(machine, plan, step, now, policy)


def _enter_step(
    machine: Machine, plan: RollingRestart, step: RollingStep, now: Now, policy: Policy
) -> Machine:
    limits_s = {
        **dict.fromkeys(CLIENT_STEPS, PROGRAM_LEASE_S),
        RollingStep.CHECKPOINT: STEP_LIMIT_S + policy.limits.checkpoint_s,
        RollingStep.RESTARTING: STEP_LIMIT_S + policy.limits.start_s,
        RollingStep.FINISHED: FINISHED_S,
    }
    until = WallTime(now.wall + limits_s.get(step, STEP_LIMIT_S))
    plan = replace(plan, step=step, since=now.monotonic, until=until, attempt=0, retry_at=None)
    plan = replace(plan, program_succeeded=False, goal=None, progress="", failure="")
    if step is RollingStep.PAUSING:
        pausing = frozenset(name for name, job in machine.targets.items() if job.pauses)
        plan = replace(plan, pausing=pausing, paused=pausing)
        for name in sorted(pausing):
            machine = machine.with_target(name, restart_job(machine.targets[name]))
    elif step is RollingStep.SWITCHING:
        to = _successor(machine, plan, policy)
        switchover = Scheduled(
            plan.by, to, now.wall, lose_slots=plan.request.lose_slots, force=plan.request.force
        )
        machine = replace(machine, scheduled=switchover, plan_ended="")
    return replace(machine, rolling_restart=plan)


def _successor(machine: Machine, plan: RollingRestart, policy: Policy) -> NodeName | None:
    """Return the standby that a rolling restart switches over to, or None to allow any standby."""
    ready = [
        node for node in plan.successors if not why_no_switchover_to(machine, plan, node, policy)
    ]
    allowed = [name for name, node in policy.nodes.items() if not node.never and name != plan.node]
    return None if len(ready) == len(allowed) else ready[0]


def _stop_rolling_restart(machine: Machine, plan: RollingRestart, why: str, now: Now) -> Machine:
    """Stop the rolling restart. `why` is printed as written, because it may end with a command."""
    if plan.step is RollingStep.SWITCHING:
        machine = replace(machine, scheduled=None)
    until = WallTime(now.wall + RESUMABLE_S)
    stopped = replace(plan, step=RollingStep.STOPPED, failure=why, until=until, retry_at=None)
    return replace(machine, rolling_restart=stopped)


def _without_finished_work(machine: Machine, now: Now, policy: Policy) -> Machine:
    """Clean up the record of a rolling restart.

    Proxies that have resumed their clients are no longer listed as paused. The whole record is
    discarded once the restart has ended and its retention time has passed.
    """
    plan = machine.rolling_restart
    assert plan is not None
    if plan.paused and not keeps_clients_paused(machine):
        plan = replace(plan, paused=plan.paused.intersection(machine.targets_to_redirect))
    is_removed = plan.step is RollingStep.STOPPED and plan.node not in policy.nodes
    has_expired = not (plan.is_active or plan.paused) and (now.wall >= plan.until or is_removed)
    return replace(machine, rolling_restart=None if has_expired else plan)


def _with_maintenance(machine: Machine, now: Now) -> Machine:
    """Keep a node in maintenance exactly while it may be stopped as a standby, or rebooted.

    A maintenance window that an operator has opened is left alone.
    """
    plan, windows = machine.rolling_restart, machine.memory.maintenance
    wanted = {node: w for node, w in windows.items() if w.reason != MAINTENANCE_REASON}
    if plan is not None and (
        plan.step is RollingStep.REBOOTING
        or plan.is_at(RestartMethod.STANDBY, *_STEPS[RestartMethod.STANDBY])
    ):
        has_begun_now = plan.since == now.monotonic
        if plan.node not in wanted and (has_begun_now or plan.node in windows):
            # The maintenance lasts longer than the step. If the step hangs, the operator then sees
            # its timeout, rather than that the maintenance has ended.
            is_reboot_next = plan.step is RollingStep.REBOOTING and not plan.program_succeeded
            reboot_s = plan.request.reboot_timeout_s if is_reboot_next else 0.0
            until = WallTime(plan.until + reboot_s + PROGRAM_LEASE_S)
            wanted[plan.node] = Maintenance(plan.by, until, MAINTENANCE_REASON)
    if wanted == windows:
        return machine
    return replace(machine, memory=replace(machine.memory, maintenance=wanted))
