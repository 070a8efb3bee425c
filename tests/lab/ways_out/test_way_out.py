"""The primary is lost for good, and the steps in `status` make a surviving node serve."""

import shutil

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.ways_out.clusters import Layout, boot_cluster
from tests.lab.ways_out.pairs import Outcome, Pair
from tests.lab.ways_out.world import World

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(500)]


@pytest.fixture(scope="module")
def images(tmp_path_factory):
    directory = tmp_path_factory.mktemp("images")
    yield directory
    shutil.rmtree(directory)


def recover(lab, images, situation, *, has_keeper):
    pair = Pair(situation, "power_cut", Layout(has_keeper))
    world = World(boot_cluster(lab, pair.layout, images))
    result = pair.play(world)
    assert not result.failures, world.transcript()
    assert result.outcome in (Outcome.ALONE, Outcome.WITH_STEPS), world.transcript()
    return world.cluster


@pytest.mark.parametrize(
    "situation", ["standby_stopped", "journal_lost", "old_primary_catching_up"]
)
def test_survivor_takes_over_with_the_keepers_wal(lab, images, situation):
    cluster = recover(lab, images, situation, has_keeper=True)

    cluster.assert_nothing_lost()
    cluster.assert_never_two_primaries()


def test_old_primary_serves_again_if_its_successor_is_lost_after_a_switchover(lab, images):
    cluster = recover(lab, images, "just_switched_over", has_keeper=False)

    assert cluster.primary.name == "pg1"


def test_outdated_host_program_loses_nothing_and_is_updated_beside_a_lost_host(lab):
    cluster = InstalledCluster.build(lab, defaults=True)
    cluster.wait_until_protected()
    pg1, pg2 = cluster.servers
    as_old_release = "s/say epoch_owned/say other/g; s/say protocol /say other /"
    pg2.run(["sed", "-i", as_old_release, "/usr/local/libexec/failoverd-host"])
    cluster.wait_until(
        lambda: "failoverd setup" in [step["command"] for step in cluster.status()["repair_steps"]],
        60, "status names the update",
    )  # fmt: skip
    cluster.power_off(pg1)
    cluster.wait_until(lambda: cluster.primary is pg2, 90, "pg2 has taken over")
    cluster.monitor.failoverd("setup", "--yes", check=False, timeout_s=240)
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg2"]["host"] == "ok", 60, "pg2 has the new program"
    )
    cluster.assert_nothing_lost()
