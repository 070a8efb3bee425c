"""Decide whether a standby in maintenance may be stopped without harming the primary."""

from __future__ import annotations

from failoverd.core.facts.cluster import NodeName
from failoverd.core.facts.sync_guarantee import NAMED, parse_setting
from failoverd.core.failover.sync_setting import may_lower_setting
from failoverd.core.policy import Policy
from failoverd.core.state.jobs import Job
from failoverd.core.state.machine import Machine


def why_not_to_stop_yet(machine: Machine, node: NodeName, policy: Policy) -> str:
    """Return why a node in maintenance must not be stopped yet, or "" if it may be.

    If there are several reasons, one that needs an operator is preferred to a temporary one.
    """
    job, primary = machine.jobs.get(node), machine.memory.primary
    server = machine.view.server(primary)
    if server is not None and commits_would_hang(machine, node, policy):
        setting = f"synchronous_standby_names = '{server.synchronous_standby_names}'"
        advice = how_to_avoid_waiting(policy)
        return f"commits on {primary} wait for {node} ({setting}) and would hang. {advice}"
    if job is not None and job.job is Job.REJOINING:
        return f"{node} is rejoining as a standby"
    if server is None:
        return ""
    dead_man = machine.dead_man
    if dead_man is not None and node in dead_man.standbys:
        return f"the dead-man switch on {primary} still relies on {node}"
    if is_awaited_alone(machine, node, policy):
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
    adapts = may_lower_setting(machine, policy)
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
