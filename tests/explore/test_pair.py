"""Explores every interleaving of the first events of two independent daemons."""

from dataclasses import replace

import pytest

from failoverd.core.policy import DeadManPolicy
from tests.explore.node import Budget
from tests.explore.pair import DaemonPair, any_of, explore
from tests.explore.world import Stamp, policy_of

CRASH = Budget(crashes=1)
ORDER = Budget(orders=frozenset({"failover"}))
FAILS = Budget(crashes=1, failures=1, kills=1)
SCENARIOS = {
    "a crash": (CRASH, 1, 13),
    "a crash, and one more of anything": (FAILS, 2, 11),
    "an order to fail over": (ORDER, 0, 11),
}


@pytest.mark.parametrize("name", SCENARIOS)
@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.campaign
def test_two_independent_daemons_violate_no_invariant(name):
    budget, total, deep = SCENARIOS[name]
    found = explore(policy_of(1), budget, total, standbys=1, deep=deep)
    print(f"\n{name}: {found.line}")  # noqa: T201
    assert found.depth == deep
    assert found.states > 100


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.campaign
def test_one_fault_is_explored_completely_without_turn_passes():
    found = explore(policy_of(1), any_of(1, orders=False), 1, standbys=1, passes=0)
    assert found.whole
    assert found.depth > 60, "no failover takes fewer steps, from the fault to the end"


WITH_SWITCH = replace(policy_of(1), dead_man=DeadManPolicy(5.0))


@pytest.mark.long
def test_two_daemons_that_both_claim_epoch_zero_violate_no_invariant():
    found = explore(WITH_SWITCH, CRASH, 1, standbys=1, deep=11)
    print(f"\n{found.line}")  # noqa: T201
    assert found.states > 100


def test_only_one_of_two_daemons_arms_the_switch_in_epoch_zero():
    two = DaemonPair(WITH_SWITCH)
    start = two.beginning(Budget(), 0, 1, agent=False, passes=1)
    armed = (2, "ArmDeadMan of pg1: DeadManArmed")
    end = after(two, start, (1, "seen"), (2, "seen"), armed, (1, "ArmDeadMan of pg1: EffectFailed"))
    primary = two.sides.worlds.values[end.world].servers[0]
    assert (primary.epoch, primary.owner, primary.dead_man) == (0, 2, Stamp(0))


def after(two, pair, *steps):
    """Return the state after the given moves, each a daemon number and a label prefix."""
    for who, what in steps:
        pair = next(p for by, m, p in two.moves(pair) if by == who and m.what.startswith(what))
    return pair


def two_daemons(budget, total):
    two = DaemonPair(policy_of(1))
    return two, two.beginning(budget, total, 1, agent=False, passes=0)


def test_same_command_to_either_daemon_gives_mirror_images():
    two, start = two_daemons(ORDER, 0)
    to_a, to_b = after(two, start, (1, "failover")), after(two, start, (2, "failover"))
    assert to_a.a.same != to_b.a.same
    assert two.key_of(to_a) == two.key_of(to_b)


@pytest.mark.long
def test_keys_distinguish_one_and_two_seconds_despite_equal_hashes():
    assert hash(-1) == hash(-2)
    two, start = two_daemons(CRASH, 1)
    crashed = after(two, start, (0, "pg1 crashes"), (1, "seen"), (2, "seen"))
    later = two.sides.later(crashed.b, 1.0)
    assert two.sides.later(later, 1.0).same != later.same


def test_budget_per_kind_is_capped_at_the_total():
    two, start = two_daemons(any_of(2, orders=False), 2)
    left = {two.budgets.values[p.left_id] for by, m, p in two.moves(start) if m.spent}
    assert [left_id.total for left_id in left] == [1]


@pytest.mark.long
def test_violation_ends_the_search_and_reports_its_path(monkeypatch):
    def nobody_promotes(before, found):
        assert found.machine.promotion_requested == frozenset(), "somebody is asked to promote"

    monkeypatch.setattr("tests.explore.sides.invariants", nobody_promotes)
    with pytest.raises(AssertionError, match="somebody is asked") as broken:
        explore(policy_of(1), CRASH, 1, standbys=1, passes=0)
    assert "pg1 crashes -> a: " in str(broken.value)
