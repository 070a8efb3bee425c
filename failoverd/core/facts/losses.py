"""The record of what a change of primary has lost, which lasts until `failoverd ack`."""

import enum
from dataclasses import dataclass

from failoverd.core.facts.storage import stored
from failoverd.core.facts.unreplicated import Inventory
from failoverd.core.facts.values import NodeName


class Commits(enum.StrEnum):
    """What is known about the old primary's acknowledged commits."""

    KEPT = "kept"
    UNKNOWN = "unknown"
    SUSPECTED = "suspected"
    """The new primary lacks some WAL, or is estimated to. Its commits have not been counted."""
    LOST = "lost"


@dataclass(frozen=True, slots=True)
class Loss:
    old_primary: NodeName
    new_primary: NodeName
    objects: Inventory
    commits: Commits
    awaits_names: bool = False
    """Whether the new primary has yet to name the unlogged relations that it has emptied."""
    unlogged_files: tuple[str, ...] = ()
    """The files that held unlogged data. If they are not known, every such relation counts."""
    has_written_since: bool = stored(False, added=True)
    """Whether the old primary accepted writes again before its commits were counted."""

    @property
    def is_known(self) -> bool:
        """Whether anything is known or estimated to be lost."""
        return bool(self.objects.objects) or self.commits in (Commits.SUSPECTED, Commits.LOST)
