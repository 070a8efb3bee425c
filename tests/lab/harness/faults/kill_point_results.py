"""Records and summarizes the results of the kill-at-every-step campaign."""

import json
import os
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.lab.harness.faults.kill_points import Fate, Point, Procedure, Way, kind_of


@dataclass(frozen=True, slots=True)
class Tried:
    procedure: Procedure
    point: Point
    reached: bool
    wrong: str = ""


def kept() -> list[Tried]:
    """Return the results saved in the file `EVERY_STEP_KEPT`, so that a campaign can resume."""
    file = os.environ.get("EVERY_STEP_KEPT")
    if not file or not Path(file).exists():
        return []
    return [_read(json.loads(line)) for line in Path(file).read_text().splitlines()]


def keep(result: Tried) -> None:
    file = os.environ.get("EVERY_STEP_KEPT")
    if file:
        point = [result.point.way, result.point.what, result.point.fate]
        record = {"procedure": result.procedure, "point": point, "reached": result.reached,
                "wrong": result.wrong}  # fmt: skip
        with Path(file).open("a") as lines:
            lines.write(json.dumps(record) + "\n")


def _read(record: dict[str, Any]) -> Tried:
    way, what, fate = record["point"]
    point = Point(Way(way), what, Fate(fate))
    return Tried(Procedure(record["procedure"]), point, record["reached"], record["wrong"])


def figures(results: Sequence[Tried], left: str) -> str:
    """Return one Markdown table for each procedure and kind of call."""
    tables = [
        f"{name}\n\n{_table([result for result in results if part_of(result) == name], left)}"
        for name in sorted({part_of(result) for result in results})
    ]
    return "\n\n".join(tables)


def part_of(result: Tried) -> str:
    if result.procedure is Procedure.SALVAGE:
        return "salvage"
    if result.point.fate is Fate.SLEEPS:
        return "sleeps"
    return f"{result.procedure}, {kind_of(result.point.way, result.point.what)}"


def _table(results: Sequence[Tried], left: str) -> str:
    points = Counter((result.point.way, result.point.fate) for result in results if result.reached)
    fates = [fate for fate in Fate if any(key[1] is fate for key in points)]
    head = f"| called out by | {' | '.join(fates)} |"
    lines = [head, "|---" * (len(fates) + 1) + "|"]
    for way in Way:
        if any(key[0] is way for key in points):
            counts = " | ".join(str(points[way, fate]) for fate in fates)
            lines.append(f"| {way} | {counts} |")
    calls = len({(result.point.way, result.point.what) for result in results if result.reached})
    wrong = sum(bool(result.wrong) for result in results)
    passed = sum(not result.reached for result in results)
    summary = (
        f"{sum(points.values())} deaths at {calls} different calls and writes, {wrong} of them"
        f" ended badly; {passed} points were not come by."
    )
    summary += f" Not tried in that run: {left}." if left else ""
    return "\n".join([summary, "", *lines])
