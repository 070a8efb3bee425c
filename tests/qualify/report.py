"""Says what has passed, failed, been skipped and not been run."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

from tests.qualify.record import Outcome, Record, Result
from tests.qualify.units import Unit

NOT_RUN = "not run"
COLUMNS = (*Outcome, NOT_RUN)
LISTED_AT_MOST = 20


def counts(units: Sequence[Unit], record: Record, commit: str | None) -> Counter[str]:
    """Count each unit's latest outcome on that commit, or on any."""
    return Counter(last.outcome if (last := record.latest(u, commit)) else NOT_RUN for u in units)


def summary(units: Sequence[Unit], record: Record, commit: str) -> str:
    def in_words(on_commit: str | None) -> str:
        counted = counts(units, record, on_commit)
        return ", ".join(f"{counted[column]} {column}" for column in COLUMNS)

    repeated = sum(_failed_attempt(unit, record, commit) is not None for unit in units)
    caveat = f"Of those that passed, {repeated} failed at an earlier attempt.\n" if repeated else ""
    return (
        f"Of {len(units)} units on commit {commit[:8]}: {in_words(commit)}.\n{caveat}"
        f"With the latest result on any commit: {in_words(None)}."
    )


def report(units: Sequence[Unit], record: Record, commit: str, labs: int) -> Iterator[str]:
    yield from _table(units, record, commit)
    latest = [last for unit in units if (last := record.latest(unit))]
    slowest = sorted(latest, key=lambda result: -result.duration_s)[:10]
    not_run = [unit for unit in units if not record.latest(unit, commit)]
    sections = {
        "Slowest": [f"{result.duration_s:5.0f} s  {result.unit}" for result in slowest],
        "Not run on this commit": [unit.name for unit in not_run[:LISTED_AT_MOST]],
        "Passed only at a second attempt": [
            _describe(first, record) for unit in units if (first := _failed_attempt(unit, record))
        ],
        "Skipped": [_describe(r, record) for r in latest if r.outcome is Outcome.SKIPPED],
        "Failed": [_describe(r, record) for r in latest if r.outcome is Outcome.FAILED],
    }
    if len(not_run) > LISTED_AT_MOST:
        sections["Not run on this commit"].append(f"and {len(not_run) - LISTED_AT_MOST} more")
    for title, lines in sections.items():
        if lines:
            yield f"\n{title}:"
            yield from (f"  {line}" for line in lines)
    spent_s = sum(result.duration_s for unit in units for result in record.results(unit, commit))
    measured = sum(record.measured_s(unit) is not None for unit in units)
    yield (
        f"\nThe runs on this commit add up to {_duration(spent_s)}. With LABS={labs}, expect"
        f" {_duration(_wall_time_s(not_run, record, labs))} for the rest, and"
        f" {_duration(_wall_time_s(units, record, labs))} for all."
        f" {measured} durations are measured, and {len(units) - measured} are estimated."
    )
    yield summary(units, record, commit)


def _table(units: Sequence[Unit], record: Record, commit: str) -> Iterator[str]:
    groups = {
        name: [unit for unit in units if unit.job.group == name]
        for name in sorted({unit.job.group for unit in units})
    }
    yield f"{'':24}{'on this commit':>32}{'on any commit':>32}"
    yield f"{'':24}{''.join(f'{column:>8}' for column in COLUMNS * 2)}{'expected':>10}"
    for name, members in (groups | {"all": units}).items():
        counted = [counts(members, record, on_commit) for on_commit in (commit, None)]
        cells = "".join(f"{count[column]:8}" for count in counted for column in COLUMNS)
        yield f"{name:24}{cells}{_duration(sum(map(record.expected_s, members))):>10}"


def _failed_attempt(unit: Unit, record: Record, commit: str | None = None) -> Result | None:
    """Return an attempt that failed on the same commit as the unit's latest result, a pass."""
    last = record.latest(unit, commit)
    if last is None or last.outcome is not Outcome.PASSED:
        return None
    attempts = record.results(unit, last.commit)
    return next((r for r in attempts if r.was_retried or r.outcome is Outcome.FAILED), None)


def _describe(result: Result, record: Record) -> str:
    log = record.directory / result.log
    return f"{result.unit}\n    on {result.commit[:8]}: {result.reason}\n    {log}"


def _wall_time_s(units: Sequence[Unit], record: Record, labs: int) -> float:
    return sum(record.expected_s(u) / (1 if u.job.needs_idle_machine else labs) for u in units)


def _duration(seconds: float) -> str:
    return f"{seconds / 3600:.1f} h" if seconds >= 7200 else f"{seconds / 60:.0f} min"
