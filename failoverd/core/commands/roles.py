"""Validate and apply the commands that make one node the primary, or keep it from being one.

These are `adopt`, `fence` and `unfence`.
"""

from dataclasses import replace

from failoverd.core.commands import restore
from failoverd.core.commands.applied import Applied
from failoverd.core.commands.refusals import (
    IN_PROGRESS,
    refuse_action,
    refuse_on_node,
    why_role_is_unknown,
)
from failoverd.core.commands.suggestion import suggesting
from failoverd.core.diagnosis.diagnosis import FINE
from failoverd.core.facts.cluster import Guard
from failoverd.core.facts.evidence import Evidence
from failoverd.core.facts.values import Lsn, NodeName, Now
from failoverd.core.failover.preconditions import why_nobody_is_promoted
from failoverd.core.failover.primary_change import adopt_primary, with_primary
from failoverd.core.failover.redirection import settling_until
from failoverd.core.policy import Policy
from failoverd.core.state import events, results
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import (
    Blocked,
    Confirming,
    Fencing,
    Paused,
    Reverting,
    Settling,
    Suspect,
    Watching,
)
from failoverd.text import listed, they


def _unconfirmed_primary(machine: Machine) -> NodeName | None:
    """Return the promoted node if the failover is blocked waiting for its first commit."""
    match machine.state:
        case Blocked(returns_to=Confirming(candidate=candidate)):
            return candidate
        case _:
            return None


def _blocks(machine: Machine, node: NodeName) -> bool:
    """Return whether this node accepts writes beside a blocked failover that did not choose it."""
    is_blocked = isinstance(machine.state, Blocked) and not machine.hold
    return is_blocked and machine.in_procedure and node in machine.unexpected_writers


def _is_stopped_successor(machine: Machine, node: NodeName) -> bool:
    successor = machine.stopped_successor
    return successor is not None and successor[1] == node


def refuse_adopt(machine: Machine, command: events.OperatorAdopts, policy: Policy) -> str | None:
    node = command.node
    if refusal := refuse_on_node(machine, node, policy):
        return refusal
    if (
        machine.in_procedure
        and node != _unconfirmed_primary(machine)
        and not _blocks(machine, node)
    ):
        return IN_PROGRESS
    if restore.is_choice_of_history(machine, node):
        refusal = None if node == machine.memory.primary else refuse_action(machine, policy)
        return refusal or restore.why_not_to_adopt(machine, command)
    if machine.hold is not None and machine.is_held and machine.view.report(node).is_standby:
        return restore.hold_refusal(machine.hold)
    others = [writer for writer in machine.writers if writer != node]
    if machine.in_procedure and others:
        return f"{they(others, 'also accepts', 'also accept')} writes and must be stopped first"
    server = machine.view.server(node)
    is_new = server is not None and machine.memory.is_of_another_cluster(server)
    if node == machine.memory.primary and not is_new:
        return f"{node} is already the primary"
    if server is not None and server.in_recovery and is_new:
        return f"{node} is a standby of another cluster. To use that cluster, adopt its primary"
    if (server is None or server.in_recovery) and not _is_stopped_successor(machine, node):
        return why_role_is_unknown(machine, node) or suggesting(
            f"{node} is not running as a primary",
            "To promote it",
            events.OperatorSwitchover("", node),
        )
    if server is not None and is_new and others:
        return (
            f"{node} belongs to another cluster (system identifier {server.system_identifier}), and"
            f" {they(others, 'still accepts', 'still accept')} writes for the monitored cluster"
            " and must be stopped first"
        )
    return None


def _pending_promotion(machine: Machine, node: NodeName) -> Fencing | None:
    """Return the state to retry if a failover is blocked because this node failed to promote.

    Return None if no failover is blocked for that reason.
    """
    fencing = machine.state.returns_to if isinstance(machine.state, Blocked) else None
    requested = node in machine.promotion_requested and not machine.view.report(node).writable
    return fencing if requested and isinstance(fencing, Fencing) else None


def refuse_fence(machine: Machine, command: events.OperatorFences, policy: Policy) -> str | None:
    node = command.node
    if refusal := refuse_on_node(machine, node, policy) or refuse_action(machine, policy):
        return refusal
    if _pending_promotion(machine, node) is not None:
        reached = machine.view.report(node).host.look.ok
        return None if reached else f"the host of {node} is unreachable"
    if machine.in_procedure and (machine.promotion_requested or not _blocks(machine, node)):
        return IN_PROGRESS
    if node == machine.memory.primary:
        problem = f"{node} is the primary"
        if len(others := machine.other_writers) == 1:
            purpose = f"If {others[0]} is the correct one, adopt it first"
            return suggesting(problem, purpose, events.OperatorAdopts("", others[0]))
        failover = events.OperatorFailover(events.Trigger.COMMAND, "")
        return suggesting(problem, "To replace it", failover)
    report = machine.view.report(node)
    facts = None if report.heard else report.host.facts
    if report.is_standby or (facts and facts.guard is Guard.FOREIGN and not facts.processes):
        return f"{node} is a standby and does not accept writes"
    return None


def refuse_unfence(
    machine: Machine, command: events.OperatorUnfences, policy: Policy
) -> str | None:
    node = command.node
    if refusal := refuse_on_node(machine, node, policy) or refuse_action(machine, policy):
        return refusal
    primary = machine.memory.primary
    if node != primary:
        problem, switchover = f"{primary} is the primary", events.OperatorSwitchover("", node)
        return suggesting(f"{problem}, not {node}", f"To promote {node}", switchover)
    if machine.promotion_requested:
        requested = listed(sorted(machine.promotion_requested))
        return f"the promotion of {requested} was already requested and cannot be canceled"
    obstacle = why_nobody_is_promoted(machine)
    if obstacle is not None:
        return obstacle[0]
    is_down = isinstance(machine.state, Watching) and machine.diagnosis not in (None, *FINE)
    if not (is_down or isinstance(machine.state, (Suspect, Blocked))):
        return f"failoverd has not fenced {node}, so there is nothing to undo"
    others = sorted(policy.nodes.keys() - {node})
    return next(filter(None, (why_role_is_unknown(machine, other) for other in others)), None)


def apply_fence(machine: Machine, command: events.OperatorFences, *_: object) -> Applied:
    node = command.node
    fencing = _pending_promotion(machine, node)
    if fencing is not None:
        return machine, replace(fencing, retires=node)  # The failover itself stops the node.
    # The fence that ends a split brain belongs to its incident, like an automatic one.
    may_write = node in machine.writers or not machine.view.report(node).round
    # A host may have refused that epoch, so a repeated command takes a new one.
    is_repeated = node in machine.jobs and machine.jobs[node].job is Job.OWED_FENCE
    ends_split_brain = may_write and 0 < machine.split_brain == machine.epoch and not is_repeated
    epoch = machine.epoch if ends_split_brain else machine.next_epoch
    state = machine.state
    if _blocks(machine, node):  # Jobs wait for the end of a failover.
        why = f"{command.by} asked to stop {node}"
        state = Reverting(machine.primary_report.name, False, None, why)
    unaccounted = machine.memory.unaccounted_nodes - {node}
    machine = replace(machine, memory=replace(machine.memory, unaccounted_nodes=unaccounted))
    return replace(machine.with_job(node, NodeJob(Job.OWED_FENCE, epoch)), epoch=epoch), state


def apply_unfence(machine: Machine, command: events.OperatorUnfences, *_: object) -> Applied:
    why = f"{command.by} asked to unfence {command.node} and restart it as the primary"
    return with_own_epoch(machine), Reverting(command.node, True, None, why)


def with_own_epoch(machine: Machine) -> Machine:
    """Take an epoch that no host has seen from another daemon, unless a failover has one."""
    return machine if machine.incident else replace(machine, epoch=machine.next_epoch)


def apply_adopt(
    machine: Machine, command: events.OperatorAdopts, now: Now, policy: Policy
) -> Applied:
    node = command.node
    if node == _unconfirmed_primary(machine):
        return machine, _adopt_promoted(machine, command.by, node, now, policy)
    # The old primary must stay down, although its failover ends without a promotion.
    owed = (n for n, job in machine.jobs.items() if job.job is Job.OWED_UNGUARD)
    if replaced := sorted({*owed, *machine.promotion_requested} - {node}):
        epoch = machine.next_epoch
        fences = dict.fromkeys(replaced, NodeJob(Job.OWED_FENCE, epoch))
        machine = replace(machine, jobs={**machine.jobs, **fences}, epoch=epoch)
    if restore.is_choice_of_history(machine, node):
        machine = restore.adopt_history(machine, node, now, policy)
        return replace(machine, paused_by=None, paused_until=None), Watching()
    after = machine.state if isinstance(machine.state, Paused) else Watching()
    if (successor := machine.stopped_successor) and successor[1] == node:
        # It is started only if the replaced primary is fenced (rule 20).
        machine, _ = apply_fence(
            machine, events.OperatorFences(command.by, machine.primary_report.name)
        )
        return with_primary(machine, node, successor[0], now.monotonic), after
    return adopt_primary(machine, node, now.monotonic), after


def _adopt_promoted(
    machine: Machine, by: str, node: NodeName, now: Now, policy: Policy
) -> Settling:
    """Apply `failoverd adopt` to a promoted node whose test write has not succeeded.

    The operator's command takes the place of the test write, so the failover goes on to redirect
    applications.
    """
    server = machine.view.server(node)
    assert server is not None
    evidence = Evidence(f"{by} adopted {node} as the primary")
    written = server.written_lsn or Lsn(0)
    confirmed = results.Confirmed(server.timeline, written, True, (), "", evidence)
    return Settling(node, confirmed, until=settling_until(now, policy))
