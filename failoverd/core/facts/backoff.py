"""Compute the delay before the next attempt at something that keeps failing."""

from dataclasses import dataclass

from failoverd.core.facts.values import Instant, Now, in_seconds

MAX_DOUBLINGS = 10


@dataclass(frozen=True, slots=True)
class Backoff:
    """A delay that starts at `first_s`, and doubles with each failure up to `longest_s`."""

    first_s: float
    longest_s: float

    def delay_s(self, failures: int) -> float:
        """Return the delay after an attempt that this many failed attempts have preceded."""
        return min(self.longest_s, self.first_s * 2.0 ** min(failures, MAX_DOUBLINGS))

    def retry_at(self, now: Now, failures: int) -> Instant:
        """Return the time at which that delay ends, if it begins now."""
        return in_seconds(now, self.delay_s(failures))
