"""A failover is blocked while the fence is unproven. SSH or an operator can unblock it."""

import pytest

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.host import UNPRIVILEGED

pytestmark = pytest.mark.lab


def blocked_without_fence_proof(lab):
    """Hang pg1 and block SSH to its host, so that the fence cannot be proven."""
    cluster = QuickCluster.build(lab, dead_man=False)
    lab.drop(lab.monitor, cluster.pg1, 22)
    cluster.pg1.sigstop_all()
    status = lab.monitor.wait_for_state("blocked", 40)
    assert status["blocked"]["reason"] == "no_fence_proof"
    assert "failoverd confirm-fenced pg1" in status["blocked"]["advice"]
    assert lab.monitor.metric("failoverd_blocked", reason="no_fence_proof") == 1
    assert cluster.pg2.in_recovery
    return cluster


@pytest.mark.campaign
def test_blocked_failover_continues_when_ssh_returns(lab):
    cluster = blocked_without_fence_proof(lab)
    lab.heal()
    cluster.wait_until_failed_over(60)
    cluster.assert_outage_was_reported()
    assert cluster.pg1.processes("postgres") == []
    cluster.ledger.wait_for()
    cluster.assert_nothing_lost(cluster.pg2, enough=100)


def test_confirm_fenced_unblocks_failover(lab):
    cluster = blocked_without_fence_proof(lab)
    refused = lab.monitor.failoverd(
        "confirm-fenced", "pg2", "--reason", "typo", "--yes", check=False
    )
    assert refused.returncode == 1
    assert "pg1" in refused.stderr
    cluster.pg1.kill9_all()
    lab.monitor.failoverd("confirm-fenced", "pg1", "--reason", "I pulled its plug", "--yes")
    cluster.wait_until_failed_over(40)
    cluster.assert_outage_was_reported()
    assert (
        f"{UNPRIVILEGED} confirmed that pg1 is off"
        in lab.monitor.failoverd("report", "--full").stdout
    )
    assert (
        "confirmed that pg1 is off: I pulled its plug"
        in lab.monitor.failoverd("report", "--full").stdout
    )
