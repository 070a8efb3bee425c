"""Says what has passed, failed, been skipped and not been run."""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime, timedelta

from tests.qualify.fingerprint import Revision
from tests.qualify.record import Outcome, Record, Result
from tests.qualify.units import Unit

NOT_RUN = "not run"
COLUMNS = (*Outcome, NOT_RUN)
LISTED_AT_MOST = 20


def counts(results: Iterable[Result | None]) -> Counter[str]:
    return Counter(result.outcome if result else NOT_RUN for result in results)


def summary(units: Sequence[Unit], record: Record, revision: Revision) -> str:
    standing = [record.standing(unit, revision) for unit in units]
    exact = [record.latest(unit, revision.commit) for unit in units]
    latest = [record.latest(unit) for unit in units]
    commit = revision.commit[:8]
    lines = [f"Of {len(units)} units, by the results that stand: {_in_words(standing)}."]
    pairs = zip(units, standing, strict=True)
    if repeated := sum(_failed_attempt(unit, last, record) is not None for unit, last in pairs):
        lines.append(f"Of those that passed, {repeated} failed at an earlier attempt.")
    if any(exact):
        lines.append(f"On commit {commit} itself: {_in_words(exact)}.")
    else:
        lines.append(f"Nothing was run on commit {commit} itself.")
    lines.append(f"With the latest result on any commit: {_in_words(latest)}.")
    if oldest := min(filter(None, latest), key=lambda result: result.time, default=None):
        age_days = (datetime.now(UTC) - datetime.fromisoformat(oldest.time)) / timedelta(days=1)
        lines.append(f"The oldest of those results is {age_days:.1f} days old: {oldest.unit}")
    return "\n".join(lines)


def _in_words(results: Iterable[Result | None]) -> str:
    counted = counts(results)
    return ", ".join(f"{counted[column]} {column}" for column in COLUMNS)


def report(units: Sequence[Unit], record: Record, revision: Revision, labs: int) -> Iterator[str]:
    yield from _table(units, record, revision)
    latest = [last for unit in units if (last := record.latest(unit))]
    slowest = sorted(latest, key=lambda result: -result.duration_s)[:10]
    not_run = [unit for unit in units if not record.standing(unit, revision)]
    sections = {
        "Slowest": [f"{result.duration_s:5.0f} s  {result.unit}" for result in slowest],
        "Without a standing result": [unit.name for unit in not_run[:LISTED_AT_MOST]],
        "Passed only at a second attempt": [
            _describe(first, record)
            for unit in units
            if (first := _failed_attempt(unit, record.latest(unit), record))
        ],
        "Skipped": [_describe(r, record) for r in latest if r.outcome is Outcome.SKIPPED],
        "Failed": [_describe(r, record) for u in units if (r := record.open_failure(u, revision))],
    }
    if len(not_run) > LISTED_AT_MOST:
        sections["Without a standing result"].append(f"and {len(not_run) - LISTED_AT_MOST} more")
    for title, lines in sections.items():
        if lines:
            yield f"\n{title}:"
            yield from (f"  {line}" for line in lines)
    spent_s = sum(
        result.duration_s for unit in units for result in record.results(unit, revision.commit)
    )
    measured = sum(record.measured_s(unit) is not None for unit in units)
    yield (
        f"\nThe runs on this commit add up to {_duration(spent_s)}. With LABS={labs}, expect"
        f" {_duration(_wall_time_s(not_run, record, labs))} for the rest, and"
        f" {_duration(_wall_time_s(units, record, labs))} for all."
        f" {measured} durations are measured, and {len(units) - measured} are estimated."
    )
    yield summary(units, record, revision)


def _table(units: Sequence[Unit], record: Record, revision: Revision) -> Iterator[str]:
    groups = {
        name: [unit for unit in units if unit.job.group == name]
        for name in sorted({unit.job.group for unit in units})
    }
    yield f"{'':24}{'standing':>32}{'on any commit':>32}"
    yield f"{'':24}{''.join(f'{column:>8}' for column in COLUMNS * 2)}{'expected':>10}"
    for name, members in (groups | {"all": units}).items():
        standing = counts(record.standing(unit, revision) for unit in members)
        counted = [standing, counts(map(record.latest, members))]
        cells = "".join(f"{count[column]:8}" for count in counted for column in COLUMNS)
        yield f"{name:24}{cells}{_duration(sum(map(record.expected_s, members))):>10}"


def _failed_attempt(unit: Unit, last: Result | None, record: Record) -> Result | None:
    """Return an attempt that failed on the same code as `last`, if that is a pass."""
    if last is None or last.outcome is not Outcome.PASSED:
        return None
    attempts = record.equivalent(unit, last.commit, last.fingerprint)
    return next((r for r in attempts if r.was_retried or r.outcome is Outcome.FAILED), None)


def _describe(result: Result, record: Record) -> str:
    log = record.directory / result.log
    return f"{result.unit}\n    on {result.commit[:8]}: {result.reason}\n    {log}"


def _wall_time_s(units: Sequence[Unit], record: Record, labs: int) -> float:
    return sum(record.expected_s(u) / (1 if u.job.needs_idle_machine else labs) for u in units)


def _duration(seconds: float) -> str:
    return f"{seconds / 3600:.1f} h" if seconds >= 7200 else f"{seconds / 60:.0f} min"
