"""Judges a drawn case by what its clients were told. Nothing here asks failoverd."""

import enum
import itertools
import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

from tests.lab.harness.checks.commits import Commit, Lost

STEADY_S = 3
"""Writes count as back once this many seconds in a row have had one."""
_RELEASES = ("failoverd relax", "synchronous_standby_names")
"""The commands that release waiting commits. Their risk concerns only later commits."""


class Finding(enum.StrEnum):
    LOST_COMMITS = "lost commits"
    LOST_OBJECTS = "lost objects"
    WRONG_CLAIM = "wrong claim about a loss"
    UNVERIFIED_OBJECTS = "objects not verified"
    TWO_PRIMARIES = "two primaries"
    LONG_OUTAGE = "long outage"
    WRITES_STAY_DOWN = "writes stay down"
    UNVERIFIED = "commits not verified"
    NO_EFFECT = "no effect"


def longest_outage_s(seconds_with_a_write: Iterable[int], watched_s: int) -> int:
    """Return the longest period outside any run of seconds with a write that counts as steady."""
    written = set(seconds_with_a_write)
    runs = (set(range(start, start + STEADY_S)) for start in range(watched_s))
    steady = set().union(*(run for run in runs if run <= written))
    periods = itertools.groupby(range(watched_s), key=steady.__contains__)
    return max((len(list(period)) for is_steady, period in periods if not is_steady), default=0)


def acceptance_times(steps: Iterable[Mapping[str, Any]]) -> list[float]:
    """Return when the operator took each step that warned of losing existing commits."""
    return [
        step["at"]
        for step in steps
        if step["risk"] and not any(words in step["command"] for words in _RELEASES)
    ]


def unaccepted_loss(
    commits: Sequence[Commit], stored_ids: Collection[int], accepted_at: Sequence[float]
) -> Lost:
    """Return the lost commits that no command gave up.

    A command counts only if it came before the surviving history went on without that commit.
    """
    kept = [commit for commit in commits if commit.id in stored_ids]

    def is_accepted(lost: Commit) -> bool:
        went_on_at = min((c.at for c in kept if c.sent_at > lost.at), default=math.inf)
        return any(lost.sent_at < at < went_on_at for at in accepted_at)

    return Lost(c for c in commits if c.id not in stored_ids and not is_accepted(c))


def rival_commits(commits: Sequence[Commit], accepted_at: Sequence[float]) -> list[Commit]:
    """Return the commits that a primary took after a later primary had acknowledged one.

    A node that is promoted by hand and acknowledges nothing is no rival. An earlier primary may
    continue if a command has given up its successor, and the successor acknowledges nothing more.
    """
    began: dict[tuple[str, int], float] = {}
    ended: dict[tuple[str, int], float] = {}
    for commit in sorted(commits, key=lambda commit: commit.at):
        began.setdefault((commit.node, commit.timeline), commit.at)
        ended[commit.node, commit.timeline] = commit.sent_at

    def has_rival(commit: Commit) -> bool:
        return any(
            began[commit.node, commit.timeline] < began[other] < commit.sent_at
            and not any(ended[other] < at < commit.at for at in accepted_at)
            for other in began
        )

    return list(filter(has_rival, commits))
