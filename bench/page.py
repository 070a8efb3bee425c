"""Writes results to docs/performance.md, which shows fewer columns than the benchmarks print."""

import re
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path

SPREAD = re.compile(r"^([\d.]+) (?:/ [\d.]+|\([\d.]+ to [\d.]+\))$")
"""A median that is followed by its maximum or its range."""


def medians(lines: Iterable[str], columns: Mapping[int, str]) -> str:
    """Return the table with only these columns, under these titles, and without spreads.

    `lines` are those of a Markdown table with its header. Any text around the table is dropped.
    """
    rows = [line for text in lines for line in text.splitlines() if line.startswith("|")][2:]
    table = [f"| {' | '.join(columns.values())} |", "|---" * len(columns) + "|"]
    for row in rows:
        cells = [SPREAD.sub(r"\1", cell.strip()) or "-" for cell in row.split("|")[1:]]
        table.append(f"| {' | '.join(cells[index] for index in columns)} |")
    return "\n".join(table)


def write(page: Path, text: str, section: str) -> None:
    """Replace the text between the markers of this section."""
    begin, end = f"<!-- {section}: begin -->", f"<!-- {section}: end -->"
    before, _, rest = page.read_text().partition(begin)
    _, found, after = rest.partition(end)
    if not found:
        sys.exit(f"{page} has no section between {begin} and {end}")
    page.write_text(f"{before}{begin}\n{text}\n{end}{after}")
