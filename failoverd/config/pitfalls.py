"""Finds settings that are valid, but probably do not mean what their author intended."""

from __future__ import annotations

from pathlib import Path

from failoverd.config.document import ConfigurationErrors, read
from failoverd.config.models import Configuration

ZERO_PRIORITY = (
    "0 is the lowest priority, but unlike in Patroni and repmgr, this node can still be promoted;"
    " write `never` to exclude it, or 1 to keep it as a candidate"
)


def pitfalls(configuration: Configuration, file: Path, text: str | None = None) -> list[str]:
    """Return a warning for each valid setting that is probably a mistake.

    Each warning has the setting's position in the file and the fix.
    """
    places = [
        ("clusters", name, "nodes", node, "priority")
        for name, cluster in configuration.clusters.items()
        for node, settings in cluster.nodes.items()
        if settings.priority == 0
    ]
    if not places:
        return []
    try:
        document = read(file, text)
    except ConfigurationErrors:  # The file has changed since it was loaded.
        return [f"{file}: {'.'.join(place)}: {ZERO_PRIORITY}" for place in places]
    return [str(document.message(place, ZERO_PRIORITY)) for place in places]
