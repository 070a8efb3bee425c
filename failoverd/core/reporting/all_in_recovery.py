"""Advise on a cluster in which every node is in recovery.

failoverd never promotes in that state. A standby cluster whose primary is elsewhere and out of
reach looks the same on every host, and so does a restore that waits for more WAL.
"""

from collections.abc import Mapping
from dataclasses import replace

from failoverd.core.diagnosis.memory import Replay
from failoverd.core.diagnosis.starting_standby import is_starting
from failoverd.core.diagnosis.streaming import has_missed_failover
from failoverd.core.facts.cluster import Guard, ServerFacts
from failoverd.core.facts.values import Lsn, NodeName
from failoverd.core.policy import Policy
from failoverd.core.reporting.next_steps import Action, NextStep
from failoverd.core.reporting.rival_steps import without_foreign_freezes
from failoverd.core.reporting.step_plan import StepPlan
from failoverd.core.reporting.survivor_steps import as_standby, repair_login, survives
from failoverd.core.reporting.waiting_commit_steps import with_receivers
from failoverd.core.state.machine import Machine
from failoverd.text import size

Standbys = Mapping[NodeName, ServerFacts]

_REPLAY_STALL_S = 30.0
"""How long to wait for a replay that stands still, as it does while a `restore_command` hangs."""


def promote_by_hand(plan: StepPlan) -> StepPlan:
    """Return the steps that end with `pg_promote()` on the most advanced node."""
    plan = without_foreign_freezes(plan)
    for node in sorted(plan.policy.nodes):
        plan = _accounted_for(plan, node)
    machine, policy = plan.machine, plan.policy
    standbys = {
        node: server
        for node in sorted(policy.nodes)
        if (server := machine.view.server(node)) and server.in_recovery
    }
    if not standbys:
        node = machine.memory.primary or min(policy.nodes)
        step = NextStep(Action.BRING_BACK, f"Bring back the host of {node}.", node)
        return replace(plan, obstacle="no server has survived", steps=(step,))
    if obstacle := _obstacle(standbys, machine, policy):
        return replace(plan, obstacle=obstacle, steps=())
    best = _ranked(standbys, machine, policy)[0]
    ends = (_wal_end(s) for node, s in standbys.items() if _shares_history(node, machine))
    lost_bytes = max([*machine.memory.flushed.values(), *ends], default=Lsn(0)) - _wal_end(
        standbys[best]
    )
    amount = f", at least {size(lost_bytes)} of WAL" if lost_bytes > 0 else ""
    summary = f"Unless a primary runs elsewhere or a restore is in progress, promote {best}."
    command = plan.sql(best, "select pg_promote()")
    risk = f"This gives up whatever {best} lacks{amount}.{_keeper_risk(standbys[best], machine)}"
    plan = plan.on_host("every node is in recovery", Action.PROMOTE, summary, best, command, risk)
    return with_receivers(plan, best)


def _keeper_risk(server: ServerFacts, machine: Machine) -> str:
    """Return a further sentence if the keeper has WAL that a promotion by hand leaves behind."""
    wal = machine.keeper_seen and machine.keeper_seen.wal
    if not wal or wal.system_identifier != server.system_identifier or wal.end <= _wal_end(server):
        return ""
    return f" The keeper has {size(wal.end - _wal_end(server))} more, which may hold commits."


def _accounted_for(plan: StepPlan, node: NodeName) -> StepPlan:
    """Add the step after which the node answers as a standby, or is known to be off."""
    machine, report = plan.machine, plan.machine.view.report(node)
    facts = report.host.facts
    if report.server is not None or (machine.kept_out(node) and node != machine.memory.primary):
        return plan
    if not survives(machine, node):
        return plan.keep_off(f"failoverd cannot verify that {node} is off", node)
    if facts is None or facts.processes:
        is_young = plan.may_wait or is_starting(report)
        return plan.waiting(f"{node} is starting") if is_young else repair_login(plan, node)
    if facts.guard is Guard.NONE:
        return plan.keep_off(f"{node} would start as a primary", node)
    return as_standby(plan.start_by_hand(f"{node} is stopped", node), node)


def _obstacle(standbys: Standbys, machine: Machine, policy: Policy) -> str:
    """Return a clause if the state looks deliberate, or the most advanced node is not known yet."""
    primary, ranked = machine.memory.primary, _ranked(standbys, machine, policy)
    do_all_stream = all(server.streams for server in standbys.values())
    for node, server in standbys.items():
        receiver = server.receiver if server.streams else None
        is_outside = receiver and not policy.node_at(receiver.sender_host, receiver.sender_port)
        # Another standby may merely know the former primary by a second address.
        if receiver and is_outside and (node == primary or do_all_stream):
            return f"{node} streams from {receiver.sender_host}, which may be the primary"
        if server.recovery_target and node in (primary, *ranked[:1]):
            return f"{node} has a recovery target. Finish its restore, or restart it without one"
        is_held_back = server.position_unknown and server.holds_back_replay
        if is_held_back and node == primary and node not in ranked[:1]:
            return f"paused or delayed replay hides how much WAL {node} has. Let it replay"
        if not is_held_back and _is_advancing(server, machine.memory.replay_stands.get(node)):
            return f"{node} is still replaying WAL from its disk or archive"
    if len({server.system_identifier for server in standbys.values()}) > 1:
        return "they belong to different clusters"
    return ""


def _is_advancing(server: ServerFacts, replay: Replay | None) -> bool:
    return server.is_replaying and (not replay or server.seen_at - replay.since < _REPLAY_STALL_S)


def _shares_history(node: NodeName, machine: Machine) -> bool:
    memory = machine.memory
    may_differ = node in {*machine.jobs, *memory.forked} or has_missed_failover(memory, node)
    return node == memory.primary or not may_differ


def _ranked(standbys: Standbys, machine: Machine, policy: Policy) -> list[NodeName]:
    """Return the eligible nodes, the most advanced first. A tie keeps the replication topology.

    The primary is not always first: it may have been restored from an image of it as a standby.
    """
    memory = machine.memory

    def rank(node: NodeName) -> tuple[int, ...]:
        server, facts = standbys[node], machine.view.report(node).host.facts
        timeline = max(server.timeline, facts.control_timeline if facts else 0, memory.timeline)
        is_primary, priority = node == memory.primary, policy.nodes[node].priority
        return timeline, _wal_end(server).bytes, is_primary, not server.streams, priority

    excluded = {*memory.maintenance, *(node for node in standbys if policy.nodes[node].never)}
    excluded -= {memory.primary}
    eligible = [n for n in standbys if n not in excluded and _shares_history(n, machine)]
    return sorted(eligible or standbys, key=rank, reverse=True)


def _wal_end(server: ServerFacts) -> Lsn:
    return max(filter(None, (server.received_lsn, server.replayed_lsn)), default=Lsn(0))
