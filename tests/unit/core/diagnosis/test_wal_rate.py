"""The peak WAL rate decays, is journaled rarely, and is not underestimated after a restart."""

import itertools
from dataclasses import replace

import pytest

from failoverd.core.diagnosis.wal_rate import NO_MATTER
from failoverd.core.facts.values import Instant
from failoverd.core.reporting.durable_change import durable_change
from failoverd.core.state.daemon_restart import restore_machine
from tests.support.builders import HERE, gone, healthy, streaming, watching
from tests.support.salvage import MEGABYTE


def writing(rate):
    machine = watching().machine
    return replace(machine, memory=replace(machine.memory, peak_wal_rate=rate))


@pytest.mark.long
def test_slowly_rising_wal_rate_is_not_journaled():
    peaks = [50_000.0 + faster for faster in range(0, 15_000, 50)]
    journaled = [
        durable_change(writing(before), writing(after))
        for before, after in itertools.pairwise(peaks)
    ]
    assert not any(journaled)


def test_doubled_wal_rate_is_journaled():
    assert durable_change(writing(50_000.0), writing(100_000.0))
    assert not durable_change(writing(100_000.0), writing(50_000.0))


def test_burst_counts_fully_then_decays_within_ten_minutes():
    daemon = watching().sees(healthy(HERE + 30 * MEGABYTE), streaming())
    peak = daemon.machine.memory.peak_wal_rate
    assert peak == pytest.approx(30 * MEGABYTE, rel=0.01)
    for _ in range(60):
        daemon.sees(healthy(HERE + 30 * MEGABYTE), streaming())
    assert daemon.machine.memory.peak_wal_rate == pytest.approx(peak / 2, rel=0.01)
    daemon.sees(healthy(HERE + 30 * MEGABYTE), streaming(), after=600)
    assert daemon.machine.memory.peak_wal_rate < peak / 1000


@pytest.mark.long
def test_mean_wal_rate_ignores_a_wal_switch_and_follows_a_lasting_load():
    daemon = watching().sees(healthy(HERE + 16 * MEGABYTE), streaming())
    assert daemon.machine.memory.mean_wal_rate * 300 <= 16 * MEGABYTE
    for second in range(2, 901):
        daemon.sees(healthy(HERE + second * 16 * MEGABYTE), streaming())
    assert daemon.machine.memory.mean_wal_rate == pytest.approx(16 * MEGABYTE, rel=0.06)


def test_peak_wal_rate_does_not_decay_while_primary_is_unreachable():
    daemon = watching().sees(healthy(HERE + 30 * MEGABYTE), streaming())
    peak = daemon.machine.memory.peak_wal_rate
    assert daemon.sees(gone(), streaming(), after=3600).machine.memory.peak_wal_rate == peak


@pytest.mark.parametrize("rate", [0.0, 0.5, 1.0, 65_535.9, 65_536.0, 65_536.1, 5e9])
def test_restored_wal_rate_covers_any_unjournaled_increase(rate):
    journaled = writing(rate)
    restored = restore_machine(journaled, Instant(0.0)).memory.peak_wal_rate
    assert rate <= restored <= max(1.0, 2 * rate)
    assert not durable_change(journaled, writing(restored))
    assert durable_change(journaled, writing(max(restored, NO_MATTER) + 1))


def test_repeated_restarts_do_not_inflate_wal_rate():
    once = restore_machine(writing(5_000.0), Instant(0.0))
    assert restore_machine(once, Instant(0.0)).memory.peak_wal_rate == once.memory.peak_wal_rate
