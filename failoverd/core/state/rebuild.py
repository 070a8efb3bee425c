"""The values that describe a full copy of a node: its request, its progress and its result."""

from dataclasses import dataclass

from failoverd.core.facts.storage import stored
from failoverd.core.facts.values import NodeName


@dataclass(frozen=True, slots=True)
class RebuildRequest:
    """An operator's request to replace a node's data with a new copy of the cluster."""

    number: int
    """A number that identifies this rebuild on the host, where files of earlier ones may remain."""
    source: NodeName | None = None
    """The standby to copy from, or None for whichever node is the primary."""
    may_restore: bool = True
    """Whether to try the configured restore command before pg_basebackup."""
    in_place: bool = False
    """Whether to delete the node's old data first, instead of keeping it."""
    max_rate_bytes: int | None = None
    """The copy's rate limit in bytes per second: 0 for no limit, None for the configured limit."""
    cancelled: bool = False


@dataclass(frozen=True, slots=True)
class CopyProgress:
    """How far a copy, a restore or a rewind has come."""

    phase: str
    """`copying`, `restoring`, `rehearsing` (a dry run of pg_rewind) or `rewinding`."""
    done_bytes: int
    total_bytes: int
    """The estimated size of the whole copy. The databases may grow while they are being copied."""
    rate_bytes_s: int
    activity: str = stored("", added=True, omitted=True, compare=False)
    """The sentence that describes the copy, without the amounts."""

    @property
    def remaining_s(self) -> float | None:
        """The estimated seconds until the copy finishes, or None if its rate is not known yet."""
        if not self.rate_bytes_s:
            return None
        return max(0, self.total_bytes - self.done_bytes) / self.rate_bytes_s


@dataclass(frozen=True, slots=True)
class DamagedFile:
    """A file in which pg_basebackup found a page with a wrong checksum."""

    node: NodeName
    path: str
    """The damaged file's path, relative to the node's data directory or tablespace."""


@dataclass(frozen=True, slots=True)
class RebuildResult:
    """The result of a node's last rebuild.

    It also records a rejoin that failed because the server being copied has a damaged file.
    """

    succeeded: bool
    sentence: str
    damaged: DamagedFile | None = None
