"""A standby without a slot may have been a quorum by itself, so a failover must hear from it."""

from dataclasses import replace

import pytest

from failoverd.core.failover.election import elect
from failoverd.core.failover.election_terms import ElectionTerms
from tests.support.builders import (
    HERE,
    PG2,
    PG3,
    TRIO,
    cut_off,
    gone,
    healthy,
    sender,
    streaming,
    view,
    watching,
)

STRICT = replace(TRIO, synchronous_managed=True, synchronous_strict=True, synchronous_count=2)


def polled(daemon, slot, *, pg3_lag=0):
    senders = sender(PG2, "quorum", HERE), sender(PG3, "quorum", HERE - pg3_lag)
    primary = healthy(sync='ANY 2 ("pg2", "pg3")', senders=senders)
    for _ in range(2):
        daemon.sees(primary, streaming(primary_slot_name=slot), streaming())
    return daemon


def election_without_pg2(daemon, policy=STRICT, **changes):
    memory = replace(daemon.machine.memory, **changes)
    return elect(view(gone(), gone(), cut_off()), memory, policy, ElectionTerms(16 << 20))


@pytest.mark.parametrize("is_strict", [True, False], ids=["strict", "managed"])
def test_failover_waits_for_a_standby_without_a_slot(is_strict):
    policy = replace(STRICT, synchronous_strict=is_strict)
    election = election_without_pg2(polled(watching(policy), ""), policy)
    assert election.candidate is None
    assert "pg2 must respond, because a standby without a replication slot" in election.refused[PG3]


def test_standby_with_a_slot_need_not_respond_even_after_a_restart_of_the_daemon():
    daemon = polled(watching(STRICT), "pg2")
    assert election_without_pg2(daemon).candidate == PG3
    assert election_without_pg2(daemon.restarted(60.0)).candidate == PG3


def test_standby_that_gave_up_its_slot_must_respond():
    daemon = polled(polled(watching(STRICT), "pg2"), "")
    assert election_without_pg2(daemon).candidate is None


def test_new_slot_counts_once_enough_standbys_have_caught_up():
    daemon = polled(polled(watching(STRICT), "", pg3_lag=100), "pg2", pg3_lag=100)
    assert PG2 not in daemon.machine.memory.single_senders
    assert election_without_pg2(polled(daemon, "pg2")).candidate == PG3


def test_standby_of_a_primary_that_was_never_seen_must_respond():
    election = election_without_pg2(polled(watching(STRICT), ""), promise=None, is_presumed=True)
    assert "can count twice" in election.refused[PG3]


def test_operators_own_setting_blocks_no_failover():
    assert election_without_pg2(polled(watching(TRIO), ""), TRIO).candidate == PG3


def test_name_that_marks_a_value_as_failoverds_need_not_respond():
    setting = 'ANY 1 ("pg3", "failoverd_no_standby")'
    daemon = watching(TRIO, primary=healthy(sync=setting, senders=(sender(PG3, "quorum"),)))
    assert daemon.machine.memory.promise.in_force
    assert election_without_pg2(daemon, TRIO).candidate == PG3
