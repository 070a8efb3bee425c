"""In observe mode the daemon takes no action and records what it would have done."""

import json

import pytest

from tests.lab.harness.clusters.quick import QuickCluster

pytestmark = pytest.mark.lab


def observed_incidents(lab):
    history = json.loads(lab.monitor.failoverd("history", "--json").stdout)
    return [incident for incident in history if incident["outcome"] == "observed"]


@pytest.mark.campaign
def test_observe_mode_reports_intended_failover_and_follows_external_promotion(lab):
    cluster = QuickCluster.build(lab, synchronous=False, failover={"mode": "observe"})
    cluster.pg1.kill9_postmaster()
    (observed,) = lab.monitor.wait_until(
        lambda: observed_incidents(lab), 15, "the intended failover is recorded"
    )
    report = lab.monitor.failoverd("report", observed["id"], "--full").stdout
    assert "failoverd would fail over from pg1 to pg2" in report
    assert observed["diagnosis"] == "crashed"
    assert "failoverd would fail over from pg1 to pg2" in observed["sentence"]
    assert "pg2" in observed["sentence"]
    assert cluster.failovers_begun() == 0
    assert not (cluster.pg1.data / "standby.signal").exists()
    assert cluster.pg2.in_recovery
    assert lab.monitor.status()["would"]
    counted = lab.monitor.metric(
        "failoverd_failovers_total", trigger="automatic", outcome="observed"
    )
    assert counted == 1
    cluster.pg2.sql("select pg_promote()")
    cluster.wait_until_failed_over()
    assert cluster.failovers_begun() == 0
    assert len(observed_incidents(lab)) == 1
