"""Measures a command's output as an operator's terminal shows it."""

import math
import re

ROWS, COLUMNS = 24, 100


def rows(text: str) -> int:
    """Return how many rows the text takes. Progress bars, which are redrawn, do not count."""
    lines = re.sub(r"\n+\[.*", "", text.strip()).split("\n")
    return sum(max(1, math.ceil(len(line) / COLUMNS)) for line in lines)


def assert_plans(output: str, *most_rows: int, effect: str = "Applications stay connected") -> None:
    """Check that each plan begins with its effect, and has at most its number of rows.

    A plan is the paragraph that ends with the request for confirmation.
    """
    # The answers were typed ahead, so their line breaks are not where the operator's would be.
    *before_questions, _ = re.sub(r"(\[y/N\]|\[Y/n\]|4\)): ", "\\g<0>\n", output).split("Continue?")
    for text, limit in zip(before_questions, most_rows, strict=True):
        plan = text.rpartition("\n\n")[2]
        assert plan.startswith(effect), output
        assert rows(plan) <= limit, output
        since_last_pause = re.split(r"Inspecting .*|\]: |Which .*", text)[-1]
        assert rows(since_last_pause) < ROWS, output
