"""Draw the charts of the last hours for the status page, as SVG."""

from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from html import escape
from typing import Any

from failoverd.api.svg import WIDTH, svg, svg_text
from failoverd.observability.documents import IncidentSummary, RecentSeries, Status
from failoverd.observability.recent_samples import FAILED, WRITE
from failoverd.text import size

ROW, PLOT, LABEL = 72, 40, 20


def last_hours(recent: RecentSeries, status: Status, incidents: Sequence[IncidentSummary]) -> str:
    """Draw charts of the last hours: test write latency, standby lag, and who was primary."""
    series: Mapping[str, Sequence[float | None]] = recent["series"]
    write = ("Test write", series.get(WRITE, ()), 20.0, lambda ms: f"{ms:.0f} ms")
    rows = [write] if WRITE in series else []
    rows += [(f"Lag of {n}", series[n], 1 << 20, size) for n in status["nodes"] if n in series]
    parts = [
        part
        for number, (label, values, least, unit) in enumerate(rows)
        for part in _row(label, values, least, unit, number * ROW)
    ]
    if WRITE in series:
        parts += _failures(series.get(FAILED, ()))
    top = len(rows) * ROW
    parts += _primaries(recent, status, incidents, top)
    began = datetime.fromtimestamp(recent["until"] - recent["minutes"] * 60, UTC)
    parts.append(svg_text("small", 1, top + 60, f"{began:%H:%M} UTC"))
    parts.append(svg_text("small role", WIDTH - 1, top + 60, "now"))
    if WRITE in series and any(series.get(FAILED, ())):
        parts.append(f'<rect class="outage" x="110" y="{top + 50}" width="3" height="12"/>')
        parts.append(svg_text("small", 119, top + 60, "writes were down"))
    return svg(
        "Charts of recent test write latency, replication lag and which node was the primary",
        top + 66,
        parts,
    )


def _row(
    label: str, values: Sequence[float | None], least: float, unit: Any, top: int
) -> Iterator[str]:
    """Draw one chart, with gaps where values are missing.

    The vertical axis ends at the highest value. The `least` parameter sets a minimum for that end.
    """
    highest = max((value for value in values if value is not None), default=0.0)
    scale = max(highest, least)
    bottom, step = top + LABEL + PLOT, WIDTH / (len(values) - 1)
    path, pen = "", "M"
    for place, value in enumerate(values):
        if value is None:
            pen = "M"
            continue
        y = bottom - PLOT * value / scale
        path += f"{pen}{place * step:.1f} {y:.1f}" + ("h0" if pen == "M" else "")
        pen = "L"
    extent = f"peak {unit(highest)}" + (f", scale {unit(scale)}" if scale > highest else "")
    yield svg_text("small", 1, top + 12, label, WIDTH - 7 * len(extent) - 7)
    yield svg_text("small role", WIDTH - 1, top + 12, extent)
    yield f'<path class="base" d="M0 {bottom}H{WIDTH}M0 {bottom - PLOT}H{WIDTH}"/>'
    yield f'<path class="curve" d="{path}"/>'


def _failures(values: Sequence[float | None]) -> Iterator[str]:
    """Mark each minute in which writes failed with a red bar on the write latency chart."""
    step = WIDTH / max(1, len(values) - 1)
    for place, value in enumerate(values):
        if value is not None:
            x = min(WIDTH - 3.0, max(0.0, place * step - 1.5))
            yield (
                f'<rect class="outage" x="{x:.1f}" y="{LABEL}" width="3" height="{PLOT}">'
                "<title>Writes were down</title></rect>"
            )


def _primaries(
    recent: RecentSeries, status: Status, incidents: Sequence[IncidentSummary], top: int
) -> Iterator[str]:
    """Draw a bar that shows which node was the primary when, since this daemon started."""
    yield svg_text("small", 1, top + 12, "Primary")
    lasts_s = recent["minutes"] * 60
    right, name = float(WIDTH), status["primary"]
    start = WIDTH * (1 - recent["observed"] / recent["minutes"])
    for incident in [*(incident for incident in incidents if incident["new_primary"]), None]:
        left = start
        if incident is not None:
            ago_s = recent["until"] - datetime.fromisoformat(incident["ended"]).timestamp()
            # Give the bar a minimum width, so that a node that was just promoted is visible.
            left = min(max(start, WIDTH * (1 - ago_s / lasts_s)), right - 6)
        width = right - left - 2
        if name and width > 0:
            yield (
                f'<rect class="reign" x="{left + 1:.1f}" y="{top + 20}" width="{width:.1f}"'
                f' height="22" rx="4"><title>{escape(name)}</title></rect>'
            )
            if width > 9 * len(name):
                yield svg_text("small", left + 8, top + 35, name)
        if incident is None or left <= start:
            return
        right, name = left, incident["old_primary"]
