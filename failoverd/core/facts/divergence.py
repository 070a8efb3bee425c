"""Where the histories of two servers diverged, and the WAL that only one of them has.

A lineage is the content of a timeline history file: the timelines that a server went through,
oldest first, each with the position where it ended. The last entry is the server's current
timeline. Source: PostgreSQL, "Timelines"; src/backend/access/transam/timeline.c.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from failoverd.core.facts.storage import CLEAR, RETRY, stored
from failoverd.core.facts.values import Instant, Lsn, NodeName, Timeline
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
    """The WAL that one server (`node`) has on its disk and another server (`against`) lacks."""

    node: NodeName
    against: NodeName
    timeline: Timeline
    """The last timeline on which the diverged server wrote WAL."""
    fork: Lsn
    commits: int
    wal_bytes: int
    complete: bool
    """Whether all of the diverged WAL was counted.

    If some was already removed or the scan timed out, the counts are only lower bounds.
    """
    running: bool
    """Whether the node may still have been writing while its diverged WAL was counted."""
    commands: tuple[str, ...]
    """Shell commands that list the diverged transactions.

    An operator runs them on the node's host, as the owner of the data directory.
    """
    first_commit: str = ""
    last_commit: str = ""
    """The time of the last diverged commit as pg_waldump prints it, or "" if there is none."""
    waiting_commits: int = stored(0, added=True)
    """How many of the commits still waited for a receiver. Only journal entries have this."""

    @property
    def is_final(self) -> bool:
        return self.complete and not self.running

    @property
    def has_finished_commits(self) -> bool:
        """Whether a client may have been told that one of the counted commits succeeded."""
        return self.commits > self.waiting_commits

    @property
    def sentence(self) -> str:
        at_least = "" if self.is_final else "at least "
        running = ", and its processes have not exited" if self.running else ""
        if self.complete and not self.commits and not self.wal_bytes:
            has = "so far has" if self.running else "has"
            return f"{self.node} {has} no transaction that {self.against} lacks{running}"
        if not self.commits and not self.wal_bytes:
            return (
                f"{self.node} may have transactions that {self.against} lacks (its WAL after"
                f" {self.fork} was not read in full){running}"
            )
        when = f" (the last at {self.last_commit})" if self.last_commit and not self.running else ""
        noun = "transaction" if self.commits == 1 else "transactions"
        waiting = f"; {self.waiting_commits} of them still waited for a receiver, unacknowledged"
        return (
            f"{self.node} has {at_least}{self.commits} {noun}{when} and"
            f" {at_least}{size(self.wal_bytes)} of"
            f" WAL that {self.against} lacks, starting at {self.fork}{running}"
            f"{waiting if self.waiting_commits else ''}"
        )


@dataclass(frozen=True, slots=True)
class DivergenceCount:
    """A measurement of the WAL that only one node has.

    It is repeated until the node has stopped writing.
    """

    divergence: Divergence | None = None
    at: Instant = stored(Instant(0.0), on_restart=CLEAR, timer=None)
    """When the divergence was last measured. Probes that began earlier are ignored."""
    attempt: int = stored(0, on_restart=CLEAR)
    retry_at: Instant | None = stored(None, on_restart=CLEAR, timer=RETRY)


def lineage(own: Timeline, parents: Sequence[tuple[Timeline, Lsn]]) -> Lineage:
    return (*parents, (own, None))


def fork_point(first: Lineage, second: Lineage) -> Lsn | None:
    """Return the last WAL position that two timeline histories share, or None if it is unknown.

    If two servers write on the same timeline, the start of that timeline is used.
    """
    point: Lsn | None = None
    for (timeline, switch_point), (other_timeline, other_switch_point) in zip(
        first, second, strict=False
    ):
        if timeline != other_timeline:
            return point
        if switch_point is None or other_switch_point is None or switch_point != other_switch_point:
            ends = [end for end in (switch_point, other_switch_point) if end is not None]
            return min(ends) if ends else point
        point = switch_point
    return point


def branches(stale: Lineage, fork: Lsn) -> tuple[Branch, ...]:
    """Return the WAL ranges of a timeline history that follow the fork, one for each timeline."""
    result: list[Branch] = []
    began = Lsn(0)
    for timeline, switch_point in stale:
        if switch_point is None or switch_point > fork:
            result.append(Branch(timeline, max(began, fork), switch_point))
        began = began if switch_point is None else switch_point
    return tuple(result)
