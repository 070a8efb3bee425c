"""Decides which units run, and in which order."""

import re
from collections.abc import Iterable, Sequence
from enum import StrEnum
from pathlib import Path

from tests.qualify.fingerprint import Revision
from tests.qualify.record import Outcome, Record
from tests.qualify.units import Job, Unit

Batch = list[Unit]
"""Units of one job that run in one process."""

CITATION = re.compile(r"\]\(\.\./(tests/[\w/]+\.py)#(test_\w+)\)")


class Selection(StrEnum):
    ALL = "all"
    NEW = "new"
    FAILED = "failed"
    SKIPPED = "skipped"
    CITED = "cited"


def select(
    units: Iterable[Unit],
    selection: Selection,
    record: Record,
    revision: Revision,
    citing_pages: Sequence[str],
) -> list[Unit]:
    match selection:
        case Selection.ALL:
            return list(units)
        case Selection.NEW:
            return [unit for unit in units if not record.latest(unit)]
        case Selection.FAILED:
            return [unit for unit in units if record.open_failure(unit, revision)]
        case Selection.SKIPPED:
            skipped = Outcome.SKIPPED
            return [u for u in units if (last := record.latest(u)) and last.outcome is skipped]
        case Selection.CITED:
            text = "".join(Path(page).read_text() for page in citing_pages)
            cited = {f"{file}::{function}" for file, function in CITATION.findall(text)}
            return [unit for unit in units if unit.node_id.partition("[")[0] in cited]


def pending(
    units: Iterable[Unit], selection: Selection, record: Record, revision: Revision
) -> list[Unit]:
    """Return the units to run: those without a standing result, or all for a repetition.

    A failure or skip is also repeated on a new commit, which may have repaired a shared helper.
    """

    def is_settled(unit: Unit) -> bool:
        last = record.standing(unit, revision)
        return last is not None and (
            last.outcome is Outcome.PASSED or last.commit == revision.commit
        )

    is_repetition = selection in (Selection.FAILED, Selection.SKIPPED)
    return [unit for unit in units if is_repetition or not is_settled(unit)]


def batches(units: Iterable[Unit], record: Record) -> list[Batch]:
    """Return the batches, beginning with those that were never run or run longest ago.

    The units of a job stay together if they last ran on the same commit. Among batches of one age,
    those for an idle machine come first, and then the longest, so that all labs end together.
    """
    grouped: dict[tuple[Job, str], Batch] = {}
    for unit in units:
        last = record.latest(unit)
        grouped.setdefault((unit.job, last.commit if last else ""), []).append(unit)

    def priority(batch: Batch) -> tuple[str, bool, float]:
        oldest = min(last.time if (last := record.latest(unit)) else "" for unit in batch)
        return oldest, not batch[0].job.needs_idle_machine, -sum(map(record.expected_s, batch))

    return sorted(grouped.values(), key=priority)


def take_next(
    queue: list[Batch], running: Sequence[Job], record: Record, remaining_s: float
) -> Batch | None:
    """Remove the first batch that may start now, and return those of its units that can finish."""
    if any(job.needs_idle_machine for job in running):
        return None
    for batch in list(queue):
        if not (running and batch[0].job.needs_idle_machine):
            queue.remove(batch)
            if fitting := [unit for unit in batch if record.expected_s(unit) <= remaining_s]:
                return fitting
    return None
