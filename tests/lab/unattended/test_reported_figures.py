"""Reports give the figures that the clients measured, also after ordinary operator actions."""

import json
import shutil
import time

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.unattended.shutdowns import silence_shutdown

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(400)]


def last_report(cluster):
    return json.loads(cluster.monitor.failoverd("report", "--json").stdout)


def test_estimate_is_replaced_if_the_rebooted_primary_follows_the_new_one(lab):
    cluster = InstalledCluster.build(lab)
    # Only a node that was once a standby has a primary_conninfo to follow after its boot.
    cluster.monitor.failoverd("switchover", "--yes", timeout_s=120)
    cluster.wait_until_protected()
    old = cluster.primary
    silence_shutdown(old)
    cluster.shut_down(old)
    cluster.wait_for_writes()
    cluster.monitor.systemctl("stop", "failoverd")
    signal_file = old.data / "standby.signal"
    signal_file.touch()  # as a dead-man switch that fires during the shutdown does
    shutil.chown(signal_file, old.data.stat().st_uid)
    cluster.power_on(old)
    cluster.wait_until_recovered(60)
    cluster.monitor.systemctl("start", "failoverd")

    cluster.wait_until(lambda: last_report(cluster)["loss_unverified"], 30, "the loss is measured")
    assert "estimate" not in cluster.monitor.failoverd("history").stdout


def test_split_brain_counts_only_the_standby_that_was_promoted_by_hand(lab):
    cluster = InstalledCluster.build(lab)
    primary, (standby,) = cluster.primary, cluster.standbys
    cluster.reconfigure({"failover": {"mode": "manual"}})  # Otherwise it is stopped at once.
    since = time.time()
    lab.allow_two_primaries("the standby is promoted by hand")
    standby.sql("select pg_promote()")
    cluster.wait_until(lambda: cluster.status()["split_brain"], 20, "the split brain is seen")
    first = cluster.wait_until(
        lambda: last_report(cluster)["diverged_commits"], 20, "commits are counted"
    )
    cluster.wait_until(
        lambda: last_report(cluster)["diverged_commits"] > first, 30, "the count is refreshed"
    )
    assert "has not ended" in cluster.monitor.failoverd("report").stdout

    cluster.monitor.failoverd("fence", standby.name, "--yes")
    cluster.wait_until(
        lambda: last_report(cluster)["diverged_commits_exact"], 30, "the count is final"
    )
    report = last_report(cluster)
    lost = cluster.lost_commits(cluster.ledger, since) + cluster.lost_commits(
        cluster.second_client, since
    )
    assert report["old_primary"] == standby.name
    assert report["diverged_commits"] == pytest.approx(len(lost), abs=5)
    assert report["statement"].startswith(f"{standby.name} accepted writes")
    assert primary.name in report["statement"]


def test_estimate_above_max_data_loss_does_not_block_with_the_settings_of_setup(lab):
    cluster = InstalledCluster.build(lab)
    old, new = cluster.servers
    burst = "pg_logical_emit_message(true, 'x', repeat('x', 1 << 20))"
    end = old.sql(f"select max({burst}) from generate_series(1, 120)")
    new.wait_for_sql(f"select pg_last_wal_receive_lsn() >= '{end}'", "t", 60)
    cluster.ledger.wait_for(100)
    cluster.wait_until_protected()
    cluster.power_off(old)
    cluster.wait_until(lambda: cluster.primary is new, 40, "pg2 accepts writes")
    cluster.wait_until(lambda: last_report(cluster)["new_primary"], 20, "the report is complete")
    report = last_report(cluster)
    assert report["loss_is_minimum"], "the burst is no basis for an estimate"
    assert report["lost_bytes"] < 16 << 20
