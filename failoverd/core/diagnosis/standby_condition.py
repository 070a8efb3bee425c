"""Classify a standby's replication, for the status, the verdict, `check` and the health checks.

Several conditions can apply at once: a standby may be both paused and cut off. Each member of
`Condition` states when it applies and what it means to those who ask, so a new one needs no other
change. Its table test then asks for a row.

Only the status and the verdict know the whole `Lag`: `check` knows `is_silent`, and a `refusal` is
decided without any. The responder (setup/health/health_responder.sh) has its own rules.
"""

import enum
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from failoverd.core.facts.cluster import ServerFacts

BEHIND_S = 30.0
"""How long a standby may take to receive WAL, and to replay what it has received."""


@dataclass(frozen=True, slots=True)
class Lag:
    """What only a series of polls shows about a standby."""

    is_silent: bool = False
    receive_s: float = 0.0
    replay_s: float = 0.0


NO_LAG = Lag()


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """A failure or warning of the check `streaming`. Its texts may name the `{upstream}`."""

    is_failure: bool
    sentence: str
    command: str
    """The fix, which the owner of the data directory runs on the standby's host."""
    note: str


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Meaning:
    applies: Callable[[ServerFacts, Lag], bool] | None
    """The test of a server in recovery, or None if the functions below choose the condition."""
    has_stream: bool
    """Whether the condition is compatible with a WAL receiver that is seen to stream."""
    fault: str = ""
    """The public value of `replication_fault` in the status document."""
    problem: str = ""
    """The verdict's sentence for the fault."""
    refusal: str = ""
    """Why load balancers must send no queries to the standby."""
    finding: Finding | None = None
    """Without one, `check` passes a standby that has a stream, and otherwise looks for a cause."""


RESUME_REPLAY = Finding(
    is_failure=False,
    sentence="replay is paused on this standby",
    command="psql -c 'select pg_wal_replay_resume()'",
    note="if its log names a setting that is too low, raise that and restart it instead",
)


class Condition(enum.Enum):
    """The conditions of a standby, the most serious first."""

    DOWN = Meaning(applies=None, has_stream=False)
    """The server did not answer the probe."""
    WRITABLE = Meaning(applies=None, has_stream=False)  # noqa: PIE796 - compared by identity
    UNREADABLE = Meaning(applies=lambda server, _: not server.receiver_readable, has_stream=False)
    """A WAL receiver runs, but failoverd's role may not read its state."""
    NOT_STREAMING = Meaning(
        applies=lambda server, _: server.receiver_readable and not server.streams,
        has_stream=False,
        fault="not streaming",
        problem="The standby {node} is not streaming.",
    )
    SILENT = Meaning(
        applies=lambda _, lag: lag.is_silent,
        has_stream=True,
        fault="not streaming",
        problem="The standby {node} is not streaming.",
        finding=Finding(
            is_failure=True,
            sentence="this standby receives no WAL from {upstream}",
            command="ping {upstream}",
            note="check the network",
        ),
    )
    """No WAL arrives. A receiver that is cut off reports `streaming` until it times out."""
    PAUSED = Meaning(
        applies=lambda server, _: server.replay_paused,
        has_stream=True,
        fault="replay paused",
        problem="Replay is paused on the standby {node}.",
        refusal="replay is paused on this standby",
        finding=RESUME_REPLAY,
    )
    RECEIVING_LATE = Meaning(
        applies=lambda _, lag: lag.receive_s >= BEHIND_S,
        has_stream=True,
        fault="receiving late",
        problem=f"The standby {{node}} receives WAL over {BEHIND_S:g} s late.",
    )
    REPLAYING_LATE = Meaning(
        applies=lambda server, lag: lag.replay_s >= BEHIND_S + server.apply_delay_ms / 1000,
        has_stream=True,
        fault="replaying late",
        problem=f"The standby {{node}} replays WAL over {BEHIND_S:g} s late.",
    )
    STREAMING = Meaning(applies=None, has_stream=True)


_TESTS = {condition: condition.value.applies for condition in Condition}


def abnormal_conditions(server: ServerFacts | None, lag: Lag = NO_LAG) -> Iterator[Condition]:
    """Yield everything that is wrong with a standby, the most serious first."""
    if server is None or not server.in_recovery:
        yield Condition.DOWN if server is None else Condition.WRITABLE
        return
    for condition, applies in _TESTS.items():
        if applies is not None and applies(server, lag):
            yield condition


def condition_of(server: ServerFacts | None, lag: Lag = NO_LAG) -> Condition:
    """Return a standby's most serious condition."""
    return next(abnormal_conditions(server, lag), Condition.STREAMING)


def has_stream(server: ServerFacts | None) -> bool:
    """Return whether a standby's WAL receiver is seen to stream."""
    return all(condition.value.has_stream for condition in abnormal_conditions(server))
