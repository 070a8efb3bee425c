"""When a dead-man switch must have fired, and for how long its watcher is taken to be running."""

import math
from dataclasses import replace

import pytest

from failoverd.core.facts.dead_man import (
    LONGEST_WITNESS_GRANT_S,
    Arming,
    HostClockReading,
    Phase,
    Renewals,
    after_acknowledgment,
    after_request,
    after_unwatched_answer,
    expires_at,
    is_watcher_missing,
    renewed_until,
    sent_by_host_clock,
    watched_until,
)
from failoverd.core.facts.values import Epoch, Instant, NodeName

PG2, PG3 = NodeName("pg2"), NodeName("pg3")
READING = HostClockReading("boot", 1000.0, Instant(99.0), Instant(100.0))
LEASE = Arming(
    NodeName("pg1"), frozenset({PG2, PG3}), 5.0, Epoch(1), Phase.ARMED, 1,
    name="first", reading=READING, lease=True,
)  # fmt: skip


def frozen(pg2: float, pg3: float):
    return {PG2: Instant(pg2), PG3: Instant(pg3)}


def test_expiry_counts_from_ttl_if_standbys_were_frozen_early():
    arming, expiry = LEASE, 109
    assert expires_at(arming, Instant(100), frozen(101, 102)) == expiry
    assert expires_at(replace(arming, ttl_s=20.0), Instant(100), frozen(101, 102)) == expiry + 15


def test_expiry_counts_from_the_last_freeze_if_that_was_late():
    arming, expiry = LEASE, 122 + LONGEST_WITNESS_GRANT_S
    assert expires_at(arming, Instant(100), frozen(101, 120)) == expiry
    assert expires_at(arming, Instant(100), frozen(120, 101)) == expiry


def test_expiry_cannot_be_computed_until_every_witness_is_frozen():
    with pytest.raises(KeyError):
        expires_at(LEASE, Instant(100), {PG2: Instant(101)})


def test_standby_that_is_no_witness_does_not_delay_the_expiry():
    more = {**frozen(101, 102), NodeName("pg4"): Instant(140.0)}
    assert expires_at(LEASE, Instant(100), more) == 109


def test_arming_and_takeover_and_every_request_count_as_renewals():
    assert renewed_until(LEASE, Renewals(), None) == READING.answered_at
    assert renewed_until(replace(LEASE, reading=None), Renewals(), Instant(200)) == 200
    unanswered = after_request(after_request(Renewals(), Instant(140)), Instant(130))
    assert renewed_until(LEASE, unanswered, Instant(120)) == 140


def test_watcher_is_taken_to_run_for_fifty_seconds_after_its_last_acknowledgment():
    assert watched_until(LEASE, Renewals()) == READING.asked_at + 50
    assert watched_until(LEASE, after_acknowledgment(Renewals(), "first", Instant(120))) == 170


def test_unanswered_request_and_acknowledgment_of_another_lease_are_no_evidence():
    renewals = after_request(after_acknowledgment(Renewals(), "other", Instant(120)), Instant(140))
    assert watched_until(LEASE, renewals) == READING.asked_at + 50


def test_inherited_switch_is_not_taken_to_be_watched_unless_it_is_supervised():
    inherited = replace(LEASE, phase=Phase.INHERITED, name="", marker="first", reading=None)
    assert watched_until(inherited, Renewals()) == -math.inf
    assert watched_until(replace(inherited, supervised=True), Renewals()) == math.inf


def test_answer_without_the_watcher_voids_the_evidence_until_the_next_acknowledgment():
    renewals = after_unwatched_answer(Renewals(), Instant(110))
    assert watched_until(LEASE, renewals) == -math.inf
    assert watched_until(LEASE, after_acknowledgment(renewals, "first", Instant(111))) == 161


def test_watcher_is_missing_if_it_stays_unseen_from_the_first_answer_on():
    assert not is_watcher_missing(Renewals(), Instant(1000))
    renewals = after_unwatched_answer(
        after_unwatched_answer(Renewals(), Instant(110)), Instant(112)
    )
    assert not is_watcher_missing(renewals, Instant(112.4))
    assert is_watcher_missing(renewals, Instant(112.5))


def test_renewal_time_is_expressed_in_host_clock():
    assert sent_by_host_clock(500.25, Instant(10.0), Instant(11.5)) == 50175


def test_reading_from_the_future_does_not_backdate_renewal():
    assert sent_by_host_clock(500.25, Instant(10.0), Instant(9.0)) == 50025
