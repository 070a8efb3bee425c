"""Failovers work while etcd has a quorum. Without one, no daemon acts."""

import pytest

from tests.lab.harness.clusters.several_daemons import LEASE_S, several

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]


def test_failover_works_with_one_etcd_member_killed(lab):
    cluster = several(lab)
    leader = cluster.leader()
    cluster.members[0].kill()
    cluster.crash()
    cluster.wait_until_failed_over(cluster.leader())
    assert cluster.leader() is leader
    cluster.assert_failed_over_without_loss()


def test_failover_works_with_one_etcd_member_suspended(lab):
    cluster = several(lab)
    cluster.members[0].pause()
    cluster.wait_until(
        lambda: sum(map(cluster.leads, cluster.monitors)) == 1, 30, "one daemon is the leader"
    )
    cluster.crash()
    cluster.wait_until_failed_over(cluster.monitors[0])
    cluster.members[0].wake()
    cluster.assert_failed_over_without_loss()


def test_etcd_outage_keeps_postgresql_running_and_defers_failover(lab):
    cluster = several(lab)
    for member in cluster.members:
        member.kill()
    cluster.wait_until(
        lambda: not any(map(cluster.leads, cluster.monitors)),
        LEASE_S + 10,
        "no daemon is the leader",
    )
    for monitor in cluster.monitors:
        sentence = monitor.status()["leadership"]["sentence"]
        assert "etcd is unavailable" in sentence
        assert "PostgreSQL keeps running" in sentence
        assert monitor.metric("failoverd_leader") == 0
        assert monitor.fetch("/readyz")[0] == 200
        refused = monitor.failoverd("failover", "--yes", check=False)
        assert refused.returncode == 1
        assert "etcd is unavailable" in refused.stdout + refused.stderr
    before = cluster.ledger.count
    cluster.wait_until(lambda: cluster.ledger.count > before + 100, 30, "the application writes")
    cluster.crash()
    cluster.wait_until(
        lambda: all(monitor.status().get("diagnosis") == "crashed" for monitor in cluster.monitors),
        30, "all daemons see the crash",
    )  # fmt: skip
    for _ in range(100):
        assert cluster.pg2.in_recovery
    assert cluster.fenced_by() == []
    for member in cluster.members:
        member.begin(cluster.members)
    cluster.wait_until_failed_over(cluster.leader())
    cluster.assert_failed_over_without_loss()
