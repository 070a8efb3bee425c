"""The parts of the cluster state that track restarts, start gates and unfinished power-offs."""

from __future__ import annotations

import enum
from dataclasses import dataclass

from failoverd.core.facts.cluster import Instant, WallTime
from failoverd.core.state.effects import Restart

MAX_FAILED_STARTS = 3
FAILED_STARTS_WINDOW_S = 600.0
"""failoverd stops trying after MAX_FAILED_STARTS failed starts within this time."""

STABLE_AFTER_S = 5.0
"""A start counts as failed unless the server stays up this long."""


class RestartPhase(enum.StrEnum):
    """The progress of restarting one server."""

    REQUESTED = "requested"
    """The start is journaled, and its result is not known yet."""
    STARTED = "started"
    """The server was started, and has not been up for STABLE_AFTER_S yet."""
    FAILED = "failed"
    """The start failed, and will be retried."""
    REFUSED = "refused"
    """A check showed that starting is not safe, or the host did not respond. It is retried."""
    GAVE_UP = "gave_up"
    """Too many starts failed. Nothing is tried until the server runs, or until `failoverd ack`."""
    RUNNING = "running"
    """The server is up. The record is kept only until its failed starts have expired."""


@dataclass(frozen=True, slots=True)
class ServerRestart:
    """The attempts to restart one server."""

    phase: RestartPhase
    as_primary: bool
    why: str
    """The reason for the restart, or else the reason why it failed or was refused."""
    number: int = 0
    """A sequence number that makes each attempt a distinct effect."""
    failed_starts: tuple[WallTime, ...] = ()
    """The times of recent failed starts. An attempt is listed here until it has succeeded."""
    since: Instant = Instant(0.0)
    """When this phase began. Probes that started earlier say nothing about it."""
    retry_at: Instant | None = None
    last_error: str = ""
    """The last fatal error in the server's own log."""
    request: Restart | None = None
    """The effect to run, in the phase REQUESTED. A restarted daemon decides on it again."""


@dataclass(frozen=True, slots=True)
class Gate:
    """The wanted state of a node's start gate, the script that can keep a primary from starting.

    It is journaled before the host is asked to change the gate.
    """

    closed: bool
    confirmed: bool = False
    """Whether the host has reported that this state is on its disk."""
    attempt: int = 0
    since: Instant = Instant(0.0)
    """When the state was last requested or confirmed. Earlier probes say nothing about it."""
    retry_at: Instant | None = None

    @property
    def holds(self) -> bool:
        """Return whether the node's start gate is known to be closed."""
        return self.closed and self.confirmed


@dataclass(frozen=True, slots=True)
class PendingPowerOff:
    """A power-off that may have been requested, and that may still take effect."""

    timeout_s: float
    until: Instant
