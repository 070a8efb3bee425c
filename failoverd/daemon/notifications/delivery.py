"""Delivers the queued notifications in order, and retries those that fail.

Each receiver has its own queue and task, so an unresponsive receiver does not delay the others.
"""

import asyncio
import contextlib
import functools
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from failoverd import clock
from failoverd.config.daemon_section import Notify
from failoverd.daemon.notifications.senders import NotTold, send
from failoverd.daemon.notifications.spool import Spool
from failoverd.observability import log
from failoverd.observability.daemon_metrics import DaemonMetrics

FIRST_AGAIN_S, LONGEST_AGAIN_S = 1.0, 300.0
GIVEN_UP_AFTER_S = 24 * 3600.0


class Notifications:
    """Queues and delivers notifications for all receivers."""

    def __init__(
        self, receivers: Sequence[Notify], directory: Path, metrics: DaemonMetrics
    ) -> None:
        self._receivers = {receiver.called: receiver for receiver in receivers}
        self._spool = Spool(directory / "notifications")
        self._metrics = metrics
        self._new = {name: asyncio.Event() for name in self._receivers}
        self._number = int(clock.wall() * 1e6)
        self._thread = ThreadPoolExecutor(1, "notify")
        for name in self._receivers:
            metrics.notifying(name)

    def note(self, notice: dict[str, Any]) -> None:
        """Queue a notification without blocking. A thread writes it to disk for delivery."""
        loop = asyncio.get_running_loop()
        for name in self._receivers:
            self._number += 1
            written = loop.run_in_executor(
                self._thread, self._spool.add, name, self._number, clock.wall(),
                {"id": self._number, **notice},
            )  # fmt: skip
            written.add_done_callback(functools.partial(self._on_queued, name))

    def _on_queued(self, name: str, done: asyncio.Future[int]) -> None:
        if done.cancelled():
            return
        error = done.exception()
        if error is not None:
            log.logger().error(f"could not queue a notification for {name}: {error}")
            return
        self._metrics.notifications.labels(name, "dropped").inc(done.result())
        self._new[name].set()

    async def run(self) -> None:
        """Deliver notifications until cancelled."""
        async with asyncio.TaskGroup() as group:
            for name, receiver in self._receivers.items():
                group.create_task(self._deliver(name, receiver))

    def close(self) -> None:
        """Wait until all queued notifications are on disk for the next start."""
        self._thread.shutdown()

    async def _deliver(self, name: str, receiver: Notify) -> None:
        """Deliver one receiver's notifications in order, until cancelled.

        If the receiver keeps rejecting one, later notifications are sent ahead of it.
        """
        refused: dict[Path, _Refusals] = {}
        retry_s = FIRST_AGAIN_S
        while True:
            try:
                done = await self._deliver_next(
                    name, receiver, refused, first_try=retry_s == FIRST_AGAIN_S
                )
            except Exception as error:  # noqa: BLE001 - a delivery must never stop monitoring
                log.logger().error(f"cannot deliver notifications to {name}: {error}")
                done = False
            if done:
                if retry_s != FIRST_AGAIN_S:
                    log.logger().info(f"notifications to {name} have resumed")
                retry_s = FIRST_AGAIN_S
                continue
            await asyncio.sleep(retry_s)
            retry_s = min(retry_s * 2, LONGEST_AGAIN_S)

    async def _deliver_next(
        self, name: str, receiver: Notify, refused: dict[Path, _Refusals], *, first_try: bool
    ) -> bool:
        """Wait for a notification and try to deliver it.

        Return False if the attempt failed and the caller should wait before the next one.
        """
        self._new[name].clear()
        now = clock.monotonic()
        postponed = {
            file: refusal.again_at for file, refusal in refused.items() if refusal.again_at > now
        }
        waiting = await asyncio.to_thread(self._spool.first, name, postponed.keys())
        count = await asyncio.to_thread(self._spool.waiting, name)
        self._metrics.notices_queued.labels(name).set(count)
        if waiting is None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(min(postponed.values()) - now if postponed else None):
                    await self._new[name].wait()
            return True
        outcome = "told"
        try:
            await send(receiver, waiting.document)
        except NotTold as failed:
            if clock.wall() - waiting.noted_at < GIVEN_UP_AFTER_S:
                self._metrics.notifications.labels(name, "failed").inc()
                if first_try and waiting.file not in refused:
                    log.logger().warning(f"could not notify {name}, will retry: {failed}")
                refusals = refused.setdefault(waiting.file, _Refusals()) if failed.reached else None
                return refusals is not None and refusals.count_one_more()
            log.logger().error(f"dropped a notification for {name} after 24 hours: {failed}")
            outcome = "given_up"
        self._metrics.notifications.labels(name, outcome).inc()
        await asyncio.to_thread(self._spool.remove, waiting.file)
        refused.pop(waiting.file, None)
        return True


REJECTIONS_BEFORE_SKIPPING = 3
"""How often a receiver may reject a notification before later ones are sent ahead of it."""


@dataclass(slots=True)
class _Refusals:
    """How often a reachable receiver has rejected one notification, and when to retry."""

    count: int = 0
    again_at: float = 0.0

    def count_one_more(self) -> bool:
        """Count one more rejection of this notification.

        Return True once it has been rejected so often that newer notifications may be sent ahead of
        it.
        """
        self.count += 1
        if self.count < REJECTIONS_BEFORE_SKIPPING:
            return False
        wait_s = min(FIRST_AGAIN_S * 2**self.count, LONGEST_AGAIN_S)
        self.again_at = clock.monotonic() + wait_s
        return True
