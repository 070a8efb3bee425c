"""While the journal's disk is full the daemon reports it and takes no action, then recovers."""

import pytest

from tests.lab.detection.full_disk import ask_in_vain, fill, make_room, small_state_directory
from tests.lab.harness.clusters.quick import QuickCluster

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]


def probe_count(lab):
    count = lab.monitor.metric("failoverd_probe_duration_seconds_count", node="pg1", kind="fresh")
    return count or 0


@pytest.mark.campaign
def test_failover_waits_and_commands_are_refused_until_journal_is_writable(lab):
    cluster = QuickCluster.build(lab, synchronous=False, rate=50, prepare=small_state_directory)
    fill(cluster)
    cluster.pg1.kill9_postmaster()
    cluster.wait_until(
        lambda: "all actions are suspended" in cluster.daemon.log_text, 15, "the log says so"
    )
    cluster.wait_until(lambda: cluster.status()["journal_failing"], 15, "the status says so")
    before = probe_count(lab)
    cluster.wait_until(lambda: probe_count(lab) >= before + 9, 60, "pg1 is probed 9 more times")
    status = cluster.status()
    assert "cannot save its state" in status["journal_failing"]
    assert status["diagnosis"] == "blind"
    assert not status["nodes"]["pg1"]["up"]
    assert cluster.failovers_begun() == 0
    assert not (cluster.pg1.data / "standby.signal").exists()
    assert cluster.pg2.in_recovery
    assert "cannot save its state" in ask_in_vain(cluster)
    make_room(cluster)
    cluster.wait_until_failed_over(60)
    assert cluster.status()["journal_failing"] == ""
    lab.monitor.failoverd("pause")
    assert cluster.status()["state"] == "paused"
