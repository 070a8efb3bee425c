"""Repeats an action in a background thread for as long as a condition lasts."""

import threading
from collections.abc import Callable

from tests.lab.harness.clusters.quick import QuickCluster

Pause = Callable[[float], object]
"""Waits for the given number of seconds, or until the condition ends."""


class Again:
    """Calls `act` repeatedly between a condition's `begin` and `end`."""

    def __init__(self, act: Callable[[QuickCluster, Pause], None]) -> None:
        self._act = act
        self._over = threading.Event()
        self._failed: list[BaseException] = []
        self._thread: threading.Thread | None = None

    def begin(self, cluster: QuickCluster) -> None:
        self._over.clear()
        self._failed.clear()
        # Use a daemon thread, because `end` is not called if the trial fails.
        self._thread = threading.Thread(target=self._repeat, args=(cluster,), daemon=True)
        self._thread.start()

    def _repeat(self, cluster: QuickCluster) -> None:
        try:
            # A lab that has stopped has no servers, and there is nothing left to act on.
            while not self._over.is_set() and cluster.lab.servers:
                self._act(cluster, self._over.wait)
        except Exception as error:  # noqa: BLE001  # `end` raises it in the test's thread
            self._failed.append(error)

    def end(self, _: QuickCluster) -> None:
        self._over.set()
        if self._thread is not None:
            self._thread.join(30)
        if self._failed:
            raise self._failed[0]
