"""Clock access for the daemon, kept in one module.

Decisions use monotonic time (rule 16). Wall time is for display, and for what must survive a
restart of the daemon: schedules, the limits of rule 14, pauses, maintenance and rolling restarts.
"""

import time
from datetime import UTC, datetime

from failoverd.core.facts.values import Instant, Now, WallTime


def monotonic() -> Instant:
    """Return monotonic seconds, which are comparable only within one boot of this host."""
    return Instant(time.monotonic())


def boottime() -> Instant:
    """Return the seconds since boot, including time suspended. Source: clock_gettime(2)."""
    return Instant(time.clock_gettime(time.CLOCK_BOOTTIME))


def wall() -> WallTime:
    """Return Unix time, which is used for display and for the cooldown between failovers."""
    return WallTime(time.time())


def now() -> Now:
    return Now(monotonic(), wall())


def iso_time(at: float) -> str:
    """Format a Unix time as ISO 8601 in UTC, with milliseconds."""
    return datetime.fromtimestamp(at, UTC).isoformat(timespec="milliseconds")
