"""The values that describe a full copy of a node: its request, its progress and its result."""

from __future__ import annotations

from dataclasses import dataclass

from failoverd.core.facts.cluster import NodeName


@dataclass(frozen=True, slots=True)
class RebuildRequest:
    """An operator's request to replace a node's data with a new copy of the cluster."""

    number: int
    """Identifies this request on the host, where files of earlier requests may remain."""
    source: NodeName | None = None
    """The standby to copy from, or None for whichever node is the primary."""
    may_restore: bool = True
    """Whether to try the configured restore command before pg_basebackup."""
    in_place: bool = False
    """Whether to delete the node's old data first, instead of keeping it."""
    max_rate_bytes: int | None = None
    """The limit in bytes per second, 0 for no limit, or None for the configured one."""
    cancelled: bool = False


@dataclass(frozen=True, slots=True)
class CopyProgress:
    """How far a copy, a restore or a rewind has come."""

    phase: str
    """`copying`, `restoring`, `rehearsing` (a dry run of pg_rewind) or `rewinding`."""
    done_bytes: int
    total_bytes: int
    """An estimate, because the databases may grow during the copy."""
    rate_bytes_s: int

    @property
    def remaining_s(self) -> float | None:
        """The estimated time until the end, or None while there is no rate to estimate it from."""
        if not self.rate_bytes_s:
            return None
        return max(0, self.total_bytes - self.done_bytes) / self.rate_bytes_s


@dataclass(frozen=True, slots=True)
class DamagedFile:
    """A file in which pg_basebackup found a page with a wrong checksum."""

    node: NodeName
    path: str
    """The path relative to the node's data directory or tablespace."""


@dataclass(frozen=True, slots=True)
class RebuildResult:
    """How a node's last rebuild ended, or a rejoin that found its source damaged."""

    succeeded: bool
    sentence: str
    damaged: DamagedFile | None = None
