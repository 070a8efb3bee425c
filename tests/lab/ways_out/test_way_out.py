"""The primary is lost for good, and the steps in `status` make a surviving node serve."""

from __future__ import annotations

import shutil

import pytest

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
    return world.site


@pytest.mark.parametrize(
    "situation", ["standby_stopped", "journal_lost", "old_primary_catching_up"]
)
def test_survivor_takes_over_with_the_keepers_wal(lab, images, situation):
    site = recover(lab, images, situation, has_keeper=True)

    site.assert_nothing_lost()
    site.assert_never_two_primaries()


def test_old_primary_serves_again_if_its_successor_is_lost_after_a_switchover(lab, images):
    site = recover(lab, images, "just_switched_over", has_keeper=False)

    assert site.primary.name == "pg1"
