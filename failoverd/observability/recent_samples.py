"""Keeps a cluster's recent test write latency and replication lag, one value per minute.

The values are kept in a fixed-size buffer in memory, so a restart clears them.
"""

import math
from array import array

from failoverd.core.diagnosis.outage import CANNOT_WRITE
from failoverd.core.facts.cluster import NodeReport, Outcome
from failoverd.core.facts.values import Instant, Now
from failoverd.core.reporting.outage import lacks_synchronous_standbys
from failoverd.core.state.machine import Machine
from failoverd.observability.documents import RecentSeries
from failoverd.observability.node_status import lag_bytes

EVERY_S = 60.0
MINUTES = 360
LEAST_SHOWN = 10
WRITE = ""
"""The key of the chart series that holds the test write's latency, in milliseconds.

The series with replication lag use the standby's name as their key, so this one cannot clash.
"""
FAILED = " failed"
"""The key of the chart series that marks each minute in which the primary could not write."""


class RecentHours:
    """Keeps the highest test write latency and standby lag of each minute, for the charts."""

    def __init__(self, started: Instant) -> None:
        self._first = self._last = int(started // EVERY_S)
        self._series: dict[str, array[float]] = {}

    def probed(self, report: NodeReport, machine: Machine) -> None:
        # A report repeats the last test write, which on an idle primary may be days old.
        if report.write.outcome is Outcome.OK and report.began_at - report.write.ended_at < EVERY_S:
            self.note(
                WRITE, (report.write.ended_at - report.write.began_at) * 1000, report.began_at
            )
        primary = machine.memory.primary
        if (report.name == primary and machine.looked_at) and (
            machine.diagnosis in CANNOT_WRITE or lacks_synchronous_standbys(machine)
        ):
            self.note(FAILED, 1.0, report.began_at)
        lag = lag_bytes(report, machine)
        if lag is not None and machine.view.server(primary) is not None:
            self.note(report.name, lag, report.began_at)

    def note(self, name: str, value: float, at: Instant) -> None:
        minute = int(at // EVERY_S)
        if minute > self._last:
            self._forget(minute)
        if name not in self._series:
            self._series[name] = array("f", [math.nan]) * MINUTES
        series = self._series[name]
        worst = series[minute % MINUTES]
        series[minute % MINUTES] = value if math.isnan(worst) else max(worst, value)

    def _forget(self, minute: int) -> None:
        """Clear the ring buffers' stale values for the minutes since the last recorded value."""
        for passed in range(max(self._last + 1, minute - MINUTES + 1), minute + 1):
            for series in self._series.values():
                series[passed % MINUTES] = math.nan
        self._last = max(self._last, minute)

    def document(self, now: Now) -> RecentSeries:
        """Return the chart data as a JSON document, with None for minutes without a value.

        Its field `whole` is true once the buffer has been filled completely.
        """
        last = int(now.monotonic // EVERY_S)
        self._forget(last)
        shown = min(MINUTES, max(LEAST_SHOWN, last - self._first + 1))
        minutes = [minute % MINUTES for minute in range(last - shown + 1, last + 1)]
        return {
            "until": now.wall,
            "minutes": shown,
            "whole": last - self._first >= MINUTES,
            "observed": min(shown, last - self._first + 1),
            "series": {
                name: [None if math.isnan(series[at]) else series[at] for at in minutes]
                for name, series in self._series.items()
            },
        }
