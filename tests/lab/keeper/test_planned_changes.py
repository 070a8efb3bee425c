"""With the keeper and `strict`, no planned change or rejoin makes a commit asynchronous."""

import pytest

from tests.lab.harness.clusters.keeper import assert_guarantee_held, kept, wait_for_receivers
from tests.lab.harness.clusters.with_rejoin import wait_until_all_stream
from tests.lab.harness.faults.kill_points import NEVER_TOO_SOON
from tests.lab.harness.operators.rolling_restart import restart, start_times

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(400)]


def test_rolling_restart_of_two_nodes_never_commits_asynchronously(lab):
    cluster = kept(lab)
    before = start_times(lab.servers)
    assert "Restarted pg2 and pg1. pg2 is the primary." in restart(cluster).stdout
    assert all(started > before[name] for name, started in start_times(lab.servers).items())
    wait_for_receivers(cluster.pg2)
    assert assert_guarantee_held(cluster, cluster.pg2).timelines == (1, 2)


def test_switchover_crash_and_rejoin_never_commit_asynchronously(lab):
    cluster = kept(lab, failover=NEVER_TOO_SOON)
    lab.monitor.failoverd("switchover", "--yes", timeout_s=120)
    wait_until_all_stream(cluster)
    wait_for_receivers(cluster.pg2)
    cluster.ledger.wait_for(100, 60)
    cluster.pg2.kill9_all()
    cluster.wait_until(lambda: cluster.status()["primary"] == "pg1", 60, "pg1 is the primary again")
    wait_until_all_stream(cluster)
    wait_for_receivers(cluster.pg1)
    assert assert_guarantee_held(cluster, cluster.pg1).timelines == (1, 2, 3)
    assert not list(lab.monitor.state.glob("wal/*/set-aside-*"))
