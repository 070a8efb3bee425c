"""Work out the steps that settle another node which is a primary, or may be about to become one."""

from dataclasses import replace

from failoverd.core.diagnosis.diagnosis import GONE
from failoverd.core.facts.cluster import ControlState, GateState, Guard, Look, Outcome
from failoverd.core.facts.values import NodeName
from failoverd.core.failover.adoption import (
    awaits_history,
    fork_of,
    is_adoption_due,
    needs_no_fence,
    why_not_to_adopt,
)
from failoverd.core.failover.crash_restart_safety import (
    down_facts,
    has_primary_role,
    unseen_nodes,
    was_promoted,
    why_not_restart,
)
from failoverd.core.failover.failed_promotion import has_new_timeline
from failoverd.core.failover.kept_wal import observed_keeper
from failoverd.core.policy import Mode
from failoverd.core.reconcile.split_brain import stale_writers
from failoverd.core.reporting.next_steps import Action, NextStep
from failoverd.core.reporting.step_plan import PATIENCE_S, RELOAD, StepPlan
from failoverd.core.reporting.survivor_steps import (
    made_fit,
    repair_login,
    repair_ssh,
    survives,
    with_return_first,
)
from failoverd.core.reporting.takeover_steps import (
    can_fence,
    confirm_kept_off,
    confirm_off,
    site_takeover,
)
from failoverd.core.state import events
from failoverd.core.state.jobs import RECORDED, Job, NodeJob
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.states import Blocked, BlockReason, Confirming
from failoverd.text import shell_word, size

Settled = tuple[StepPlan, bool]
"""A plan, and whether it is complete because the other node ends up as the primary."""


def end_split_brain(plan: StepPlan) -> StepPlan:
    """Keep the newest writable node, and stop the others."""
    machine, obstacle = plan.machine, "several nodes accept writes"
    newest = stale_writers(machine)
    keep = next((newest[node] for node in machine.writers if node in newest), machine.writers[-1])
    if keep != machine.memory.primary and plan.accepts(adopt := events.OperatorAdopts("", keep)):
        is_by_hand = keep in machine.unfenced_successors
        risk = f"This gives up {_lacking(machine, keep)}." if is_by_hand else ""
        plan = plan.run(obstacle, f"Keep {keep} as the primary.", adopt, risk)
    for node in machine.writers:
        if node != keep and plan.accepts(events.OperatorFences("", node)):
            is_choice = machine.unfenced_successors == [node] and keep == machine.memory.primary
            instead = _instead_of_stopping(plan, node) if is_choice else ""
            plan = _fenced(plan, obstacle, node, instead)
    return plan


def without_rivals_of_candidate(plan: StepPlan) -> StepPlan:
    """Stop the nodes that accept writes beside the one which the blocked failover has promoted."""
    for node in plan.machine.unexpected_writers:
        risk = f"This gives up the commits that only {node} has."
        plan = plan.keep_off("several nodes accept writes", node).with_risk(risk)
    return plan


def without_silent_successors(plan: StepPlan) -> StepPlan:
    """Rule out each node that was seen promoted and no longer answers.

    It may still serve clients, and then only the waiting commits keep the old primary from serving
    as well.
    """
    machine = plan.machine
    for node in unseen_nodes(machine, plan.policy):
        facts = machine.view.report(node).host.facts
        is_later = facts is not None and facts.control_timeline > machine.memory.timeline
        if is_later or was_promoted(machine, node):
            risk = f"This gives up the commits that only {node} has."
            plan = plan.keep_off(f"{node} may have been promoted", node).with_risk(risk)
    return plan


def _fenced(plan: StepPlan, obstacle: str, node: NodeName, instead: str = "") -> StepPlan:
    risk = f"Stopping {node} gives up the commits that only {node} has."
    report = plan.machine.view.report(node)
    plan = plan.run(obstacle, f"Stop {node}.", events.OperatorFences("", node), risk, instead)
    facts = report.host.facts and replace(report.host.facts, processes=(), guard=Guard.OURS)
    refused = Look(Outcome.REFUSED, report.began_at, report.began_at)
    host = replace(report.host, facts=facts)
    return plan.expecting(replace(report, held=refused, fresh=refused, server=None, host=host))


def without_other_writers(plan: StepPlan, acting: StepPlan) -> Settled:
    """Adopt the node that accepts writes in the primary's place, or stop it if it was replaced.

    `acting` is the same plan, after the steps that end a pause.
    """
    machine, node = plan.machine, plan.machine.other_writers[0]
    obstacle = f"{node} is out of recovery, but is not known as the primary"
    primary = machine.memory.primary
    is_first = primary is None and machine.only_writer and not isinstance(machine.state, Blocked)
    if machine.paused_by is None and is_first:
        return plan, True
    if primary and _is_adopted_by_itself(plan, node):
        return (acting if machine.paused_by is not None else plan), True
    is_replaced = primary and node in machine.jobs and machine.jobs[node].job in RECORDED
    if is_replaced and (machine.jobs[node].job is Job.OWED_FENCE or not machine.promoted_by_others):
        if acting.accepts(events.OperatorFences("", node)):
            return _fenced(acting, obstacle, node), False
        return acting.keep_off(obstacle, node), False
    if primary and (repair := _role_revealed(plan, primary)):
        return repair, True
    adopt, can_stop = (
        events.OperatorAdopts("", node),
        acting.accepts(events.OperatorFences("", node)),
    )
    if primary and can_stop and machine.promoted_by_others and _can_serve_again(plan):
        obstacle = f"someone has promoted {node}, which may lack commits of {primary}"
        return _fenced(acting, obstacle, node, _instead_of_stopping(plan, node)), False
    rivals = (
        [primary, *sorted(machine.promotion_requested)] if primary else sorted(plan.policy.nodes)
    )
    for rival in rivals:
        if not survives(machine, rival):
            plan = plan.keep_off(obstacle, rival)
    instead = _instead_of_adopting(node) if primary and can_stop else ""
    risk = f"Keeping {node} gives up {_lacking(machine, node)}."
    plan = plan.run(obstacle, f"Keep {node} as the primary.", adopt, risk, instead)
    if primary and machine.promoted_by_others and not survives(machine, primary):
        plan = with_return_first(plan, primary)
    return plan, True


def _is_adopted_by_itself(plan: StepPlan, node: NodeName) -> bool:
    """Return whether failoverd is about to adopt the node, or will try that after a pause."""
    machine, policy = plan.machine, plan.policy
    if needs_no_fence(machine, policy):
        return machine.paused_by is None
    if not machine.promoted_by_others or isinstance(machine.state, Blocked) or machine.is_held:
        return False
    is_automatic = mode_of(machine, policy) is Mode.AUTOMATIC and machine.diagnosis in GONE
    # The fence of a lost host may fail, so a pause is not ended for it.
    is_due = (is_automatic and machine.paused_by is None) or is_adoption_due(machine, policy)
    is_unread = awaits_history(machine, plan.now)
    return is_due and (is_unread or not why_not_to_adopt(machine, node, policy))


def _can_serve_again(plan: StepPlan) -> bool:
    """Return whether the primary is down with its data, and was not made a standby."""
    facts = down_facts(plan.machine, plan.primary)
    is_guarded = plan.machine.primary_report.held_by_our_guard
    return is_guarded or (facts is not None and facts.guard is Guard.NONE)


def _lacking(machine: Machine, node: NodeName) -> str:
    """Name the commits that an adoption of the node would give up, with their number if known."""
    primary = machine.memory.primary
    divergence = machine.divergence_of(primary, node)
    if divergence is None or not divergence.commits:
        kept, fork = observed_keeper(machine), fork_of(machine, node)
        if kept is not None and fork is not None and kept.end > fork:
            held = f"including {size(kept.end - fork)} of WAL that the keeper has"
            return f"the commits that {node} lacks, {held}"
        return f"any acknowledged commits that {node} lacks"
    at_least = "" if divergence.is_final else "at least "
    noun = "commit" if divergence.commits == 1 else "commits"
    return f"{at_least}{divergence.commits} {noun} that only {primary} has"


def _instead_of_stopping(plan: StepPlan, node: NodeName) -> str:
    """Return the other choice of a history with its loss, if the node could be adopted."""
    machine, primary = plan.machine, plan.machine.memory.primary
    if not (primary and plan.accepts(events.OperatorAdopts("", node))):
        return ""
    fence = f" && failoverd fence {shell_word(primary)}" if primary in machine.writers else ""
    command = f"failoverd adopt {shell_word(node)}{fence}"
    return f"To keep {node} instead, and give up {_lacking(machine, node)}: {command}"


def _instead_of_adopting(node: NodeName) -> str:
    return (
        f"To give up the commits that only {node} has instead: failoverd fence {shell_word(node)}"
    )


def without_unfenced_successors(plan: StepPlan) -> StepPlan:
    """Rule out each node that someone has promoted, and that accepts no writes now.

    If it is the only one that could serve, `without_pending_promotion` keeps it instead.
    """
    machine, stopped = plan.machine, _stopped_after_promotion_by_hand(plan.machine)
    for node in sorted({*machine.unfenced_successors, *filter(None, [stopped])}):
        obstacle = f"someone has promoted {node}, which is not fenced"
        if node in machine.writers or (node == stopped and not _can_serve_again(plan)):
            continue
        if machine.view.report(node).host.look.ok and plan.accepts(events.OperatorFences("", node)):
            plan = _fenced(plan, obstacle, node, _instead_of_stopping(plan, node))
        else:
            risk = f"This gives up the commits that only {node} has."
            plan = confirm_off(plan, obstacle, node, risk)
            if machine.on_later_timeline:  # That standby may have acknowledged the node's commits.
                plan = with_return_first(plan, node)
    return plan


def _stopped_after_promotion_by_hand(machine: Machine) -> NodeName | None:
    """Return the stopped successor, unless its host records that a daemon has promoted it."""
    if (successor := machine.stopped_successor) is None:
        return None
    node, facts = successor[1], machine.view.report(successor[1]).host.facts
    is_unrecorded = facts is not None and facts.recorded_timeline == 0
    return node if is_unrecorded or node in machine.unfenced_successors else None


def _with_stopped_successor(plan: StepPlan, node: NodeName) -> StepPlan:
    """Let a stopped node replace the primary, after that is known to be off.

    One that was promoted by hand may lack commits of a lost primary. It is therefore started as a
    standby, whose promotion needs a fence and a command that accepts the loss.
    """
    machine, old = plan.machine, plan.primary
    obstacle = f"{node} became the primary, which the journal does not record"
    is_by_hand = node == _stopped_after_promotion_by_hand(machine)
    if not survives(machine, old):
        if is_by_hand and (standby := made_fit(plan, node)):
            risk = f"If another standby takes over, that gives up the commits that only {node} has."
            has_others = bool(plan.policy.nodes.keys() - {old, node})
            return standby.with_risk(risk if has_others else "")
        plan = plan.keep_off(obstacle, old)
    risk = f"This gives up {_lacking(machine, node)}." if is_by_hand else ""
    plan = plan.run(obstacle, f"Keep {node} as the primary.", events.OperatorAdopts("", node), risk)
    # An adoption discards the probes, and the next ones will show the same.
    plan = replace(plan, machine=replace(plan.machine, view=machine.view))
    plan = plan.expecting(machine.view.report(node))
    if not survives(machine, old):
        return confirm_kept_off(plan, old)
    fenced = NodeJob(Job.QUARANTINED, plan.machine.epoch)  # The adoption fences it.
    return replace(plan, machine=plan.machine.with_job(old, fenced))


def _role_revealed(plan: StepPlan, node: NodeName) -> StepPlan | None:
    """Return the repair if the node may be serving clients, and only refuses our sessions."""
    report = plan.machine.view.report(node)
    if report.server is None and report.fresh.outcome is Outcome.MISCONFIGURED:
        return repair_login(plan, node)
    if report.server is None and report.fresh.outcome is Outcome.TOO_MANY_CONNECTIONS:
        step = NextStep(Action.REPAIR_SERVER, f"End some sessions on {node}.", node)
        return plan.then(f"{node} has no free connection", step)
    return None


def without_foreign_freezes(plan: StepPlan) -> StepPlan:
    """Release each standby that another daemon has detached, and may have asked to promote."""
    machine = plan.machine
    for node in machine.frozen_elsewhere:
        obstacle = f"{node} was detached by another failoverd"
        if node in machine.forgotten_freezes and plan.may_wait:
            plan = plan.waiting(obstacle)
        elif survives(machine, node):
            summary = f"Stop any other failoverd for good, then release {node}."
            line = plan.sql(node, "alter system reset primary_slot_name", RELOAD)
            plan = plan.on_host(obstacle, Action.REPAIR_SERVER, summary, node, line)
        else:
            plan = confirm_off(plan, obstacle, node)
        report = plan.machine.view.report(node)
        server = report.server and replace(report.server, primary_slot_name="")
        released = (
            plan.machine.without_job(node) if node in machine.forgotten_freezes else plan.machine
        )
        released = replace(released, frozen_by_others=released.frozen_by_others - {node})
        plan = replace(plan, machine=released).expecting(replace(report, server=server))
    return plan


def without_pending_promotion(plan: StepPlan) -> Settled:
    """Complete a promotion that was requested or has happened, or give up its node."""
    machine = plan.machine
    if (successor := machine.stopped_successor) and not machine.in_procedure:
        return _with_stopped_successor(plan, successor[1]), False
    for node in sorted(machine.promotion_requested):
        if node not in plan.policy.nodes:
            summary = f"Add {node} to the configuration again, and reload."
            step = NextStep(Action.CONFIGURE, summary, node, "failoverd reload")
            return plan.then(f"{node} was asked to promote, but is not configured", step), True
        risk = f"This loses any commits that {node} acknowledged after its promotion."
        if _fails_to_start(plan, node):
            off = f"Unless the error in the log of {node} can be fixed, keep {node} off."
            plan = confirm_off(plan, f"{node} was promoted, but does not start", node, risk)
            *earlier, keep_off, confirmation = plan.steps
            plan = replace(plan, steps=(*earlier, replace(keep_off, summary=off), confirmation))
            continue
        if survives(machine, node):
            return _promotion_completed(plan, node), True
        if takeover := site_takeover(plan, node):
            return takeover.with_risk(risk), True
        obstacle = f"{node} was asked to promote, and must come back or be given up"
        plan = with_return_first(confirm_off(plan, obstacle, node, risk), node)
    return plan, False


def _fails_to_start(plan: StepPlan, node: NodeName) -> bool:
    """Return whether a promoted node is down with a fatal error, and no restart will follow."""
    machine, facts = plan.machine, down_facts(plan.machine, node)
    if facts is None or not (
        isinstance(machine.state, Blocked) and has_primary_role(machine, node)
    ):
        return False
    restart = machine.restarts.get(node)
    is_tried = restart is not None and restart.is_under_way
    return bool(facts.last_error and why_not_restart(machine, node, plan.policy)) and not is_tried


def _promoted_node_started(plan: StepPlan, node: NodeName) -> StepPlan:
    """Start a promoted node by hand. Beside an unseen node, failoverd would not permit that."""
    machine, obstacle = plan.machine, f"{node} was promoted, but has stopped"
    facts = down_facts(machine, node)
    unseen = [other for other in unseen_nodes(machine, plan.policy) if other != node]
    if not unseen or facts is None or facts.start_gate is not GateState.CLOSED:
        return plan.start_by_hand(obstacle, node)
    for other in unseen:
        step = NextStep(Action.KEEP_OFF, f"Make sure that {other} is off, or is a standby.", other)
        plan = plan.then(obstacle, step)
    plan = plan.start_by_hand(obstacle, node)
    *earlier, start = plan.steps
    summary = f"Start PostgreSQL on {node}, then run the override command that its gate logs."
    risk = f"This gives up any commits that only {' or '.join(unseen)} has."
    return replace(plan, steps=(*earlier, replace(start, summary=summary, risk=risk)))


def _was_stopped_too_late(machine: Machine, node: NodeName) -> bool:
    """Return whether failoverd has stopped and guarded a node whose promotion had taken effect."""
    facts = down_facts(machine, node)
    if facts is None or facts.guard is not Guard.OURS:
        return False
    return facts.control_state is ControlState.IN_PRODUCTION or has_new_timeline(machine, node)


def _guard_removed(plan: StepPlan, node: NodeName) -> StepPlan:
    """Start a promoted node as the primary, because it may hold commits that no other node has."""
    installation = plan.machine.memory.installations.get(node)
    server = plan.machine.view.report(node).last_server
    data_dir = installation.data_dir if installation else server and server.data_directory
    command = f"rm {shell_word(f'{data_dir}/standby.signal')}" if data_dir else ""
    obstacle = f"{node} was stopped after its promotion had taken effect"
    summary = f"Remove standby.signal on {node}."
    plan = plan.on_host(obstacle, Action.REPAIR_SERVER, summary, node, command)
    return _promoted_node_started(plan, node)


def _promotion_completed(plan: StepPlan, node: NodeName) -> StepPlan:
    """Return the steps for a node that was asked to promote, and whose host is up."""
    machine, state = plan.machine, plan.machine.state
    report, replay = machine.view.report(node), machine.memory.replay_stands.get(node)
    if not isinstance(state, Blocked):
        return plan
    facts = report.host.facts
    if plan.is_epoch_refused or (facts is not None and facts.epoch > machine.epoch):
        return plan.overtaken()
    is_current = report.began_at >= state.since  # An earlier probe may predate the promotion.
    if report.is_standby and is_current and isinstance(state.returns_to, Confirming):
        obstacle, line = f"{node} is in recovery again", plan.sql(node, "select pg_promote()")
        return plan.on_host(obstacle, Action.PROMOTE, f"Promote {node} again.", node, line)
    if report.writable and isinstance(state.returns_to, Confirming):
        obstacle, adopt = (
            f"{node} has not committed the test write",
            events.OperatorAdopts("", node),
        )
        return plan.run(obstacle, f"Keep {node} as the primary.", adopt)
    if report.server is None and report.fresh.outcome is Outcome.MISCONFIGURED:
        plan = repair_login(plan, node)
    elif not report.host.look.ok and not report.writable:
        plan = repair_ssh(plan, node)
    elif _was_stopped_too_late(machine, node):
        plan = _guard_removed(plan, node)
    elif not report.heard and has_primary_role(machine, node):
        restart = machine.restarts.get(node)
        if why_not_restart(machine, node, plan.policy) and not (restart and restart.is_under_way):
            plan = _promoted_node_started(plan, node)
    elif down_facts(machine, node) and not can_fence(machine, plan.policy):
        # Otherwise failoverd would give it up, and need the operator's confirmation once more.
        plan = plan.start_by_hand(f"{node} is stopped", node)
    elif not report.writable and state.reason is BlockReason.PROMOTION_PENDING:
        is_replaying = report.is_standby and replay and report.began_at - replay.since < PATIENCE_S
        if not is_replaying and plan.accepts(fence := events.OperatorFences("", node)):
            obstacle = f"the promotion of {node} has not finished"
            plan = plan.run(obstacle, f"Give up the promotion of {node}.", fence)
    is_fenced = isinstance(state.returns_to, Confirming) or can_fence(machine, plan.policy)
    if is_fenced or not plan.accepts(events.OperatorVouches("", plan.primary, "...")):
        return plan
    return confirm_off(plan, f"failoverd cannot verify that {plan.primary} is off", plan.primary)
