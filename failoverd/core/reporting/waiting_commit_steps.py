"""Work out the step that releases commits which wait, or will wait, for a missing receiver."""

from failoverd.core.facts.clear_setting import clear_setting_psql, last_facts
from failoverd.core.facts.keeper import KEEPER, KeeperState
from failoverd.core.facts.sync_guarantee import parse_setting
from failoverd.core.facts.values import NodeName, WallTime
from failoverd.core.failover.sync_setting import is_strict, strict_receivers
from failoverd.core.policy import Mode
from failoverd.core.reconcile.rejoins import rejoins_by_itself
from failoverd.core.reporting.next_steps import Action
from failoverd.core.reporting.step_plan import StepPlan
from failoverd.core.reporting.survivor_steps import survives
from failoverd.core.state import events
from failoverd.core.state.jobs import Job
from failoverd.core.state.machine import Machine, mode_of

RELAX_S = 3600.0
_RISK = "A failover can lose the commits that are made from then on."


def release_commits(plan: StepPlan, obstacle: str, node: NodeName) -> StepPlan:
    """Add the step that lets the node commit without its synchronous receivers."""
    machine, policy = plan.machine, plan.policy
    is_passive = (machine.paused_by is not None and not machine.in_procedure) or mode_of(
        machine, policy
    ) is Mode.OBSERVE
    summary = "Unless replication can resume soon, allow asynchronous commits."
    if is_strict(machine, policy) and not (is_passive or machine.view.journal_failing):
        command = events.OperatorRelaxes("", WallTime(plan.now.wall + RELAX_S))
        return plan.run(obstacle, summary, command, _RISK)
    line = plan.psql(node, clear_setting_psql(last_facts(machine.view, node)))
    return plan.on_host(obstacle, Action.REPAIR_SERVER, summary, node, line, _RISK)


def with_receivers(plan: StepPlan, node: NodeName, *, can_be_followed: bool = True) -> StepPlan:
    """Add that step if too few receivers would be left once this node is the primary."""
    machine, policy = plan.machine, plan.policy
    left = {n for n in policy.nodes if n != node and can_be_followed and _would_stream(plan, n)}
    if is_strict(machine, policy):
        keeper = machine.keeper_seen
        is_refused = machine.view.is_replication_password_refused
        is_usable = keeper and keeper.state is not KeeperState.FAILING and not is_refused
        left |= {KEEPER} if is_usable else set()
        receivers = strict_receivers(policy, node)
        is_short = len(left.intersection(receivers)) < min(policy.synchronous_count, len(receivers))
    else:
        required = parse_setting(_last_setting(machine, node))
        names = map(machine.memory.name_on_primary, left)
        is_short = bool(required and sum(map(required.covers, names)) < required.count)
        is_short = is_short and not policy.synchronous_managed
    return release_commits(plan, "", node) if is_short else plan


def _last_setting(machine: Machine, node: NodeName) -> str:
    server, promise = machine.view.report(node).last_server, machine.memory.promise
    if server is not None:
        return server.synchronous_standby_names
    return promise.standby_names if promise and node == machine.memory.primary else ""


def _would_stream(plan: StepPlan, node: NodeName) -> bool:
    """Return whether the node is expected to follow the next primary without an operator."""
    machine, job = plan.machine, plan.machine.jobs.get(node)
    is_diverged = job is not None and job.job is Job.DIVERGED
    if is_diverged and not rejoins_by_itself(machine, node, plan.policy):
        return False
    return survives(machine, node) and machine.view.report(node).is_standby
