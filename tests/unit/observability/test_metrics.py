"""Metrics are accurate, documented, and present from startup."""

import itertools
import math
from dataclasses import replace
from pathlib import Path

import prometheus_client
import pytest
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import NodeName, TargetName, WallTime
from failoverd.core.policy import NodePolicy, TargetPolicy
from failoverd.core.readiness.survey import Check, Verdict
from failoverd.core.reporting.legal_transitions import transitions
from failoverd.core.reporting.step_report import report_step
from failoverd.core.state.events import OperatorMaintains, OperatorPause
from failoverd.core.state.results import StillAlive
from failoverd.core.state.states import name_of
from failoverd.observability.cluster_metrics import BUCKETS, Durations
from failoverd.observability.metrics import METRICS
from tests.support.metrics import MetricsPage, served, told
from tests.support.scripted_failover import PG1, PG2, POLICY, Story, dead, failover, look, well

DOCUMENT = Path(__file__).parents[3] / "docs" / "metrics.md"


def value(metrics, name, **labels):
    return served(metrics)[name, frozenset({"cluster": "main", **labels}.items())]


def chosen(metrics, name, label):
    """Return the values of `label` for which the series is 1."""
    return [
        dict(labels)[label]
        for (served_name, labels), amount in served(metrics).items()
        if served_name == name and amount == 1
    ]


def test_every_served_metric_is_documented():
    document = DOCUMENT.read_text()
    text = told(failover()).text()
    for family in text_string_to_metric_families(text):
        if family.name.startswith("failoverd_"):
            name = family.name + ("_total" if family.type == "counter" else "")
            assert f"`{name}`" in document


def test_every_documented_metric_exists_at_startup():
    metrics = MetricsPage()
    policy = replace(POLICY, targets={TargetName("haproxy"): TargetPolicy()})
    metrics.add("main", replace(policy, synchronous_strict=True, keeper=True))
    metrics.notifying("webhook")
    names = {name for name, _ in served(metrics)}
    absent_where_unknown = {
        "failoverd_replication_lag_bytes",
        "failoverd_replication_lag_seconds",
        "failoverd_wal_at_risk_bytes",
        "failoverd_diverged_commits",
        "failoverd_diverged_wal_bytes",
        "failoverd_last_failover_cause_info",
        "failoverd_last_incident_info",
        "failoverd_application_ok",
        "failoverd_read_pool_member",
        "failoverd_read_pool_failing",
        "failoverd_maintenance_end_timestamp_seconds",
    }
    for line in DOCUMENT.read_text().splitlines():
        if line.startswith("| `failoverd_"):
            name = line.split("`")[1]
            present = {name, f"{name}_count"} & names
            assert present or name in absent_where_unknown, name


def test_every_declared_transition_starts_at_zero():
    metrics = MetricsPage()
    metrics.add("main", POLICY)
    zero = {
        (dict(labels)["from_state"], dict(labels)["to_state"])
        for (name, labels), amount in served(metrics).items()
        if name == "failoverd_state_transitions_total" and amount == 0
    }
    assert {(name_of(before), name_of(after)) for before, after in transitions()} <= zero


def test_failover_and_pause_create_no_new_transition_series():
    metrics = MetricsPage()
    metrics.add("main", POLICY)
    before = {key for key in served(metrics) if "transitions" in key[0]}
    told(failover(), metrics)
    paused = Story().all_well()
    paused.happens(OperatorPause("alice"))
    told(paused, metrics)
    assert {key for key in served(metrics) if "transitions" in key[0]} == before


def test_counters_resume_from_the_journal():
    metrics = MetricsPage()
    metrics.add(
        "main",
        POLICY,
        {("watching", "suspect", "automatic"): 7},
        {("automatic", "succeeded"): 3},
    )
    told(failover(), metrics)
    labels = {"from_state": "watching", "to_state": "suspect", "trigger": "automatic"}
    assert value(metrics, "failoverd_state_transitions_total", **labels) == 8
    ended = {"trigger": "automatic", "outcome": "succeeded"}
    assert value(metrics, "failoverd_failovers_total", **ended) == 4


def test_only_the_current_state_is_set():
    story = failover()
    for steps in range(1, len(story.steps) + 1, 3):
        part = replace(story, steps=story.steps[:steps])
        assert chosen(told(part), "failoverd_state", "state") == [
            name_of(story.steps[steps - 1][2].state)
        ]


def test_gauges_show_new_primary_after_failover():
    metrics = told(failover())
    assert chosen(metrics, "failoverd_primary", "node") == ["pg2"]
    assert value(metrics, "failoverd_timeline") == 2
    assert value(metrics, "failoverd_node_job", node="pg1", job="quarantined") == 1
    assert value(metrics, "failoverd_node_job", node="pg1", job="ok") == 0
    assert value(metrics, "failoverd_wal_lost_bytes") == 0


def test_failover_duration_starts_at_first_failed_probe():
    story = failover()
    metrics = told(story)
    first = next(
        at.monotonic for *_, entry, at in story.steps if entry and entry.to_state == "suspect"
    )
    last = next(at.monotonic for *_, entry, at in story.steps if entry and entry.outcome)
    took = value(metrics, "failoverd_failover_duration_seconds_sum")
    assert took == pytest.approx(last - first, abs=0.03)
    assert value(metrics, "failoverd_failover_duration_seconds_count") == 1


@pytest.mark.parametrize(
    "step", ["detect", "fence", "elect", "salvage", "promote", "confirm", "redirect"]
)
@pytest.mark.long
def test_each_failover_step_is_timed(step):
    metrics = told(failover())
    assert value(metrics, "failoverd_step_duration_seconds_count", step=step) == 1


def test_fence_attempts_are_counted_by_outcome():
    metrics = told(failover())
    told(Story().all_well().primary_dies().answers(StillAlive), metrics)
    name = "failoverd_fence_attempts_total"
    assert value(metrics, name, node="pg1", rung="stop", outcome="fenced") == 1
    assert value(metrics, name, node="pg1", rung="stop", outcome="still_alive") == 1
    ended = {"trigger": "automatic", "outcome": "cancelled"}
    assert value(metrics, "failoverd_failovers_total", **ended) == 1


def test_repeated_probe_report_is_counted_once():
    metrics = told(Story().all_well(1))
    story = Story().all_well(1)
    report = dead(NodeName("pg1"), 2, 200.0)
    for _ in range(3):
        metrics.clusters["main"].probed(report, story.machine)
    labels = {"node": "pg1", "kind": "fresh", "outcome": "refused"}
    assert value(metrics, "failoverd_probe_failures_total", **labels) == 1
    assert value(metrics, "failoverd_node_up", node="pg1") == 0


def test_node_with_priority_never_is_not_promotable():
    never = replace(POLICY.nodes[NodeName("pg2")], never=True)
    metrics = MetricsPage()
    metrics.add("main", replace(POLICY, nodes={**POLICY.nodes, NodeName("pg2"): never}))
    assert [value(metrics, "failoverd_node_promotable", node=n) for n in ("pg1", "pg2")] == [1, 0]


def test_lag_of_unreachable_standby_is_absent_rather_than_zero():
    story = Story().all_well()
    metrics = told(story)
    behind = well(NodeName("pg2"), 9, story.at + 1, lsn=0x3000000)
    metrics.clusters["main"].probed(behind, story.machine)
    assert value(metrics, "failoverd_replication_lag_bytes", node="pg2") == 0x148
    assert value(metrics, "failoverd_wal_at_risk_bytes", node="pg2") == 0x148
    assert value(metrics, "failoverd_replication_lag_seconds", node="pg2") == 0.25
    metrics.clusters["main"].probed(dead(NodeName("pg2"), 10, story.at), story.machine)
    assert not [key for key in served(metrics) if key[0] == "failoverd_replication_lag_bytes"]


def test_removed_node_has_no_series():
    story = Story().all_well()
    metrics = told(story)
    policy = replace(POLICY, nodes={"pg1": NodePolicy("192.0.2.11")})
    before, event, after, _, now = story.steps[-1]
    metrics.stepped("main", event, after, report_step(before, event, after, policy), now, policy)
    assert not [key for key in served(metrics) if ("node", "pg2") in key[1]]


def test_refused_reload_is_counted_but_keeps_last_success_time():
    metrics = MetricsPage()
    metrics.reloaded(ok=True, at=1234.0)
    metrics.reloaded(ok=False, at=9999.0)
    samples = served(metrics)
    at = "failoverd_last_config_reload_success_timestamp_seconds"
    assert samples[at, frozenset()] == 1234.0
    refused = frozenset({("outcome", "refused")})
    assert samples["failoverd_config_reloads_total", refused] == 1


@pytest.mark.parametrize("verdict", [Verdict.FAIL, Verdict.WARN])
def test_check_that_counts_as_a_problem_changes_the_verdict(verdict):
    metrics = told(Story().all_well())
    before = chosen(metrics, "failoverd_verdict", "level")
    metrics.clusters["main"].health.checks = (
        Check(verdict, "", name="slots", node=PG2, is_problem=True),
    )
    assert chosen(metrics, "failoverd_verdict", "level") != before


def test_pause_clears_ready():
    story = Story().all_well()
    assert value(told(story), "failoverd_ready") == 1
    story.happens(OperatorPause("alice"))
    metrics = told(story)
    assert value(metrics, "failoverd_ready") == 0
    assert value(metrics, "failoverd_paused") == 1


def a_round_without_the_standby(story):
    late = replace(well(PG2, 9, story.at), server=None, fresh=look(Outcome.TIMED_OUT, story.at))
    story.sees(well(PG1, 9, story.at), late)


def test_ready_tolerates_one_failed_probe_but_not_a_lasting_outage():
    story = Story().all_well()
    a_round_without_the_standby(story)
    assert value(told(story), "failoverd_ready") == 1
    story.sees(well(PG1, 9, story.at), well(PG2, 9, story.at))
    a_round_without_the_standby(story)
    assert value(told(story), "failoverd_ready") == 1
    for _ in range(2 * POLICY.failures):
        story.at += POLICY.interval_s
        a_round_without_the_standby(story)
    assert value(told(story), "failoverd_ready") == 0
    story.sees(well(PG1, 9, story.at), well(PG2, 9, story.at))
    assert value(told(story), "failoverd_ready") == 1


def test_maintenance_of_the_only_standby_clears_ready_immediately():
    story = Story().all_well()
    for _ in range(2 * POLICY.failures):
        story.at += POLICY.interval_s
        story.sees(well(PG1, 9, story.at), well(PG2, 9, story.at))
    story.happens(OperatorMaintains("ann", PG2, WallTime(story.now.wall + 3600)))
    assert value(told(story), "failoverd_ready") == 0


def test_pause_clears_ready_immediately_despite_failed_probe():
    story = Story().all_well()
    a_round_without_the_standby(story)
    story.happens(OperatorPause("alice"))
    assert value(told(story), "failoverd_ready") == 0


def test_ready_but_for_maintenance_ignores_only_maintenance():
    def excused():
        return value(told(story), "failoverd_ready_but_for_maintenance")

    story = Story().all_well()
    assert excused() == 1
    story.happens(OperatorMaintains("ann", PG2, WallTime(story.now.wall + 3600)))
    for _ in range(2 * POLICY.failures):
        story.at += POLICY.interval_s
        a_round_without_the_standby(story)
    assert value(told(story), "failoverd_ready") == 0
    assert excused() == 1
    story.happens(OperatorPause("alice"))
    assert excused() == 0
    story = failover()
    story.happens(OperatorMaintains("ann", PG1, WallTime(story.now.wall + 3600)))
    assert excused() == 0


def incidents(metrics):
    return [
        dict(labels)
        for (name, labels), amount in served(metrics).items()
        if name == "failoverd_last_incident_info" and amount == 1
    ]


def test_last_incident_info_has_only_the_latest_incident():
    metrics = told(Story().all_well().primary_dies())
    assert [(item["incident"], item["outcome"]) for item in incidents(metrics)] == [
        ("1", "under_way")
    ]
    metrics = told(failover())
    assert [(item["incident"], item["outcome"]) for item in incidents(metrics)] == [
        ("1", "succeeded")
    ]


def test_cause_of_the_last_failover_names_the_old_primary():
    labels = frozenset({"cluster": "main", "node": "pg1", "diagnosis": "crashed"}.items())
    assert served(told(failover()))["failoverd_last_failover_cause_info", labels] == 1


class _ByTheLibrary(Collector):
    """The same series as prometheus_client families, so that the library formats them."""

    def __init__(self, metrics):
        self._metrics = metrics

    def collect(self):
        kinds = {
            "gauge": GaugeMetricFamily,
            "counter": CounterMetricFamily,
            "histogram": HistogramMetricFamily,
        }
        for metric in METRICS:
            family = kinds[metric.kind](
                metric.name.removesuffix("_total"),
                metric.meaning,
                labels=("cluster", *metric.labels),
            )
            for name, cluster in self._metrics.clusters.items():
                for labels, value in metric.samples(cluster):
                    if isinstance(value, Durations):
                        bounds = [floatToGoString(item) for item in (*BUCKETS, math.inf)]
                        buckets = list(zip(bounds, itertools.accumulate(value.counts), strict=True))
                        family.add_metric((name, *labels), buckets, value.total_s)
                    else:
                        family.add_metric((name, *labels), value)
            yield family


@pytest.mark.long
def test_exposition_matches_prometheus_client():
    metrics = told(failover())
    metrics.add('odd "name"\\\n%s', POLICY)
    theirs = CollectorRegistry()
    theirs.register(_ByTheLibrary(metrics))

    def read(text):
        """Parse the samples, so that the order of labels does not matter."""
        return [
            (family.name, family.type, family.documentation, item.name, item.labels, item.value)
            for family in text_string_to_metric_families(text.decode())
            for item in family.samples
        ]

    ours, expected = read(b"".join(metrics.chunks())), read(generate_latest(theirs))
    assert ours[: len(expected)] == expected
    assert len(expected) > 1000


@pytest.mark.parametrize("late_s", [0.0, 0.005, 0.0051, 0.3, 300.0, 301.0])
def test_histogram_buckets_match_prometheus_client(late_s):
    ours, theirs = Durations(), prometheus_client.Histogram("a", "", buckets=BUCKETS, registry=None)
    ours.observe(late_s)
    theirs.observe(late_s)
    (family,) = theirs.collect()
    counted = [item.value for item in family.samples if item.name == "a_bucket"]
    assert list(itertools.accumulate(ours.counts)) == counted
