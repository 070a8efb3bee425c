"""Decides which of the changes in setup.json belong to one cluster.

All configuration files in a directory share one setup.json, and several clusters may each have a
node called pg1. A command for one cluster must never act on the other cluster's pg1.
"""

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from failoverd.config.document import ConfigurationErrors
from failoverd.config.load import load
from failoverd.setup.record.record_entry import Entry


@dataclass(frozen=True, slots=True)
class Scope:
    """One cluster among those that are configured in a directory."""

    cluster: str = ""
    """The configuration file's name and the cluster's name, as stored with each recorded change."""
    ambiguous_nodes: frozenset[str] = frozenset()
    """The node names that another cluster uses for a different host."""

    def includes(self, entry: Entry) -> bool:
        """Return whether a recorded change belongs to this cluster.

        The stored cluster matters only if the node's name is ambiguous, because an earlier release
        did not store it, and because the cluster may have been renamed.
        """
        return entry.node not in self.ambiguous_nodes or entry.cluster == self.cluster


def scope_of(file: Path, cluster: str) -> Scope:
    """Return the scope of a cluster in this configuration file, which need not exist yet."""
    label = f"{file.name}:{cluster}"
    nodes = set(_configured_nodes({file, *file.parent.glob("*.yaml")}))
    own = {(name, host) for owner, name, host in nodes if owner == label}
    return Scope(label, frozenset(name for _, name, host in nodes if (name, host) not in own))


def _configured_nodes(files: set[Path]) -> Iterator[tuple[str, str, str]]:
    """Yield the cluster, name and host of each node in those files that are valid."""
    for file in files:
        with contextlib.suppress(ConfigurationErrors):
            for cluster, settings in load(file, check_files=False).clusters.items():
                for name, node in settings.nodes.items():
                    yield f"{file.name}:{cluster}", name, node.host
