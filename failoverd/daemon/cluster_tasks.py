"""Starts and stops each cluster's tasks: monitoring, readiness checks and agent checks."""

import asyncio
import contextlib
import os
from collections import deque
from collections.abc import Callable, Coroutine, Iterator, Sequence
from dataclasses import dataclass, field

EXIT_STATUS = 71
"""The exit status when memory runs out. It is EX_OSERR in sysexits(3)."""

OUT_OF_MEMORY_MESSAGE = b"failoverd is out of memory and exits so that it can be restarted\n"


def is_out_of_memory(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return error.subgroup(MemoryError) is not None
    return isinstance(error, MemoryError)


async def end_when_out_of_memory(main: Coroutine[None, None, None]) -> None:
    """Run the coroutine, and exit the process immediately if memory runs out.

    A clean shutdown needs memory too: asyncio shuts down its executor from a new thread, and
    starting a thread hangs forever without memory. systemd restarts the daemon, and all essential
    state is in the journal. Source: CPython, Lib/asyncio/base_events.py
    (shutdown_default_executor), Lib/threading.py (Thread.start).
    """
    try:
        await main
    except BaseException as error:
        if is_out_of_memory(error):
            os.write(2, OUT_OF_MEMORY_MESSAGE)
            os._exit(EXIT_STATUS)
        raise


APART_S = 0.061803
"""Delay between the starts of two clusters.

It does not divide a second evenly, so the clusters' polls, usually one second apart, are spread
over the whole second.
"""

ALL_WITHIN_S = 120.0
"""All clusters start within this time, however many there are."""

ARRIVING = 16
"""Maximum number of clusters in the `starting` state at once.

Until every node has answered, each poll opens new connections and logs in. If those are slow,
starting more clusters would make them compete for the resources they need to connect.
"""

ARRIVES_WITHIN_S = 5.0
"""The longest time for which a cluster that is still starting keeps another one waiting."""

Work = Callable[[], Coroutine[None, None, None]]


@dataclass(slots=True)
class _Tasks:
    watch: asyncio.Task[None]
    readiness: asyncio.Task[None]
    agent_checks: asyncio.Task[None]
    start: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when the cluster has started or should start now."""


def start_times(
    names: Sequence[str], at_once: frozenset[str] = frozenset()
) -> Iterator[tuple[str, float]]:
    """Yield each cluster with the delay in seconds before its monitoring starts.

    Clusters in `at_once`, such as those with an open incident, start immediately.
    """
    apart_s = min(APART_S, ALL_WITHIN_S / max(1, len(names)))
    paced = 0
    for name in sorted(names, key=lambda cluster: cluster not in at_once):
        if name in at_once:
            yield name, 0.0
        else:
            yield name, paced * apart_s
            paced += 1


async def _wait_for(seconds: float, event: asyncio.Event) -> None:
    """Wait until the event is set or the timeout expires."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(max(0.0, seconds)):
            await event.wait()


class ClusterTasks:
    """Owns the tasks of all clusters. An unexpected error in any task cancels them all."""

    def __init__(self, ended: Callable[[str], None]) -> None:
        self.group: asyncio.TaskGroup | None = None
        """None until the daemon is running."""
        self._ended = ended
        self._tasks: dict[str, _Tasks] = {}
        self._starting: set[str] = set()
        self._queued: deque[asyncio.Event] = deque()

    def begin(
        self, name: str, watch: Work, readiness: Work, agent_checks: Work, after_s: float
    ) -> None:
        """Start monitoring after `after_s` seconds, or as soon as `hurry` is called.

        Readiness checks and agent checks run alongside, and are cancelled when monitoring ends.
        """
        assert self.group is not None
        start, create = asyncio.Event(), self.group.create_task
        self._tasks[name] = _Tasks(
            watch=create(self._watch(name, watch, start, after_s), name=f"cluster {name}"),
            readiness=create(readiness()),
            agent_checks=create(agent_checks()),
            start=start,
        )
        self._tasks[name].watch.add_done_callback(lambda _: self._on_finished(name))

    async def _watch(self, name: str, watch: Work, start: asyncio.Event, after_s: float) -> None:
        if after_s > 0:
            await _wait_for(after_s, start)
            if len(self._starting) >= ARRIVING and not start.is_set():
                self._queued.append(start)
                await _wait_for(ALL_WITHIN_S - after_s, start)
        start.set()
        self._starting.add(name)
        asyncio.get_running_loop().call_later(ARRIVES_WITHIN_S, self.arrived, name)
        await watch()

    def arrived(self, name: str) -> None:
        """Record that this cluster has finished starting, so the next queued one can start."""
        if name not in self._starting:
            return
        self._starting.discard(name)
        while self._queued:
            start = self._queued.popleft()
            if not start.is_set():
                start.set()
                return

    def _on_finished(self, name: str) -> None:
        self.arrived(name)
        tasks = self._tasks.pop(name)
        tasks.readiness.cancel()
        tasks.agent_checks.cancel()
        self._ended(name)

    def has_begun(self, name: str) -> bool:
        return name in self._tasks and self._tasks[name].start.is_set()

    def hurry(self, name: str) -> None:
        """Start monitoring this cluster now, even if its start was delayed to spread the load."""
        if name in self._tasks:
            self._tasks[name].start.set()

    def cancel_readiness_checks(self) -> None:
        for tasks in self._tasks.values():
            tasks.readiness.cancel()

    async def replace_agent_checks(self, name: str, agent_checks: Work) -> None:
        """Replace the task that serves this cluster's HAProxy agent checks."""
        previous = self._tasks[name].agent_checks
        previous.cancel()
        await asyncio.wait([previous])
        if name in self._tasks and self.group is not None:
            self._tasks[name].agent_checks = self.group.create_task(agent_checks())

    async def until_gone(self, names: Sequence[str], timeout_s: float) -> None:
        """Wait until these clusters' tasks have ended or the timeout expires."""
        watches = [self._tasks[name].watch for name in names if name in self._tasks]
        if watches:
            await asyncio.wait(watches, timeout=timeout_s)

    async def until_all_are_over(self) -> None:
        while self._tasks:
            await asyncio.wait([tasks.watch for tasks in self._tasks.values()])
            await asyncio.sleep(0)
