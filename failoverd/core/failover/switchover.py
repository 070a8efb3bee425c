"""Switch over from a running primary to a standby, either without data loss or not at all.

All checks run before anything is changed. Then the primary runs a checkpoint, connections are
paused where the redirect target supports it, and the primary is shut down cleanly. Every step
before the promotion can be undone.
"""

from collections.abc import Mapping
from dataclasses import replace

from failoverd.core.diagnosis.diagnosis import FINE, Diagnosis, describe, diagnose
from failoverd.core.diagnosis.replay import backlog_bytes
from failoverd.core.diagnosis.streaming import streams_directly
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.unreplicated_text import losses_text
from failoverd.core.facts.values import NodeName, Now, WallTime
from failoverd.core.failover.election import Election, elect
from failoverd.core.failover.election_terms import ElectionTerms, wal_sources
from failoverd.core.failover.eligibility import (
    OTHER_COLLATION,
    READ_ONLY,
    stays_read_only,
    why_unfit,
)
from failoverd.core.failover.fence_proof import go_back
from failoverd.core.failover.incident_elections import trial_election
from failoverd.core.failover.planned_loss import (
    backup_loss,
    loss_at_promotion,
    unlogged_loss,
    why_slots_forbid,
    why_switchover_loses,
)
from failoverd.core.failover.preconditions import incident_by_order, start_failover
from failoverd.core.failover.redirection import (
    PAUSE_AGAIN_S,
    PAUSE_ATTEMPTS,
    pause_effects,
    why_not_paused,
)
from failoverd.core.failover.resuming import resume_warning
from failoverd.core.policy import Mode, Policy
from failoverd.core.state import states
from failoverd.core.state.effects import Checkpoint, CloseTarget
from failoverd.core.state.events import (
    Event,
    Observed,
    OperatorSwitchover,
    Replied,
    Trigger,
)
from failoverd.core.state.jobs import Scheduled, after_closing
from failoverd.core.state.machine import Machine
from failoverd.core.state.results import STALE_EPOCH, Checkpointed, EffectFailed
from failoverd.core.state.rolling_restart import RollingStep
from failoverd.text import as_sentence, capital, listed, shell_word, size

GRACE_S = 60.0
"""A scheduled switchover is canceled if it cannot start within this time."""


def no_such_node(name: str, policy: Policy) -> str:
    return f"there is no node {name!r} (configured nodes: {listed(sorted(policy.nodes))})"


def no_such_site(site: str, policy: Policy) -> str:
    """Return why no node is in this site, or "" if one is."""
    if policy.nodes_in(site):
        return ""
    sites = listed(sorted({node.site for node in policy.nodes.values()} - {""}), "none")
    return f"there is no node in site {site!r} (configured sites: {sites})"


def obstacles(
    machine: Machine,
    to: NodeName | None,
    policy: Policy,
    *,
    lose_slots: bool = False,
    allow_other_collation: bool = False,
) -> tuple[str, ...]:
    """Return every reason why a switchover cannot start now. The result is empty if it can."""
    primary = machine.memory.primary
    if primary is None:
        return ("the primary is not known yet",)
    if to is not None and to not in policy.nodes:
        return (no_such_node(to, policy),)
    if to == primary:
        return (f"{to} is already the primary",)
    diagnosis = diagnose(machine.view, machine.memory, policy)
    reached = machine.view.report(primary).host.look.ok and primary in machine.memory.calibrations
    conditions = {
        _why_busy(machine, policy): not isinstance(machine.state, states.Watching),
        "failoverd only monitors this cluster (because of failover.mode or another failover"
        " manager)": (policy.mode is Mode.OBSERVE or bool(machine.memory.other_managers)),
        describe(primary, diagnosis): diagnosis not in FINE,
        f"{_host_problem(machine, primary)}, so {primary} cannot be stopped": not reached,
        f"{primary} could not rejoin as a standby: the configuration lacks"
        " replication: {user: ...}": not policy.can_rejoin,
    }
    present = (obstacle for obstacle, holds in conditions.items() if holds)
    unfit = _why_unfit_successor(machine, to, allow_other_collation=allow_other_collation)
    return (*present, *unfit, *_candidate_obstacles(machine, to, policy, lose_slots=lose_slots))


def _why_unfit_successor(
    machine: Machine, to: NodeName | None, *, allow_other_collation: bool
) -> tuple[str, ...]:
    """Return why a named standby must not take over in planned work, although a failover could."""
    why = "" if to is None else why_unfit(to, machine.memory)
    if to is None or not why:
        return ()
    if why != OTHER_COLLATION:
        return (f"{to} {why} (to repair it: failoverd rebuild {shell_word(to)})",)
    command = f"failoverd switchover --to {shell_word(to)} --allow-other-collation"
    advice = f"if you will run REINDEX afterwards: {command}"
    return () if allow_other_collation else (f"{to} {why} ({advice})",)


def _host_problem(machine: Machine, node: NodeName) -> str:
    """Say why a host cannot be used, for a caller that has found that it cannot."""
    match machine.view.report(node).host.look.outcome:
        case Outcome.NOT_TRIED:
            return f"the host of {node} has not answered a probe yet"
        case Outcome.OK:
            return f"the processes of {node} have not been found on its host"
        case _:
            return f"the host of {node} failed its last probe"


def _why_busy(machine: Machine, policy: Policy) -> str:
    if isinstance(machine.state, states.Paused):
        # During a hold, or if resuming may start a failover, only the status has the right steps.
        is_simple = not (machine.is_held or resume_warning(machine, policy))
        step = "to resume: failoverd resume" if is_simple else "see `failoverd status`"
        return f"failoverd is paused by {machine.state.by} ({step})"
    in_progress = machine.in_procedure or isinstance(machine.state, states.Settling)
    return "a failover is in progress" if in_progress else "the cluster is not healthy"


def _direct_standbys(machine: Machine, policy: Policy) -> set[NodeName]:
    primary = machine.primary_report.name
    return {n for n in policy.nodes if streams_directly(machine.view.report(n), primary, policy)}


def _elect(machine: Machine, to: NodeName | None, policy: Policy, site: str = "") -> Election:
    """Choose the standby to switch over to, preferably one that has all logical slots."""
    primary, direct = machine.primary_report.name, _direct_standbys(machine, policy)
    others = policy.nodes.keys() - direct if direct and to is None else frozenset[NodeName]()
    kept_out = dict.fromkeys(others, f"does not stream from {primary}")
    elsewhere = policy.nodes.keys() - policy.nodes_in(site) if site else ()
    kept_out |= dict.fromkeys(elsewhere, f"is not in site {site}")
    # A clean shutdown and the old disk prove that nothing is lost, even if standbys are down.
    curable = policy.salvage and policy.disk_first
    terms = ElectionTerms(policy.switchover_max_lag_bytes, to, curable=curable, kept_out=kept_out)
    terms = replace(terms, wal_sources=wal_sources(machine.view, machine.memory, policy))
    if lacking := {n: "lacks slots" for n in direct if why_slots_forbid(machine, n, policy)}:
        preferring = replace(terms, kept_out={**kept_out, **lacking})
        if (election := elect(machine.view, machine.memory, policy, preferring)).candidate:
            return election
    return elect(machine.view, machine.memory, policy, terms)


def _target(machine: Machine, to: NodeName | None, site: str, policy: Policy) -> NodeName | None:
    """Return `to`, or the site's best standby. If none is eligible, a refusal names one of them."""
    nodes, primary = policy.nodes_in(site) if site else [], machine.memory.primary
    if not site or primary is None:
        return to
    other = min(nodes, key=lambda node: node == primary, default=NodeName(site))
    return _elect(machine, None, policy, site).candidate or other


def with_target(
    machine: Machine, command: OperatorSwitchover, policy: Policy
) -> OperatorSwitchover:
    """Name the standby in advance if the election could choose one that lacks logical slots."""
    command = replace(command, to=_target(machine, command.to, command.site, policy))
    if command.to or not any(
        why_slots_forbid(machine, n, policy) for n in machine.standbys(policy)
    ):
        return command
    return replace(command, to=_elect(machine, None, policy).candidate)


def _candidate_obstacles(
    machine: Machine, to: NodeName | None, policy: Policy, *, lose_slots: bool
) -> tuple[str, ...]:
    primary, max_lag = machine.primary_report.name, policy.switchover_max_lag_bytes
    direct, election = _direct_standbys(machine, policy), _elect(machine, to, policy)
    if election.candidate is None:
        return (election.sentence,)
    name = election.candidate
    server = machine.view.server(name)
    assert server is not None  # Otherwise it would not have been elected.
    end, received, backlog = machine.memory.primary_lsn, server.received_lsn, backlog_bytes(server)
    lag = None if end is None or received is None else end - received
    behind = (
        "may be too far behind (lag unknown)" if lag is None else f"is too far behind ({size(lag)})"
    )
    conditions = {
        f"{name} does not stream from {primary}": name not in direct,
        f"{name} is not ready yet (see failoverd status)": name in machine.jobs,
        _host_problem(machine, name): not machine.view.report(name).host.look.ok,
        f"{name} {behind}": lag is None or lag > max_lag,
        f"{name} still has {size(backlog)} of WAL to replay": lag is not None
        and lag <= max_lag < backlog,
        f"{name} {READ_ONLY}": stays_read_only(name, machine.view, machine.memory),
        why_slots_forbid(machine, name, policy): not lose_slots,
    }
    return tuple(obstacle for obstacle, holds in conditions.items() if obstacle and holds)


def start_switchover(
    machine: Machine, command: OperatorSwitchover, now: Now, policy: Policy
) -> states.Fencing | states.Blocked:
    """Return the first state of a switchover, in which nothing is stopped yet."""
    incident = incident_by_order(machine, with_target(machine, command, policy), policy)
    state = start_failover(incident, machine, now, policy)
    if isinstance(state, states.Blocked):
        return state
    return replace(state, preparation=states.Preparation.CHECKPOINT)


def refuse_switchover(machine: Machine, command: OperatorSwitchover, policy: Policy) -> str | None:
    """Return every reason to refuse a switchover command.

    For a switchover that is scheduled for later, some checks wait until it is due.
    """
    if machine.scheduled is not None:
        drill = machine.scheduled.home
        conflict = (
            "a drill is already in progress" if drill else "a switchover is already scheduled"
        )
        if drill is None and is_preparing(machine.state):
            return "a switchover has already begun"
        return f"{conflict}. To cancel it: failoverd switchover --cancel"
    if command.site and (refusal := no_such_site(command.site, policy)):
        return refusal
    if command.site and command.site == policy.site_of(primary := machine.memory.primary):
        return f"the primary {primary} is already in site {command.site}"
    command = replace(command, to=_target(machine, command.to, command.site, policy))
    if command.at is not None:
        unknown = command.to is not None and (
            command.to not in policy.nodes or command.to == machine.memory.primary
        )
        return obstacles(machine, command.to, policy)[0] if unknown else None
    reasons = obstacles(
        machine,
        command.to,
        policy,
        lose_slots=command.lose_slots,
        allow_other_collation=command.allow_other_collation,
    )
    return "; ".join(reasons) or None


def due_switchover(machine: Machine, now: Now, policy: Policy) -> states.Fencing | None:
    """Start a scheduled switchover if it is due.

    In a drill (a switchover and back), the switch back is due once all nodes stream again.
    """
    plan = machine.scheduled
    if plan is None:
        return None
    if plan.home is None:
        to, must_wait = _target(machine, plan.to, plan.site, policy), now.wall < plan.at
    else:
        to, must_wait = plan.home, machine.memory.primary == plan.home or bool(machine.jobs)
    if must_wait or _is_postponed(machine, now):
        return None
    if _obstacles_to_plan(machine, plan, to, policy):
        return None
    command = OperatorSwitchover(plan.by, to, lose_slots=plan.lose_slots, force=plan.force)
    state = start_switchover(machine, command, now, policy)
    return None if isinstance(state, states.Blocked) else state


def _obstacles_to_plan(
    machine: Machine, plan: Scheduled, to: NodeName | None, policy: Policy
) -> tuple[str, ...]:
    return obstacles(
        machine,
        to,
        policy,
        lose_slots=plan.lose_slots,
        allow_other_collation=plan.allow_other_collation,
    )


def _is_postponed(machine: Machine, now: Now) -> bool:
    plan = machine.scheduled
    return plan is not None and plan.failed_pauses > 0 and now.wall < plan.at


def drill_obstacles(machine: Machine, policy: Policy) -> tuple[str, ...]:
    """Return why a drill cannot switch back yet, once the nodes have settled."""
    plan = machine.scheduled
    if plan is None or plan.home in (None, machine.memory.primary):
        return ()
    if machine.incident is not None or machine.jobs:
        return ()
    return _obstacles_to_plan(machine, plan, plan.home, policy)


def update_schedule(machine: Machine, now: Now, policy: Policy) -> Machine:
    """Clear a scheduled switchover or drill that has finished or expired."""
    plan, why = machine.scheduled, ""
    if plan is None or machine.incident is not None:
        return machine
    is_calm = isinstance(machine.state, states.Watching) and not machine.jobs
    if plan.home is None:
        if now.wall > plan.at + GRACE_S and machine.looked_at:
            to = _target(machine, plan.to, plan.site, policy)
            reasons = "; ".join(_obstacles_to_plan(machine, plan, to, policy))
            why = reasons or "failoverd was not running at the scheduled time"
            why = f"The switchover scheduled by {plan.by} did not run: {why}."
    elif machine.memory.primary == plan.home and is_calm and now.wall > plan.at:
        why = f"The switchover drill is over: {plan.home} is the primary again."
    elif now.wall > plan.at + DRILL_LIMIT_S:
        why = f"The switchover drill timed out: {machine.memory.primary} remains the primary."
    return replace(machine, scheduled=None, plan_ended=why) if why else machine


DRILL_LIMIT_S = 3600.0

SLOW = frozenset({
    Diagnosis.UNWRITABLE, Diagnosis.BUSY, Diagnosis.PARTITIONED, Diagnosis.HALF_HUNG,
    Diagnosis.UNCLEAR,
})  # fmt: skip
"""The diagnoses of a running primary that answers some probes too late."""


def after_preparation(
    state: states.Fencing, machine: Machine, event: Event, policy: Policy
) -> states.Fencing | states.Reverting:
    """Return the next state of a switchover that is being prepared while the primary still runs.

    Anything unexpected aborts the switchover. If the primary's host is shutting down, a slow
    primary does not, because that primary is about to stop in any case.
    """
    diagnosis = diagnose(machine.view, machine.memory, policy)
    may_go_on = diagnosis in FINE or (state.incident.is_host_shutdown and diagnosis in SLOW)
    match event:
        case Replied(effect=Checkpoint(), result=EffectFailed() as failed) if (
            not state.incident.is_host_shutdown
        ):
            return _abort(state, f"the checkpoint failed: {failed.evidence.sentence}")
        case Replied(effect=Checkpoint(), result=result):
            lacking = dict(result.lacking_wal) if isinstance(result, Checkpointed) else {}
            inspected = _after_inspection(state, lacking, machine, policy)
            if isinstance(inspected, states.Reverting):
                return inspected
            state = inspected
        case Replied(effect=CloseTarget(target=target) as effect, result=result):
            if why := why_not_paused(effect, result, machine):
                return replace(_abort(state, why), has_pause_failed=True)
            state = replace(state, paused=state.paused | {target})
        case Observed() if diagnosis is Diagnosis.BLIND and _responded_recently(machine, policy):
            pass  # This daemon was delayed; wait for the next poll.
        case Observed():
            if not may_go_on:
                return _abort(state, describe(state.primary, diagnosis))
            if reasons := _new_obstacles(state.incident, machine, policy):
                return _abort(state, "; ".join(reasons))
        case _:
            return state
    return _finish_pausing(state, machine) if may_go_on else state


def successors_to_verify(state: states.Fencing, policy: Policy) -> tuple[NodeName, ...]:
    """Return the standbys that a switchover may promote.

    The result ignores the latest probes, because a change would start the checkpoint again.
    """
    if state.incident.wanted is not None:
        return (state.incident.wanted,)
    return tuple(
        n for n in sorted(state.standbys) if n in policy.nodes and not policy.nodes[n].never
    )


def _after_inspection(
    state: states.Fencing, lacking: Mapping[NodeName, str], machine: Machine, policy: Policy
) -> states.Fencing | states.Reverting:
    """Abort the switchover if its checkpoint has found a loss that nobody accepted (rule 39)."""
    incident, state = state.incident, replace(state, preparation=states.Preparation.PAUSE)
    if incident.lose_slots:
        return state
    if (unlogged := unlogged_loss(machine.memory.inventory, policy)).objects:
        why = why_switchover_loses(unlogged)
        why = f"it would lose {losses_text(unlogged)}" if incident.is_host_shutdown else why
        return replace(_abort(state, why), avoided_loss=unlogged)
    if not backup_loss(lacking, policy).objects:
        return state
    if incident.is_host_shutdown:
        return _without_backup_gap(state, lacking, machine, policy)
    successors = successors_to_verify(state, policy)
    eligible = [node for node in successors if _elect(machine, node, policy).candidate == node]
    reasons = [lacking[node] for node in eligible if node in lacking]
    if not reasons:
        return state
    others = [node for node in eligible if node not in lacking]
    choice = f" To avoid the gap, add --to {others[0]}." if others else ""
    return _abort(
        state,
        f"{'; '.join(reasons)}.{choice or ' Let it catch up first.'} To accept a gap in the backup,"
        " add --lose-slots to switchover, drill or restart",
    )


def _without_backup_gap(
    state: states.Fencing, lacking: Mapping[NodeName, str], machine: Machine, policy: Policy
) -> states.Fencing | states.Reverting:
    """Let a shutdown hand over only to a standby that retains the WAL for every backup."""
    unfit = dict.fromkeys(lacking, "would leave a backup with a gap")
    incident = replace(state.incident, unfit={**state.incident.unfit, **unfit})
    if trial_election(incident, machine, policy).candidate:
        return replace(state, incident=incident)
    aborted = _abort(state, "; ".join(lacking.values()))
    return replace(aborted, avoided_loss=backup_loss(lacking, policy))


def _new_obstacles(incident: states.Incident, machine: Machine, policy: Policy) -> tuple[str, ...]:
    if not incident.is_host_shutdown:
        to, lose_slots = incident.wanted, incident.lose_slots
        return _candidate_obstacles(machine, to, policy, lose_slots=lose_slots)
    election = trial_election(incident, machine, policy)
    return () if election.candidate else (election.sentence,)


def _responded_recently(machine: Machine, policy: Policy) -> bool:
    heard_at, probed_at = machine.memory.last_alive_at, machine.primary_report.began_at
    return heard_at is not None and probed_at - heard_at <= policy.threshold_s


def undo_for_loss(
    promoting: states.Promoting, machine: Machine, policy: Policy
) -> states.Reverting | None:
    """Undo planned work just before a promotion that would lose something (rule 39)."""
    if (loss := loss_at_promotion(promoting, machine, policy)) is None or not machine.incident:
        return None
    lost, why = loss
    undone = go_back(promoting.proof, states.BlockReason.LOSS_TOO_LARGE, why, machine)
    then = None if machine.incident.trigger is Trigger.SWITCHOVER else undone.then
    return replace(undone, then=then, avoided_loss=lost)


def must_go_back(state: states.Fencing, failed: EffectFailed, machine: Machine) -> bool:
    """Return whether to undo a switchover because the primary's stop could not be verified.

    A lost host cannot be restarted, and each attempt would lock out the operator's commands. One
    that was shut down is not restarted anyway, and an ordinary failover follows.
    """
    is_lost = machine.diagnosis is Diagnosis.UNREACHABLE and not state.incident.is_host_shutdown
    planned = state.incident.trigger is Trigger.SWITCHOVER and not is_lost
    return planned and not machine.promotion_requested and failed.reason != STALE_EPOCH


def _finish_pausing(state: states.Fencing, machine: Machine) -> states.Fencing:
    if state.preparation is not states.Preparation.PAUSE or pause_effects(state, machine):
        return state
    return replace(state, preparation=states.Preparation.DONE)


def _abort(state: states.Fencing, why: str) -> states.Reverting:
    why = f"the switchover was aborted because {why}"
    return states.Reverting(state.primary, False, None, why, guard_owed=False)


def _end_failed_drill(before: Machine, after: Machine, now: Now) -> Machine:
    """End a drill if one of its two switchovers was undone, or if a failover has begun."""
    plan, over = after.scheduled, before.incident is not None and after.incident is None
    if plan is None or plan.home is None:
        return after
    if after.incident is not None and not after.incident.is_requested_switchover:
        return replace(after, scheduled=None, plan_ended="The drill ended because of a failover.")
    is_undone = over and not isinstance(before.state, states.Settling)
    if not is_undone or _is_postponed(after, now) or before.memory.primary != after.memory.primary:
        return after
    why = (
        f"The drill ended because its switchover was undone: {after.memory.primary} is the primary."
    )
    return replace(after, scheduled=None, plan_ended=why)


def is_preparing(state: states.State) -> bool:
    return isinstance(state, states.Fencing) and state.preparation is not states.Preparation.DONE


def _settle_schedule(before: Machine, after: Machine, now: Now) -> Machine:
    """Clear a schedule once its switchover is past the preparation, or postpone it for a retry.

    It is also kept if a restart of the daemon undoes the preparation.
    """
    plan, state, incident = after.scheduled, after.state, before.incident
    if plan is None or incident is None or not incident.is_requested_switchover:
        return after
    is_resumed = isinstance(before.state, states.Starting) and state != before.state
    has_ended = is_preparing(before.state) and not is_preparing(state)
    if not (has_ended or is_resumed) or now.wall < plan.at:
        return after
    if not isinstance(state, states.Reverting):
        return after if plan.home else replace(after, scheduled=None)
    attempts = plan.failed_pauses + 1
    if state.has_pause_failed and attempts < PAUSE_ATTEMPTS and plan.home != state.primary:
        at = WallTime(now.wall + PAUSE_AGAIN_S)
        plan = replace(plan, at=at, failed_pauses=attempts, failure=state.why)
        return replace(after, scheduled=plan)
    if plan.home or is_resumed:
        return after
    return replace(after, scheduled=None, plan_ended=capital(as_sentence(state.why)))


def note_switchover(before: Machine, after: Machine, now: Now) -> Machine:
    """Update the cluster's record as a switchover progresses.

    The end of its checkpoint is recorded, because clients may be held from then on.
    """
    if before.incident is None and after.incident is not None:
        after = replace(after, plan_ended="")
    after = _end_failed_drill(before, _settle_schedule(before, after, now), now)
    state, rolling = after.state, after.rolling_restart
    is_awaited = rolling is not None and rolling.step is RollingStep.SWITCHING
    if is_awaited and isinstance(state, states.Reverting) and after.scheduled is None:
        after = replace(after, plan_ended=capital(as_sentence(state.why)))
    if not isinstance(state, states.Fencing) or state.incident.trigger is not Trigger.SWITCHOVER:
        return after
    begins = state.preparation is not states.Preparation.CHECKPOINT and after.stopping_since is None
    if state.preparation is states.Preparation.PAUSE:
        after = replace(after, targets=after_closing(after.targets, pausing=True))
    if not (isinstance(before.state, states.Fencing) or state.incident.slot_copies):
        return replace(after, stopping_since=None)
    return replace(after, stopping_since=now.monotonic) if begins else after
