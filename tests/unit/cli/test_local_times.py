"""The local times of --off-since and --at, around daylight saving changes."""

import time
from datetime import UTC, datetime
from datetime import time as time_of_day

import pytest

from failoverd.cli.fencing import last_time_at
from failoverd.cli.switchover import _seconds
from failoverd.observability.headline import clock_time


@pytest.fixture(autouse=True)
def central_europe(monkeypatch):
    """Set the time zone with a POSIX rule, which needs no time zone database."""
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


def utc(*parts):
    return datetime(*parts, tzinfo=UTC).timestamp()


@pytest.mark.parametrize(
    ("typed", "now", "meant"),
    [
        # Clocks go back from 03:00 CEST to 02:00 CET on October 25.
        ("23:30", utc(2026, 10, 25, 10), utc(2026, 10, 24, 21, 30)),
        ("12:00", utc(2026, 10, 25, 10), utc(2026, 10, 24, 10)),
        ("02:30", utc(2026, 10, 25, 10), utc(2026, 10, 25, 1, 30)),
        ("02:30", utc(2026, 10, 25, 0, 45), utc(2026, 10, 25, 0, 30)),
        # Clocks go forward at 02:00 CET on March 29.
        ("12:00", utc(2026, 3, 29, 9), utc(2026, 3, 28, 11)),
        ("03:10", utc(2026, 3, 29, 9), utc(2026, 3, 29, 1, 10)),
    ],
)
def test_time_of_day_means_its_most_recent_occurrence(typed, now, meant):
    assert last_time_at(time_of_day.fromisoformat(typed), now) == meant


def test_date_and_time_use_the_utc_offset_of_that_date():
    assert _seconds("2026-10-25T12:00") - _seconds("2026-10-24T12:00") == 25 * 3600
    assert _seconds("2026-10-25T12:00+02:00") == utc(2026, 10, 25, 10)
    assert clock_time(utc(2026, 3, 28, 11)) == "2026-03-28 12:00 CET"
    assert clock_time(utc(2026, 3, 29, 10)) == "2026-03-29 12:00 CEST"
