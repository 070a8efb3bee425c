"""During the cooldown a second failover is blocked, and the cluster is left unchanged."""

import pytest

from tests.lab.harness.clusters.quick import QuickCluster, would_work

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(240)]


def rebuild(old, new):
    """Rebuild the old primary as a standby by hand, as docs/repairs.md describes."""
    old.run(["sh", "-c", f"rm -rf {old.data_dir}/*"], user="postgres")
    old.clone_from(new, slot=old.name)


def test_cooldown_blocks_second_failover(lab):
    cluster = QuickCluster.build(
        lab,
        synchronous=False,
        rate=50,
        rejoin="manual",
        failover={"restart": False, "cooldown_mode": "strict"},
    )
    cluster.pg1.kill9_postmaster()
    cluster.wait_until_failed_over()
    rebuild(cluster.pg1, cluster.pg2)
    lab.monitor.wait_until(
        lambda: would_work(lab), 60, "a failover would work but for the cooldown"
    )
    begun = cluster.failovers_begun()
    cluster.pg2.kill9_postmaster()
    status = lab.monitor.wait_for_state("blocked", 20)
    assert status["blocked"]["reason"] == "cooldown"
    assert status["blocked"]["command"] == "failoverd ack"
    before = lab.monitor.metric("failoverd_probe_duration_seconds_count", node="pg2", kind="fresh")
    cluster.wait_until(
        lambda: (
            lab.monitor.metric("failoverd_probe_duration_seconds_count", node="pg2", kind="fresh")
            >= (before or 0) + 9
        ),
        60,
        "pg2 is probed 9 more times",
    )
    assert cluster.status()["state"] == "blocked"
    assert cluster.status()["primary"] == "pg2"
    assert cluster.failovers_begun() == begun
    assert not (cluster.pg2.data / "standby.signal").exists()
    assert not (cluster.pg2.data / "failoverd.guard").exists()
    assert cluster.pg1.in_recovery
    assert cluster.pg1.sql("show primary_conninfo") != ""
    lab.monitor.failoverd("ack")
    cluster.wait_until(lambda: cluster.status().get("primary") == "pg1", 60, "pg1 is the primary")
    assert cluster.failovers_begun() == begun + 1
