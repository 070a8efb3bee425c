"""Acknowledged commits, and the rules by which they prove that there were two primaries.

CI never retries a failure whose message says "two primaries" or "lost commits".
"""

import itertools
import math
from collections.abc import Iterable, Sequence
from typing import NamedTuple


class Commit(NamedTuple):
    """A commit that a node acknowledged. Times are Unix times."""

    id: int
    at: float
    node: str
    """The server or proxy that the client was connected to."""
    timeline: int
    sent_at: float


class Stretch(NamedTuple):
    """A run of consecutive acknowledgements from one node on one timeline."""

    node: str
    timeline: int
    acknowledged: int


class Lost(tuple[Commit, ...]):
    """Acknowledged commits that a server lacks. Any failed assertion on them names the loss."""

    __slots__ = ()

    def __repr__(self) -> str:
        return f"lost commits: {len(self)}, first {self[0]}" if self else "no loss"


def stretches_of(commits: Iterable[Commit]) -> tuple[Stretch, ...]:
    groups = itertools.groupby(commits, key=lambda commit: (commit.node, commit.timeline))
    return tuple(Stretch(*source, sum(1 for _ in group)) for source, group in groups)


def assert_one_primary(
    clients: Sequence[Sequence[Commit]], timelines: Iterable[tuple[int, float]] = ()
) -> None:
    """Fail if a client alternated between nodes, or committed on a timeline that had a successor.

    `clients` holds the commits of each client of one cluster. `timelines` pairs timelines with
    times at which they existed, which reveals a new primary that no client has reached. A commit
    counts from when it was sent, because a client on a busy machine may read the reply late.
    """
    commits = list(itertools.chain(*clients))
    began: dict[int, float] = {}
    for timeline, at in (*timelines, *((commit.timeline, commit.at) for commit in commits)):
        began[timeline] = min(at, began.get(timeline, math.inf))
    ended = {
        timeline: min((at for later, at in began.items() if later > timeline), default=math.inf)
        for timeline in began
    }
    stale = [commit for commit in commits if commit.sent_at > ended[commit.timeline]]
    assert not stale, (
        f"two primaries: {len(stale)} commits were acknowledged by a replaced primary,"
        f" first {stale[0]}; the timelines began at {began}"
    )
    for stretches in map(stretches_of, clients):
        sources = {(stretch.node, stretch.timeline) for stretch in stretches}
        assert len(sources) == len(stretches), f"two primaries took turns: {stretches[:10]}"
