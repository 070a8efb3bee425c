"""Alerts and dashboard ask only for what is served, and each alert says what to do."""

from __future__ import annotations

import re

import pytest

from failoverd.core.facts.cluster import WallTime
from failoverd.core.state.events import OperatorMaintains, OperatorPause
from failoverd.observability.metrics import exposition as served
from tests.support import monitored
from tests.support.metrics import told
from tests.support.scripted_failover import PG1, Story, failover

ALERTS = {rule["alert"]: rule for rule in monitored.alerts()}
WANTED = {
    "FailoverdPrimarySuspect", "FailoverdFailoverHappened", "FailoverdFailoverFailed",
    "FailoverdBlocked", "FailoverdNotReady", "FailoverdNoStandby", "FailoverdLag",
    "FailoverdSplitBrain", "FailoverdAbsent", "FailoverdLeaseLost", "FailoverdReloadFailed",
    "FailoverdLoopLate",
}  # fmt: skip


def failover_and_maintenance():
    story = failover()
    until = WallTime(story.now.wall + 3600)
    story.happens(OperatorMaintains("me", PG1, until))
    story.happens(OperatorPause("me", until))
    return story


@pytest.fixture(scope="module")
def exposition():
    """Of a cluster with a standby, and after a failover: every series that may be there is."""
    metrics = told(failover_and_maintenance(), told(Story().all_well()))
    return b"".join(served(metrics)).decode()


def test_every_alert_that_was_promised_is_there():
    assert set(ALERTS) >= WANTED


def test_an_alert_says_what_it_is_about_and_how_grave():
    for name, rule in ALERTS.items():
        assert rule["labels"]["severity"] in ("critical", "warning"), name
        assert set(rule["annotations"]) == {"summary", "description", "runbook_url"}, name


def test_no_runbook_is_left_of_an_alert_that_is_gone():
    assert {page.stem for page in monitored.RUNBOOKS.glob("*.md")} == set(ALERTS)


def test_alerts_panels_and_legends_ask_for_what_is_served(exposition):
    asked = [rule["expr"] for rule in ALERTS.values()] + list(monitored.queries())
    asked += [f"{query} by ({label})" for query, label in monitored.legends()]
    assert [wrong for one in asked for wrong in monitored.unserved(one, exposition)] == []


def test_an_alert_names_only_labels_that_its_query_leaves(exposition):
    for rule in ALERTS.values():
        metric = monitored.SELECTOR.search(rule["expr"])[1]
        served = monitored.samples(exposition)
        labels = set().union(*(one.labels for one in served if one.name == metric))
        groups = monitored.GROUPED.findall(rule["expr"])
        for label in re.findall(r"\$labels\.(\w+)", " ".join(rule["annotations"].values())):
            assert label in labels, rule["alert"]
            assert all(label in re.split(r",\s*", group) for group in groups), rule["alert"]


def test_a_query_for_what_is_not_served_would_be_found(exposition):
    for wrong in (
        "failoverd_no_such_thing",
        'failoverd_state{state="asleep"} == 1',
        'failoverd_state{mood="good"}',
        "sum by (mood) (failoverd_state)",
    ):
        assert monitored.unserved(wrong, exposition) != [], wrong


def test_the_dashboard_can_be_imported_anywhere():
    board = monitored.dashboard()
    assert board["uid"] == "failoverd"
    variables = {one["name"]: one for one in board["templating"]["list"]}
    assert variables["datasource"]["type"] == "datasource"
    for panel in board["panels"]:
        assert panel["datasource"]["uid"] == "${datasource}"
    numbers = [panel["id"] for panel in board["panels"]]
    assert len(set(numbers)) == len(numbers)


def test_no_two_panels_lie_over_each_other():
    taken = set()
    for panel in monitored.dashboard()["panels"]:
        place = panel["gridPos"]
        cells = {
            (x, y)
            for x in range(place["x"], place["x"] + place["w"])
            for y in range(place["y"], place["y"] + place["h"])
        }
        assert not cells & taken, panel["title"]
        assert place["x"] + place["w"] <= 24
        taken |= cells
