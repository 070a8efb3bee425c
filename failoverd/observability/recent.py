"""The last hours of one cluster, a value a minute: how long write checks took, and the lag.

In memory, within a bound: a restart begins anew.
"""

from __future__ import annotations

import math
from array import array
from typing import Any

from failoverd.core.facts.cluster import Instant, NodeReport, Now, Outcome
from failoverd.core.state.machine import Machine
from failoverd.observability.documents import RecentSeries
from failoverd.observability.status_document import lag_bytes

EVERY_S = 60.0
MINUTES = 360
LEAST_SHOWN = 10
WRITE = ""
"""The series of the write check, in ms; the others are called after their standby, in bytes."""


class RecentHours:
    """Of each minute the worst value."""

    def __init__(self, started: Instant) -> None:
        self._first = self._last = int(started // EVERY_S)
        self._series: dict[str, array[float]] = {}

    def probed(self, report: NodeReport, machine: Machine) -> None:
        if report.write.outcome is Outcome.OK:
            self.note(
                WRITE, (report.write.ended_at - report.write.began_at) * 1000, report.began_at
            )
        lag = lag_bytes(report, machine)
        if lag is not None:
            self.note(report.name, lag, report.began_at)

    def note(self, name: str, value: float, at: Instant) -> None:
        minute = int(at // EVERY_S)
        if minute > self._last:
            self._forget(minute)
        if name not in self._series:
            self._series[name] = array("f", [math.nan]) * MINUTES
        line = self._series[name]
        known = line[minute % MINUTES]
        line[minute % MINUTES] = value if math.isnan(known) else max(known, value)

    def _forget(self, minute: int) -> None:
        """What stands where the minutes since the last one belong."""
        for passed in range(max(self._last + 1, minute - MINUTES + 1), minute + 1):
            for line in self._series.values():
                line[passed % MINUTES] = math.nan
        self._last = max(self._last, minute)

    def document(self, now: Now) -> dict[str, Any]:
        """None where nothing was seen. `whole`: it goes as far back as is ever kept."""
        last = int(now.monotonic // EVERY_S)
        self._forget(last)
        shown = min(MINUTES, max(LEAST_SHOWN, last - self._first + 1))
        minutes = [minute % MINUTES for minute in range(last - shown + 1, last + 1)]
        document: RecentSeries = {
            "until": now.wall,
            "minutes": shown,
            "whole": last - self._first >= MINUTES,
            "series": {
                name: [None if math.isnan(line[at]) else line[at] for at in minutes]
                for name, line in self._series.items()
            },
        }
        return dict(document)
