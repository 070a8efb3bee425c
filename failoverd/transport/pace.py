"""Remember how slowly a server or a host answers, and derive timeouts and intervals from that.

Callers compare one ordered `Level`. The last row that applies gives it.

    level       condition                                         it ends with
    PROMPT      no other row applies                              a slow answer, or strain
    RECOVERED   an answer of the last minute was slow             that minute
    DELAYED     the same, without 15 prompt answers since         those answers, or that minute
    LAGGING     the server is strained, or its delay is lasting   the end of both
    OVERLOADED  the lasting delay reaches 0.4 s, or a strained    the end of that delay or strain
                server had an answer that slow in the last minute

A server also counts as strained while its watcher reports that it lacks CPU time.

A single stall therefore reaches only DELAYED, which suspends optional work.
"""

import enum
from collections import deque

from failoverd.core.facts.values import Instant

SLOW_S = 0.2
"""An answer is slow if it takes this much longer than the network needs."""

STRAINED_S, STRAINED_ANSWERS, RECENT_ANSWERS = 0.04, 3, 6
"""A server is strained if three of its last six answers had this delay.

That reveals a host at its CPU quota before any answer is slow.
"""

OVERLOADED_S = 0.4
"""A host with this delay may lose its lease, because a renewal needs four answers."""

REMEMBERED_S = 60.0
JUST_NOW_S = 3.0
LASTING_ANSWERS = 3
"""How many slow answers make a delay lasting. A single stall says nothing about capacity."""

TIMEOUT_PER_DELAY, LONGEST_TIMEOUT_S = 4, 5.0
DECAY_PER_ANSWER, DECAY_PER_TIMEOUT = 0.85, 0.5
"""How fast a lengthened timeout returns to the configured one.

Timeouts shorten it fastest, so that a server that was slow is not allowed to hang for long.
"""

FIRST_SLOWDOWN, LONGEST_FIRST_INTERVAL_S = 3, 25.0
"""How the first sign of slowness lengthens an interval. Safeguards are still seen within 30 s."""
INTERVAL_PER_DELAY, LONGEST_INTERVAL_S = 200, 120.0

RECOVERY_ANSWERS = 15
"""How many prompt answers in a row end the slowness."""


class Level(enum.IntEnum):
    PROMPT = enum.auto()
    RECOVERED = enum.auto()
    DELAYED = enum.auto()
    LAGGING = enum.auto()
    OVERLOADED = enum.auto()


class Pace:
    """The delays of the recent answers of one server or host."""

    def __init__(self) -> None:
        self._delay_s, self._prompt_answers = 0.0, 0
        self._were_strained: deque[bool] = deque(maxlen=RECENT_ANSWERS)
        self._slow_answers: deque[tuple[Instant, float]] = deque(maxlen=64)

    def note_answer(self, delay_s: float, at: Instant) -> None:
        capped_s = min(delay_s, LONGEST_TIMEOUT_S / TIMEOUT_PER_DELAY)
        self._delay_s = max(capped_s, self._delay_s * DECAY_PER_ANSWER)
        self._prompt_answers = 0 if delay_s >= STRAINED_S else self._prompt_answers + 1
        if delay_s >= SLOW_S and self._overlaps_last_slow_answer(delay_s, at):
            return
        self._were_strained.append(delay_s >= STRAINED_S)
        if delay_s >= SLOW_S:
            self._slow_answers.append((at, delay_s))

    def _overlaps_last_slow_answer(self, delay_s: float, at: Instant) -> bool:
        """Return whether one stall has delayed both answers, so that they count as one."""
        return bool(self._slow_answers) and at - delay_s < self._slow_answers[-1][0] - STRAINED_S

    def note_starved(self, now: Instant) -> None:
        """Take the watcher's word that the server is strained, if an answer was just slow too."""
        if self.was_just_slow(now):
            self._were_strained.extend([True] * STRAINED_ANSWERS)

    def was_just_slow(self, now: Instant) -> bool:
        return bool(self._slow_answers) and now - self._slow_answers[-1][0] < JUST_NOW_S

    def note_timeout(self) -> None:
        self._delay_s *= DECAY_PER_TIMEOUT
        self._were_strained.append(False)

    def timeout_s(self, configured_s: float) -> float:
        """Return how long to wait for an answer, provided that the host has got the request."""
        least_s = 2 * configured_s if self._is_strained else configured_s
        return max(configured_s, min(least_s, LONGEST_TIMEOUT_S), TIMEOUT_PER_DELAY * self._delay_s)

    @property
    def was_last_answer_late(self) -> bool:
        return bool(self._were_strained) and self._were_strained[-1]

    @property
    def is_prompt(self) -> bool:
        return self._prompt_answers >= LASTING_ANSWERS

    @property
    def _is_strained(self) -> bool:
        return sum(self._were_strained) >= STRAINED_ANSWERS

    def _slow_delays_s(self, now: Instant) -> list[float]:
        return sorted(delay_s for at, delay_s in self._slow_answers if now - at < REMEMBERED_S)

    def lasting_delay_s(self, now: Instant) -> float:
        """Return the delay that several recent answers have reached, or 0 after a recovery."""
        delays = self._slow_delays_s(now)
        is_lasting = len(delays) >= LASTING_ANSWERS and self._prompt_answers < RECOVERY_ANSWERS
        return delays[-LASTING_ANSWERS] if is_lasting else 0.0

    def level(self, now: Instant) -> Level:
        delays = self._slow_delays_s(now)
        delay_s = max(delays, default=0.0) if self._is_strained else self.lasting_delay_s(now)
        if delay_s >= OVERLOADED_S:
            return Level.OVERLOADED
        if delay_s or self._is_strained:
            return Level.LAGGING
        if not delays:
            return Level.PROMPT
        return Level.DELAYED if self._prompt_answers < RECOVERY_ANSWERS else Level.RECOVERED

    def interval_s(self, configured_s: float, now: Instant) -> float:
        """Return the interval of a probe that starts processes, such as a login."""
        if self.level(now) < Level.DELAYED:
            return configured_s
        at_first_s = min(FIRST_SLOWDOWN * configured_s, LONGEST_FIRST_INTERVAL_S)
        stretched_s = min(INTERVAL_PER_DELAY * self.lasting_delay_s(now), LONGEST_INTERVAL_S)
        return max(configured_s, at_first_s, stretched_s)
