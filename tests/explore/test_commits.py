"""The explorer's check that no acknowledged commit is given up, on scripted paths."""

from dataclasses import replace

import pytest

from failoverd.core.state.events import OperatorFailover, Trigger
from tests.explore.commits import after_command
from tests.explore.scenarios import SCENARIOS
from tests.explore.scripted_paths import ISOLATION, after, left_to_daemon

ASYNCHRONOUS = SCENARIOS["unmanaged: a commit, a host isolated"]
UNREPLICATED_COMMIT = "pg1 commits, and nobody receives it"


def test_loss_limit_accepts_a_loss_under_unmanaged():
    node = left_to_daemon(after(ASYNCHRONOUS, UNREPLICATED_COMMIT, ISOLATION), ASYNCHRONOUS)
    (commit,) = node.world.commits
    assert commit.is_acknowledged
    assert node.world.writable() == ["pg2"]
    assert not node.world["pg2"].holds(commit)


def test_promotion_without_a_commit_is_detected_unless_a_command_accepts_that():
    node = replace(after(ASYNCHRONOUS, UNREPLICATED_COMMIT, ISOLATION), accepted_loss_bytes=0)
    with pytest.raises(AssertionError, match="pg2 is promoted without"):
        left_to_daemon(node, ASYNCHRONOUS)
    command = OperatorFailover(Trigger.COMMAND, "ann", accept_loss_bytes=1)
    left_to_daemon(replace(node, world=after_command(node.world, command)), ASYNCHRONOUS)


def test_rewind_of_the_only_copy_is_detected():
    node = left_to_daemon(after(ASYNCHRONOUS, UNREPLICATED_COMMIT, ISOLATION), ASYNCHRONOUS)
    world = node.world.having("pg1", node.world["pg1"].unpowered().reachable())
    with pytest.raises(AssertionError, match="a rewind, a copy or a cleanup erases"):
        left_to_daemon(replace(node, world=world, accepted_loss_bytes=0), ASYNCHRONOUS)


@pytest.mark.parametrize("kind", ["default", "managed without a keeper"])
@pytest.mark.long
def test_standby_that_missed_a_fallback_is_not_promoted(kind):
    scenario = SCENARIOS[f"{kind}: a fallback, a host isolated"]
    path = "SetSynchronous of pg1", UNREPLICATED_COMMIT, ISOLATION, "pg2 boots and starts"
    node = left_to_daemon(after(scenario, *path), scenario)
    assert [commit.is_acknowledged for commit in node.world.commits] == [True]
    assert node.world["pg2"].recovery
