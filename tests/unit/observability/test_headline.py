"""The first two lines of `failoverd status` answer what somebody who was just woken asks first."""

from __future__ import annotations

import pytest

from failoverd.core.state.events import OperatorPause
from failoverd.observability.incident_report import summary
from failoverd.observability.status_document import status_document
from tests.support.scripted_failover import Story, failover


def told(story, *, after_s=0.0):
    entries = [(now.wall, entry) for *_, entry, now in story.steps if entry is not None]
    last = summary("main", 1, entries) if story.machine.epoch else None
    story.at += after_s
    document = status_document("main", story.machine, story.now, story.policy, last)
    return document["headline"]


def test_a_healthy_cluster_is_said_to_be_well_and_who_would_take_over():
    now, forecast = told(Story().all_well())
    assert now == "All is well: pg1 is the primary."
    assert forecast == "If pg1 died now, pg2 would take over."


def test_the_last_failover_is_told_with_what_it_cost():
    now, forecast = told(failover(), after_s=180)
    assert now.startswith("pg2 is the primary. Failed over 3 min ago: pg1 crashed, pg2 took over")
    assert now.endswith("as far as is known no data was lost.")
    assert "nobody would take over: failoverd is still looking at pg1" in forecast


def test_in_a_failover_it_says_what_is_being_done():
    now, _ = told(Story().all_well().primary_dies())
    assert now.startswith("Failing over: making sure that pg1 is stopped. pg1 has crashed")


def test_a_pause_says_who_and_how_it_ends():
    story = Story().all_well()
    story.happens(OperatorPause("ann"))
    now, forecast = told(story)
    assert now.startswith("failoverd is paused by ann")
    assert "failoverd resume" in now
    assert "nobody would take over" in forecast


@pytest.mark.parametrize(("days", "there"), [(6, True), (8, False)])
def test_a_failover_of_long_ago_is_left_to_the_history(days, there):
    now, _ = told(failover(), after_s=days * 86400)
    assert ("Failed over" in now) is there
