"""Finds the checks in the effects, so that a new one cannot lack a planted defect unnoticed."""

import ast
import re
from collections.abc import Iterable, Iterator

WITHOUT_DEFECT = {
    "attempt": 3,
    "compare_data": 4,
    "confirm_primary": 4,
    "crash_restart": 5,
    "dead_man": 3,
    "dead_man_proof": 12,
    "drain_logical_slots": 4,
    "fence": 14,
    "fence_evidence": 2,
    "freeze": 2,
    "guard": 12,
    "keeper": 3,
    "maintain_slots": 3,
    "measure_loss": 3,
    "prepare_primary": 12,
    "primary_record": 2,
    "promote": 15,
    "refresh": 14,
    "rejoin": 23,
    "rolling_restart": 1,
    "repoint": 11,
    "retain_wal": 2,
    "salvage": 9,
    "salvage_slots": 3,
    "stand_by": 6,
    "start_gate": 1,
    "wal_consumers": 1,
}
"""For each module of effects/, the number of checks that no planted defect quotes.

Raise a number only for a check that the simulator cannot exercise, and give that check a test.
"""

_SQL_CONDITION = re.compile(r"\s+and ")


def unquoted_checks(source: str, quotes: Iterable[str]) -> list[int]:
    """Return the first line number of each check that none of the quotes overlaps."""
    quoted: set[int] = set()
    for quote in quotes:
        if quote in source:
            first = source.count("\n", 0, source.index(quote)) + 1
            quoted.update(range(first, first + len(quote.splitlines())))
    return sorted(lines[0] for lines in _checks(source) if quoted.isdisjoint(lines))


def _checks(source: str) -> Iterator[range]:
    """Yield the lines of each `if` that refuses, each `attempt.done` and each `and` line in SQL."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case (
                ast.If(body=[*_, ast.Raise() as last])
                | ast.If(body=[*_, ast.Return(ast.JoinedStr() | ast.Constant(str())) as last])
                | (ast.Call(ast.Attribute(attr="done"), [_, *_]) as last)
            ):
                yield range(node.lineno, last.end_lineno + 1)
            case ast.Constant(str(text)) if text.lstrip().startswith("select "):
                for number, line in enumerate(text.splitlines(), node.lineno):
                    if _SQL_CONDITION.match(line):
                        yield range(number, number + 1)
