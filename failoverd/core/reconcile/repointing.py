"""Decide which standbys need a new upstream, which node that is, and whether they follow it.

A repointed standby is done once it streams on the primary's timeline and its upstream lists it. A
standby that keeps waiting on an older timeline has WAL beyond the point where the new timeline
began: it has diverged. Source: PostgreSQL documentation, "pg_stat_wal_receiver";
src/backend/replication/walreceiver.c.
"""

from dataclasses import replace

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.diagnosis.stranded import (
    has_unknown_upstream,
    why_slot_is_gone,
    why_wal_is_gone,
)
from failoverd.core.diagnosis.streaming import (
    follows_primary_directly,
    has_missed_failover,
    streams_on,
)
from failoverd.core.facts.cluster import NodeReport
from failoverd.core.facts.keeper import is_keeper
from failoverd.core.facts.reserved_names import FROZEN_SLOT
from failoverd.core.facts.values import Instant, NodeName
from failoverd.core.policy import Mode, Policy
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.machine import Machine, is_calm, mode_of


def repoint_job(machine: Machine, node: NodeName, policy: Policy) -> NodeJob | None:
    """Return the job for a standby that will not follow the primary by itself, or else None."""
    report, view = machine.view.report(node), machine.view
    if follows_old_primary(report, machine, policy):
        return NodeJob(Job.REPOINTING, machine.epoch)
    is_stranded = why_wal_is_gone(view, node, policy) or why_slot_is_gone(view, node, policy)
    is_stuck = is_stranded or _is_stuck_since_thaw(machine, node, policy)
    if not (is_stuck or _has_upstream_moved(machine, node, policy)):
        return None
    if node in machine.memory.maintenance or report.has_our_guard:
        return None
    if not is_calm(machine) or mode_of(machine, policy) is Mode.OBSERVE:
        return None
    # Only a retry checks the WAL first. A new slot would retain WAL in vain if the old is gone.
    job = NodeJob(Job.REPOINTING, machine.epoch, attempt=1, is_stranded=True)
    return job if is_stuck else replace(job, retry_at=Instant(report.began_at + RECONNECT_S))


RECONNECT_S = 10.0
"""How long a standby may try an unknown address, which could be an alias of its upstream.

This is twice PostgreSQL's default `wal_retrieve_retry_interval`.
"""


def _is_stuck_since_thaw(machine: Machine, node: NodeName, policy: Policy) -> bool:
    """Return whether a thawed standby neither replays WAL nor tries to stream.

    Its restore_command may hang, which a repoint bypasses.
    """
    server, memory = machine.view.server(node), machine.memory
    thawed_at, replay = memory.thawed_at.get(node), memory.replay_stands.get(node)
    if server is None or thawed_at is None or replay is None or not server.is_replaying:
        return False
    if server.holds_back_replay:
        return False
    has_upstream = policy.node_at(server.upstream_host, server.upstream_port) is not None
    return has_upstream and replay.since < thawed_at + RECONNECT_S <= server.seen_at


def _has_upstream_moved(machine: Machine, node: NodeName, policy: Policy) -> bool:
    """Return whether a standby that used to stream from a node now waits for an unknown address.

    One that follows an outside server, or uses an unconfigured network, was never seen to do so.
    """
    if not has_unknown_upstream(machine.view, node, policy):
        return False
    memory, server, primary = (
        machine.memory,
        machine.view.server(node),
        machine.primary_report.server,
    )
    if server is None or primary is None or memory.is_of_another_cluster(server):
        return False
    if any(target.virtual_ip == server.upstream_host for target in policy.targets.values()):
        return False
    if server.received_lsn is None or primary.written_lsn is None:
        return False
    # A restored primary often has a new address, and a job would hide the fork from `detect_forks`.
    timeline = memory.standby_timelines.get(node, memory.timeline)
    is_ahead = (timeline, server.received_lsn) > (memory.timeline, primary.written_lsn)
    return not is_ahead and (node in memory.application_names or node in memory.upstreams)


WAITING = "waiting"
CASCADE_ATTEMPTS = 2
"""How many times a cascading standby is pointed at its upstream standby.

If it still does not stream, it is pointed at the primary instead.
"""


def upstream_for(node: NodeName, machine: Machine, attempt: int) -> NodeName:
    """Return the node that a standby should follow: its cascading upstream, else the primary."""
    upstream = machine.memory.upstreams.get(node)
    if (
        upstream is not None
        and machine.view.report(upstream).is_standby
        and attempt < CASCADE_ATTEMPTS
    ):
        return upstream
    assert machine.memory.primary is not None
    return machine.memory.primary


def is_listed(report: NodeReport, primary: NodeName, machine: Machine, policy: Policy) -> bool:
    """Return whether the upstream's pg_stat_replication lists the standby by name or address."""
    receiver = None if report.server is None else report.server.receiver
    upstream: NodeName | None = primary
    if receiver is not None and not follows_primary_directly(receiver, primary, policy):
        upstream = policy.node_at(receiver.sender_host, receiver.sender_port)
    sender = machine.view.server(upstream)
    names_by_node = {
        n: {n.lower(), machine.memory.name_on_primary(n).lower()} for n in policy.nodes
    }
    addresses = {node.host: n for n, node in policy.nodes.items()}
    for row in () if sender is None else sender.senders:
        by_name = {n for n, names in names_by_node.items() if row.application_name.lower() in names}
        matches = by_name or {addresses.get(row.client_address, report.name)}
        if row.streams and report.name in matches and not is_keeper(row.application_name):
            return True
    return False


def diverged(report: NodeReport, memory: Memory) -> bool:
    """Return whether the standby has reached its upstream but is stuck on an older timeline."""
    server = report.server
    return (
        server is not None
        and server.in_recovery
        and server.receiver is not None
        and server.receiver.status == WAITING
        and server.timeline < memory.timeline
    )


def follows_old_primary(report: NodeReport, machine: Machine, policy: Policy) -> bool:
    """Return whether a standby points at a node that is no longer a valid upstream.

    Either it was unreachable during the failover, or its old settings were restored. Standbys that
    are fenced, were detached by another daemon, or follow a server outside the configuration are
    left alone.
    """
    server, memory = report.server, machine.memory
    if server is None or not server.in_recovery or report.has_our_guard:
        return False
    if server.system_identifier != memory.system_identifier:
        return False
    if server.primary_slot_name.startswith(FROZEN_SLOT):
        return False
    upstream = policy.node_at(server.upstream_host, server.upstream_port)
    if upstream is None or upstream in (memory.primary, report.name):
        return False
    cascades_from = memory.upstreams.get(report.name)
    if server.streams:
        return cascades_from == memory.primary
    if has_missed_failover(memory, report.name) and upstream != cascades_from:
        return True  # The old primary may have rejoined in the meantime.
    return not streams_on(machine.view.server(upstream), memory)
