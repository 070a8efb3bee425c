"""A failed standby never affects the primary. These are not `Condition`s, since pg2 is down."""

import pytest

from tests.lab.harness.clusters.quick import QuickCluster, would_work

pytestmark = [pytest.mark.lab, pytest.mark.campaign]

COMMITS = 450
"""The number of commits that the application makes, at 50 a second, in three failure thresholds."""


def hold(cluster, diagnosis):
    cluster.wait_until(
        lambda: cluster.status()["diagnosis"] == diagnosis, 30, f"the primary is {diagnosis}"
    )
    cluster.ledger.wait_for(COMMITS, 60)
    status = cluster.status()
    assert status["diagnosis"] == diagnosis
    assert cluster.failovers_begun() == 0
    assert not (cluster.pg1.data / "standby.signal").exists()
    assert (cluster.pg2.data / "standby.signal").exists()


def heal_and_wait(cluster):
    cluster.lab.heal()
    cluster.wait_until(
        lambda: cluster.status()["diagnosis"] == "healthy", 30, "the primary is healthy"
    )
    cluster.wait_until(lambda: would_work(cluster.lab), 60, "a failover would work again")


def test_hung_standby_does_not_affect_primary(lab):
    cluster = QuickCluster.build(lab, synchronous=False, rate=50)
    cluster.pg2.sigstop_all()
    cluster.wait_until(
        lambda: not cluster.status()["nodes"]["pg2"]["up"], 15, "pg2 does not answer"
    )
    hold(cluster, "healthy")
    cluster.pg2.sigcont_all()
    heal_and_wait(cluster)


def test_stopped_standby_and_partitioned_monitor_cause_no_failover(lab):
    """The standby's host still reaches the primary and reports that."""
    cluster = QuickCluster.build(lab, synchronous=False, rate=50, dead_man=False)
    cluster.pg2.pg_ctl_stop("fast")
    lab.part(lab.monitor, cluster.pg1)
    hold(cluster, "partitioned")
    cluster.pg2.start()
    heal_and_wait(cluster)
