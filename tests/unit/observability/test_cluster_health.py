"""The metrics judge the latest step, the status the present, and neither trusts old checks."""

from dataclasses import replace

from failoverd.core.facts.cluster import GateState
from failoverd.core.readiness.survey import Check, Verdict
from failoverd.core.state.events import DeadlinePassed
from failoverd.observability.cluster_health import ClusterHealth
from failoverd.observability.status_document import status_document
from tests.support.builders import PAIR
from tests.support.reported import reported


def health_with(check, are_checks_current):
    cluster, health = reported(PAIR, GateState.NONE), ClusterHealth(PAIR, are_checks_current)
    health.stepped(DeadlinePassed(), cluster.machine, cluster.now, PAIR)
    health.checked((check,), (), cluster.now.monotonic)
    return health


def levels(health, now):
    """Return the level of the verdict in the metrics and in the status."""
    status = status_document("main", health.machine, now, PAIR, health=health)
    return health.verdict.level, status["verdict"]["level"]


def test_outdated_checks_leave_both_verdicts_without_a_further_step():
    is_current = True
    health = health_with(Check(Verdict.FAIL, "", name="lag"), lambda: is_current)
    assert levels(health, health.now) == ("degraded", "degraded")
    is_current = False
    assert levels(health, health.now) == ("pending", "pending")


def test_only_the_status_is_judged_at_the_time_of_the_request():
    health = health_with(Check(Verdict.PASS, "", name="lag"), lambda: True)
    assert levels(health, health.now) == ("well", "well")
    of_metrics, of_status = levels(
        health, replace(health.now, monotonic=health.now.monotonic + 600)
    )
    assert of_metrics == "well" != of_status
