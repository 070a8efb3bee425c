"""A healthy primary is not stopped while it can reach the daemon or an attached standby."""

import time

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.operators.safeguards import (
    load_table,
    primary_unharmed,
    refuse_ssh,
    remove_daemon,
    suspended,
)

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.timeout(400)]

FILL_DEV_SHM = "mount -o remount,size=16M /dev/shm; cat /dev/zero >/dev/shm/export.tmp; df /dev/shm"


@pytest.mark.campaign
def test_primary_survives_a_bulk_load_without_the_daemon(lab):
    """The standby needs about four seconds to receive 20 MB, and never stops streaming."""
    cluster = InstalledCluster.build(lab)
    primary, (standby,) = cluster.primary, cluster.standbys
    lab.network.limit_rate(primary, standby, "40mbit")
    with primary_unharmed(cluster, then_s=10):
        remove_daemon(cluster, "monitor_off")
    with primary_unharmed(cluster, then_s=15):
        load_table(primary, megabytes=20)


@pytest.mark.campaign
def test_primary_survives_a_standby_restart_while_it_refuses_ssh(lab):
    cluster = InstalledCluster.build(lab)
    primary, (standby,) = cluster.primary, cluster.standbys
    with primary_unharmed(cluster, then_s=10):
        refuse_ssh(cluster, primary)
    assert cluster.status()["state"] == "watching"
    with primary_unharmed(cluster, then_s=10):
        with primary_unharmed(cluster, then_s=5):
            standby.systemctl("stop", standby.service)
        standby.systemctl("start", standby.service)
    cluster.assert_nothing_lost()


@pytest.mark.campaign
def test_primary_survives_a_full_dev_shm(lab):
    cluster = InstalledCluster.build(lab)
    with primary_unharmed(cluster, then_s=25):
        assert "100%" in cluster.primary.run(["sh", "-c", FILL_DEV_SHM]).stdout


@pytest.mark.campaign
def test_primary_survives_a_network_outage_shorter_than_the_ttl(lab):
    """The outcome depends on the time since the last renewal, so each round begins later."""
    cluster = InstalledCluster.build(lab)
    for number in range(5):
        time.sleep(0.2 * number)
        with primary_unharmed(cluster, then_s=10), lab.network.blackout(cluster.hosts):
            time.sleep(4.5)
        cluster.wait_until_protected()


@pytest.mark.campaign
def test_primary_survives_a_stall_of_its_whole_host(lab):
    """During the longer stall a failover begins, which is then reverted."""
    cluster = InstalledCluster.build(lab)
    for stall_s in (2, 5):
        with primary_unharmed(cluster, then_s=15), suspended(cluster.primary):
            time.sleep(stall_s)
        cluster.wait_until_protected()


@pytest.mark.campaign
def test_primary_survives_a_stalled_disk_on_either_host(lab):
    cluster = InstalledCluster.build(lab)
    for server in cluster.servers:
        with primary_unharmed(cluster, then_s=10), server.data_disk.frozen():
            time.sleep(15)
        cluster.wait_until_protected()


@pytest.mark.campaign
def test_primary_survives_the_monitor_after_its_standby_began_to_refuse_new_connections(lab):
    cluster = InstalledCluster.build(lab)
    primary, (standby,) = cluster.primary, cluster.standbys
    with primary_unharmed(cluster, then_s=15):
        lab.network.reject(primary, standby, 5432)
        cluster.wait_until(
            lambda: "rely on no" in cluster.status()["dead_man"]["why"], 90, "it is disarmed"
        )
        cluster.power_off(cluster.monitor)
