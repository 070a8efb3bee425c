"""The peak WAL rate decays, is journaled rarely, and is not underestimated after a restart."""

from __future__ import annotations

import itertools
from dataclasses import replace

import pytest

from failoverd.core.diagnosis.memory import NO_MATTER
from failoverd.core.facts.cluster import Instant
from failoverd.core.reporting.journal_entry import durable_change
from failoverd.core.state.restart import restore_machine
from tests.support.builders import HERE, gone, healthy, streaming, watching
from tests.support.salvage import MEGABYTE


def writing(rate):
    machine = watching().machine
    return replace(machine, memory=replace(machine.memory, peak_wal_rate=rate))


def test_a_primary_that_writes_a_little_faster_each_round_is_not_journaled_each_round():
    peaks = [50_000.0 + faster for faster in range(0, 15_000, 50)]
    journaled = [
        durable_change(writing(before), writing(after))
        for before, after in itertools.pairwise(peaks)
    ]
    assert not any(journaled)


def test_one_that_writes_twice_as_fast_is():
    assert durable_change(writing(50_000.0), writing(100_000.0))
    assert not durable_change(writing(100_000.0), writing(50_000.0))


def test_a_burst_counts_in_full_at_first_and_no_more_ten_minutes_later():
    daemon = watching().sees(healthy(HERE + 30 * MEGABYTE), streaming())
    peak = daemon.machine.memory.peak_wal_rate
    assert peak == pytest.approx(30 * MEGABYTE, rel=0.01)
    for _ in range(60):
        daemon.sees(healthy(HERE + 30 * MEGABYTE), streaming())
    assert daemon.machine.memory.peak_wal_rate == pytest.approx(peak / 2, rel=0.01)
    daemon.sees(healthy(HERE + 30 * MEGABYTE), streaming(), after=600)
    assert daemon.machine.memory.peak_wal_rate < peak / 1000


def test_a_primary_that_is_not_seen_may_write_as_fast_as_before():
    daemon = watching().sees(healthy(HERE + 30 * MEGABYTE), streaming())
    peak = daemon.machine.memory.peak_wal_rate
    assert daemon.sees(gone(), streaming(), after=3600).machine.memory.peak_wal_rate == peak


@pytest.mark.parametrize("rate", [0.0, 0.5, 1.0, 65_535.9, 65_536.0, 65_536.1, 5e9])
def test_after_a_restart_nothing_that_was_not_journaled_was_faster(rate):
    journaled = writing(rate)
    known = restore_machine(journaled, Instant(0.0)).memory.peak_wal_rate
    assert rate <= known <= max(1.0, 2 * rate)
    assert not durable_change(journaled, writing(known))
    assert durable_change(journaled, writing(max(known, NO_MATTER) + 1))


def test_restart_after_restart_tells_no_more_than_the_first():
    once = restore_machine(writing(5_000.0), Instant(0.0))
    assert restore_machine(once, Instant(0.0)).memory.peak_wal_rate == once.memory.peak_wal_rate
