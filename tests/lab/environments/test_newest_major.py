"""Hosts that boot with the newest supported version: the scenarios, and the upgrade to it."""

import pytest

from failoverd.core.facts.versions import NEWEST_MAJOR
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.debian_13 import recent_server
from tests.lab.unattended.scenarios import SCENARIOS, SHORTENED_SETTINGS, survive_and_repair
from tests.lab.unattended.shutdowns import reboot_primary

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(1800)]

UPGRADE = (
    "PGOPTIONS='-c synchronous_commit=local'"
    f" pg_upgradecluster --method=link -v {NEWEST_MAJOR} {NEWEST_MAJOR - 1} main && sync"
)


def create_primary(cluster):
    cluster.create_cluster(with_standbys=False)


@pytest.mark.parametrize("keeper", [False, True], ids=["async", "keeper"])
def test_cluster_survives_every_scenario_in_turn(lab, keeper):
    kind, settings = recent_server(NEWEST_MAJOR), SHORTENED_SETTINGS
    cluster = InstalledCluster.build(
        lab, kind=kind, create=create_primary, keeper=keeper, settings=settings
    )
    assert cluster.primary.sql("show server_version").startswith(str(NEWEST_MAJOR))
    for scenario in SCENARIOS:
        print(scenario.name, survive_and_repair(scenario, cluster))  # noqa: T201
    cluster.assert_never_two_primaries()


@pytest.mark.parametrize("keeper", [False, True], ids=["async", "keeper"])
def test_upgraded_cluster_survives_a_reboot_and_a_lost_host(lab, keeper):
    kind = recent_server(NEWEST_MAJOR - 1)
    cluster = InstalledCluster.build(lab, kind=kind, create=create_primary, keeper=keeper)
    pg1, pg2 = cluster.servers

    cluster.monitor.failoverd("maintenance", "on", "pg1", "--upgrade", "--yes", timeout_s=120)
    pg1.run(["sh", "-c", UPGRADE], timeout_s=400)
    cluster.monitor.failoverd("setup", "--yes", timeout_s=400)

    cluster.wait_until_protected()
    cluster.assert_nothing_lost()
    for server in cluster.servers:
        assert server.sql("show server_version").startswith(str(NEWEST_MAJOR))
        server.server_log = server.server_log.replace(kind.major, str(NEWEST_MAJOR))
    reboot_primary(cluster)
    cluster.power_off(pg2)
    cluster.wait_until_recovered()
    cluster.power_on(pg2)
    pg2.wait_for_systemd()
    cluster.wait_until_protected()
    assert cluster.primary is pg1
    if keeper:
        cluster.assert_nothing_lost()
