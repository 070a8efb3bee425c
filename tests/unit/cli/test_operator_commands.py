"""Times that people type and read, on the days on which their clocks are changed."""

from __future__ import annotations

import time
from datetime import UTC, datetime
from datetime import time as time_of_day

import pytest

from failoverd.cli.operator_commands import (
    SERVES,
    _seconds,
    current_state,
    last_time_at,
    was_reverted,
)
from failoverd.core.diagnosis.diagnosis import FINE
from failoverd.observability.headline import clock_time


@pytest.fixture(autouse=True)
def central_europe(monkeypatch):
    """By its rules alone: no file of time zones is needed."""
    with monkeypatch.context() as there:
        there.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


def utc(*parts):
    return datetime(*parts, tzinfo=UTC).timestamp()


@pytest.mark.parametrize(
    ("told", "now", "meant"),
    [
        # Set back at 03:00 CEST on October 25th, so that it is 02:00 CET once more.
        ("23:30", utc(2026, 10, 25, 10), utc(2026, 10, 24, 21, 30)),
        ("12:00", utc(2026, 10, 25, 10), utc(2026, 10, 24, 10)),
        ("02:30", utc(2026, 10, 25, 10), utc(2026, 10, 25, 1, 30)),
        ("02:30", utc(2026, 10, 25, 0, 45), utc(2026, 10, 25, 0, 30)),
        # Set forward at 02:00 CET on March 29th.
        ("12:00", utc(2026, 3, 29, 9), utc(2026, 3, 28, 11)),
        ("03:10", utc(2026, 3, 29, 9), utc(2026, 3, 29, 1, 10)),
    ],
)
def test_a_time_of_day_is_when_the_clocks_showed_it_last(told, now, meant):
    assert last_time_at(time_of_day.fromisoformat(told), now) == meant


def test_a_time_to_come_is_that_of_the_clocks_then():
    assert _seconds("2026-10-25T12:00") - _seconds("2026-10-24T12:00") == 25 * 3600
    assert _seconds("2026-10-25T12:00+02:00") == utc(2026, 10, 25, 10)
    assert clock_time(utc(2026, 3, 28, 11)) == "2026-03-28 12:00 CET"
    assert clock_time(utc(2026, 3, 29, 10)) == "2026-03-29 12:00 CEST"


# What is said at the end of an act that was followed.


def test_only_a_primary_that_serves_is_said_to_be_as_before():
    assert frozenset(FINE) == SERVES
    assert current_state("pg1", {"diagnosis": "healthy"}) == "pg1 is the primary as before."
    blocked = {"diagnosis": "crashed", "blocked": {"advice": "failoverd unfence pg1"}}
    said = "Nobody has replaced pg1, and it does not work. To do: failoverd unfence pg1"
    assert current_state("pg1", blocked) == said
    suspect = {"diagnosis": "crashed", "blocked": None}
    assert current_state("pg1", suspect).endswith("To do: failoverd status")


@pytest.mark.parametrize(
    ("state", "diagnosis", "over"),
    [
        ("reverting", "healthy", False),
        ("watching", "recovering", False),
        ("suspect", "recovering", False),
        ("watching", "sync_blocked", True),
        ("blocked", "crashed", True),
    ],
)
def test_a_way_back_is_followed_until_somebody_serves_or_nothing_goes_forward(
    state, diagnosis, over
):
    assert was_reverted({"state": state, "diagnosis": diagnosis}) is over
