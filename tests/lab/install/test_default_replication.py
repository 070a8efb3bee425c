"""`setup` converts a cluster to the default replication, on which its other tasks then work."""

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import HAS_SYNCHRONOUS_KEEPER, InstalledCluster

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(900)]

SETTING = "show synchronous_standby_names"
LONGEST_PAUSE_S = 3.0
"""The longest time without a commit. It allows for a busy machine, but not for a fallback."""


def mode_of(cluster):
    return cluster.status()["synchronous"]["mode"]


def wait_until_all_are_synchronous(cluster):
    cluster.wait_until(
        lambda: all(server.sql(SETTING) for server in cluster.servers),
        RECOVERY_S,
        "every server has synchronous standbys",
    )


def forget_everything(monitor):
    monitor.systemctl("stop", "failoverd", "failoverd-keeper")
    directories = ["/etc/failoverd", "/var/lib/failoverd/", "/run/failoverd.keeper"]
    monitor.run(["find", *directories, "-mindepth", "1", "-delete"], check=False)


def undo_leaves_no_setting(cluster, *hosts):
    with cluster.commits_flowing("the undo", LONGEST_PAUSE_S):
        cluster.monitor.failoverd("setup", "--undo", "--yes", *hosts, timeout_s=250)
    for server in cluster.servers:
        assert "synchronous_standby_names" not in (server.data / "postgresql.auto.conf").read_text()


def test_conversion_add_remove_and_undo_stall_no_commit(lab):
    cluster = InstalledCluster.build(lab)
    monitor, (pg1, pg2) = cluster.monitor, cluster.servers
    cluster.repeat_setup()
    assert (mode_of(cluster), pg1.sql(SETTING)) == ("unmanaged", "")

    monitor.run(["sed", "-i", "/synchronous: unmanaged/d", "/etc/failoverd/config.yaml"])
    monitor.systemctl("restart", "failoverd")
    cluster.write_wal(pg1, 0.5)
    with cluster.commits_flowing("the conversion", LONGEST_PAUSE_S):
        cluster.repeat_setup()
    assert "ms longer: a round trip to pg1" in cluster.setup_output
    assert (mode_of(cluster), pg1.sql(HAS_SYNCHRONOUS_KEEPER)) == ("managed", "t")
    assert pg2.sql("show primary_slot_name") == "pg2"
    cluster.stop_wal_load()
    cluster.repeat_setup()
    assert "Everything is already set up." in cluster.setup_output

    address = cluster.boot_empty_host()
    with cluster.commits_flowing("add and remove", LONGEST_PAUSE_S):
        monitor.failoverd("add", address, "--name", "pg3", "--yes", timeout_s=300)
        wait_until_all_are_synchronous(cluster)
        monitor.failoverd("remove", "pg2", "--yes", timeout_s=300)
    undo_leaves_no_setting(cluster)
    cluster.assert_nothing_lost()


@pytest.mark.parametrize("mode", ["managed", "strict"])
def test_replacement_of_the_monitor_keeps_the_mode(lab, mode):
    cluster = InstalledCluster.build(lab, defaults=True, keeper=mode == "strict")
    wait_until_all_are_synchronous(cluster)
    forget_everything(cluster.monitor)
    cluster.has_defaults = True
    cluster.repeat_setup()
    assert (mode_of(cluster), cluster.primary.sql(HAS_SYNCHRONOUS_KEEPER)) == (mode, "t")

    cluster.wait_until_protected()
    cluster.wait_until(lambda: cluster.status()["synchronous"]["in_force"], 60, "it is in force")
    cluster.power_off(cluster.primary)
    cluster.wait_until_recovered()
    cluster.assert_nothing_lost()


def test_undo_without_a_configuration_clears_the_setting_of_standbys_without_a_keeper(lab):
    cluster = InstalledCluster.build(lab, defaults=True, setup_options=["--no-keeper"])
    assert (mode_of(cluster), cluster.has_keeper) == ("managed", False)
    wait_until_all_are_synchronous(cluster)
    forget_everything(cluster.monitor)
    undo_leaves_no_setting(cluster, "pg1", "pg2")
