"""A daemon that is starved of CPU. This is not a `Condition` because it cannot serve its status."""

import json

import pytest

from tests.lab.detection.overload import Overload
from tests.lab.harness.clusters.quick import QuickCluster, would_work

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]


def diagnosed(cluster):
    lines = [
        json.loads(line) for line in cluster.daemon.log_text.splitlines() if line.startswith("{")
    ]
    return {line["diagnosis"] for line in lines if line.get("diagnosis")}


@pytest.mark.campaign
def test_starved_daemon_does_not_suspect_primary(lab):
    cluster = QuickCluster.build(lab, synchronous=False, rate=50)
    overload = Overload(nice=19)
    overload.begin(cluster)
    cluster.ledger.wait_for(50 * 20, 120)
    overload.end(cluster)
    cluster.wait_until(
        lambda: cluster.status().get("diagnosis") == "healthy", 30, "the primary is healthy"
    )
    cluster.wait_until(lambda: would_work(lab), 30, "a failover would work")
    assert diagnosed(cluster) <= {"healthy", "blind"}
    assert cluster.failovers_begun() == 0
    assert cluster.pg2.in_recovery
    assert not (cluster.pg1.data / "standby.signal").exists()
