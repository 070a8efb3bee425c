"""Recognize another cluster in a node's place, as when its data volume is not mounted."""

from __future__ import annotations

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import (
    HostFacts,
    NodeReport,
    Outcome,
    ServerFacts,
    SystemIdentifier,
)


def other_cluster_at(memory: Memory, report: NodeReport) -> SystemIdentifier | None:
    """Return the identifier of another cluster that has taken the node's place, or None.

    A new cluster does not know our role and may not be running, so the data directory decides if
    the login or the connection is refused.
    """
    seen: ServerFacts | HostFacts | None = report.server
    if seen is None and report.fresh.outcome in (Outcome.MISCONFIGURED, Outcome.REFUSED):
        seen = report.host.facts
    if seen is None or memory.system_identifier in (None, seen.system_identifier):
        return None
    return seen.system_identifier
