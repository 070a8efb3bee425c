"""Validate and apply the commands that bring a node back: `rejoin`, `rebuild` and `accept`."""

from dataclasses import replace

from failoverd.core.commands import restore
from failoverd.core.commands.applied import Applied
from failoverd.core.commands.rebuild import missing_data_text, request_rebuild, why_not_to_rebuild
from failoverd.core.commands.refusals import refuse_action, refuse_on_node
from failoverd.core.commands.roles import with_own_epoch
from failoverd.core.commands.suggestion import SEE_STATUS, suggesting
from failoverd.core.diagnosis.node_identity import changed_identity, with_installation
from failoverd.core.diagnosis.other_cluster import other_cluster_at
from failoverd.core.facts.cluster import HOST_KEY, Outcome
from failoverd.core.facts.values import NodeName, Now
from failoverd.core.policy import Policy
from failoverd.core.state import events
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked, Fencing, State


def refuse_accept(machine: Machine, command: events.OperatorAccepts, policy: Policy) -> str | None:
    node = command.node
    if refusal := refuse_on_node(machine, node, policy):
        return refusal
    return None if node in machine.memory.moved else f"the data directory of {node} has not changed"


def refuse_rejoin(machine: Machine, command: events.OperatorRejoins, policy: Policy) -> str | None:
    node = command.node
    if refusal := refuse_on_node(machine, node, policy) or refuse_action(machine, policy):
        return refusal
    report, job = machine.view.report(node), machine.jobs.get(node)
    server = report.server
    if node == machine.memory.primary:
        return f"{node} is the primary and does not need to rejoin"
    if machine.writers and not policy.can_rejoin:
        return (
            "no replication role is configured. Add replication: {user: ...} to the configuration"
        )
    if other_cluster_at(machine.memory, report):
        return (
            f"{node} holds another cluster's data, which failoverd never overwrites. Stop that"
            " server, and restore the node's own data directory or copy the primary with"
            " pg_basebackup"
        )
    if report.writable:
        return suggesting(
            f"{node} accepts writes", "Stop it first", events.OperatorFences("", node)
        )
    if machine.writers and job is not None and job.job is Job.REJOINING:
        return f"{node} is already rejoining ({job.detail or 'just started'})"
    if report.lacks_data_directory:
        return missing_data_text(report)
    if not machine.writers:
        return _refuse_stand_by(machine, node)
    if job is not None and job.job in (Job.OWED_FENCE, Job.OWED_GUARD):
        return f"{node} must be stopped first, but failoverd has not reached its host yet"
    refusal = None if _is_snapshot(machine) else restore.why_history_is_kept(machine, node)
    if refusal := refusal or _why_host_is_unusable(machine, node):
        return refusal
    receiver = None if server is None else server.receiver
    is_regular = not report.has_our_guard and node not in machine.memory.forked
    if receiver is not None and receiver.streams and is_regular:
        return f"{node} is already a streaming standby"
    return None


def _why_host_is_unusable(machine: Machine, node: NodeName) -> str | None:
    """Return a refusal if no copy could begin, because the host's key is not trusted."""
    change = changed_identity(machine.memory, machine.view.report(node)).get(HOST_KEY)
    return change and f"{node} cannot be reached: {change}. {SEE_STATUS}"


def _refuse_stand_by(machine: Machine, node: NodeName) -> str | None:
    """Return why a node must not be started as a standby while there is no primary to follow."""
    if node in machine.promotion_requested:
        return f"{node} was asked to promote. {SEE_STATUS}"
    host = machine.view.report(node).host
    # A login that has just been repaired shows only in the next probe.
    if host.look.outcome not in (Outcome.OK, Outcome.MISCONFIGURED):
        return f"the host of {node} does not respond"
    if host.facts is not None and host.facts.is_half_overwritten:
        return f"an unfinished rejoin has partly overwritten {node}, so it needs a primary to copy"
    return None


def _is_snapshot(machine: Machine) -> bool:
    """Return whether the primary was restored within its timeline. `rejoin` then adopts it."""
    memory, former = machine.memory, machine.memory.restore
    is_same = former is not None and former.timeline == memory.timeline and not former.is_exact
    return is_same and not machine.is_held


def refuse_rebuild(
    machine: Machine, command: events.OperatorRebuilds, policy: Policy
) -> str | None:
    refusal = refuse_on_node(machine, command.node, policy) or refuse_action(machine, policy)
    refusal = refusal or why_not_to_rebuild(machine, command, policy)
    if refusal or command.cancel:
        return refusal
    node = command.node
    return restore.why_history_is_kept(machine, node) or _why_host_is_unusable(machine, node)


def apply_accept(machine: Machine, command: events.OperatorAccepts, *_: object) -> Applied:
    installation = machine.memory.moved[command.node]
    memory = with_installation(machine.memory, command.node, installation)
    return replace(machine, memory=memory), machine.state


def apply_rejoin(machine: Machine, command: events.OperatorRejoins, *_: object) -> Applied:
    memory = machine.memory
    if not machine.writers:
        return _stand_by(with_own_epoch(machine), command), _without_giving_up(
            machine, command.node
        )
    if memory.restore is not None and memory.may_have_lost_commits(command.node):
        forked = dict.fromkeys(memory.restore.unchecked, "may have WAL that the primary has lost")
        memory = replace(memory, restore=None, forked={**forked, **memory.forked})
        machine = replace(machine, memory=memory)
    node, earlier = command.node, machine.jobs.get(command.node)
    # A failed copy leaves a node quarantined too.
    is_fenced = earlier is not None and earlier.job is Job.QUARANTINED and not earlier.failures
    was_replaced = (node in memory.forked and is_fenced) or bool(earlier and earlier.was_replaced)
    detail = f"{command.by} requested the rejoin of {node}"
    job = NodeJob(Job.REJOINING, machine.epoch, detail=detail, was_replaced=was_replaced)
    return machine.with_job(node, job), machine.state


def _stand_by(machine: Machine, command: events.OperatorRejoins) -> Machine:
    """Have the node started as a standby. Its earlier job continues once there is a primary."""
    node, incident = command.node, machine.incident
    job = machine.jobs.get(node) or NodeJob(Job.REPOINTING, machine.epoch)
    job = replace(
        job,
        job=Job.REJOINING,
        returns_to=job.returns_to or job.job,
        attempt=job.attempt + 1,
        retry_at=None,
        told=False,
        begun=False,
        detail=f"{command.by} asked to start {node} as a standby",
    )
    incident = incident and incident.with_candidate(node)
    return replace(machine.with_job(node, job), incident=incident)


def _without_giving_up(machine: Machine, node: NodeName) -> State:
    """Return the state in which a standby whose promotion once failed is a candidate again."""
    state = machine.state
    if not (isinstance(state, Blocked) and isinstance(state.returns_to, Fencing)):
        return state
    incident = state.returns_to.incident.with_candidate(node)
    return replace(state, returns_to=replace(state.returns_to, incident=incident))


def apply_rebuild(
    machine: Machine, command: events.OperatorRebuilds, now: Now, policy: Policy
) -> Applied:
    return request_rebuild(machine, command, now, policy), machine.state
