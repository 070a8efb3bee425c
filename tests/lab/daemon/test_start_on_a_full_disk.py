"""The daemon starts, and replaces a lost primary, although the disk of its state_dir is full."""

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.unattended.shutdowns import wait_until_booted

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(900)]


def test_primary_is_replaced_after_the_monitor_has_rebooted_with_a_full_disk(lab):
    cluster = InstalledCluster.build(lab)
    (pg1, pg2), monitor = cluster.servers, cluster.monitor
    cluster.shut_down(monitor)
    monitor.data_disk.fill()  # Whatever fills the disk also takes what the daemon's stop has freed.
    cluster.power_on(monitor)
    wait_until_booted(cluster, monitor)
    try:
        cluster.wait_until_protected(60)
    except AssertionError:
        pytest.fail(f"the daemon does not protect the cluster:\n{monitor.log_text[-900:]}")

    cluster.power_off(pg1)
    cluster.wait_until(lambda: cluster.primary is pg2, 120, "pg2 takes over")
    cluster.assert_never_two_primaries()
