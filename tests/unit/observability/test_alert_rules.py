"""Alert rules and the dashboard query only metrics that exist, and each alert has a runbook."""

from dataclasses import replace

import pytest
import yaml

from failoverd.core.facts.values import WallTime
from failoverd.core.policy import TargetPolicy
from failoverd.core.state.events import OperatorMaintains, OperatorPause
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
    """Return the metrics of a healthy cluster and of a failover, which cover every series."""
    metrics = told(failover_and_maintenance(), told(Story().all_well()))
    verified = {"result": "verified", "sentence": ""}
    main = metrics.clusters["main"]
    targets = {"dns": TargetPolicy()}
    main.health.policy = replace(main.policy, targets=targets, keeper=True, synchronous_strict=True)
    main.end_to_end = {"targets": {"dns": verified}, "application": verified}
    return metrics.text()


def test_required_alerts_exist():
    assert set(ALERTS) >= WANTED


def test_split_brain_alert_has_no_delay():
    assert 'diagnosis="split_brain"' in ALERTS["FailoverdSplitBrain"]["expr"]
    assert "for" not in ALERTS["FailoverdSplitBrain"]


def test_every_alert_has_severity_and_annotations():
    for name, rule in ALERTS.items():
        assert rule["labels"]["severity"] in ("critical", "warning"), name
        assert set(rule["annotations"]) == {"summary", "description", "runbook_url"}, name


def test_rules_keep_the_labels_of_the_target():
    """One exception compares several targets, and the other is only used to filter."""
    rules = [rule for rule in monitored.rules() if monitored.GROUPED.search(rule["expr"])]
    names = {rule.get("alert") or rule["record"] for rule in rules}
    assert names == {"FailoverdLeaseLost", "failoverd:explained"}


@pytest.mark.long
def test_alerts_panels_and_legends_query_only_served_metrics(exposition):
    queries = [*monitored.rule_queries(), *monitored.queries()]
    queries += [f"{query} by ({label})" for query, label in monitored.legends()]
    assert [wrong for item in queries for wrong in monitored.unserved(item, exposition)] == []


def test_text_of_every_alert_is_tested_with_promtool():
    """Only an evaluation shows that a text's labels and queries have values."""
    tests = yaml.safe_load(monitored.RULES.with_suffix(".test.yml").read_text())["tests"]
    cases = [case for test in tests for case in test.get("alert_rule_test", ())]
    assert {case["alertname"] for case in cases if case.get("exp_alerts")} == set(ALERTS)


def test_query_for_unknown_metric_or_label_is_detected(exposition):
    for wrong in (
        "failoverd_no_such_thing",
        'failoverd_state{state="asleep"} == 1',
        'failoverd_state{mood="good"}',
        'failoverd_node_job{job!="ok"}',
        "sum by (mood) (failoverd_state)",
    ):
        assert monitored.unserved(wrong, exposition) != [], wrong


def test_dashboard_has_variable_datasource_and_unique_panel_ids():
    board = monitored.dashboard()
    assert board["uid"] == "failoverd"
    variables = {item["name"]: item for item in board["templating"]["list"]}
    assert variables["datasource"]["type"] == "datasource"
    for panel in board["panels"]:
        assert panel["datasource"]["uid"] == "${datasource}"
    numbers = [panel["id"] for panel in board["panels"]]
    assert len(set(numbers)) == len(numbers)


def test_dashboard_panels_do_not_overlap():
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
