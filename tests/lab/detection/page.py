"""Generate tried.md from the saved results. A condition that was not run is omitted.

Usage: python -m tests.lab.detection.page
"""

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from tests.lab.detection.trial import RESULTS

PAGE = Path(__file__).with_name("tried.md")


def results() -> Sequence[Mapping[str, Any]]:
    """Return the results sorted by outcome (failovers last), diagnosis and name."""
    rows = [json.loads(file.read_text()) for file in sorted(RESULTS.glob("*.json"))]
    return sorted(rows, key=lambda row: (row["fails_over"], row["diagnosis"], row["condition"]))


def table(rows: Sequence[Mapping[str, Any]]) -> str:
    """Return two tables, without and with a failover, each with one row per diagnosis."""
    lines = [
        "# Conditions that detection is tested on",
        "",
        f"{len(rows)} conditions, by `make detection` (`make lab` runs some of them).",
    ]
    for fails_over, head in (
        (False, "no failover for three thresholds"),
        (True, "failed over, and the time until the new primary was confirmed"),
    ):
        by_diagnosis: dict[str, list[str]] = {}
        for row in rows:
            if row["fails_over"] is fails_over:
                by_diagnosis.setdefault(row["diagnosis"], []).append(_describe(row))
        lines += ["", f"| diagnosis | {head} |", "|---|---|"]
        lines += [
            f"| `{diagnosis}` | {'<br>'.join(cells)} |" for diagnosis, cells in by_diagnosis.items()
        ]
    return "\n".join([*lines, ""])


def _describe(row: Mapping[str, Any]) -> str:
    note = f" ({row['note']})" if row["note"] else ""
    after = f": {row['failed_over_s']:.1f} s" if row["fails_over"] else ""
    return f"{row['condition']}{note}{after}"


if __name__ == "__main__":
    PAGE.write_text(table(results()))
