"""Three daemons share a three-member etcd. Only the leader acts, and its successor resumes."""

import time

import pytest

from tests.lab.harness.clusters.quick import FIRST_FAILOVER
from tests.lab.harness.clusters.several_daemons import (
    LEASE_S,
    another,
    is_not_over,
    leadership_of,
    several,
    store_of,
)
from tests.lab.harness.hosts.server import DATA_DIR

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]


def test_next_leader_finishes_failover_of_killed_leader(
    lab,
):
    cluster = several(lab)
    leader = cluster.leader()
    follower = cluster.others(leader)[0]
    refused = follower.failoverd("switchover", "--yes", check=False)
    assert refused.returncode == 1
    assert (
        f"{leader.name} (http://{leader.name}.example:9187) is the leader"
        in refused.stdout + refused.stderr
    )
    assert [monitor.metric("failoverd_leader") for monitor in cluster.others(leader)] == [0, 0]
    assert leader.metric("failoverd_leader") == 1

    daemon = cluster.crash_and_wait_until(leader, "fencing")
    daemon.kill()
    is_not_over(daemon)

    next_leader = cluster.next_leader_fails_over(leader)
    account = cluster.assert_failed_over_without_loss()
    assert account.outage_ms < (LEASE_S + 15) * 1000
    assert cluster.fenced_by().count(next_leader.name) <= 1
    assert next_leader.status()["epoch"] == FIRST_FAILOVER
    report = next_leader.failoverd("report", str(FIRST_FAILOVER), "--full").stdout
    assert "`watching -> suspect`" in report, "it begins where the incident was taken up"
    assert "`suspect -> fencing`" in report
    assert "succeeded" in report.splitlines()[0]
    # A daemon that never led reports the same result.
    (third,) = [monitor for monitor in cluster.others(leader) if monitor is not next_leader]
    cluster.wait_until(lambda: third.status()["primary"] == "pg2", 10, "the third one sees it")
    assert third.metric("failoverd_primary", node="pg2") == 1
    assert [third.fetch(f"/primary/{node}")[0] for node in ("pg1", "pg2")] == [503, 200]


@pytest.mark.campaign
def test_rolling_daemon_restart_hands_over_immediately_without_fencing(lab):
    cluster = several(lab)
    for monitor in cluster.monitors:
        leader = cluster.leader()
        began = time.monotonic()
        assert cluster.daemon_of(monitor).stop() == 0
        next_leader = cluster.leader(cluster.others(monitor))
        if monitor is leader:
            assert next_leader is not leader
            assert time.monotonic() - began < LEASE_S, "it waited for the lease to end"
        monitor.start_daemon()
        monitor.wait_ready()
    assert cluster.fenced_by() == []
    assert cluster.writable() == [cluster.pg1]


@pytest.mark.campaign
def test_old_primary_stays_fenced_when_etcd_is_added_and_removed(lab):
    """The journal's record of the fenced node must survive both changes of leadership kind."""
    pg1, _ = lab.pair()
    first = lab.monitor
    more = {"failover": {"cooldown": "0s"}, "dead_man": False}
    first.write_config(lab.servers, **more)
    daemon = first.start_daemon()
    first.wait_ready()
    pg1.kill9_postmaster()
    first.wait_until(lambda: first.status().get("primary") == "pg2", 30, "pg2 is the primary")
    first.wait_for_state("watching", 30)
    assert daemon.stop() == 0

    members = store_of(lab)
    second = another(lab, 2)
    for monitor in (first, second):
        shared = {"leadership": leadership_of(monitor, members)}
        monitor.write_config(lab.servers, daemon=shared, **more)
        monitor.start_daemon()
        monitor.wait_ready()
        if monitor is first:
            first.wait_until(lambda: first.metric("failoverd_leader") == 1, 20, "it leads")
    second.wait_until(lambda: second.status()["primary"] == "pg2", 20, "it knows the primary")
    first.daemons[-1].kill()
    second.wait_until(lambda: second.metric("failoverd_leader") == 1, 20, "the second leads")

    def assert_fenced_again(monitor):
        """Start the old primary without its guard and wait until it is fenced again."""
        pg1.run(["rm", "-f", f"{DATA_DIR}/standby.signal"], user="postgres")
        pg1.pg_ctl("start", "-w")
        monitor.wait_until(lambda: pg1.postmaster is None, 30, "it is fenced again")

    assert_fenced_again(second)
    assert second.daemons[-1].stop() == 0
    second.write_config(lab.servers, **more)
    second.start_daemon()
    second.wait_ready()
    assert second.status()["leadership"]["kind"] == "none"
    assert_fenced_again(second)
    assert second.status()["primary"] == "pg2"
    refused = [daemon for daemon in second.daemons if "acted on this host" in daemon.log_text]
    assert refused == []
