"""Configuration management overwrites config.yaml with a template that has no keeper.

If all is called well afterwards, losing the standby must not stop commits.
"""

import time

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.operators.removed_settings import (
    drop_keys,
    paste,
    refused_steps,
    reported_fixes,
    wait_until_well,
    write_unmanaged,
)

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(600)]

SETTING = "show synchronous_standby_names"
DIRECTORY = "/var/lib/failoverd/wal/main"


def assert_commits_survive_the_standby(cluster):
    pg1, pg2 = cluster.servers
    wait_until_well(cluster.monitor)
    assert (pg1.sql(SETTING), pg2.sql(SETTING)) == ("", "")
    cluster.power_off(pg2)
    time.sleep(5)
    cluster.wait_for_writes(5)


def test_file_without_either_key_keeps_the_keeper_under_managed(lab):
    cluster = InstalledCluster.build(lab, keeper=True)
    drop_keys(cluster.monitor, "keeper", "synchronous")
    with cluster.commits_flowing("returning to the default", longest_wait_s=2):
        cluster.monitor.systemctl("reload", "failoverd")
        cluster.wait_until(
            lambda: cluster.status()["synchronous"]["mode"] == "managed", 30, "it is managed"
        )
    wait_until_well(cluster.monitor)
    assert "failoverd_keeper_" in cluster.servers[0].sql(SETTING)


def test_dropping_the_keeper_from_the_file_leaves_no_trap(lab):
    cluster = InstalledCluster.build(lab, keeper=True)
    monitor, pg1 = cluster.monitor, cluster.servers[0]
    write_unmanaged(monitor)
    assert monitor.run(["systemctl", "reload", "failoverd"], check=False).returncode != 0
    assert "failoverd_keeper_" in pg1.sql(SETTING)
    assert monitor.status()["synchronous"]["mode"] == "strict"

    with cluster.commits_flowing("turning the keeper off", longest_wait_s=2):
        paste(refused_steps(monitor), monitor, cluster.servers)
    assert f"fix: rm -r {DIRECTORY} " in monitor.failoverd_output("check")
    monitor.run(["rm", "-r", DIRECTORY])
    assert "removed_settings" not in monitor.failoverd_output("check")
    assert_commits_survive_the_standby(cluster)


def test_restart_without_the_keeper_is_reported_until_it_is_restored_or_undone(lab):
    cluster = InstalledCluster.build(lab, keeper=True)
    monitor, pg1 = cluster.monitor, cluster.servers[0]
    complete = write_unmanaged(monitor)
    monitor.systemctl("restart", "failoverd")
    reported_fixes(monitor)
    assert pg1.sql(SETTING) == 'ANY 1 ("pg2")'

    (monitor.etc / "config.yaml").write_text(complete)
    monitor.systemctl("reload", "failoverd")
    cluster.wait_until_protected()
    wait_until_well(monitor)

    write_unmanaged(monitor)
    monitor.systemctl("restart", "failoverd")
    paste(reported_fixes(monitor), monitor, cluster.servers)
    assert_commits_survive_the_standby(cluster)
