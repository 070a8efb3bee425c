"""Detect a standby that waiting will not bring back, because its WAL, slot or upstream is gone.

Such a standby is called stranded. PostgreSQL refuses an invalidated slot even if the WAL still
exists. Source: PostgreSQL documentation, "pg_replication_slots".
"""

from failoverd.core.diagnosis.standby_condition import Condition, abnormal_conditions
from failoverd.core.facts.cluster import ClusterView, ServerFacts
from failoverd.core.facts.reserved_names import FROZEN_SLOT
from failoverd.core.facts.values import NodeName
from failoverd.core.policy import Policy


def is_stalled(server: ServerFacts | None) -> bool:
    """Return whether a standby is configured to stream, but is known not to."""
    if server is None or server.streams:  # This is the usual case, and it is tested on every poll.
        return False
    return bool(server.upstream_host) and Condition.NOT_STREAMING in abnormal_conditions(server)


def why_wal_is_gone(view: ClusterView, node: NodeName, policy: Policy) -> str:
    """Return a clause if the standby is behind the oldest WAL of its upstream, or else ""."""
    server, upstream = view.server(node), _awaited_upstream(view, node, policy)
    if server is None or upstream is None or server.received_lsn is None:
        return ""
    facts = view.report(upstream).host.facts
    if facts is None or facts.oldest_wal is None or facts.oldest_wal <= server.received_lsn:
        return ""
    return f"{upstream} no longer has the WAL that {node} needs (from {server.received_lsn})"


def why_slot_is_gone(view: ClusterView, node: NodeName, policy: Policy) -> str:
    """Return a clause if the standby's slot is missing or invalidated, or else ""."""
    server, upstream = view.server(node), _awaited_upstream(view, node, policy)
    sender = view.server(upstream)
    if server is None or sender is None or not server.primary_slot_name:
        return ""
    name = server.primary_slot_name
    status = next((slot.wal_status for slot in sender.slots if slot.name == name), "missing")
    problem = {"missing": "is missing", "lost": "was invalidated"}.get(status)
    return f"the replication slot {name} on {upstream} {problem}" if problem else ""


def _waits_for_wal(server: ServerFacts) -> bool:
    """Return whether a standby needs its upstream now, and does not stream from it.

    A standby starts no WAL receiver until it has replayed the WAL on its disk and in its archive.
    Until then its position shows nothing.
    """
    is_frozen = server.primary_slot_name.startswith(FROZEN_SLOT)
    return is_stalled(server) and not (server.replay_paused or server.is_replaying or is_frozen)


def _awaited_upstream(view: ClusterView, node: NodeName, policy: Policy) -> NodeName | None:
    """Return the responding node from which a stalled standby should be streaming, if any."""
    server = view.server(node)
    if server is None or not _waits_for_wal(server):
        return None
    upstream = policy.node_at(server.upstream_host, server.upstream_port)
    sender = view.server(upstream)
    if sender is None or upstream == node:
        return None
    return upstream if sender.system_identifier == server.system_identifier else None


def has_unknown_upstream(view: ClusterView, node: NodeName, policy: Policy) -> bool:
    """Return whether a standby waits for WAL from an address that is no other node's."""
    server = view.server(node)
    if server is None or not _waits_for_wal(server):
        return False
    return policy.node_at(server.upstream_host, server.upstream_port) in (None, node)


def lacks_upstream(server: ServerFacts) -> bool:
    """Return whether a standby's primary_conninfo names no host, although it is not frozen."""
    is_frozen = server.primary_slot_name.startswith(FROZEN_SLOT)
    is_idle = server.in_recovery and server.receiver_readable and server.receiver is None
    return is_idle and not (server.upstream_host or is_frozen)
