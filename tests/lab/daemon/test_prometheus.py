"""The alert rules and the dashboard, checked with promtool and a real Prometheus."""

import pytest

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.machine import run
from tests.lab.harness.services.prometheus import Prometheus
from tests.support import monitored

pytestmark = pytest.mark.lab

OF_OTHER_FEATURES = (
    "failoverd_keeper_",
    "failoverd_synchronous_relaxed",
    "failoverd_redirect_end_to_end",
    "failoverd_application_ok",
)
"""tests/unit/observability/test_alert_rules.py checks the queries for these metrics."""


@pytest.mark.timeout(400)
def test_alert_rules_pass_promtool():
    run(["promtool", "check", "rules", monitored.RULES])
    cases = monitored.RULES.with_suffix(".test.yml")
    result = run(["promtool", "test", "rules", cases], check=False, timeout_s=300)
    assert result.returncode == 0, result.stdout + result.stderr


def wrong_queries(exposition):
    """Check the queries, except for metrics of features that this cluster does not have."""
    queries = [*monitored.queries(), *monitored.rule_queries()]
    queries = [query for query in queries if not query.startswith(OF_OTHER_FEATURES)]
    return [wrong for query in queries for wrong in monitored.unserved(query, exposition)]


def expand_grafana_variables(query):
    """Expand Grafana's variables to all clusters and a 10 s rate interval."""
    return query.replace("$__rate_interval", "10s").replace("$cluster", ".*")


def broken_panels(prometheus):
    """Return the dashboard queries that yield no series or lack a label used in their legend."""
    wrong = []
    for query, legend in monitored.drawn():
        series = prometheus.drawn(expand_grafana_variables(query))
        if not series:
            wrong.append(f"nothing: {query}")
        named = set(monitored.LEGEND.findall(legend))
        wrong += [
            f"{sorted(named - labels.keys())}: {query}"
            for labels in series
            if named - labels.keys()
        ]
    return wrong


@pytest.mark.campaign
@pytest.mark.timeout(300)
def test_alerts_fire_and_resolve_and_panels_have_data_during_failover(lab):
    cluster = QuickCluster.build(lab, failover={"mode": "manual", "cooldown": "0s"})
    with Prometheus(lab.monitor) as prometheus:
        fires_and_resolves(cluster, prometheus.firing)
        # The data now covers a failover, a lost standby and its return.
        assert broken_panels(prometheus) == []


def fires_and_resolves(cluster, fires):
    def wait_for(alert: str, *, firing: bool = True) -> None:
        description = f"{alert} {'fires' if firing else 'is resolved'}"
        cluster.wait_until(lambda: (alert in fires()) == firing, 60, description)

    # In manual mode the cluster is reported as not ready. No other alert may fire.
    cluster.wait_until(lambda: fires() <= {"FailoverdNotReady"}, 60, "nothing else is wrong")
    before = cluster.monitor.metrics()
    cluster.pg1.sigstop_all()
    wait_for("FailoverdPrimarySuspect")
    assert "FailoverdFailoverHappened" not in fires()
    cluster.monitor.failoverd("failover", "--yes")
    cluster.wait_until_failed_over()
    wait_for("FailoverdFailoverHappened")
    wait_for("FailoverdPrimarySuspect", firing=False)
    # No standby is left to take over from pg2.
    wait_for("FailoverdNoStandby")
    after = cluster.monitor.metrics()
    run(["promtool", "check", "metrics"], input=after)
    cluster.monitor.failoverd("maintenance", "on")
    in_maintenance = cluster.monitor.metrics()
    cluster.monitor.failoverd("maintenance", "off")
    assert wrong_queries(before + after + in_maintenance) == []
    cluster.pg1.start()
    wait_for("FailoverdNoStandby", firing=False)
    wait_for("FailoverdFailoverHappened", firing=False)
    cluster.daemon.kill()
    wait_for("FailoverdAbsent")
    cluster.restart()
    wait_for("FailoverdAbsent", firing=False)
