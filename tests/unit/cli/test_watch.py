"""`status --watch` fits its terminal, and prints only changes when piped."""

import re

from failoverd.cli import watch
from failoverd.observability.status_document import status_document
from tests.support.scripted_failover import Story

EVENT = {"cluster": "main", "at": "2026-01-02T03:04:05.678+00:00", "state": "suspect",
         "sentence": "suspect: pg1 is crashed"}  # fmt: skip


def status(story):
    return status_document("main", story.machine, story.now, story.policy)


def lines(frame):
    return re.sub(r"\x1b\[[0-9?]*[A-Za-z]", "", frame).split("\r\n")


def test_watch_screen_shows_clusters_above_recent_events():
    shown = lines(watch.frame(([status(Story().all_well())], [EVENT]), "03:04:05", 200, 50))
    text = "\n".join(shown)
    assert text.index("main: All is well: pg1 is the primary.") < text.index(
        "03:04:05.678  main  suspect"
    )


def test_watch_screen_never_exceeds_terminal_size():
    for columns, rows in ((80, 24), (40, 10), (20, 3)):
        frame = watch.frame(([status(Story().all_well())], [EVENT] * 50), "03:04:05", columns, rows)
        shown = lines(frame)
        assert len(shown) <= rows
        assert all(len(line) <= columns for line in shown)


def test_watch_screen_shows_error_when_daemon_is_unreachable():
    shown = lines(watch.frame("no daemon answers on /run/x", "03:04:05", 80, 24))
    assert "no daemon answers on /run/x" in shown


def test_passing_time_does_not_count_as_a_change():
    story = Story().all_well()
    before = watch._at_rest(status(story))
    story.all_well()
    assert watch._at_rest(status(story)) == before
    story.stumbles()
    assert watch._at_rest(status(story)) != before
