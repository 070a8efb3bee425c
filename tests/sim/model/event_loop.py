"""An asyncio event loop in virtual time, on which one daemon process runs failoverd's coroutines.

The loop stalls and dies with its daemon. The model never runs inside a coroutine, where failoverd
could catch its exceptions: a coroutine hands work to the kernel, and waits for the result.
"""

import asyncio
import contextvars
import itertools
from collections import deque
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass
from types import ModuleType
from typing import Any

import asyncpg

from tests.sim.model.kernel import Kernel, Owner, Steps

SHORTEST_SLEEP_S = 0.04
"""A shorter sleep ends late, because polling every few milliseconds would dominate a run's cost."""
ROUNDING_S = 1e-6
"""Keeps a timer from firing early because the daemon's clock and the kernel's round differently."""

Replacements = Mapping[tuple[ModuleType, str], object]


@dataclass(slots=True)
class _Handle:
    callback: Callable[..., object] | None
    arguments: tuple[object, ...]
    context: contextvars.Context

    def cancel(self) -> None:
        self.callback = None


class _NumberedFuture(asyncio.Future[Any]):
    """A future whose place in a set does not depend on its address, so that runs repeat."""

    number = 0

    def __hash__(self) -> int:
        return self.number


def _is_expected(error: BaseException, task: asyncio.Task[Any]) -> bool:
    """Return whether an exception is failoverd's own, or a statement's, which has its own task."""
    is_statement = getattr(task.get_coro(), "__qualname__", "") == "SqlSession._run"
    if is_statement and isinstance(error, asyncpg.PostgresError | asyncpg.InterfaceError | OSError):
        return True
    return type(error).__module__.startswith("failoverd.")


class VirtualLoop(asyncio.AbstractEventLoop):
    """Inside `with loop`, this is the running loop, and `replacements` are in effect.

    It has no sockets and no subprocesses, so I/O that is not simulated raises NotImplementedError.
    """

    def __init__(
        self, kernel: Kernel, owner: Owner, clock: Callable[[], float], replacements: Replacements
    ) -> None:
        self._kernel, self._owner, self._clock = kernel, owner, clock
        self._replacements = [
            (vars(module), name, getattr(module, name), simulated)
            for (module, name), simulated in replacements.items()
        ]
        self._ready: deque[_Handle] = deque()
        self._is_scheduled = False
        self._future_numbers = itertools.count()
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._outer_loop: asyncio.AbstractEventLoop | None = None

    def __enter__(self) -> None:
        self._outer_loop = asyncio._get_running_loop()
        asyncio._set_running_loop(self)
        for names, name, _, simulated in self._replacements:
            names[name] = simulated

    def __exit__(self, *_: object) -> None:
        for names, name, real, _simulated in self._replacements:
            names[name] = real
        asyncio._set_running_loop(self._outer_loop)

    # The simulator's side.

    async def run(
        self,
        steps: Steps,
        *,
        outlives_caller: bool = False,
        future: asyncio.Future[Any] | None = None,
    ) -> Any:
        """Run a process of the model, and return its result. A cancellation normally ends it.

        Whoever passes the `future` of that result can set another one first.
        """
        future = future or self.create_future()

        def deliver() -> Steps:
            result = yield from steps
            if not future.done():
                future.set_result(result)

        process = self._kernel.spawn(deliver(), self._owner)
        try:
            return await future
        finally:
            process.done = process.done or not outlives_caller

    def fail(self, error: BaseException) -> None:
        """End the simulation with this exception."""

        def throw() -> None:
            raise error

        if self._owner.alive:
            self._kernel.after(0.0, throw)

    def close(self) -> None:
        """Unwind all coroutines. Nothing that they still send reaches the model."""
        self._owner.alive = False
        while self._tasks:
            for task in self._tasks:
                task.cancel()
            self._run_ready()

    def _wake(self) -> None:
        if self._owner.stalled_until > self._kernel.now:
            self._kernel.at(self._owner.stalled_until, self._wake)
        elif self._owner.alive:
            self._run_ready()

    def _run_ready(self) -> None:
        with self:
            while self._ready:
                handle = self._ready.popleft()
                if handle.callback is not None:
                    handle.context.run(handle.callback, *handle.arguments)
        self._is_scheduled = False

    def _enqueue(self, handle: _Handle) -> None:
        if handle.callback is None:
            return
        self._ready.append(handle)
        if not self._is_scheduled:
            self._is_scheduled = True
            self._kernel.after(0.0, self._wake)

    def _check_task(self, task: asyncio.Task[Any]) -> None:
        """Fail on a bug, even in a task that nobody awaits."""
        del self._tasks[task]
        error = None if task.cancelled() else task.exception()
        if error is not None and not _is_expected(error, task):
            self.fail(error)

    # asyncio's side.

    def time(self) -> float:
        return self._clock()

    def call_soon(self, callback: Any, *arguments: Any, context: Any = None) -> Any:
        context = contextvars.copy_context() if context is None else context
        handle = _Handle(callback, arguments, context)
        self._enqueue(handle)
        return handle

    def call_later(self, delay: float, callback: Any, *arguments: Any) -> Any:
        return self.call_at(self.time() + max(delay, SHORTEST_SLEEP_S), callback, *arguments)

    def call_at(self, when: float, callback: Any, *arguments: Any) -> Any:
        handle = _Handle(callback, arguments, contextvars.copy_context())
        self._kernel.after(when - self.time() + ROUNDING_S, self._enqueue, handle)
        return handle

    def create_future(self) -> asyncio.Future[Any]:
        future = _NumberedFuture(loop=self)
        future.number = next(self._future_numbers)
        return future

    def create_task(self, coro: Coroutine[Any, Any, Any], **options: Any) -> asyncio.Task[Any]:
        task = asyncio.Task(coro, loop=self, **options)
        self._tasks[task] = None
        task.add_done_callback(self._check_task)
        return task

    async def run_in_executor(self, executor: object, func: Any, *arguments: Any) -> Any:
        return func(*arguments)

    def get_debug(self) -> bool:
        return False

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Ignore reports from the garbage collector, whose timing is not deterministic."""
