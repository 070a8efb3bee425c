"""One power failure takes the primary and the archive's server, and later resets the candidate.

The candidate boots within seconds, and a second standby stays healthy throughout.
"""

import time

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.services.backups import Archive

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(500)]


def test_failover_finishes_although_the_candidate_reboots_while_the_archive_hangs(lab):
    archives = []

    def create(cluster) -> None:
        cluster.create_cluster()
        archives.append(Archive.create(lab, cluster.servers))

    def bypassing():
        for standby in standbys:
            if "PG_VERSION" in (standby.data / "postgresql.auto.conf").read_text():
                return standby
        return None

    cluster = InstalledCluster.build(lab, standbys=2, keeper=True, create=create)
    primary, *standbys = cluster.servers
    archives[0].slow_down(600)
    cluster.power_off(primary)
    candidate = cluster.wait_until(bypassing, 60, "the candidate's archive is being bypassed")

    cluster.power_off(candidate)
    time.sleep(3)
    cluster.power_on(candidate)

    cluster.wait_for_writes(75)
    cluster.assert_nothing_lost()
    cluster.assert_never_two_primaries()
