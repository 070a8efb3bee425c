"""Which daemon may act, for how long, and which requests a host refuses."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from failoverd.core.facts.cluster import DaemonReport
from failoverd.core.facts.values import Epoch, Instant, NodeName
from failoverd.core.leadership import (
    ACTS_EXPIRE_S,
    SHORTEST_TTL_S,
    LeadershipStatus,
    Lease,
    Term,
    frozen_slot,
    may_act,
    owner,
    should_step_down,
    split_owner,
)
from tests.sim.model.host_program import admits

A, B, LONER = owner("c0ffee", Term(7)), owner("c0ffee", Term(9)), owner("c0ffee", Term(0))
STRANGER = owner("decade", Term(8))


def held(since=100.0, ttl_s=5.0):
    return Lease(Term(7), Instant(since), ttl_s)


def test_daemon_without_lease_may_not_act():
    assert not may_act(None, Instant(0.0))


def test_permission_to_act_ends_before_lease_expires():
    assert may_act(held(), Instant(102.99))
    assert not may_act(held(), Instant(103.0))


@given(st.floats(SHORTEST_TTL_S, 60), st.floats(0, 120))
def test_actions_expire_before_another_daemon_can_hold_lease(ttl, later):
    lease, now = held(ttl_s=ttl), Instant(100.0 + later)
    if may_act(lease, now):
        assert now + ACTS_EXPIRE_S <= lease.renewed_at + lease.ttl_s + 1e-9


@pytest.mark.parametrize(
    ("seen", "asked", "admitted"),
    [
        ((0, ""), (1, A), True),
        ((4, A), (4, A), True),
        ((4, A), (4, B), True),  # A new leader continues an incident under the same epoch.
        ((4, B), (4, A), False),  # The previous leader is refused from then on.
        ((4, B), (3, B), False),
        ((4, B), (5, A), True),
        ((4, A), (4, STRANGER), False),
        ((4, LONER), (4, A), True),  # A standalone daemon has joined a group.
        ((4, A), (4, LONER), False),
        ((4, ""), (4, STRANGER), True),
    ],
)
def test_host_admits_latest_epoch_then_latest_term(seen, asked, admitted):
    assert admits(seen, asked) is admitted


@given(
    st.lists(st.tuples(st.integers(1, 3), st.integers(1, 4)), min_size=1, max_size=12),
)
@pytest.mark.long
def test_admitted_epoch_and_term_never_decrease(asks):
    seen = (Epoch(0), "")
    for number, term in asks:
        asked = (Epoch(number), owner("c0ffee", Term(term)))
        if admits(seen, asked):
            before, seen = seen, asked
            assert (seen[0], split_owner(seen[1])[1]) >= (before[0], split_owner(before[1])[1])


def test_blind_leader_steps_down_only_for_daemon_with_fresh_view():
    able = [DaemonReport("b", NodeName("pg1"), False, Instant(104.0))]
    assert should_step_down(Instant(100.0), able, Instant(105.0))
    assert not should_step_down(Instant(101.0), able, Instant(105.0))
    assert not should_step_down(None, able, Instant(105.0))
    assert not should_step_down(Instant(90.0), [], Instant(105.0))
    assert not should_step_down(
        Instant(90.0), able, Instant(110.0)
    )  # The other daemon's report is stale.
    assert not should_step_down(Instant(90.0), [replace(able[0], blind=True)], Instant(105.0))


def test_frozen_slot_name_distinguishes_leaders_of_one_incident():
    assert frozen_slot(Epoch(4), A) == "failoverd_frozen_4_7"
    assert frozen_slot(Epoch(4), B) == "failoverd_frozen_4_9"
    assert frozen_slot(Epoch(4), LONER) == "failoverd_frozen_4"


def test_unreadable_state_is_not_reported_as_an_etcd_outage():
    status = LeadershipStatus("etcd", leads=False, failing="too new", state_unreadable=True)
    assert status.sentence == "this daemon cannot become the leader: too new"
