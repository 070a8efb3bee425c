"""The primary crashes while the daemon cannot write its journal, and so decides nothing.

The watcher then restarts the primary, as it does if the daemon is dead.
"""

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(500)]

WATCHED_S = 35


def test_crashed_primary_is_restarted_although_the_monitors_disk_hangs(lab):
    cluster = InstalledCluster.build(lab, keeper=True)
    primary = cluster.primary
    with cluster.monitor.data_disk.frozen():
        cluster.assert_holds(lambda: primary.postmaster, 10, "the primary keeps running")
        cluster.wait_for_writes(10)
        cluster.kill_postmasters(primary)
        cluster.wait_for_writes(WATCHED_S)
    cluster.wait_until_recovered()
    cluster.assert_nothing_lost()
