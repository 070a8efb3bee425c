"""Runs the tests and campaigns that CI omits, and reports how much of them has passed.

A pass stands until the product or the unit's own files change. Such a unit is not run again, so the
same command resumes a run. The exit status is 0 only if every selected unit has a standing pass,
and 2 after a refusal.
"""

# ruff: noqa: T201

import argparse
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from tests.qualify import schedule
from tests.qualify.fingerprint import Revision
from tests.qualify.process import Process
from tests.qualify.record import Outcome, Record, Tree, default_directory
from tests.qualify.report import counts, report, summary
from tests.qualify.runner import run
from tests.qualify.schedule import Batch, Selection
from tests.qualify.units import QualifyError, Suite


def parse_options(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.qualify", description=__doc__)
    option = parser.add_argument
    option("--directory", type=Path, default=default_directory(), help="[%(default)s]")
    option("--minutes", type=float, default=float("inf"), help="end within this time")
    option("--labs", type=int, choices=(1, 2, 3), default=3, help="how many units run at once")
    option("--only", nargs="+", default=[""], help="the units whose name has one of these words")
    option(
        "--select", type=Selection, choices=list(Selection), default=Selection.ALL,
        help="the units that were never run, that last failed or were skipped, or that are cited",
    )  # fmt: skip
    option("--grace", type=float, default=20, help="the seconds that a stopped unit may clean up")
    option("--report", action="store_true", help="run nothing")
    option("--summary", action="store_true", help="print only the counts, with exit status 0")
    option("pytest_options", nargs="*", help="for each run of pytest, after --")
    return parser.parse_args(arguments)


def qualify(suite: Suite, options: argparse.Namespace) -> int:
    # Stopping a unit takes up to two grace periods.
    deadline = time.monotonic() + options.minutes * 60 - 2 * options.grace
    record, tree = Record(options.directory), Tree.read()
    if tree.changes and not options.report:
        raise QualifyError(
            f"the tree has uncommitted changes. Commit or remove them:\n{tree.changes}"
        )
    if options.summary and record.is_empty():
        print(f"Nothing was run on commit {tree.commit[:8]}, according to {record.directory}.")
        return 0
    units = [u for u in suite.list_units() if any(word in u.name for word in options.only)]
    revision = Revision(tree.commit)
    selected = schedule.select(units, options.select, record, revision, suite.citing_pages)
    if options.select is Selection.FAILED and record.is_empty():
        raise QualifyError(f"{record.directory} has no results. Is QUALIFY_DIRECTORY set?")
    if units and not selected and options.select is Selection.FAILED:
        print(summary(units, record, revision), "No unit has an open failure.", sep="\n")
        return 0
    if not (units := selected):
        raise QualifyError("no unit matches the selection.")
    if options.summary:
        print(summary(units, record, revision))
        return 0

    def start(batch: Batch) -> Process:
        return Process(
            batch, revision, record.directory, suite.environment, options.pytest_options,
            options.grace,
        )  # fmt: skip

    if not options.report:
        pending = schedule.pending(units, options.select, record, revision)
        print(f"Units to run: {len(pending)}. Results and logs: {record.directory}", flush=True)
        print(run(schedule.batches(pending, record), start, record, tree, options.labs, deadline))
    print(*report(units, record, revision, options.labs), sep="\n")
    if tree.changes:
        print("These results do not cover the uncommitted changes in the tree.")
        return 1
    standing = counts(record.standing(unit, revision) for unit in units)
    is_open = options.select is Selection.FAILED and any(
        record.open_failure(unit, revision) for unit in units
    )
    return int(is_open or standing[Outcome.PASSED] < len(units))


def main(suite: Suite, arguments: Sequence[str]) -> int:
    try:
        return qualify(suite, parse_options(arguments))
    except QualifyError as error:
        print(f"qualify: {error}", file=sys.stderr)
        return 2
