"""Daemons of two consecutive releases share one etcd, as during a rolling upgrade."""

import shutil

import pytest

from failoverd.journal.schema import SCHEMA_VERSION
from tests.lab.harness.clusters.several_daemons import several
from tests.support.releases import PREVIOUS, package_before

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]


def install_previous_release(monitor):
    shutil.copytree(package_before() / "failoverd", monitor.etc / "earlier/failoverd")


def upgrade(monitor):
    monitor.start_daemon()
    monitor.wait_ready()
    has_migrated = (monitor.state / "journal-before-1.sqlite3").exists()
    assert has_migrated == (PREVIOUS.journal_schema < SCHEMA_VERSION)


def test_this_release_finishes_failover_started_by_previous_release(lab):
    wrapper = ["env", "PYTHONPATH=/etc/failoverd/earlier"]
    cluster = several(lab, prepare=install_previous_release, wrapper=wrapper, auto_recovery=False)
    leader = cluster.leader()
    assert leader.metric("failoverd_build_info", version=PREVIOUS.version) == 1
    followers = cluster.others(leader)
    for monitor in followers:
        assert cluster.daemon_of(monitor).stop() == 0
        upgrade(monitor)
        cluster.follows(monitor, leader)
    cluster.crash_and_wait_until(leader, "fencing").kill()
    cluster.next_leader_fails_over(leader)
    cluster.assert_failed_over_without_loss()
    # The last daemon is upgraded with a journal that ends in the middle of the failover.
    upgrade(leader)
    for monitor in followers:
        cluster.daemon_of(monitor).kill()
    assert cluster.leader((leader,)) is leader
    assert leader.status()["primary"] == "pg2"
    assert "pg2 took over" in leader.failoverd("report", "1").stdout
