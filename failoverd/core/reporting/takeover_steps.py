"""Work out the steps by which a standby replaces the primary, and what they can lose."""

from collections.abc import Iterator
from dataclasses import replace

from failoverd.core.commands.command_line import as_command
from failoverd.core.commands.confirm_fenced import loss_by_confirming, responding_in
from failoverd.core.commands.failover import loss_by_order
from failoverd.core.commands.restore import going_back
from failoverd.core.commands.suggested_loss import stays_within_limit
from failoverd.core.diagnosis.diagnosis import ROW_OF, Diagnosis, FailsOver
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.dead_man import Phase
from failoverd.core.facts.evidence import WalLoss
from failoverd.core.facts.loss_statement import stated_bytes
from failoverd.core.facts.values import Lsn, NodeName
from failoverd.core.failover.crash_restart_safety import down_facts
from failoverd.core.failover.displaced import is_displaced
from failoverd.core.failover.election import Election
from failoverd.core.failover.eligibility import OTHER_COLLATION, why_unfit
from failoverd.core.failover.incident_elections import trial_election
from failoverd.core.failover.kept_wal import observed_keeper
from failoverd.core.failover.loss_estimate import size_to_accept
from failoverd.core.failover.planned_loss import known_loss, loss_after_stop
from failoverd.core.failover.power_off import why_not_power_off
from failoverd.core.failover.preconditions import (
    FAILOVER_BACKOFF,
    block,
    new_incident,
    start_failover,
)
from failoverd.core.failover.resuming import is_failover_configured
from failoverd.core.failover.stalled_primary import expected_diagnosis, was_repeated
from failoverd.core.policy import Mode, Policy
from failoverd.core.reporting.next_steps import Action, NextStep
from failoverd.core.reporting.step_plan import StepPlan
from failoverd.core.reporting.survivor_steps import (
    does_not_restart,
    made_fit,
    survives,
    with_return_first,
)
from failoverd.core.reporting.waiting_commit_steps import with_receivers
from failoverd.core.state import events
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.states import Blocked, BlockReason, Fencing, Incident
from failoverd.text import size

Takeover = tuple[StepPlan, Election]

_RATE_LIMITS = {
    BlockReason.COOLDOWN: "the failover waits for the cooldown",
    BlockReason.TOO_MANY_FAILOVERS: "the daily failover limit is reached",
}
_AFTER_ELECTION = (BlockReason.NO_CANDIDATE, BlockReason.LOSS_TOO_LARGE, BlockReason.NO_FENCE_PROOF)
KEEPS_DATA = "a failover would lose data"
_CHECKED = "checked by hand"
"""The `--reason` of a suggested confirmation."""
_FALLBACK = "If that is not possible, shut that host down."
_REPAIRS = (Action.REPAIR_ACCESS, Action.REPAIR_SERVER, Action.CONFIGURE)


def plain_takeover(plan: StepPlan) -> StepPlan | None:
    """Return a takeover that needs no repair and stays within the loss limits, if there is one."""
    takeover = _finished(plan) if can_fence(plan.machine, plan.policy) else None
    return None if takeover is None or exceeds_limits(takeover[0]) else _with_receivers(takeover)


def best_takeover(plan: StepPlan) -> StepPlan | None:
    """Return the takeover that loses least, or None if no surviving node could serve.

    A stopped standby is started first if it may have more WAL than those that run.
    """
    as_it_is = _finished(plan)
    if as_it_is is not None and as_it_is[0].steps == plan.steps:
        return _with_receivers(as_it_is)
    everything, prepared = plan, list[StepPlan]()
    for node in sorted(plan.policy.nodes.keys() - {plan.primary}):
        prepared += filter(None, [made_fit(plan, node)])
        everything = made_fit(everything, node) or everything
    takeovers = [as_it_is, *map(_finished, [*prepared, everything])]
    best = min(filter(None, takeovers), key=_cost, default=None)
    if best is not None:
        down = {node for node in plan.policy.nodes if down_facts(plan.machine, node)}
        needed = set[NodeName].intersection(
            *(_repaired(steps) for steps, _ in filter(None, takeovers))
        )
        best = _with_fallback(best[0], down - needed - {plan.primary}), best[1]
    return best and _with_receivers(best)


def _repaired(plan: StepPlan) -> set[NodeName]:
    return {step.node for step in plan.steps if step.node and step.action is Action.REPAIR_SERVER}


def _with_fallback(plan: StepPlan, down: set[NodeName]) -> StepPlan:
    """Say how to do without a standby that may be beyond repair, since another can take over."""
    steps = (
        replace(step, detail=f"{step.detail} {_FALLBACK}".lstrip())
        if step.action is Action.REPAIR_SERVER and step.node in down
        else step
        for step in plan.steps
    )
    return replace(plan, steps=tuple(steps))


def site_takeover(plan: StepPlan, node: NodeName) -> StepPlan | None:
    """Return the takeover in which one command gives up this node with the primary's whole site."""
    site = plan.policy.site_of(plan.primary)
    if site != plan.policy.site_of(node) or not _is_site_lost(plan):
        return None
    return confirmed_takeover(plan)


def confirmed_takeover(plan: StepPlan) -> StepPlan | None:
    """Return the takeover in which an operator vouches for the primary, if it would be accepted."""
    takeover = _by_confirmation(plan)
    return takeover and _with_receivers(takeover)


def _is_site_lost(plan: StepPlan) -> bool:
    site = plan.policy.site_of(plan.primary)
    return bool(site) and not responding_in(plan.machine, site, plan.policy)


def _with_receivers(takeover: Takeover) -> StepPlan:
    plan, election = takeover
    if not (plan.steps and election.candidate):
        return plan
    plan = _with_archive(plan, election.candidate, election.loss)
    has_departed = election.loss is not None and bool(election.loss.departure)
    return with_receivers(plan, election.candidate, can_be_followed=not has_departed)


def _with_archive(plan: StepPlan, node: NodeName, loss: WalLoss | None) -> StepPlan:
    """Before the step that gives up a lost primary's commits, add one for an archive.

    It may hold those commits. If it hangs, which may show only once the standby is frozen, the
    promotion waits for longer than an operator's confirmation is valid.
    """
    facts = plan.machine.view.report(node).host.facts
    is_lossless = loss is not None and loss.nothing and not loss.unverified
    if is_lossless or survives(plan.machine, plan.primary) or not (facts and facts.has_archive):
        return plan
    summary = f"Make sure that the restore_command of {node} works. It may fetch missing commits."
    *earlier, last = plan.steps
    return replace(plan, steps=(*earlier, NextStep(Action.REPAIR_SERVER, summary, node), last))


def _cost(takeover: Takeover) -> tuple[int, ...]:
    plan, election = takeover
    repairs = sum(step.action in _REPAIRS for step in plan.steps)
    lost_bytes = 0 if election.loss is None else election.loss.lost_bytes
    return _overrules(plan), _names_unfit(plan), repairs, lost_bytes, plan.waits, len(plan.steps)


def exceeds_limits(plan: StepPlan) -> bool:
    """Return whether a step orders a failover that accepts a loss, or wrong results."""
    return any(orders_loss(step, plan.machine) for step in plan.steps)


def _overrules(plan: StepPlan) -> bool:
    return any(getattr(step.event, "overrule_synchronous", False) for step in plan.steps)


def _names_unfit(plan: StepPlan) -> bool:
    commands = (s.event for s in plan.steps if isinstance(s.event, events.OperatorFailover))
    return any(c.to and why_unfit(c.to, plan.machine.memory) for c in commands)


def orders_loss(step: NextStep, machine: Machine) -> bool:
    """Return whether the step is a `failover` command that accepts a loss, or an unfit standby."""
    command = step.event
    if not isinstance(command, events.OperatorFailover):
        return False
    if command.to and why_unfit(command.to, machine.memory):
        return True
    return command.accept_loss_bytes is not None or bool(command.overrule_synchronous)


def _finished(plan: StepPlan) -> Takeover | None:
    """Add the steps that start the failover. Return None if no standby would be promoted."""
    is_fenceable = can_fence(plan.machine, plan.policy)
    takeover = (_automatic(plan) or _by_order(plan)) if is_fenceable else None
    takeover = takeover or _by_confirmation(plan)
    if takeover is None or _overrules(takeover[0]):
        takeover = min(filter(None, [takeover, *_by_naming(plan)]), key=_cost, default=None)
    if takeover is None or takeover[1].candidate is None:
        return None
    look = plan.machine.view.report(takeover[1].candidate).host.look
    return takeover if look.outcome in (Outcome.OK, Outcome.NOT_TRIED) else None


def can_fence(machine: Machine, policy: Policy) -> bool:
    """Return whether failoverd can prove by itself that the primary is stopped."""
    report, state = machine.primary_report, machine.state
    if is_displaced(machine) or (isinstance(state, Blocked) and has_fence_failed(state)):
        return False
    calibration, facts = machine.memory.calibrations.get(report.name), report.host.facts
    if facts is not None:
        return calibration is not None and calibration.is_of(facts)
    gate = machine.gates.get(report.name)
    has_agent = policy.fences_without_host and (gate is None or gate.holds)
    return has_agent or _can_switch_prove(machine)


def has_fence_failed(block: Blocked) -> bool:
    # A failed restart of the old primary has the same reason, but returns to a first attempt.
    is_retry = block.returns_to is not None and block.returns_to.attempt > 0
    return block.reason is BlockReason.NO_FENCE_PROOF and is_retry


def _can_switch_prove(machine: Machine) -> bool:
    """Return whether every witness runs, and none may turn out to lack the switch's marker."""
    arming = machine.dead_man
    if arming is None or not arming.can_prove:
        return False
    # The watcher may have released the lease while no daemon ran.
    is_doubtful = arming.phase is Phase.INHERITED
    return all(
        server and server.in_recovery and (arming.names & server.markers or not is_doubtful)
        for server in map(machine.view.server, arming.standbys)
    )


def _automatic(plan: StepPlan) -> Takeover | None:
    """Return the failover that follows without a command, or after the end of a rate limit."""
    machine, policy = plan.machine, plan.policy
    diagnosis = expected_diagnosis(machine, policy)
    if diagnosis is None or mode_of(machine, policy) is not Mode.AUTOMATIC or machine.is_held:
        return None
    # A shutdown may wait for minutes, during which no new client gets in.
    is_slow = ROW_OF[diagnosis].fails_over is FailsOver.WHEN_SHUTTING_DOWN_FOR_EVER
    if is_slow or not is_failover_configured(diagnosis, policy):
        return None
    incident = machine.incident or new_incident(machine, events.Trigger.AUTOMATIC, diagnosis)
    started = start_failover(incident, machine, plan.now, policy)
    election = trial_election(incident, machine, policy)
    if isinstance(started, Blocked) and started.reason in _RATE_LIMITS and not machine.in_procedure:
        command = events.OperatorAcknowledges("")
        is_repeat = diagnosis is Diagnosis.STALLED and was_repeated(machine, plan.now)
        obstacle = started.why if is_repeat else _RATE_LIMITS[started.reason]
        plan = plan.run(obstacle, "Allow another failover.", command)
    elif not isinstance(started, Fencing) or _has_been_tried(plan):
        return None
    if _is_agent_skipped(plan, incident):
        return None
    if isinstance(plan.machine.state, Blocked) and not plan.obstacle:
        # The reason for the block no longer holds, so it must not be shown as the obstacle.
        plan = replace(plan, obstacle="the failover is about to be retried")
    risk = f"{_risk(plan, election)} {_fence_risk(plan)}".strip()
    return plan.with_risk(risk and f"{election.candidate} then takes over. {risk}"), election


def _has_been_tried(plan: StepPlan) -> bool:
    """Return whether a failover was attempted in vain, and nothing has changed since.

    A block without an attempt rests only on the probes, which the plan has just read again.
    """
    machine, state = plan.machine, plan.machine.state
    if not isinstance(state, Blocked) or plan.steps or plan.waits:
        return False
    outage = machine.memory.outage
    # Only an attempt causes a backoff.
    has_backoff = state.retry_at > plan.now.monotonic + FAILOVER_BACKOFF.first_s
    was_attempted = state.returns_to is not None or has_backoff or bool(outage and outage.incident)
    servers = (report.server for report in machine.view.others(plan.primary))
    return was_attempted and not any(s and s.session_since > state.since for s in servers)


def _by_order(plan: StepPlan, to: NodeName | None = None) -> Takeover | None:
    state = plan.machine.state
    has_elected = isinstance(state, Blocked) and state.reason in _AFTER_ELECTION
    is_tried = has_elected and _has_been_tried(plan)
    if is_tried:
        # If a standby seems fit all the same, the copy of its missing WAL has failed.
        plan = replace(plan, policy=replace(plan.policy, salvage=False))
    is_doubtful = is_tried and plan.machine.primary_report.held_by_our_guard
    for order, election in _orders(plan.machine, to, plan.policy, accepts_loss=is_doubtful):
        # If an earlier step sets off the failover, this one must not replace the new primary.
        command = replace(order, to=election.candidate) if plan.steps else order
        if election.candidate is not None and plan.accepts(command):
            risk = _risk(plan, election, overrules=bool(command.overrule_synchronous))
            risk = f"{risk} {_fence_risk(plan)}".strip()
            summary = f"Promote {election.candidate}."
            ordered = plan.run(_why_by_order(plan, command), summary, command, risk)
            if exceeds_limits(ordered) and not plan.machine.primary_report.host.look.ok:
                ordered = with_return_first(ordered, plan.primary)
            if not _is_agent_skipped(ordered, ordered.machine.incident):
                return ordered, election
    return None


def _by_naming(plan: StepPlan) -> Iterator[Takeover]:
    """Yield the takeovers by a standby that gives wrong results, which a command must name."""
    for node in sorted(plan.policy.nodes.keys() - {plan.primary}):
        if why := why_unfit(node, plan.machine.memory):
            named = replace(plan, obstacle=plan.obstacle or f"{node} {why}")
            takeover = _by_order(named, node) if can_fence(plan.machine, plan.policy) else None
            if takeover := takeover or _by_order_and_confirmation(named, node):
                yield takeover


def _by_order_and_confirmation(plan: StepPlan, node: NodeName) -> Takeover | None:
    """Return the takeover in which `failover` names the standby, and then waits for the fence."""
    kept_off = plan.keep_off("", plan.primary)
    for command, election in _orders(kept_off.machine, node, plan.policy, accepts_loss=False):
        if election.candidate is None or not kept_off.accepts(command):
            continue
        ordered = kept_off.run("", f"Choose {node}.", command, _unfit_risk(plan, node))
        # This failover cannot finish before the next step, so a command that waited would fail.
        choice = replace(ordered.steps[-1], command=f"{as_command(command)} --no-wait")
        ordered = replace(ordered, steps=(*kept_off.steps, choice))
        fencing = ordered.machine.state
        if not isinstance(fencing, Fencing):
            continue
        blocked = block(BlockReason.NO_FENCE_PROOF, "", plan.now, again=replace(fencing, attempt=1))
        ordered = replace(ordered, machine=replace(ordered.machine, state=blocked))
        if takeover := _confirmed(ordered, is_site_lost=False):
            return with_return_first(takeover[0], plan.primary), takeover[1]
    return None


def _is_agent_skipped(plan: StepPlan, incident: Incident | None) -> bool:
    """Return whether the fence needs a power-off, which rule 22 would not allow."""
    machine = plan.machine
    needs_agent = machine.primary_report.host.facts is None and not _can_switch_prove(machine)
    return needs_agent and bool(why_not_power_off(incident, machine, plan.policy))


def _orders(
    machine: Machine, to: NodeName | None, policy: Policy, *, accepts_loss: bool
) -> Iterator[tuple[events.OperatorFailover, Election]]:
    """Yield the `failover` commands to try, the safest first.

    `accepts_loss` is for a loss that only the fence has shown, as on a disk that lacks WAL.
    """
    for reason in ("", "no other standby can come back"):
        command = events.OperatorFailover(events.Trigger.COMMAND, "", to, None, reason)
        election = loss_by_order(*going_back(machine, command), policy)
        loss = election.loss
        if loss is None or (stays_within_limit(loss, machine, policy) and not accepts_loss):
            yield command, election
        yield replace(command, accept_loss_bytes=size_to_accept(loss)), election


def _why_by_order(plan: StepPlan, command: events.OperatorFailover) -> str:
    machine, policy = plan.machine, plan.policy
    if command.overrule_synchronous:
        return "no standby is known to have every synchronous commit"
    if command.accept_loss_bytes is not None:
        return "a failover could lose more than its limits allow"
    if policy.mode is not Mode.AUTOMATIC:
        return f"failover.mode is {policy.mode}"
    if loss_after_stop(machine, trial_election(None, machine, policy).candidate, policy):
        return KEEPS_DATA
    if not machine.memory.seen_healthy:
        return f"failoverd has never seen {plan.primary} healthy"
    if trial_election(None, machine, policy).candidate is None and policy.site_of(plan.primary):
        return "failover.across_sites is manual"
    if isinstance(machine.state, Blocked):
        return "the automatic failover is blocked"
    if machine.primary_report.fresh.outcome is Outcome.SHUTTING_DOWN:
        return "its shutdown has not finished"
    return "this alone triggers no failover"


def _by_confirmation(plan: StepPlan) -> Takeover | None:
    primary, site = plan.primary, plan.policy.site_of(plan.primary)
    is_site_lost = _is_site_lost(plan)
    subject = f"site {site}" if is_site_lost else primary
    if is_displaced(plan.machine):
        plan = plan.keep_off("its data volume or address is wrong", primary, f"the real {primary}")
    else:
        plan = plan.keep_off(f"failoverd cannot verify that {subject} is off", primary, subject)
    return _confirmed(plan, is_site_lost=is_site_lost)


def _confirmed(plan: StepPlan, *, is_site_lost: bool) -> Takeover | None:
    """Add `confirm-fenced` for a primary that an earlier step has turned off."""
    primary, site = plan.primary, plan.policy.site_of(plan.primary)
    for overrules in (False, True):
        command = events.OperatorVouches("", primary, _CHECKED, overrule_synchronous=overrules)
        command = replace(command, site=site) if is_site_lost else command
        election = loss_by_confirming(*going_back(plan.machine, command), plan.policy)
        command = replace(command, accept_loss_bytes=size_to_accept(election.loss))
        if election.candidate is not None and plan.accepts(command):
            risk = _risk(plan, election, overrules=overrules)
            summary = f"Promote {election.candidate}."
            if risk and (missing := _missing_standbys(plan, election, overrules=overrules)):
                summary = f"Unless {missing} can come back, promote {election.candidate}."
            confirmed = plan.run("", summary, command, risk)
            if _gives_up_acknowledged_commits(plan, election, overrules=overrules):
                confirmed = with_return_first(confirmed, primary)
            elif known_loss(plan.machine, election.candidate, plan.policy):
                confirmed = with_return_first(confirmed, primary, "data")
            return confirmed, election
    return None


def _gives_up_acknowledged_commits(plan: StepPlan, election: Election, *, overrules: bool) -> bool:
    """Return whether the loss goes beyond what the kind of replication ordinarily risks."""
    loss = election.loss
    if overrules or (loss is not None and loss.departure):
        return True
    is_covered = loss is not None and (loss.nothing or loss.synchronous_only)
    return plan.policy.synchronous_managed and not is_covered


def _missing_standbys(plan: StepPlan, election: Election, *, overrules: bool) -> str:
    """Name the lost standbys that may have commits which the candidate lacks."""
    machine, position = plan.machine, election.position or Lsn(0)
    lost = (node for node in sorted(plan.policy.nodes) if not survives(machine, node))
    return " or ".join(
        node
        for node in lost
        if node != plan.primary and not machine.kept_out(node)
        if overrules or _last_received(machine, node) > position
    )


def _last_received(machine: Machine, node: NodeName) -> Lsn:
    server = machine.view.report(node).last_server
    return (server and server.received_lsn) or Lsn(0)


def _fence_risk(plan: StepPlan) -> str:
    """Warn if the only fence needs a disk that may hang."""
    machine = plan.machine
    has_other_fence = _can_switch_prove(machine) or plan.policy.fences_without_host
    is_hanging = machine.memory.is_stalled and not machine.primary_report.write.ok
    if has_other_fence or not is_hanging:
        return ""
    return (
        f"If the disk of {plan.primary} hangs, you must also power its host off and confirm that."
    )


def _risk(plan: StepPlan, election: Election, *, overrules: bool = False) -> str:
    """Say what the promotion of the elected standby can lose or damage."""
    unfit = "" if election.candidate is None else _unfit_risk(plan, election.candidate)
    is_said = any(step.risk == unfit for step in plan.steps)
    lost = known_loss(plan.machine, election.candidate, plan.policy)
    risks = ["" if is_said else unfit, lost and f"This loses {lost}."]
    return " ".join(filter(None, [*risks, _loss_risk(plan, election, overrules=overrules)]))


def _unfit_risk(plan: StepPlan, node: NodeName) -> str:
    why = why_unfit(node, plan.machine.memory)
    if why == OTHER_COLLATION:
        return f"On {node}, text indexes can miss rows and admit duplicates until you run REINDEX."
    return why and f"This loses the table data that {node} lacks."


def _loss_risk(plan: StepPlan, election: Election, *, overrules: bool) -> str:
    loss, primary = election.loss, plan.primary
    if overrules:
        return f"This can lose acknowledged commits, even synchronous ones{_amount(election)}."
    if loss is not None and loss.departure:
        return f"This gives up every commit that {election.candidate} lacks{_amount(election)}."
    if loss is not None and loss.synchronous_only and loss.proven:
        return "This can lose commits that did not wait for synchronous replication."
    if loss is not None and loss.nothing:
        return ""
    if plan.policy.keeper and observed_keeper(plan.machine) is None:
        return f"This loses the commits that only {primary} or the keeper has{_amount(election)}."
    has_disk = plan.machine.primary_report.host.look.ok and survives(plan.machine, primary)
    if has_disk and plan.policy.salvage and not does_not_restart(plan.machine, primary):
        return f"This loses no commit unless the WAL on the disk of {primary} cannot be read."
    return f"This loses any commits that only {primary} has{_amount(election)}."


def _amount(election: Election) -> str:
    loss = election.loss
    if loss is None or not stated_bytes(loss):
        return ""
    qualifier = "" if loss.proven else "up to about " if loss.least_bytes is None else "at least "
    return f" ({qualifier}{size(stated_bytes(loss))} of WAL)"


def confirm_off(plan: StepPlan, obstacle: str, node: NodeName, risk: str = "") -> StepPlan:
    """Add the steps by which an operator vouches for a node that failoverd cannot fence."""
    return confirm_kept_off(plan.keep_off(obstacle, node), node, risk)


def confirm_kept_off(plan: StepPlan, node: NodeName, risk: str = "") -> StepPlan:
    """Add the confirmation for a node that an earlier step has turned off."""
    command = events.OperatorVouches("", node, _CHECKED)
    return plan.run("", f"Continue without {node}.", command, risk)
