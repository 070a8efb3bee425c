"""Wait for a condition, with a timeout, in any kind of test.

Every timeout raises an error that starts with `not within` and includes the last observation.
"""

import asyncio
import time
from collections.abc import Callable, Iterator


class NotYetError(AssertionError):
    """No answer is available yet. A wait retries on this error; elsewhere it fails the test."""


def wait_until[Found](
    predicate: Callable[[], Found],
    timeout_s: float,
    what: str,
    *,
    evidence: Callable[[], str] = str,
    interval_s: float = 0.02,
) -> Found:
    """Return the first truthy result of `predicate`, or fail with `evidence()` on timeout.

    A slow predicate is polled less often, to reduce the load on a busy machine.
    """
    wait = _Wait(predicate, timeout_s, what, evidence)
    polled_at = time.monotonic()
    for _ in wait.tries():
        took_s = time.monotonic() - polled_at
        time.sleep(max(interval_s, min(4 * took_s, 2.0)))
        polled_at = time.monotonic()
    return wait.found


async def until[Found](
    predicate: Callable[[], Found],
    what: str,
    timeout_s: float = 30.0,
    *,
    evidence: Callable[[], str] = str,
    interval_s: float = 0.01,
) -> Found:
    """Wait like `wait_until`, but let other tasks run between polls."""
    wait = _Wait(predicate, timeout_s, what, evidence)
    for _ in wait.tries():
        await asyncio.sleep(interval_s)
    return wait.found


def in_vain(timeout_s: float, what: str, evidence: str = "") -> AssertionError:
    return AssertionError(f"not within {timeout_s:g} s: {what}\n{evidence}".rstrip())


class _Wait[Found]:
    found: Found

    def __init__(
        self,
        predicate: Callable[[], Found],
        timeout_s: float,
        what: str,
        evidence: Callable[[], str],
    ) -> None:
        self._predicate, self._evidence = predicate, evidence
        self._timeout_s, self._what = timeout_s, what

    def tries(self) -> Iterator[None]:
        """Yield after each failed poll. Return on success, and raise on timeout."""
        deadline = time.monotonic() + self._timeout_s
        while True:
            last = ""
            try:
                self.found = self._predicate()
                if self.found:
                    return
            except NotYetError as error:
                last = str(error)
            if time.monotonic() >= deadline:
                raise in_vain(self._timeout_s, self._what, f"{last}\n{self._evidence()}".lstrip())
            yield
