"""An event loop whose clock jumps to the next timer, for code that only sleeps and computes."""

import asyncio
import selectors
from collections.abc import Coroutine
from typing import Any

from failoverd.core.facts.values import Instant

BEGAN = Instant(1000.0)


class _JumpingSelector(selectors.SelectSelector):
    now: float = BEGAN

    def select(self, timeout: float | None = None) -> list[Any]:
        assert timeout is not None, "every task waits, and no timer is set"
        self.now += timeout
        return []


class _VirtualLoop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        self._clock = _JumpingSelector()
        super().__init__(self._clock)

    def time(self) -> float:
        return self._clock.now


def run_in_virtual_time[T](main: Coroutine[Any, Any, T]) -> T:
    """Run the coroutine on a clock that starts at BEGAN."""
    with asyncio.Runner(loop_factory=_VirtualLoop) as runner:
        return runner.run(main)


def virtual_now() -> Instant:
    return Instant(asyncio.get_running_loop().time())
