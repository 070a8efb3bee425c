"""If the primary's host is unreachable, no standby is promoted without a fence proof."""

import pytest

from tests.lab.harness.clusters.quick import QuickCluster

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(240)]


def test_unreachable_host_blocks_failover_without_fence_proof(lab):
    cluster = QuickCluster.build(lab, synchronous=False, rate=50, dead_man=False)
    lab.link_down(cluster.pg1)
    cluster.wait_until(
        lambda: cluster.status()["diagnosis"] == "unreachable", 30, "pg1 is unreachable"
    )
    status = lab.monitor.wait_for_state("blocked", 60)
    assert status["blocked"]["reason"] == "no_fence_proof"
    assert "failoverd confirm-fenced pg1" in status["blocked"]["advice"]
    assert status["diagnosis"] == "unreachable"
    assert cluster.pg2.in_recovery
    assert not cluster.pg1.in_recovery
    assert not (cluster.pg1.data / "standby.signal").exists()

    # The failover is cancelled when the host returns.
    lab.heal()
    cluster.wait_until(
        lambda: (s := cluster.status())["state"] == "watching" and s["diagnosis"] == "healthy",
        60,
        "it is watched again",
    )
    assert cluster.status()["primary"] == "pg1"
    assert cluster.pg2.in_recovery
    assert not (cluster.pg1.data / "standby.signal").exists()
    assert cluster.pg2.sql("show primary_conninfo") != ""
    cluster.ledger.wait_for(100)
