"""Record a daemon's metrics through a fault, so that they can be replayed to Prometheus.

Alerts wait for minutes, but a cluster settles within seconds. A recording therefore marks the
moments at which the cluster had settled, and a replay stays at each of them for a longer time.
"""

import bisect
import contextlib
import json
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass, field

from tests.lab.harness.hosts.monitor import FETCH, LISTEN_ADDRESS, LISTEN_PORT
from tests.lab.harness.hosts.powered import PoweredMonitor
from tests.support.waiting import wait_until

EVERY_S = 1.0


@dataclass
class Recording:
    scrapes: list[tuple[float, str | None]] = field(default_factory=list)
    """The time and the result of each scrape, which is None if the daemon did not answer."""
    holds: list[tuple[float, float]] = field(default_factory=list)
    """The time of each scrape at which a replay stays, and for how many seconds."""
    began_at: float = 0.0
    """When the event began. A replay counts its seconds from here."""

    @property
    def length_s(self) -> float:
        return self.scrapes[-1][0] - self.began_at + sum(seconds for _, seconds in self.holds)

    def at(self, seconds: float) -> str | None:
        """Return the metrics at that time of a replay. The first and last scrape last forever."""
        moment = self.began_at + seconds
        for held_at, held_s in sorted(self.holds):
            if moment > held_at:
                moment = max(held_at, moment - held_s)
        index = bisect.bisect(self.scrapes, moment, key=lambda scrape: scrape[0])
        return self.scrapes[max(0, index - 1)][1]

    def wait_for_scrape(self) -> float:
        """Wait for a scrape that begins after now, and return its time."""
        now = time.monotonic()
        wait_until(
            lambda: self.scrapes and self.scrapes[-1][0] > now, 30, "a scrape", interval_s=0.2
        )
        return self.scrapes[-1][0]

    def hold(self, seconds: float) -> None:
        """Let the present state last that much longer in a replay."""
        self.holds.append((self.wait_for_scrape(), seconds))

    def hold_last_with(self, sample: str, seconds: float) -> None:
        """Let the last scrape that contained this text last that much longer in a replay."""
        times = [at for at, metrics in self.scrapes if sample in (metrics or "")]
        assert times, f"no scrape has {sample}"
        self.holds.append((times[-1], seconds))


def _scrape(monitor: PoweredMonitor) -> str | None:
    if not monitor.is_on:
        return None
    fetch = [sys.executable, "-I", "-S", FETCH, LISTEN_ADDRESS, str(LISTEN_PORT), "10"]
    try:
        answer = json.loads(monitor.run_in_network(fetch, input="/metrics\n"))
    except AssertionError, subprocess.SubprocessError:  # The host has just lost power.
        return None
    return answer["body"] if answer["status"] == 200 else None


@contextlib.contextmanager
def recorded(monitor: PoweredMonitor) -> Iterator[Recording]:
    """Scrape the daemon from before the block until after it."""
    recording, is_over = Recording(), threading.Event()

    def scrape_until_over() -> None:
        while not is_over.wait(EVERY_S):
            recording.scrapes.append((time.monotonic(), _scrape(monitor)))

    thread = threading.Thread(target=scrape_until_over)
    thread.start()
    try:
        recording.wait_for_scrape()
        recording.began_at = time.monotonic()
        yield recording
        recording.wait_for_scrape()
    finally:
        is_over.set()
        thread.join()
