"""Decide whether a standby in maintenance may be stopped without harming the primary."""

from failoverd.core.diagnosis.diagnosis import SEEN_DEAD
from failoverd.core.facts.sync_guarantee import NAMED, parse_setting
from failoverd.core.facts.values import NodeName
from failoverd.core.failover.sync_setting import may_lower_setting, would_wait_without
from failoverd.core.policy import Mode, Policy
from failoverd.core.state.jobs import Job
from failoverd.core.state.machine import Machine, mode_of


def why_not_to_stop_yet(machine: Machine, node: NodeName, policy: Policy) -> str:
    """Return why a node in maintenance must not be stopped yet, or "" if it may be.

    If there are several reasons, one that needs an operator is preferred to a temporary one.
    """
    return _hang_text(machine, node, policy) or why_still_needed(machine, node, policy)


def stop_warning(machine: Machine, node: NodeName, policy: Policy) -> str:
    """Say why commits would wait without a standby, or without the present primary, or ""."""
    if node != machine.memory.primary:
        return _hang_text(machine, node, policy) or _unknown_receivers_text(machine, node)
    standbys = [r.name for r in machine.view.others(node) if r.is_standby]
    successors = (
        name for name in standbys if name in policy.nodes and not policy.nodes[name].never
    )
    waiting = [name for name in successors if _would_wait_as_primary(machine, name, policy)]
    if not waiting:
        return ""
    hang = f"if {' or '.join(waiting)} takes over, its commits wait while {node} is down"
    return f"{hang}. {how_to_avoid_waiting(policy)}"


def _would_wait_as_primary(machine: Machine, node: NodeName, policy: Policy) -> bool:
    if policy.synchronous_managed:
        return would_wait_without(machine, policy, node, [machine.primary_report.name])
    server = machine.view.server(node)
    required = None if server is None else parse_setting(server.synchronous_standby_names)
    others = (
        machine.memory.name_on_primary(r.name) for r in machine.view.others(node) if r.is_standby
    )
    return required is not None and sum(map(required.covers, others)) < required.count


def _hang_text(machine: Machine, node: NodeName, policy: Policy) -> str:
    primary, server = machine.memory.primary, machine.view.server(machine.memory.primary)
    if server is None or not commits_would_hang(machine, node, policy):
        return ""
    setting = f"synchronous_standby_names = '{server.synchronous_standby_names}'"
    advice = how_to_avoid_waiting(policy)
    if policy.synchronous_managed and _is_passive(machine, policy):
        advice = "Change that setting first: failoverd does not while it is paused or observes"
    return f"commits on {primary} wait for {node} ({setting}) and would hang. {advice}"


def _unknown_receivers_text(machine: Machine, node: NodeName) -> str:
    """Warn if a synchronous primary may be committing, but its receivers cannot be seen."""
    primary = machine.memory.primary
    is_unseen = machine.view.server(primary) is None and machine.diagnosis not in SEEN_DEAD
    if machine.memory.promise is None or not is_unseen:
        return ""
    return f"{primary} cannot be queried. If only {node} confirms its commits, they would hang"


def _is_passive(machine: Machine, policy: Policy) -> bool:
    return machine.paused_by is not None or mode_of(machine, policy) is Mode.OBSERVE


def why_still_needed(machine: Machine, node: NodeName, policy: Policy) -> str:
    """Return what failoverd has yet to do before a node in maintenance is stopped, or ""."""
    job, primary = machine.jobs.get(node), machine.memory.primary
    server = machine.view.server(primary)
    if job is not None and job.job is Job.REJOINING:
        return f"{node} is rejoining as a standby"
    if server is None:
        return ""
    dead_man = machine.dead_man
    if dead_man is not None and node in dead_man.standbys:
        return f"the dead-man switch on {primary} still relies on {node}"
    is_adapted = not (_is_passive(machine, policy) or commits_would_hang(machine, node, policy))
    if is_adapted and is_awaited_alone(machine, node, policy):
        return f"{node} is being taken out of synchronous_standby_names"
    return ""


def _is_synchronous_candidate(machine: Machine, node: NodeName) -> bool:
    """Return whether the primary's `synchronous_standby_names` covers the node."""
    server = machine.view.server(machine.memory.primary)
    required = None if server is None else parse_setting(server.synchronous_standby_names)
    return required is not None and required.covers(machine.memory.name_on_primary(node))


def how_to_avoid_waiting(policy: Policy) -> str:
    if policy.synchronous_strict:
        return "To allow asynchronous commits meanwhile: failoverd relax --for 1h"
    return "Change that setting first, or set synchronous: managed so that failoverd adjusts it"


def is_awaited_alone(machine: Machine, node: NodeName, policy: Policy) -> bool:
    """Return whether failoverd has yet to take a standby out of `synchronous_standby_names`.

    It stays there if the keeper acknowledges commits in its place.
    """
    if not policy.synchronous_managed or not _is_synchronous_candidate(machine, node):
        return False
    return not (policy.synchronous_strict or policy.keeper) or _lacks_receivers(machine, node)


def commits_would_hang(machine: Machine, node: NodeName, policy: Policy) -> bool:
    """Return whether stopping a standby would leave too few receivers for commits to complete.

    With `synchronous: managed` it would not, because failoverd changes the setting itself.
    """
    adapts = may_lower_setting(machine, policy) and not _is_passive(machine, policy)
    return (
        not adapts and _is_synchronous_candidate(machine, node) and _lacks_receivers(machine, node)
    )


def _lacks_receivers(machine: Machine, node: NodeName) -> bool:
    """Return whether too few receivers are left without this node and those in maintenance."""
    server = machine.view.server(machine.memory.primary)
    required = None if server is None else parse_setting(server.synchronous_standby_names)
    if server is None or required is None:
        return False
    leaving = {machine.memory.name_on_primary(name) for name in (node, *machine.memory.maintenance)}
    staying = [
        sender
        for sender in server.senders
        if sender.streams and sender.sync_state in NAMED and sender.application_name not in leaving
    ]
    return len(staying) < required.count
