"""Generate tried.md from the saved results. A condition that was not run is omitted.

Usage: python -m tests.lab.detection.page
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from tests.lab.detection.trial import RESULTS

PAGE = Path(__file__).with_name("tried.md")


def results() -> Sequence[Mapping[str, Any]]:
    """Return the results sorted by outcome (failovers last), diagnosis and name."""
    found = [json.loads(file.read_text()) for file in sorted(RESULTS.glob("*.json"))]
    return sorted(found, key=lambda one: (one["fails_over"], one["diagnosis"], one["condition"]))


def table(rows: Sequence[Mapping[str, Any]]) -> str:
    """Return two tables, without and with a failover, each with one row per diagnosis."""
    dates = sorted({row["date"] for row in rows})
    commits = ", ".join(sorted({row["commit"] for row in rows}))
    lines = [
        "# What detection was tried on",
        "",
        f"{len(rows)} conditions, by `make detection` (`make lab` tries some of them);",
        f"last run {dates[-1]}, commit {commits}.",
    ]
    for fails_over, head in (
        (False, "left alone for three thresholds"),
        (True, "failed over, and the new primary confirmed after"),
    ):
        told: dict[str, list[str]] = {}
        for row in rows:
            if row["fails_over"] is fails_over:
                told.setdefault(row["diagnosis"], []).append(_told(row))
        lines += ["", f"| diagnosis | {head} |", "|---|---|"]
        lines += [f"| `{diagnosis}` | {'<br>'.join(each)} |" for diagnosis, each in told.items()]
    return "\n".join([*lines, ""])


def _told(row: Mapping[str, Any]) -> str:
    note = f" ({row['note']})" if row["note"] else ""
    after = f": {row['failed_over_s']:.1f} s" if row["fails_over"] else ""
    return f"{row['condition']}{note}{after}"


if __name__ == "__main__":
    PAGE.write_text(table(results()))
