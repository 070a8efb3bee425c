"""Where the histories of two servers diverged, and the WAL that only one of them has.

A lineage is the content of a timeline history file: the timelines that a server went through,
oldest first, each with the position where it ended. The last entry is the server's current
timeline. Source: PostgreSQL, "Timelines"; src/backend/access/transam/timeline.c.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from failoverd.core.facts.cluster import Instant, Lsn, NodeName, Timeline
from failoverd.text import size


@dataclass(frozen=True, slots=True)
class Branch:
    """The WAL of one timeline from `start` to `until`, or to its end if `until` is None."""

    timeline: Timeline
    start: Lsn
    until: Lsn | None


Lineage = Sequence[tuple[Timeline, Lsn | None]]


@dataclass(frozen=True, slots=True)
class Divergence:
    """The WAL that `node` has and `against` lacks, as read from the disk of `node`."""

    node: NodeName
    against: NodeName
    timeline: Timeline
    """The last timeline on which `node` wrote."""
    fork: Lsn
    commits: int
    wal_bytes: int
    complete: bool
    """False if the counts are lower bounds, because WAL was removed or the scan ran out of time."""
    running: bool
    """Whether the node was accepting writes during the count, so that there may be more now."""
    commands: tuple[str, ...]
    """Commands that show the transactions. Run them on the host as the data directory's owner."""
    first_commit: str = ""
    last_commit: str = ""
    """The commit time by the node's clock, as pg_waldump prints it. Empty if there is no commit."""

    @property
    def sentence(self) -> str:
        least = "" if self.complete else "at least "
        more = ", and still takes writes" if self.running else ""
        if self.complete and not self.commits and not self.wal_bytes:
            return f"{self.node} has no transaction that {self.against} lacks{more}"
        when = f" (the last at {self.last_commit})" if self.last_commit else ""
        many = "transaction" if self.commits == 1 else "transactions"
        return (
            f"{self.node} has {least}{self.commits} {many}{when} and"
            f" {least}{size(self.wal_bytes)} of"
            f" WAL that {self.against} lacks, from {self.fork} on{more}"
        )


@dataclass(frozen=True, slots=True)
class DivergenceCount:
    """The measured divergence of one node. It is measured again once the node stops writing."""

    divergence: Divergence | None = None
    at: Instant = Instant(0.0)
    """When the divergence was last measured. Probes that began earlier are ignored."""
    attempt: int = 0
    retry_at: Instant | None = None


def lineage(own: Timeline, parents: Sequence[tuple[Timeline, Lsn]]) -> Lineage:
    return (*parents, (own, None))


def fork_point(one: Lineage, other: Lineage) -> Lsn | None:
    """Return the last position that both lineages share, or None if it cannot be determined.

    If two servers write on the same timeline, the start of that timeline is used.
    """
    point: Lsn | None = None
    for (timeline, left), (same, left_too) in zip(one, other, strict=False):
        if timeline != same:
            return point
        if left is None or left_too is None or left != left_too:
            ends = [end for end in (left, left_too) if end is not None]
            return min(ends) if ends else point
        point = left
    return point


def branches(stale: Lineage, fork: Lsn) -> tuple[Branch, ...]:
    """Return the WAL of a lineage after the fork, as one branch per timeline."""
    found: list[Branch] = []
    began = Lsn(0)
    for timeline, left in stale:
        if left is None or left > fork:
            found.append(Branch(timeline, max(began, fork), left))
        began = began if left is None else left
    return tuple(found)
