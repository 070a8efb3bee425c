"""Detect that a node runs a different PostgreSQL cluster, as when its volume is not mounted."""

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import HostFacts, NodeReport, Outcome, ServerFacts
from failoverd.core.facts.values import SystemIdentifier


def other_cluster_at(memory: Memory, report: NodeReport) -> SystemIdentifier | None:
    """Return the node's system identifier if it differs from this cluster's, or else None.

    A newly created cluster does not know our role and may not be running. So if the login or the
    connection is refused, the identifier is taken from the data directory.
    """
    seen: ServerFacts | HostFacts | None = report.server
    if seen is None and report.fresh.outcome in (Outcome.MISCONFIGURED, Outcome.REFUSED):
        seen = report.host.facts
    if seen is None or memory.system_identifier in (None, seen.system_identifier):
        return None
    return seen.system_identifier
