"""Commits are counted from poll to poll, and an early test follows when they may have stopped."""

from dataclasses import replace

import pytest

from failoverd.core.facts.values import Lsn
from failoverd.probe.activity import ActivityProbe
from failoverd.transport.pace import Pace
from tests.support.builders import HERE, server


def poll(probe, at, next_xid, outcomes, unflushed, flushed=None):
    """Poll a primary, which by default has flushed some WAL for each transaction."""
    position = HERE + (next_xid * 100 if flushed is None else flushed)
    inserted = str(Lsn(position + unflushed))
    row = {"next_xid": next_xid, "outcomes": outcomes, "inserted_lsn": inserted}
    return probe.update(row, replace(server(at, in_recovery=False), flushed_lsn=Lsn(position)))


def polled(*polls):
    """Poll once a second. Each has the next ID, the latest outcomes and the unflushed bytes."""
    probe, activity = ActivityProbe(), None
    for at, status in enumerate(polls):
        activity = poll(probe, at, *status)
    return probe, activity


@pytest.mark.parametrize(
    ("next_xid", "outcomes", "counts"),
    [(100, "cccccccc", (0, 0)), (102, "accccccc", (1, 1)), (180, "ciccaccc", (60, 10))],
)
def test_only_new_transactions_are_counted(next_xid, outcomes, counts):
    _, activity = polled((100, "cccccccc", 0), (next_xid, outcomes, 0))
    assert (activity.commits, activity.aborts) == counts


def test_commits_that_a_standby_replays_without_new_wal_are_not_counted():
    probe = ActivityProbe()
    for at in range(2):
        row = {"next_xid": 100 + at, "outcomes": "c", "inserted_lsn": None}
        activity = probe.update(row, server(at, in_recovery=True))
    assert (activity.commits, activity.committed_at) == (0, None)


@pytest.mark.parametrize(
    ("polls", "is_due"),
    [
        pytest.param([(9, "c", 0)] * 5, False, id="idle"),
        pytest.param([(9, "c", 0), (10, "c", 0), (10, "c", 0)], False, id="a single commit"),
        pytest.param([(n, "c", 500) for n in range(9, 15)], False, id="busy"),
        pytest.param([(min(n, 12), "c", 0) for n in range(9, 14)], True, id="commits stop"),
        pytest.param([(9, "c", 0), (10, "a", 0)], True, id="aborts"),
        pytest.param([(9, "c", 0), (9, "c", 500), (9, "c", 500)], True, id="unflushed WAL"),
        pytest.param([(n, "c", 500, 0) for n in range(9, 12)], True, id="commits need no disk"),
        pytest.param([(9, "c", 0, 0), (13, "ccca", 0, 160)], True, id="only NOTIFY succeeds"),
        pytest.param([(9, "c", 0), (19, "caaaaaaaaa", 0)], True, id="nearly all abort"),
        pytest.param([(9, "c", 0), (13, "acac", 0)], False, id="caught errors"),
    ],
)
def test_early_test_needs_a_reason_and_is_not_repeated(polls, is_due):
    probe, _ = polled(*polls)
    assert probe.calls_for_test(10.0, Pace()) is is_due
    assert not probe.calls_for_test(20.0, Pace())


@pytest.mark.parametrize(("outcomes", "unflushed", "is_due"), [("a", 0, False), ("c", 500, True)])
def test_slow_server_is_spared_a_second_test_unless_its_wal_is_stuck(outcomes, unflushed, is_due):
    pace, probe = Pace(), ActivityProbe()
    pace.note_answer(3.0, 0.0)
    calls = []
    for at in range(9):
        next_xid = at if outcomes == "a" else 0
        poll(probe, at, next_xid, outcomes, unflushed)
        calls.append(probe.calls_for_test(at, pace))
    assert calls.count(True) == (2 if is_due else 1)
