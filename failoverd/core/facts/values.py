"""The basic values of the core: names, WAL positions, epochs and times.

An `Instant` is a reading of the daemon's monotonic clock, and is meaningless on another host or
after a reboot.
"""

from dataclasses import dataclass
from typing import NewType


@dataclass(frozen=True, order=True, slots=True)
class Lsn:
    """A position in the WAL, in bytes. Source: PostgreSQL, "pg_lsn Type"."""

    bytes: int

    @classmethod
    def parse(cls, text: str) -> Lsn:
        """Parse an LSN such as `16/B374D848`. Raise ValueError for anything else."""
        high, slash, low = text.partition("/")
        if not slash or not (0 < len(high) <= 8 and 0 < len(low) <= 8):
            raise ValueError(f"not a WAL position: {text!r}")
        return cls((int(high, 16) << 32) + int(low, 16))

    def __str__(self) -> str:
        return f"{self.bytes >> 32:X}/{self.bytes & 0xFFFFFFFF:X}"

    def __sub__(self, other: Lsn) -> int:
        return self.bytes - other.bytes


NodeName = NewType("NodeName", str)
Instant = NewType("Instant", float)
"""Seconds of the daemon's monotonic clock."""

WallTime = NewType("WallTime", float)
"""Unix time in seconds. It is used for display, the cooldown and times set by operators."""

Timeline = NewType("Timeline", int)
TimelineHistory = tuple[tuple[Timeline, Lsn], ...]
"""The ancestors of a timeline, oldest first, each with the position at which it was left."""

SystemIdentifier = NewType("SystemIdentifier", str)
Epoch = NewType("Epoch", int)
"""The number of a failover, which is sent with every action on a host.

It increases with each failover. A host refuses an action whose number is lower than one that it has
already seen.
"""


TargetName = NewType("TargetName", str)
"""The name of a redirect target: a proxy, virtual IP or DNS name that leads to the primary."""


@dataclass(frozen=True, slots=True)
class Now:
    """The current time on the monotonic and the wall clock, read once for each event."""

    monotonic: Instant
    wall: WallTime


def in_seconds(now: Now, seconds: float) -> Instant:
    return Instant(now.monotonic + seconds)


def is_due(at: Instant | None, now: Now) -> bool:
    """Return whether the timer is set and has expired."""
    return at is not None and at <= now.monotonic
