"""Work out the steps for a failed primary whose host is up, so that it can be repaired too."""

from dataclasses import replace

from failoverd.core.diagnosis.calibration import calibrated_host
from failoverd.core.diagnosis.commit_stall import (
    has_fit_standby,
    is_login_error_replicated,
    is_out_of_transaction_ids,
    unfit_standbys,
)
from failoverd.core.diagnosis.diagnosis import ROW_OF, Diagnosis, PrimaryView, is_slow_but_alive
from failoverd.core.diagnosis.overload import is_overloaded
from failoverd.core.facts.cluster import GateState, HostFacts, LockWait, Look, Outcome
from failoverd.core.facts.commits import WHAT_HOLDS_BACK_VACUUM
from failoverd.core.failover.crash_restart_safety import (
    DownCause,
    down_cause,
    down_facts,
    unseen_nodes,
    why_not_restart,
    why_unseen,
)
from failoverd.core.failover.incident_elections import trial_election
from failoverd.core.failover.planned_loss import loss_after_stop
from failoverd.core.policy import OnCrash
from failoverd.core.reporting.lock_wait import lock_wait_text
from failoverd.core.reporting.next_steps import Action, NextStep
from failoverd.core.reporting.rival_steps import without_silent_successors
from failoverd.core.reporting.step_plan import RELOAD, StepPlan
from failoverd.core.reporting.survivor_steps import (
    does_not_restart,
    error_detail,
    is_disk_full,
    repair_ssh,
    start_repaired,
)
from failoverd.core.reporting.takeover_steps import (
    KEEPS_DATA,
    best_takeover,
    exceeds_limits,
    plain_takeover,
)
from failoverd.core.reporting.waiting_commit_steps import with_receivers
from failoverd.core.state import events
from failoverd.core.state.states import Blocked, Suspect
from failoverd.text import shell_word


def repair_running_primary(plan: StepPlan) -> StepPlan:
    """Return the steps for a primary whose processes run, but which accepts no writes."""
    machine, primary, diagnosis = plan.machine, plan.primary, plan.machine.diagnosis
    report, state = machine.primary_report, machine.state
    if diagnosis is Diagnosis.READ_ONLY:
        line = plan.sql(primary, "alter system set default_transaction_read_only = off", RELOAD)
        obstacle, plan = "default_transaction_read_only is on", without_silent_successors(plan)
        return plan.on_host(obstacle, Action.REPAIR_SERVER, "Allow writes again.", primary, line)
    is_overdue = isinstance(state, Blocked) or (isinstance(state, Suspect) and state.would)
    if diagnosis is Diagnosis.RECOVERING and not is_overdue:
        return replace(plan, steps=(), obstacle="")
    if shared_fault := _repair_shared_fault(plan):
        return shared_fault
    if report.fresh.outcome is Outcome.TOO_MANY_CONNECTIONS and not machine.memory.is_stalled:
        step = NextStep(Action.REPAIR_SERVER, f"End some sessions on {primary}.", primary)
        return StepPlan(machine, plan.now, plan.policy).then(
            f"{primary} has no free connection", step
        )
    if diagnosis is Diagnosis.BUSY and report.logins_wait:
        return _end_lock_wait(StepPlan(machine, plan.now, plan.policy), report.lock_wait)
    takeover = best_takeover(plan)
    if _can_be_killed(plan) and (takeover is None or exceeds_limits(takeover)):
        return _killed_and_started(plan)
    if takeover:
        return _with_relief_first(takeover) if _is_merely_slow(plan) else takeover
    if report.fresh.outcome is Outcome.SHUTTING_DOWN:
        summary = f"End the remaining sessions on {primary}, so that it stops."
        plan = plan.then(
            "no standby can take over", NextStep(Action.REPAIR_SERVER, summary, primary)
        )
        return started_again(plan)
    error = error_detail(report.write.detail if report.serves else report.fresh.detail)
    problem = ROW_OF[diagnosis or Diagnosis.UNCLEAR].summary
    summary, detail = f"Repair or restart the server on {primary}.", f"It {problem}. {error}"
    step = NextStep(Action.REPAIR_SERVER, summary, primary, detail=detail.rstrip())
    plan = without_silent_successors(plan).then("no standby can take over", step)
    return with_receivers(plan, primary)


def _repair_shared_fault(plan: StepPlan) -> StepPlan | None:
    """Return the repair of a fault that a standby would have too, once it had taken over."""
    machine, primary, stall = plan.machine, plan.primary, plan.machine.memory.commit_stall
    plan = StepPlan(machine, plan.now, plan.policy)
    if is_out_of_transaction_ids(machine.primary_report):
        summary = f"On {primary}, end what holds back VACUUM, and then vacuum every database."
        detail = f"Look for {WHAT_HOLDS_BACK_VACUUM}."
        step = NextStep(Action.REPAIR_SERVER, summary, primary, detail=detail)
        return plan.then("the cluster has run out of transaction IDs", step)
    view = PrimaryView(machine.view, machine.memory, plan.policy)
    if is_login_error_replicated(view) and not view.primary.logins_wait:  # A lock has its own step.
        summary = f"Repair failoverd's login on {primary}. Check its role's settings and triggers."
        detail = error_detail(machine.primary_report.fresh.detail)
        step = NextStep(Action.REPAIR_SERVER, summary, primary, detail=detail)
        return plan.then("logins fail on every server", step)
    unfit = unfit_standbys(machine.view, machine.memory, plan.policy)
    if stall is None or has_fit_standby(stall) or not unfit or machine.in_procedure:
        return None
    node, why = min(unfit.items())
    summary = f"Free space on the disk of {primary} or {node}, or repair that disk or its host."
    detail = error_detail(machine.primary_report.write.detail)
    return plan.then(
        f"{node} {why}", NextStep(Action.REPAIR_SERVER, summary, primary, detail=detail)
    )


def _is_merely_slow(plan: StepPlan) -> bool:
    report, memory = plan.machine.primary_report, plan.machine.memory
    if plan.machine.diagnosis not in (Diagnosis.BUSY, Diagnosis.UNWRITABLE) or memory.is_stalled:
        return False
    return is_slow_but_alive(report, memory) or is_overloaded(memory.overload, report)


def _with_relief_first(takeover: StepPlan) -> StepPlan:
    """Point out that a slow primary may still commit, and that its load would follow a failover."""
    if not takeover.steps:
        return takeover
    first, *others = takeover.steps
    preface = "The primary is slow, but may still commit. Reduce its load or give it more capacity."
    return replace(takeover, steps=(replace(first, preface=f"{preface} If you cannot:"), *others))


def _end_lock_wait(plan: StepPlan, wait: LockWait | None) -> StepPlan:
    """Return the step that lets logins pass. It is a signal, because psql would wait as well."""
    primary, obstacle = plan.primary, "its logins wait for a lock"
    if wait is None:
        summary = f"End the session on {primary} that locks a system catalog."
        detail = "`ps -fC postgres` there shows the statements that are waiting or running."
        return plan.then(obstacle, NextStep(Action.REPAIR_SERVER, summary, primary, detail=detail))
    session, detail = wait.session, lock_wait_text(wait)
    if not session.pid:
        summary = "Commit or roll back that transaction in a session that is already open."
        return plan.then(obstacle, NextStep(Action.REPAIR_SERVER, summary, primary, detail=detail))
    if session.is_idle:
        summary, command = f"End session {session.pid} on {primary}.", f"kill -TERM {session.pid}"
        risk = "This rolls back that session's transaction."
    else:
        summary, command = f"Cancel the statement on {primary}.", f"kill -INT {session.pid}"
        risk = "This aborts its transaction, or the part since its last savepoint."
    step = NextStep(Action.REPAIR_SERVER, summary, primary, command, primary, risk, detail=detail)
    return plan.then(obstacle, step)


def _can_be_killed(plan: StepPlan) -> bool:
    """Return whether a restart may cure a hung primary: none was tried, and no disk holds it."""
    machine, facts = plan.machine, plan.machine.primary_report.host.facts
    if machine.diagnosis is not Diagnosis.HUNG or facts is None or machine.in_procedure:
        return False
    return plan.primary not in machine.restarts and "D" not in dict(facts.processes).values()


def _killed_and_started(plan: StepPlan) -> StepPlan:
    """Return the steps that end a hang by crash recovery, which keeps every commit."""
    primary, report = plan.primary, plan.machine.primary_report
    installation, command = plan.machine.memory.installations.get(primary), ""
    if installation and (installation.service or installation.debian_cluster):
        instance = installation.debian_cluster.replace("/", "-", 1)
        unit = shell_word(installation.service or f"postgresql@{instance}")
        command = f"systemctl kill --signal=KILL {unit}; systemctl restart --no-block {unit}"
    summary = f"Kill every process of the hung server on {primary}, and start it again."
    obstacle = "no standby can take over without a loss"
    facts = report.host.facts
    if facts is None or facts.start_gate is not GateState.CLOSED:
        plan = without_silent_successors(plan)  # No gate checks the other nodes before this start.
        plan = plan.on_host(obstacle, Action.REPAIR_SERVER, summary, primary, command)
        return with_receivers(plan, primary)
    plan = plan.on_host(obstacle, Action.REPAIR_SERVER, summary, primary, command)
    facts = replace(facts, processes=(), listener=False, start_requested=True)
    refused = Look(Outcome.REFUSED, report.began_at, report.began_at)
    host = replace(report.host, facts=facts, local_socket=refused)
    return primary_restarted(
        plan.expecting(replace(report, held=refused, fresh=refused, host=host))
    )


def primary_restarted(plan: StepPlan) -> StepPlan:
    """Return the steps for a primary that does not answer: a takeover, or else its restart."""
    machine, primary = plan.machine, plan.primary
    report, restart = machine.primary_report, machine.restarts.get(primary)
    facts = report.host.facts
    if facts is None:
        return best_takeover(plan) or repair_ssh(plan, primary)
    is_hopeless = does_not_restart(machine, primary)
    if restart is not None and restart.is_under_way and not (is_hopeless or machine.in_procedure):
        return plan
    if facts.processes and not report.held_by_our_guard:
        return repair_running_primary(plan)
    has_failed = machine.in_procedure or is_hopeless
    needs_command = _is_unproven(plan) or (machine.memory.is_presumed and not plan.steps)
    if not (has_failed or why_not_restart(machine, primary, plan.policy) or needs_command):
        return with_receivers(plan, primary) if plan.steps else plan
    takeover = best_takeover(plan) if has_failed else plain_takeover(plan)
    if takeover is not None and not has_failed and (kept := _started_for_its_data(plan, takeover)):
        return kept
    if takeover is not None and is_hopeless and takeover.obstacle:
        takeover = replace(takeover, obstacle=f"{primary} does not start, and {takeover.obstacle}")
        takeover = None if _is_as_easy_to_repair(facts, takeover) else takeover
    if takeover is not None:
        return takeover
    if not has_failed:
        later = best_takeover(plan)  # A standby that is being started may yet take over.
        if later and later.waits and not later.steps:
            return later
        return started_again(start_repaired(plan, primary, facts) if is_disk_full(facts) else plan)
    if facts.last_error or (restart is not None and restart.has_failed):
        plan = start_repaired(plan, primary, facts)
    risk = f"This loses any commits that are missing from the disk of {primary}."
    return started_again(plan, risk)


def _started_for_its_data(plan: StepPlan, takeover: StepPlan) -> StepPlan | None:
    """Offer the start of a stopped primary before a takeover that loses data (rule 39)."""
    machine, candidate = plan.machine, trial_election(None, plan.machine, plan.policy).candidate
    lost = loss_after_stop(machine, candidate, plan.policy)
    orders = takeover.steps[len(plan.steps) :]
    if not (lost and orders) or machine.memory.shut_down_primary is not None:
        return None  # A host that is shutting down starts nothing.
    started = started_again(replace(plan, obstacle=plan.obstacle or KEEPS_DATA))
    otherwise = f"To promote {candidate} instead, and lose {lost}: {orders[0].command}"
    steps = (
        replace(step, detail=f"{step.detail} {otherwise}".lstrip())
        if isinstance(step.event, events.OperatorUnfences)
        else step
        for step in started.steps
    )
    return replace(started, steps=tuple(steps))


def _is_unproven(plan: StepPlan) -> bool:
    """Return whether the primary seems to have crashed, but rule 3 allows no automatic step."""
    machine, facts = plan.machine, down_facts(plan.machine, plan.primary)
    if facts is None or calibrated_host(machine.memory, machine.primary_report) is not None:
        return False
    is_crash = down_cause(machine, plan.primary, facts) is DownCause.CRASHED
    return is_crash and plan.policy.on_crash is not OnCrash.RESTART


def _is_as_easy_to_repair(primary: HostFacts, takeover: StepPlan) -> bool:
    """Return whether a standby needs a repair too, so that the primary's is the better one."""
    repaired = (s.node for s in takeover.steps if s.node and s.action is Action.REPAIR_SERVER)
    standbys = filter(None, (takeover.machine.view.report(node).host.facts for node in repaired))
    return any(
        is_disk_full(primary) or (primary.last_error and primary.last_error == standby.last_error)
        for standby in standbys
    )


def started_again(plan: StepPlan, risk: str = "") -> StepPlan:
    """Add `unfence`, after what the operator must verify because failoverd cannot."""
    if plan.is_epoch_refused:
        return StepPlan(plan.machine, plan.now, plan.policy).overtaken()
    machine, primary = plan.machine, plan.primary
    unseen = unseen_nodes(machine, plan.policy)
    if unseen:
        risk = f"{risk} This gives up any commits that only {' or '.join(unseen)} has.".strip()
    detail = _adoption_text(plan)
    if followers := machine.on_later_timeline:
        holders, line = " or ".join(followers), plan.sql(followers[0], "select pg_promote()")
        risk = f"{risk} This gives up the acknowledged commits that only {holders} has.".strip()
        detail = f"To keep those instead, run on {followers[0]}: {line}"
    for node in unseen:
        condition = "stays stopped" if down_facts(machine, node) else "is off, or is a standby"
        step = NextStep(Action.KEEP_OFF, f"Make sure that {node} {condition}.", node)
        plan = plan.then(why_unseen(machine, [node]), step)
    facts = down_facts(machine, primary)
    if facts is not None and down_cause(machine, primary, facts) is None:
        obstacle = "failoverd does not undo a deliberate stop"
    elif _is_unproven(plan):
        obstacle = f"failoverd has not seen {primary}'s last run on its host"
    else:
        obstacle = why_not_restart(machine, primary, plan.policy) or f"{primary} is not restarted"
    command = events.OperatorUnfences("", primary)
    summary = f"Start {primary} as the primary."
    plan = plan.run(obstacle, summary, command, risk, detail=detail)
    return with_receivers(plan, primary)


def _adoption_text(plan: StepPlan) -> str:
    """Announce `adopt` if the primary may have been restored, or return "".

    It cannot be a step, because only the running server shows whether it is needed.
    """
    machine, primary = plan.machine, plan.primary
    restart = machine.restarts.get(primary)
    if machine.memory.restore is None and not (restart and restart.is_refused):
        return ""
    adopt = f"failoverd adopt {shell_word(primary)}"
    return f"If {primary} was restored, a standby with later WAL then waits for `{adopt}`."
