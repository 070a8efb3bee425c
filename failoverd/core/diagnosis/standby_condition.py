"""Classify a standby's replication, for the status, the verdict, `check` and the health checks.

Several conditions can apply at once: a standby may be both paused and cut off. Each condition
states what it means to those who ask. Only `check` adds its own wording, because it names a fix.
"""

# ruff: noqa: PIE796 - meanings are compared by identity, so equal ones are not aliases
from __future__ import annotations

import enum
from collections.abc import Iterator
from dataclasses import dataclass

from failoverd.core.facts.cluster import ServerFacts

BEHIND_S = 30.0
"""How long a standby may take to receive WAL, and to replay what it has received."""


class ReplicationFault(enum.StrEnum):
    """The public values of `replication_fault` in the status document."""

    NONE = ""
    NOT_STREAMING = "not streaming"
    REPLAY_PAUSED = "replay paused"
    RECEIVING_LATE = "receiving late"
    REPLAYING_LATE = "replaying late"


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Meaning:
    fault: ReplicationFault
    problem: str
    """The verdict's sentence for the fault."""
    has_stream: bool
    """Whether the condition is compatible with a WAL receiver that is seen to stream."""
    refusal: str
    """Why load balancers must send no queries to the standby, or ""."""


class Condition(enum.Enum):
    DOWN = Meaning(fault=ReplicationFault.NONE, problem="", has_stream=False, refusal="")
    """The server did not answer the probe."""
    WRITABLE = Meaning(fault=ReplicationFault.NONE, problem="", has_stream=False, refusal="")
    UNREADABLE = Meaning(fault=ReplicationFault.NONE, problem="", has_stream=False, refusal="")
    """A WAL receiver runs, but failoverd's role may not read its state."""
    NOT_STREAMING = Meaning(
        fault=ReplicationFault.NOT_STREAMING,
        problem="The standby {node} is not streaming.",
        has_stream=False,
        refusal="",
    )
    SILENT = Meaning(
        fault=ReplicationFault.NOT_STREAMING,
        problem="The standby {node} is not streaming.",
        has_stream=True,
        refusal="",
    )
    """No WAL arrives. A receiver that is cut off reports `streaming` until it times out."""
    PAUSED = Meaning(
        fault=ReplicationFault.REPLAY_PAUSED,
        problem="Replay is paused on the standby {node}.",
        has_stream=True,
        refusal="replay is paused on this standby",
    )
    RECEIVING_LATE = Meaning(
        fault=ReplicationFault.RECEIVING_LATE,
        problem=f"The standby {{node}} receives WAL over {BEHIND_S:g} s late.",
        has_stream=True,
        refusal="",
    )
    REPLAYING_LATE = Meaning(
        fault=ReplicationFault.REPLAYING_LATE,
        problem=f"The standby {{node}} replays WAL over {BEHIND_S:g} s late.",
        has_stream=True,
        refusal="",
    )
    STREAMING = Meaning(fault=ReplicationFault.NONE, problem="", has_stream=True, refusal="")


@dataclass(frozen=True, slots=True)
class Lag:
    """What only a series of polls shows about a standby."""

    is_silent: bool = False
    receive_s: float = 0.0
    replay_s: float = 0.0


NO_LAG = Lag()


def abnormal_conditions(server: ServerFacts | None, lag: Lag = NO_LAG) -> Iterator[Condition]:
    """Yield everything that is wrong with a standby, the most serious first."""
    if server is None or not server.in_recovery:
        yield Condition.DOWN if server is None else Condition.WRITABLE
        return
    if not server.receiver_readable:
        yield Condition.UNREADABLE
    elif server.receiver is None or not server.receiver.streams:
        yield Condition.NOT_STREAMING
    if lag.is_silent:
        yield Condition.SILENT
    if server.replay_paused:
        yield Condition.PAUSED
    if lag.receive_s >= BEHIND_S:
        yield Condition.RECEIVING_LATE
    if lag.replay_s >= BEHIND_S + server.apply_delay_ms / 1000:
        yield Condition.REPLAYING_LATE


def condition_of(server: ServerFacts | None, lag: Lag = NO_LAG) -> Condition:
    """Return a standby's most serious condition."""
    return next(abnormal_conditions(server, lag), Condition.STREAMING)


def has_stream(server: ServerFacts | None) -> bool:
    """Return whether a standby's WAL receiver is seen to stream."""
    return all(condition.value.has_stream for condition in abnormal_conditions(server))
