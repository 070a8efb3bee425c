"""Remember how slowly a server or a host answers, and derive timeouts and intervals from that."""

from __future__ import annotations

from collections import deque

from failoverd.core.facts.values import Instant

SLOW_S = 0.2
"""An answer is slow if it takes this much longer than the network needs."""

OVERLOADED_S = 0.4
"""The lasting delay from which a host may not keep a lease, whose renewal takes four answers."""

REMEMBERED_S = 60.0
LASTING_ANSWERS = 3
"""How many slow answers lengthen the intervals. A single stall says nothing about capacity."""

TIMEOUT_PER_DELAY, LONGEST_TIMEOUT_S = 4, 5.0
DECAY_PER_ANSWER, DECAY_PER_TIMEOUT = 0.85, 0.5
"""How fast a longer timeout returns to the configured one. A hang must not profit from it."""

INTERVAL_PER_DELAY, LONGEST_INTERVAL_S = 100, 120.0


class Pace:
    """The delays of the recent answers of one server or host."""

    def __init__(self) -> None:
        self._delay_s = 0.0
        self._slow_answers: deque[tuple[Instant, float]] = deque(maxlen=64)

    def note_answer(self, delay_s: float, at: Instant) -> None:
        capped_s = min(delay_s, LONGEST_TIMEOUT_S / TIMEOUT_PER_DELAY)
        self._delay_s = max(capped_s, self._delay_s * DECAY_PER_ANSWER)
        if delay_s >= SLOW_S:
            self._slow_answers.append((at, delay_s))

    def note_timeout(self) -> None:
        self._delay_s *= DECAY_PER_TIMEOUT

    def timeout_s(self, configured_s: float) -> float:
        """Return how long to wait for an answer, provided that the host has got the request."""
        return max(configured_s, TIMEOUT_PER_DELAY * self._delay_s)

    def is_slow(self, now: Instant) -> bool:
        """Return whether any recent answer was slow."""
        return bool(self._slow_answers) and now - self._slow_answers[-1][0] < REMEMBERED_S

    def lasting_delay_s(self, now: Instant) -> float:
        """Return the delay that several recent answers have reached, or 0 if few were slow."""
        if not self.is_slow(now):
            return 0.0
        delays = sorted(delay_s for at, delay_s in self._slow_answers if now - at < REMEMBERED_S)
        return delays[-LASTING_ANSWERS] if len(delays) >= LASTING_ANSWERS else 0.0

    def is_still_slow(self, now: Instant) -> bool:
        """Return whether several answers were slow, and the latest ones show no recovery."""
        return self._delay_s >= SLOW_S / 4 and bool(self.lasting_delay_s(now))

    def is_overloaded(self, now: Instant) -> bool:
        return self.is_still_slow(now) and self.lasting_delay_s(now) >= OVERLOADED_S

    def interval_s(self, configured_s: float, now: Instant) -> float:
        """Return the interval of a probe that starts processes, such as a login."""
        stretched_s = min(LONGEST_INTERVAL_S, INTERVAL_PER_DELAY * self.lasting_delay_s(now))
        return max(configured_s, stretched_s)
