"""Advise on a cluster in which every node is in recovery.

failoverd never promotes in that state. A standby cluster whose primary is elsewhere and out of
reach looks the same on every host, and so does a restore that waits for more WAL.
"""

from __future__ import annotations

from collections.abc import Mapping

from failoverd.core.diagnosis.memory import Replay, has_missed_failover
from failoverd.core.facts.cluster import Lsn, NodeName, ServerFacts
from failoverd.core.policy import Policy
from failoverd.core.state.jobs import Job
from failoverd.core.state.machine import Machine
from failoverd.text import shell_word, size

Standbys = Mapping[NodeName, ServerFacts]

_REPLAY_STALL_S = 30.0
"""How long to wait for a replay that stands still, as it does while a `restore_command` hangs."""

_DEFAULT_PORT = 5432
_DEFAULT_SOCKET_DIRS = ("", "/run/postgresql", "/var/run/postgresql")


def promotion_advice(machine: Machine, policy: Policy) -> str:
    """Return the cause and the next step if every node is in recovery, or else ""."""
    standbys = _standbys(machine, policy)
    if not standbys:
        return ""
    if obstacle := _obstacle(standbys, machine, policy):
        return f"every node is in recovery, but promote none while {obstacle}"
    return (
        "every node is in recovery. Make sure that no primary runs elsewhere and no restore is in"
        f" progress, then: {promotion_command(machine, policy)}"
    )


def promotion_command(machine: Machine, policy: Policy) -> str:
    """Return the command that promotes the most advanced node, or "" if none should be promoted."""
    standbys = _standbys(machine, policy)
    if not standbys or _obstacle(standbys, machine, policy):
        return ""
    best = _ranked(standbys, machine, policy)[0]
    ends = (_wal_end(s) for node, s in standbys.items() if _shares_history(node, machine))
    lost_bytes = max([*machine.memory.flushed.values(), *ends]) - _wal_end(standbys[best])
    loss = f"; this gives up at least {size(lost_bytes)} of WAL" if lost_bytes > 0 else ""
    return psql_on(best, "-c 'select pg_promote()'", machine, policy) + loss


def psql_on(node: NodeName, statements: str, machine: Machine, policy: Policy) -> str:
    """Return a psql command that reaches this server even if its host runs several."""
    installation, configured = machine.memory.installations.get(node), policy.nodes.get(node)
    server = installation or configured
    options = f"-p {server.port} " if server and server.port != _DEFAULT_PORT else ""
    if installation and installation.socket_dir not in _DEFAULT_SOCKET_DIRS:
        options += f"-h {shell_word(installation.socket_dir)} "
    return f"psql {options}{statements}   # on {node}, as the owner of the data directory"


def _standbys(machine: Machine, policy: Policy) -> Standbys:
    """Return the nodes that are not fenced, provided that all of them answer as standbys."""
    stopped = (Job.QUARANTINED, Job.REJOINING)
    fenced = {n for n, job in machine.jobs.items() if job.job in stopped} - {machine.memory.primary}
    servers = {node: machine.view.server(node) for node in sorted(policy.nodes.keys() - fenced)}
    standbys = {node: server for node, server in servers.items() if server and server.in_recovery}
    is_contested = machine.writers or machine.frozen_elsewhere
    return standbys if standbys.keys() == servers.keys() and not is_contested else {}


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
        is_held_back = server.position_unknown and (server.replay_paused or server.apply_delay_ms)
        if is_held_back and node == primary and node not in ranked[:1]:
            return f"paused or delayed replay hides how much WAL {node} has. Let it replay"
        if not is_held_back and _is_advancing(server, machine.memory.replay_stands.get(node)):
            return f"{node} is still replaying WAL from its disk or archive"
    if len({server.system_identifier for server in standbys.values()}) > 1:
        return "they belong to different clusters"
    return "" if ranked else "none is eligible"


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
    eligible = (n for n in standbys if n not in excluded and _shares_history(n, machine))
    return sorted(eligible, key=rank, reverse=True)


def _wal_end(server: ServerFacts) -> Lsn:
    return max(filter(None, (server.received_lsn, server.replayed_lsn)), default=Lsn(0))
