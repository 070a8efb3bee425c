"""The explorer's model of a sized lease and its checks, on scripted paths."""

import pytest

from failoverd.core.facts.dead_man import SLOW_TTL_S
from failoverd.core.reconcile.keeper import keeper_order
from tests.explore import node as explored_node
from tests.explore.moves import expiries, moves, replies
from tests.explore.node import tick
from tests.explore.scenarios import SCENARIOS
from tests.explore.scripted_paths import ISOLATION, after, left_to_daemon

RETURNS = SCENARIOS["sized: an isolated primary returns"]


def test_suspended_primary_can_only_be_killed_after_the_promotion():
    node = left_to_daemon(after(RETURNS, ISOLATION), RETURNS)
    assert node.world.writable() == ["pg2"]
    assert node.world["pg1"].is_suspended
    assert [what for what, _ in expiries(node)] == ["pg1 is killed after its suspension"]


def test_request_to_disarm_does_not_continue_the_replaced_primary():
    node = after(RETURNS, ISOLATION)
    while not any(what.startswith("DisarmDeadMan") for what, _ in replies(node, RETURNS.policy)):
        _, node = next(replies(node, RETURNS.policy), None) or tick(node, RETURNS.policy)
    for name in ("pg1 is back", "DisarmDeadMan"):
        node = next(moved for what, moved in moves(node, RETURNS.policy) if what.startswith(name))
    assert node.world.writable() == ["pg2"]


@pytest.mark.long
def test_keeper_that_stays_detached_from_a_returned_primary_is_detected(monkeypatch):
    node = after(RETURNS, ISOLATION, *["seen"] * 3, "ReadSettings", "pg1 is back")
    assert left_to_daemon(node, RETURNS).world.keeper.follows == "pg1"
    monkeypatch.setattr(
        explored_node, "keeper_order", lambda m: None if m.incident else keeper_order(m)
    )
    with pytest.raises(AssertionError, match="the keeper stays detached from pg1"):
        left_to_daemon(node, RETURNS)


def test_overloaded_primary_is_replaced_behind_its_long_lease():
    scenario = SCENARIOS["sized: an overload, a host isolated"]
    node = after(scenario, "pg1 is overloaded", "seen", ISOLATION)
    assert (node.machine.dead_man.can_prove, node.machine.dead_man.ttl_s) == (True, SLOW_TTL_S)
    assert left_to_daemon(node, scenario).world.writable() == ["pg2"]
