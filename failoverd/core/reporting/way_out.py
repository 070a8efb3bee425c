"""Plan the steps that bring the writes back when failoverd cannot do that by itself.

The plan follows from what the servers show now, whatever the state of the failover. In order:

1. Repair failoverd's own access, if that is what fails.
2. End a pause, or whatever else keeps failoverd from acting.
3. Settle any other node that accepts writes, or was asked to promote.
4. Put the primary back in service, or replace it, whichever loses less.
5. If no surviving node could serve, name the host or disk that must come back.
"""

import math
import shlex
from dataclasses import replace

from failoverd.core.commands.restore import finishing_command, is_choice_of_history
from failoverd.core.diagnosis.diagnosis import (
    FINE,
    Diagnosis,
    PrimaryView,
    is_between_starts,
    is_heard_by_others,
    past_threshold,
)
from failoverd.core.diagnosis.starting_standby import STUCK_REPLAY_S, is_replay_stuck
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import NodeName, Now, WallTime
from failoverd.core.failover.displaced import is_displaced, why_real_primary_may_run
from failoverd.core.failover.fallback import may_fall_back
from failoverd.core.failover.fence_proof import was_stopped_deliberately
from failoverd.core.failover.incident_elections import trial_election
from failoverd.core.failover.presumed_primary import unconfirmed_rivals, with_presumed_primary
from failoverd.core.failover.resuming import resume_warning
from failoverd.core.policy import Mode, Policy
from failoverd.core.reconcile.rolling_restart import is_primary_down_on_purpose, is_shutdown_overdue
from failoverd.core.reporting.all_in_recovery import promote_by_hand
from failoverd.core.reporting.next_steps import Action, NextStep, WayOut
from failoverd.core.reporting.outage import may_hang_unseen
from failoverd.core.reporting.primary_steps import (
    primary_restarted,
    repair_running_primary,
    started_again,
)
from failoverd.core.reporting.rival_steps import (
    end_split_brain,
    without_foreign_freezes,
    without_other_writers,
    without_pending_promotion,
    without_rivals_of_candidate,
    without_silent_successors,
    without_unfenced_successors,
)
from failoverd.core.reporting.step_plan import StepPlan
from failoverd.core.reporting.survivor_steps import (
    error_detail,
    may_be_erased,
    repair_login,
    repair_ssh,
    survives,
)
from failoverd.core.reporting.synchronous import why_commits_wait
from failoverd.core.reporting.takeover_steps import (
    best_takeover,
    can_fence,
    confirm_off,
    confirmed_takeover,
    has_fence_failed,
)
from failoverd.core.reporting.waiting_commit_steps import release_commits, with_receivers
from failoverd.core.reporting.way_back import FINISH_ROTATION
from failoverd.core.state import events
from failoverd.core.state.hold import HoldPurpose
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked, BlockReason, Promoting, Suspect
from failoverd.text import as_sentence, span


def way_out(machine: Machine, now: Now, policy: Policy, *, commits_hang: bool = False) -> WayOut:
    """Return what keeps the writes down, and the steps that an operator must take."""
    plan, state = StepPlan(machine, now, policy), machine.state
    is_blocked = isinstance(state, Blocked)
    if machine.diagnosis in FINE and not (machine.in_procedure or machine.several_write):
        return _while_serving(plan, commits_hang=commits_hang).way_out
    is_full = may_hang_unseen(machine) or (commits_hang and machine.diagnosis is Diagnosis.BUSY)
    # The commits of a primary that is being replaced must keep waiting.
    if is_full and not (machine.other_writers or machine.promotion_requested):
        return _while_serving(plan, commits_hang=True).way_out
    if own := _repair_own_host(plan):
        return own.way_out
    if isinstance(state, Promoting):
        return _during_promotion(plan, state.candidate).way_out
    if is_shutdown_overdue(machine, now, policy):
        return _stop_immediately(plan).way_out
    is_working = (machine.in_procedure or machine.is_redirecting) and not is_blocked
    if is_working or is_primary_down_on_purpose(machine) or not _has_lasted(plan):
        return WayOut()
    if machine.unexpected_writers and machine.promotion_requested.intersection(machine.writers):
        return without_rivals_of_candidate(plan).way_out
    if machine.several_write:
        is_proven = isinstance(state, Blocked) and state.reason is BlockReason.SPLIT_BRAIN
        is_due = is_proven or machine.diagnosis is Diagnosis.SPLIT_BRAIN
        return end_split_brain(_acting(plan)).way_out if is_due else WayOut()
    if machine.memory.primary is None and not machine.writers:
        plan = replace(plan, machine=with_presumed_primary(machine, policy))
    return _with_boot_first(_while_down(plan).way_out, machine)


def _stop_immediately(plan: StepPlan) -> StepPlan:
    """Add the step that ends the primary's shutdown, after which the rolling restart starts it."""
    node, facts = plan.primary, plan.machine.primary_report.host.facts
    user = "postgres" if facts is None or facts.user == "root" else facts.user
    place = plan.machine.memory.installations.get(node)
    pg_ctl = [f"{place.bin_dir}/pg_ctl", "-D", place.data_dir] if place else ["pg_ctl"]
    return plan.on_host(
        f"{node} has not finished shutting down",
        Action.REPAIR_SERVER,
        f"If you cannot wait, stop {node} immediately, and failoverd starts it again.",
        node,
        shlex.join(["sudo", "-u", user, *pg_ctl, "stop", "-m", "immediate"]),
        "This empties its unlogged tables.",
    )


def _with_boot_first(way: WayOut, machine: Machine) -> WayOut:
    """Point out that a primary whose host was shut down probably needs none of the steps."""
    memory = machine.memory
    is_off = memory.planned_stop is not None and not machine.primary_report.host.look.ok
    node = memory.primary if is_off else memory.shut_down_primary
    if node is None or not way.steps or machine.promotion_requested or machine.writers:
        return way
    if any((step.action, step.node) == (Action.BRING_BACK, node) for step in way.steps):
        return way
    first, *others = way.steps
    preface = f"{node} has every commit, so first see if it is rebooting or can be powered on."
    return replace(way, steps=(replace(first, preface=f"{preface} If not:"), *others))


def way_out_of_block(machine: Machine, policy: Policy) -> WayOut:
    """Return the way out as of the moment at which the failover became blocked, if it is.

    The journal has no wall clock, so a rate limit counts only if it is the reason for the block.
    """
    state = machine.state
    if not isinstance(state, Blocked):
        return WayOut()
    is_limited = state.reason in (BlockReason.COOLDOWN, BlockReason.TOO_MANY_FAILOVERS)
    wall = WallTime((machine.last_confirmed or 0.0) if is_limited else math.inf)
    now = Now(machine.entered_at, wall)
    return with_confirmation(way_out(machine, now, policy), machine, now, policy)


def with_confirmation(way: WayOut, machine: Machine, now: Now, policy: Policy) -> WayOut:
    """After a failed fence, add `confirm-fenced` as the alternative to a mere repair."""
    state = machine.state
    if way.command or not (way.steps and isinstance(state, Blocked) and has_fence_failed(state)):
        return way
    takeover = confirmed_takeover(StepPlan(machine, now, policy))
    if takeover is None:
        return way
    otherwise = NextStep(Action.KEEP_OFF, "If that is not possible:")
    steps = (replace(step, preface="") for step in takeover.steps)  # The repair comes first.
    return replace(way, steps=(*way.steps, otherwise, *steps))


def advice_for_block(machine: Machine, way: WayOut) -> str:
    """Return the way out on one line, with what only the action that failed can tell."""
    block, primary = machine.state, machine.memory.primary
    if not isinstance(block, Blocked):
        return ""
    if not way.steps:
        return block.advice
    if not (block.advice and has_fence_failed(block)):
        return way.advice
    by_hand = as_sentence(block.advice)  # Its commands to fence are in parentheses.
    steps = (
        replace(step, summary=by_hand)
        if (step.action, step.node) == (Action.KEEP_OFF, primary)
        else step
        for step in way.steps
    )
    return replace(way, steps=tuple(steps)).advice


def _has_lasted(plan: StepPlan) -> bool:
    """Return whether the failure is confirmed, so that no step follows from a single bad probe."""
    machine, policy = plan.machine, plan.policy
    if not all(machine.view.report(node).round for node in policy.nodes):
        return False
    state = machine.state
    if isinstance(state, Blocked) or (isinstance(state, Suspect) and state.would):
        return True
    if not machine.looked_at:
        return plan.now.monotonic - machine.entered_at >= policy.threshold_s
    if machine.diagnosis is None:
        return False  # The primary has just been recognized, and the next poll assesses it.
    report, memory = machine.primary_report, machine.memory
    is_running = report.heard or report.fresh.outcome is Outcome.FAILING
    if is_running or machine.diagnosis in (Diagnosis.BLIND, Diagnosis.PARTITIONED):
        worked_at = memory.primary_lsn_at
        return bool(report.server) or plan.now.monotonic - (worked_at or 0) >= policy.threshold_s
    return past_threshold(machine.diagnosis, memory, policy, plan.now.monotonic)


def _while_serving(plan: StepPlan, *, commits_hang: bool) -> StepPlan:
    """Return the steps for a primary that answers, but whose clients may not be able to commit."""
    machine, primary = plan.machine, plan.primary
    adopt = events.OperatorAdopts("", primary)
    awaits_choice = machine.is_held or (machine.memory.restore is not None and commits_hang)
    if awaits_choice and is_choice_of_history(machine, primary) and plan.accepts(adopt):
        risk = f"This gives up the commits that {primary} lost in its restore."
        plan = plan.run(f"{primary} was restored", f"Keep the data of {primary}.", adopt, risk)
        # The command discards the probes, but does not change what they show.
        plan = replace(plan, machine=replace(plan.machine, view=machine.view))
        return with_receivers(plan, primary) if commits_hang else plan
    if machine.hold is not None or (awaits_choice and machine.memory.forked):
        return plan
    if commits_hang:
        why = why_commits_wait(machine, plan.policy) or "too few synchronous standbys answer"
        plan, wait = without_silent_successors(plan), machine.memory.commit_wait
        is_young = wait is not None and wait.lasted_s < 2 * plan.policy.threshold_s
        if is_young and not plan.steps and may_fall_back(machine, plan.policy):
            return plan.waiting(why)
        if machine.view.is_replication_password_refused and machine.primary_report.writable:
            return plan.then("it refuses the replication password", FINISH_ROTATION)
        return release_commits(plan, why, primary)
    return repair_running_primary(plan) if machine.diagnosis is Diagnosis.READ_ONLY else plan


def _during_promotion(plan: StepPlan, node: NodeName) -> StepPlan:
    """Name the archive if the promotion waits for it, because it may hold missing commits."""
    machine = plan.machine
    has_lasted = plan.now.monotonic - machine.entered_at >= STUCK_REPLAY_S
    if not (has_lasted and is_replay_stuck(machine.view.report(node), machine.memory)):
        return plan
    summary = f"Repair the archive of {node}, or wait until failoverd gives up on it."
    detail = f"It waits for up to {span(plan.policy.limits.salvage_s)} (limits.salvage)."
    step = NextStep(Action.REPAIR_SERVER, summary, node, detail=detail)
    return plan.then(f"the restore_command of {node} may be hanging", step)


def _repair_own_host(plan: StepPlan) -> StepPlan | None:
    view = plan.machine.view
    if view.journal_failing:
        summary = "Repair the disk of failoverd's state_dir."
        step = NextStep(Action.REPAIR_ACCESS, summary, detail=error_detail(view.journal_failing))
        return plan.then("failoverd cannot save its state", step)
    if view.our_network_down:
        if not (plan.machine.in_procedure or _has_been_blind(plan)):
            return plan  # The first probes on a host that has just booted often fail.
        summary = "Repair the network of failoverd's host, or reduce its load."
        return plan.then(
            "every probe fails on failoverd's side", NextStep(Action.REPAIR_ACCESS, summary)
        )
    return None


def _has_been_blind(plan: StepPlan) -> bool:
    machine = plan.machine
    lasted_s = plan.now.monotonic - machine.entered_at
    return isinstance(machine.state, Blocked) or lasted_s >= plan.policy.threshold_s


def _while_down(plan: StepPlan) -> StepPlan:
    machine, before = plan.machine, plan
    if machine.other_writers and not machine.promotion_requested.issuperset(machine.other_writers):
        plan, is_settled = without_other_writers(plan, _acting(plan))
        if is_settled:
            return plan
    if machine.memory.primary is None:
        return _promoted_by_hand(plan)
    if access := _repair_access(plan):
        return access
    is_demoted = plan.machine.diagnosis is Diagnosis.DEMOTED
    if is_demoted and not (machine.in_procedure or machine.stopped_successor):
        return _promoted_by_hand(plan)
    is_up = survives(plan.machine, plan.primary)
    # An upgrade replaces the cluster on purpose.
    is_upgraded = machine.hold and machine.hold.purpose is HoldPurpose.UPGRADE
    is_held = plan.machine.is_held and not machine.promotion_requested
    if is_held and (is_up or (is_upgraded and is_displaced(machine))):
        return _during_hold(plan)
    plan, is_settled = without_pending_promotion(without_unfenced_successors(_acting(plan)))
    if is_settled:
        return plan
    is_up = survives(plan.machine, plan.primary)
    if machine.promotion_requested and is_up and can_fence(machine, plan.policy):
        return _after_giving_up(plan)
    report = plan.machine.primary_report
    if (report.heard and is_up and not report.is_standby) or report.writable:
        return repair_running_primary(plan)
    plan = without_foreign_freezes(plan)
    for node in unconfirmed_rivals(plan.machine, plan.policy):
        obstacle = f"failoverd cannot verify that {node} is not the primary"
        risk = f"If {node} was the primary, this loses the commits that only it has."
        plan = confirm_off(plan, obstacle, node, risk)
    if is_up:
        return primary_restarted(plan)
    if takeover := best_takeover(plan):
        return takeover
    view = PrimaryView(machine.view, machine.memory, plan.policy)
    if is_heard_by_others(view) and before.may_wait:
        return before.waiting(f"another host may still hear from {plan.primary}")
    return _bring_back(plan, has_promoted=bool(machine.promotion_requested))


def _after_giving_up(plan: StepPlan) -> StepPlan:
    """Finish the plan for a failover that continues by itself once its promotion is given up.

    It promotes another standby, or else restarts the old primary, unless that one is held or was
    stopped deliberately.
    """
    candidate = trial_election(plan.machine.incident, plan.machine, plan.policy).candidate
    if candidate is None and plan.machine.is_held:
        return _during_hold(plan)
    if candidate is None and was_stopped_deliberately(plan.primary, plan.machine):
        return started_again(plan)
    return with_receivers(plan, candidate or plan.primary)


def _promoted_by_hand(plan: StepPlan) -> StepPlan:
    """Return the steps for a promotion by hand, which failoverd follows only after a pause."""
    plan = promote_by_hand(plan)
    return _unpaused(plan) if any(step.action is Action.PROMOTE for step in plan.steps) else plan


def _repair_access(plan: StepPlan) -> StepPlan | None:
    """Return the repair if failoverd cannot see or reach a primary that may well be working."""
    machine, primary, report = plan.machine, plan.primary, plan.machine.primary_report
    if machine.is_held or machine.promotion_requested or machine.memory.is_stalled:
        return None
    if _has_order_failed(machine) and machine.diagnosis is Diagnosis.MISCONFIGURED:
        return None
    if is_displaced(machine):
        if not why_real_primary_may_run(machine, plan.policy):
            return None
        summary = f"Correct the host, port and data_dir of {primary} in the configuration."
        step = NextStep(Action.CONFIGURE, summary, primary, "failoverd reload")
        return plan.then(f"{primary} runs at another address", step)
    # A smart shutdown can last for ever, so it does not explain a port that refuses only us.
    facts = report.host.facts
    is_stopping = facts is not None and facts.listener and facts.postmaster_status == "stopping"
    if is_between_starts(report, machine.diagnosis) and not is_stopping:
        return plan  # The probes of one round have straddled a start.
    if machine.diagnosis is Diagnosis.PARTITIONED:
        summary = f"Repair the network path from failoverd's host to {primary}."
        step = NextStep(Action.REPAIR_ACCESS, summary, primary)
        return plan.then(f"failoverd cannot reach {primary}", step)
    is_ours = Outcome.OUR_FAULT in (report.fresh.outcome, report.held.outcome)
    if machine.diagnosis is Diagnosis.MISCONFIGURED or (is_ours and report.host.look.ok):
        return repair_login(plan, primary)
    if report.host.look.outcome is Outcome.MISCONFIGURED and not report.heard:
        # The repair also saves the WAL on that host's disk.
        is_replaced = (takeover := best_takeover(plan)) is not None and not takeover.steps
        advice = f"If {primary} was reinstalled, power it off, and run `failoverd status` again."
        return None if is_replaced else repair_ssh(plan, primary, advice)
    return None


def _has_order_failed(machine: Machine) -> bool:
    """Return whether an operator wants the primary replaced, and its fence has failed."""
    state, incident = machine.state, machine.incident
    is_ordered = incident is not None and not incident.is_automatic
    return is_ordered and isinstance(state, Blocked) and has_fence_failed(state)


def _acting(plan: StepPlan) -> StepPlan:
    """Add the steps after which failoverd may act on the servers."""
    machine, policy = plan.machine, plan.policy
    for node, manager in sorted(machine.memory.other_managers.items()):
        step = NextStep(Action.REPAIR_SERVER, f"Let {manager} recover, or stop it on {node}.", node)
        plan = plan.then(f"{manager} also manages {node}", step)
        memory = replace(plan.machine.memory, other_managers={})
        plan = replace(plan, machine=replace(plan.machine, memory=memory))
    if policy.mode is Mode.OBSERVE:
        summary = "Set failover.mode to manual in the configuration, and reload."
        step = NextStep(Action.CONFIGURE, summary, command="failoverd reload")
        plan = plan.then("failover.mode is observe", step)
        plan = replace(plan, policy=replace(policy, mode=Mode.MANUAL))
    return _unpaused(plan)


def _unpaused(plan: StepPlan) -> StepPlan:
    machine = plan.machine
    if machine.paused_by is not None and not machine.is_held:
        effect = ", which may start a failover" if resume_warning(machine, plan.policy) else ""
        plan = plan.run("failoverd is paused", f"End the pause{effect}.", events.OperatorResume(""))
    return plan


def _during_hold(plan: StepPlan) -> StepPlan:
    """Return the step for a primary that an operator is restoring or upgrading."""
    hold, primary = plan.machine.hold, plan.primary
    assert hold is not None
    obstacle = f"the {hold.purpose} of {primary} is not finished"
    summary = f"Finish the {hold.purpose} of {primary}, and start its server."
    step = NextStep(Action.REPAIR_SERVER, summary, primary)
    is_restore = hold.purpose is HoldPurpose.RESTORE
    if is_restore and plan.machine.primary_report.fresh.outcome is Outcome.MISCONFIGURED:
        # A backup from before setup lacks TLS, the roles and synchronous_standby_names.
        summary = f"Once the restore is done, let failoverd log in to {primary} again."
        detail = f"Until then, commits on {primary} may be asynchronous."
        step = NextStep(Action.COMMAND, summary, primary, "failoverd setup", detail=detail)
    plan = plan.then(obstacle, step)
    risk = f"This gives up the commits that {primary} lost in its restore." if is_restore else ""
    line, event = finishing_command(hold), events.OperatorAdopts("", primary)
    step = NextStep(Action.COMMAND, "Admit applications.", primary, line, risk=risk)
    return plan.then(obstacle, replace(step, event=event) if is_restore else step)


def _bring_back(plan: StepPlan, *, has_promoted: bool) -> StepPlan:
    """Return the steps that are left if no surviving node is known to be able to serve."""
    machine, primary, nodes = plan.machine, plan.primary, sorted(plan.policy.nodes)
    emptied = [node for node in nodes if machine.view.report(node).lacks_data_directory]
    down = [node for node in nodes if not survives(machine, node) and node not in emptied]
    others = " or ".join(node for node in down if node != primary)
    or_another = others and f", or else that of {others}"
    obstacle = "no standby can take over"
    if primary in emptied or is_displaced(machine):
        otherwise = f"else the host of {others}" if others else "restore a backup there"
        summary = f"Bring back the disk with the data of {primary}, or {otherwise}."
    elif down != nodes or any(r.answers or r.host.look.ok for r in machine.view.nodes.values()):
        summary = f"Bring back the host of {primary}{or_another}."
    else:
        obstacle = "failoverd reaches no database host"
        summary = f"Repair failoverd's network, or bring back the host of {primary}{or_another}."
    step = NextStep(Action.BRING_BACK, summary, primary)
    if has_promoted:  # Until that is settled, the primary would only be fenced again.
        return plan.then("", step)
    repairs = [repair_ssh(plan, node).steps[-1] for node in nodes if may_be_erased(machine, node)]
    steps = (*repairs, step, *_resuming(plan))
    return replace(plan, obstacle=obstacle, steps=steps)


def _resuming(plan: StepPlan) -> list[NextStep]:
    return [step for step in plan.steps if isinstance(step.event, events.OperatorResume)]
