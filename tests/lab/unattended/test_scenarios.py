"""After `failoverd setup` and nothing else, a cluster recovers from each scenario on its own."""

import pytest

from tests.lab.harness.clusters import sites
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import PgdgServer
from tests.lab.unattended.scenarios import (
    SCENARIOS,
    SHORTENED_SETTINGS,
    survive,
    survive_and_repair,
)

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.timeout(600)]

IN_EVERY_RUN = (4, 5, 13)
WITH_FULL_WAITS = (3, 4, 5, 10, 11, 13)
"""The scenarios in which `rejoin_delay` or the length of a wait can change what happens."""
VARIANTS = {
    "one_standby": {},
    "pgdg_unit_two_standbys": {"kind": PgdgServer, "standbys": 2},
    "synchronous": {"settings": {"synchronous": "managed"}},
    "synchronous_two_standbys": {"standbys": 2, "settings": {"synchronous": "managed"}},
}


def build(lab, *, settings=None, **layout) -> InstalledCluster:
    """Return a cluster with the shortened delays of the long run."""
    return InstalledCluster.build(
        lab, settings={**SHORTENED_SETTINGS, **(settings or {})}, **layout
    )


def survive_in_turn(cluster, scenarios) -> None:
    for scenario in scenarios:
        print(scenario.name, survive_and_repair(scenario, cluster))  # noqa: T201
    cluster.assert_never_two_primaries()


def test_cluster_survives_isolation_monitor_loss_and_a_power_cut(lab):
    survive_in_turn(build(lab, defaults=True), [SCENARIOS[number - 1] for number in IN_EVERY_RUN])


@pytest.mark.campaign
@pytest.mark.timeout(1500)
@pytest.mark.parametrize("variant", VARIANTS)
def test_cluster_survives_every_scenario_in_turn(lab, variant):
    survive_in_turn(build(lab, **VARIANTS[variant]), SCENARIOS)


@pytest.mark.campaign
@pytest.mark.timeout(1500)
def test_cluster_with_the_keeper_in_distant_sites_survives_every_scenario_in_turn(lab):
    survive_in_turn(sites.recommended(lab, SHORTENED_SETTINGS), SCENARIOS)


@pytest.mark.campaign
@pytest.mark.parametrize(
    "scenario",
    [SCENARIOS[number - 1] for number in WITH_FULL_WAITS],
    ids=lambda s: f"{s.number:02}_{s.name}",
)
def test_cluster_survives_with_the_configuration_that_setup_wrote(lab, scenario):
    print(survive(scenario, InstalledCluster.build(lab)))  # noqa: T201
