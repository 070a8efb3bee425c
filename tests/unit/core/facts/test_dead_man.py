"""The time window in which an expired dead-man switch proves that the primary is fenced."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from failoverd.core.facts.cluster import Epoch, Instant, NodeName
from failoverd.core.facts.dead_man import (
    Arming,
    DeadMan,
    ExpiryWindow,
    HostClockReading,
    Phase,
    ServerRun,
    sent_by_host_clock,
    window,
)

PG2, PG3 = NodeName("pg2"), NodeName("pg3")
LIFE = ServerRun("8b4a3c0f-d2e4-4fe8-9442-3505baa0941a", 100, "1795431357")
ARMING = Arming(NodeName("pg1"), frozenset({PG2, PG3}), 5.0, Epoch(1), Phase.ARMED, 1)
READING = HostClockReading(LIFE.boot_id, 1000.0, Instant(100.0), Instant(100.0))
ARMED = DeadMan(ARMING, LIFE, Instant(100.0), Instant(100.0), READING)


def frozen(pg2: float, pg3: float):
    return {PG2: Instant(pg2), PG3: Instant(pg3)}


def held(dead_man, frozen_at, now):
    expiry = window(dead_man, LIFE, frozen_at)
    return expiry is not None and expiry.holds(Instant(now))


def test_window_counts_from_ttl_if_standbys_were_frozen_early():
    assert window(ARMED, LIFE, frozen(101, 102)) == ExpiryWindow(Instant(108.0), Instant(150.0))


def test_window_counts_from_freeze_if_standby_was_frozen_late():
    assert window(ARMED, LIFE, frozen(101, 120)) == ExpiryWindow(Instant(123.0), Instant(150.0))


@pytest.mark.parametrize(
    ("now", "provable"), [(107.99, False), (108.0, False), (108.01, True), (149.99, True)]
)
def test_window_opens_after_three_second_margin(now, provable):
    assert held(ARMED, frozen(101, 102), now) is provable


@pytest.mark.parametrize("now", [150.0, 160.0, 1000.0])
def test_window_closes_fifty_seconds_after_last_renewal(now):
    expiry = window(ARMED, LIFE, frozen(101, 102))
    assert not expiry.holds(Instant(now))
    assert expiry.opens(Instant(now)) is None


def test_opens_returns_earliest_provable_time():
    expiry = window(ARMED, LIFE, frozen(101, 102))
    assert expiry.opens(Instant(103.0)) == 108.0
    assert expiry.opens(Instant(120.0)) == 120.0


def test_window_never_opens_if_switch_may_have_disarmed_itself():
    expiry = window(ARMED, LIFE, frozen(101, 147))
    assert expiry.opens(Instant(147.0)) is None
    assert not expiry.holds(Instant(150.0))


def test_unacknowledged_renewal_delays_window_without_extending_it():
    unanswered = replace(ARMED, sent_at=Instant(140.0))
    assert window(unanswered, LIFE, frozen(101, 102)) == ExpiryWindow(
        Instant(148.0), Instant(150.0)
    )
    still_sending = replace(ARMED, sent_at=Instant(145.0))
    assert window(still_sending, LIFE, frozen(101, 102)).opens(Instant(146.0)) is None


def test_no_window_until_every_named_standby_is_frozen():
    assert window(ARMED, LIFE, {PG2: Instant(101.0)}) is None
    assert window(ARMED, LIFE, {}) is None


def test_unnamed_standby_does_not_affect_window():
    more = {**frozen(101, 102), NodeName("pg4"): Instant(140.0)}
    assert window(ARMED, LIFE, more) == window(ARMED, LIFE, frozen(101, 102))


def test_no_window_without_named_standbys():
    assert (
        window(replace(ARMED, arming=replace(ARMING, standbys=frozenset())), LIFE, frozen(101, 102))
        is None
    )


@pytest.mark.parametrize(
    "other",
    [
        replace(LIFE, boot_id="00000000-0000-0000-0000-000000000000"),
        replace(LIFE, postmaster_pid=101),
        replace(LIFE, postmaster_started="1795431358"),
        None,
    ],
)
def test_no_window_for_different_boot_or_postmaster(other):
    assert window(ARMED, other, frozen(101, 102)) is None


def test_no_window_if_arming_was_never_acknowledged():
    assert window(None, LIFE, frozen(101, 102)) is None


def test_longer_ttl_delays_window():
    assert (
        window(replace(ARMED, arming=replace(ARMING, ttl_s=20.0)), LIFE, frozen(101, 102)).begin
        == 123.0
    )


@given(
    sent=st.floats(0, 100),
    lag=st.floats(0, 100),
    frozen_at=st.floats(0, 200),
    now=st.floats(0, 300),
)
def test_opening_time_is_consistent_with_window_bounds(sent, lag, frozen_at, now):
    dead_man = replace(ARMED, sent_at=Instant(sent + lag), acknowledged_at=Instant(sent))
    expiry = window(dead_man, LIFE, frozen(frozen_at, frozen_at))
    opens = expiry.opens(Instant(now))
    if expiry.holds(Instant(now)):
        assert opens == now
    elif opens is not None:
        assert opens >= max(sent + lag + 5.0, frozen_at) + 3.0
        assert opens < sent + 50.0


def test_renewal_time_is_expressed_in_host_clock():
    assert sent_by_host_clock(500.25, Instant(10.0), Instant(11.5)) == 50175


def test_reading_from_the_future_does_not_backdate_renewal():
    assert sent_by_host_clock(500.25, Instant(10.0), Instant(9.0)) == 50025
