"""Find the standbys on which text indexes could give wrong results after a promotion.

Only the collations that the databases use count. Where those could not be listed, the versions of
the libraries decide. Source: PostgreSQL documentation, "ALTER COLLATION", Notes.
"""

from collections.abc import Mapping

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ClusterView
from failoverd.core.facts.values import NodeName
from failoverd.core.readiness.comparison.difference import Comparison

CHECK = "collations"
"""The readiness check that reports a collation which differs."""


def differing_libraries(
    view: ClusterView, standby: NodeName, primary: NodeName | None
) -> tuple[str, str] | None:
    """Return the primary's and the standby's library versions, if they are known and differ."""
    servers = view.server(primary), view.server(standby)
    expected, actual = (server.collations if server else "" for server in servers)
    return (expected, actual) if expected and actual and expected != actual else None


def nodes_with_other_collation(
    memory: Memory, view: ClusterView, comparisons: Mapping[NodeName, Comparison]
) -> frozenset[NodeName]:
    """Update the standbys with another collation. One that was not compared keeps its result."""
    nodes = set(memory.other_collations)
    for node, comparison in comparisons.items():
        if comparison.primary != memory.primary:
            continue
        if any(difference.check == CHECK for difference in comparison.differences):
            nodes.add(node)
        elif comparison.are_collations_compared:
            nodes.discard(node)
        elif differing_libraries(view, node, memory.primary):
            nodes.add(node)
        elif all((server := view.server(n)) and server.collations for n in (node, memory.primary)):
            nodes.discard(node)
    return frozenset(node for node in nodes if node != memory.primary)
