"""An administrator fails over by hand beside the daemon, in the wrong order or the right one."""

import json
import time

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.ways_out.terminal import paste

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.systemd, pytest.mark.timeout(900)]


def next_command(cluster) -> str:
    return next((step["command"] for step in cluster.status()["next_steps"] if step["command"]), "")


def follow_status_until_writes_return(cluster, primary) -> None:
    def is_back() -> bool:
        if command := next_command(cluster):
            paste(cluster.monitor, command, 60)
        return primary.postmaster is not None and cluster.status()["state"] == "watching"

    cluster.wait_until(is_back, RECOVERY_S, f"{primary.name} serves", interval_s=2)
    cluster.wait_for_writes()


def test_synchronous_commits_are_not_given_up_without_a_command(lab):
    lab.allow_two_primaries("the standby is promoted by hand")
    cluster = InstalledCluster.build(lab, keeper=True)
    pg1, pg2 = cluster.servers

    promoted_at = time.time()
    pg2.sql("select pg_promote()")
    cluster.wait_until(lambda: pg2.postmaster is None, RECOVERY_S, "pg2 is stopped")
    cluster.ledger.wait_for(100)
    assert {commit.node for commit in cluster.ledger.commits_since(promoted_at)} == {"pg1"}
    cluster.wait_until(
        lambda: "failoverd rejoin pg2" in cluster.monitor.failoverd_output("status"),
        RECOVERY_S,
        "status offers to rejoin pg2",
    )

    pg1.systemctl("stop", pg1.service)
    cluster.wait_until(lambda: next_command(cluster), RECOVERY_S, "status has a step")
    follow_status_until_writes_return(cluster, pg1)
    cluster.assert_nothing_lost()
    assert pg2.postmaster is None


@pytest.mark.parametrize("keeper", [False, True], ids=["asynchronous", "keeper"])
def test_status_offers_both_histories_if_the_daemon_missed_the_wrong_order(lab, keeper):
    lab.allow_two_primaries("the standby is promoted by hand")
    cluster = InstalledCluster.build(lab, keeper=keeper)
    monitor, (pg1, pg2) = cluster.monitor, cluster.servers
    monitor.failoverd("pause")
    pg2.sql("select pg_promote()")
    pg1.sql("create table only_on_pg1 ()")
    pg1.systemctl("stop", pg1.service)
    monitor.failoverd("resume", check=False)

    cluster.wait_until(
        lambda: next_command(cluster) == "failoverd fence pg2", RECOVERY_S, "it is refused"
    )
    assert "only pg1 has: failoverd adopt pg2" in cluster.status()["next_steps"][0]["detail"]
    assert cluster.status()["primary"] == "pg1"
    assert pg2.postmaster is not None
    paste(monitor, "failoverd fence pg2", 60)
    follow_status_until_writes_return(cluster, pg1)
    assert pg1.sql("select count(*) from only_on_pg1") == "0"


@pytest.mark.parametrize("way", ["stop", "pause", "lost host"])
def test_node_with_every_commit_is_adopted_without_a_command(lab, way):
    cluster = InstalledCluster.build(lab, keeper=True)
    monitor, (pg1, pg2) = cluster.monitor, cluster.servers
    if way == "pause":
        monitor.failoverd("pause")
    if way == "lost host":
        # The standby must not be behind the keeper, so the writes end before the host does.
        for client in cluster.clients:
            client.stop()
        position = pg1.sql("select pg_current_wal_lsn()")
        pg2.wait_for_sql(f"select pg_last_wal_receive_lsn() >= '{position}'", "t")
        cluster.power_off(pg1)
    else:
        pg1.systemctl("stop", pg1.service)
    pg2.sql("select pg_promote()")
    if way == "pause":
        cluster.wait_until(
            lambda: next_command(cluster) == "failoverd resume", RECOVERY_S, "status has the step"
        )
        monitor.failoverd("resume")

    cluster.wait_until(
        lambda: (status := cluster.status())["primary"] == "pg2" and status["state"] == "watching",
        RECOVERY_S,
        "pg2 is adopted",
    )
    pg2.sql("create table acknowledged ()")
    report = json.loads(monitor.failoverd("report", "--json").stdout)
    assert (report["outcome"], report["new_primary"]) == ("promoted_by_hand", "pg2")
    if way == "lost host":
        cluster.power_on(pg1)
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg1"]["receiver"] == "streaming",
        RECOVERY_S,
        "pg1 has rejoined",
    )
    assert not any(cluster.lost_commits(client) for client in cluster.clients)


@pytest.mark.parametrize("stopped_by", ["failoverd", "hand"])
def test_stale_node_replaces_a_lost_primary_only_at_an_accepted_loss(lab, stopped_by):
    lab.allow_two_primaries("the standby is promoted by hand")
    cluster = InstalledCluster.build(lab, defaults=True)
    monitor, (pg1, pg2) = cluster.monitor, cluster.servers
    if stopped_by == "hand":
        monitor.failoverd("pause")
    pg2.sql("select pg_promote()")
    if stopped_by == "hand":
        pg2.systemctl("stop", pg2.service)
        monitor.failoverd("resume", check=False)
    cluster.wait_until(lambda: pg2.postmaster is None, RECOVERY_S, "pg2 is stopped")
    cluster.ledger.wait_for(100)
    cluster.power_off(pg1)
    cluster.wait_until(
        lambda: cluster.status()["blocked"] and next_command(cluster), RECOVERY_S, "it is blocked"
    )

    for command in ("status", "check"):
        assert "First try to bring back pg1" in monitor.failoverd_output(command)
    start, keep_off, confirm = cluster.status()["next_steps"]
    assert (start["command"], keep_off["action"]) == ("failoverd rejoin pg2", "keep_off")
    assert paste(monitor, start["command"], 120)[0] == 0
    assert pg2.sql("select pg_is_in_recovery()") == "t"
    assert "--accept-loss 16MB --overrule-synchronous" in confirm["command"]
    assert paste(monitor, confirm["command"], 120)[0] == 0
    cluster.wait_for_writes()
