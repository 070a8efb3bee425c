"""One problem of the verdict: its kind, its level, and a sentence that fits the first line."""

import enum
from dataclasses import dataclass

from failoverd.core.reporting.message import Message
from failoverd.core.reporting.observation_lines import SHORT_ERRORS

SENTENCE_WORDS = 16
"""The longest sentence that leaves room for the outage in the first line of the status."""

CLUSTER_OPTION = "{cluster option}"
"""Follows each command in a problem's text. The status puts `--cluster NAME` there, or nothing."""


class Level(enum.StrEnum):
    """How bad a problem is, in rising order."""

    WELL = "well"
    PENDING = "pending"
    DEGRADED = "degraded"
    CRITICAL = "critical"

    @property
    def rank(self) -> int:
        return list(Level).index(self)


class Kind(enum.StrEnum):
    """The kinds of problem. The values are public."""

    STARTING = "starting"
    FAILOVER = "failover"
    BLOCKED = "blocked"
    SPLIT_BRAIN = "split_brain"
    PRIMARY = "primary"
    WRITES_DOWN = "writes_down"
    COMMITS_HANG = "commits_hang"
    DISK_FULL = "disk_full"
    RESTART_FAILED = "restart_failed"
    PAUSED = "paused"
    ROLLING_RESTART = "rolling_restart"
    ASYNCHRONOUS = "asynchronous"
    RELAXED = "relaxed"
    KEEPER = "keeper"
    NODE = "node"
    REPLICATION = "replication"
    SAFEGUARD = "safeguard"
    COVERAGE = "coverage"
    CHECK = "check"


@dataclass(frozen=True, slots=True)
class Problem:
    kind: Kind
    level: Level
    sentence: str
    subject: str = ""
    """The node or the check that has the problem, or "" if it concerns the whole cluster."""
    detail: str = ""
    """An explanation that is too long for the first line of the status."""
    needs_operator: bool = False
    """Whether failoverd will not get out of this by itself."""
    hint: str = ""
    """What to do about it. It is left out while there are steps that bring the writes back.

    End a command with CLUSTER_OPTION, so that it can be pasted if the daemon has several clusters.
    """
    is_in_hand: bool = False
    """Whether the sentence tells of failoverd's own work, which will end the problem."""


def fits_first_line(sentence: str) -> bool:
    return len(sentence.split()) <= SENTENCE_WORDS


def fitted(kind: Kind, level: Level, message: Message, short: str) -> Problem:
    """Return a problem with the longest sentence that fits. What is left out is its detail."""
    if fits_first_line(message.opening):
        return Problem(kind, level, message.opening, detail=message.rest)
    if fits_first_line(message.summary):
        return Problem(kind, level, message.summary, detail=explanation_of(message))
    return Problem(kind, level, short, detail=str(message))


def explanation_of(message: Message) -> str:
    """Return what a message adds to its summary.

    Other lines may come between the two, so the text must make sense on its own.
    """
    if not message.cause or message.cause in SHORT_ERRORS.values():
        return message.rest
    return f"The last probe reported: {message.cause}. {message.rest}".rstrip()
