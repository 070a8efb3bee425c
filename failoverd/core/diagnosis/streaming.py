"""Tell from which node, and on which timeline, a standby receives WAL."""

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import NodeReport, Receiver, ServerFacts
from failoverd.core.facts.values import NodeName
from failoverd.core.policy import Policy


def has_missed_failover(memory: Memory, node: NodeName) -> bool:
    """Return whether the standby was last seen receiving an older timeline than the primary's."""
    return memory.standby_timelines.get(node, memory.timeline) < memory.timeline


def follows_primary_directly(receiver: Receiver, primary: NodeName, policy: Policy) -> bool:
    """Return whether a standby's WAL receiver points at the primary rather than another node.

    An address that matches no configured node is assumed to be the primary's.
    """
    return not any(
        node.host == receiver.sender_host and node.port == receiver.sender_port
        for name, node in policy.nodes.items()
        if name != primary
    )


def streams_directly(report: NodeReport, primary: NodeName, policy: Policy) -> bool:
    """Return whether the node is streaming directly from the primary."""
    receiver = None if report.server is None else report.server.receiver
    return (
        receiver is not None
        and receiver.streams
        and follows_primary_directly(receiver, primary, policy)
    )


def streams_on(server: ServerFacts | None, memory: Memory) -> bool:
    """Return whether the server is a standby streaming on the primary's timeline, from any node."""
    return (
        server is not None
        and server.in_recovery
        and server.system_identifier == memory.system_identifier
        and server.timeline == memory.timeline
        and server.streams
    )
