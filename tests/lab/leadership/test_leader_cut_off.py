"""The leader loses etcd, the primary or all database hosts, or its disk fills up."""

import pytest

from tests.lab.harness.clusters.several_daemons import several
from tests.lab.harness.hosts.host import UNPRIVILEGED_ID
from tests.lab.harness.hosts.monitor import STATE_DIR

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]


def test_leader_cut_off_from_etcd_hands_over_and_next_leader_fails_over(lab):
    cluster = several(lab)
    leader = cluster.leader()
    cluster.cut_from_etcd(leader)
    next_leader = cluster.leader(cluster.others(leader))
    assert "etcd is unavailable" in leader.status()["leadership"]["sentence"]
    cluster.crash()
    cluster.wait_until_failed_over(next_leader)
    assert leader.name not in cluster.fenced_by()
    cluster.assert_failed_over_without_loss()
    lab.heal()
    cluster.wait_until(
        lambda: leader.status()["primary"] == "pg2", 20, "healed, it sees the new primary"
    )


def test_leader_cut_off_from_etcd_during_failover_is_replaced(lab):
    cluster = several(lab)
    leader = cluster.leader()
    cluster.crash_and_wait_until(leader, "fencing")
    cluster.cut_from_etcd(leader)
    cluster.next_leader_fails_over(leader)
    cluster.assert_failed_over_without_loss()


def test_primary_unreachable_only_from_leader_is_not_fenced(lab):
    cluster = several(lab)
    leader = cluster.leader()
    lab.part(leader, cluster.pg1)
    cluster.wait_until(
        lambda: leader.status().get("diagnosis") == "partitioned", 20, "it is partitioned"
    )
    cluster.ledger.wait_for(500)
    assert leader.status().get("diagnosis") == "partitioned"
    assert cluster.leader() is leader
    assert cluster.fenced_by() == []
    assert cluster.pg2.in_recovery


def test_leader_cut_off_from_all_nodes_hands_over_without_failover(lab):
    cluster = several(lab)
    leader = cluster.leader()
    for server in cluster.servers:
        lab.part(leader, server)
    next_leader = cluster.leader(cluster.others(leader))
    cluster.ledger.wait_for(200)
    assert cluster.fenced_by() == []
    assert cluster.pg2.in_recovery
    assert not cluster.leads(leader)
    cluster.crash()
    cluster.wait_until_failed_over(next_leader)
    cluster.assert_failed_over_without_loss()


def test_primary_reachable_only_from_follower_is_not_fenced(lab):
    """The leader, one follower and the standby lose the primary. The other follower does not."""
    cluster = several(lab, dead_man=False)
    leader = cluster.leader()
    first, second = cluster.others(leader)
    lab.part(leader, cluster.pg1)
    lab.part(cluster.pg2, cluster.pg1)
    lab.part(second, cluster.pg1)
    cluster.wait_until(
        lambda: leader.status().get("diagnosis") == "partitioned", 30, "it is partitioned"
    )
    statuses = " ".join(str(leader.status()) for _ in range(50))
    assert "'diagnosis': 'unreachable'" not in statuses
    assert cluster.fenced_by() == []
    # Now no daemon reaches it. The diagnosis changes, but promotion still needs a fence proof.
    lab.part(first, cluster.pg1)
    cluster.wait_until(
        lambda: leader.status().get("diagnosis") == "unreachable", 60, "it is unreachable"
    )
    lab.heal()
    cluster.wait_until(lambda: leader.status().get("diagnosis") == "healthy", 60, "it is healthy")
    assert cluster.pg2.in_recovery


def test_leader_with_full_disk_hands_over_when_primary_crashes(lab):
    def mount_small_disk(monitor):
        options = f"size=8m,mode=750,uid={UNPRIVILEGED_ID},gid={UNPRIVILEGED_ID}"
        monitor.run(["mount", "-t", "tmpfs", "-o", options, "state", STATE_DIR])

    cluster = several(lab, prepare=mount_small_disk)
    leader = cluster.leader()
    leader.run(["dd", "if=/dev/zero", f"of={STATE_DIR}/fill", "bs=4k"], check=False)
    cluster.crash()
    cluster.next_leader_fails_over(leader)
    assert "all actions are suspended" in cluster.daemon_of(leader).log_text
    assert leader.name not in cluster.fenced_by()
    cluster.assert_failed_over_without_loss()
