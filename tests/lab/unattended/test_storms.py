"""The schedule of a storm. These tests need no lab."""

from collections import Counter

import pytest

from tests.lab.unattended.storms import (
    DAEMON_FAULTS,
    DURATIONS_S,
    HARSH_STORM_S,
    KEEPER_STORM_S,
    STORM_S,
    Damage,
    Fault,
    Kind,
    damage_at,
    harsh_schedule,
    host_roles,
    keeper_schedule,
    moments,
    schedule,
    seconds_without_write,
)


def test_seed_determines_the_storm():
    assert schedule(1, standbys=1) == schedule(1, standbys=1) != schedule(2, standbys=1)


@pytest.mark.parametrize("standbys", [1, 2])
def test_storm_has_six_faults_and_ends_repaired(standbys):
    for seed in range(200):
        faults = schedule(seed, standbys)
        assert len(faults) == 6
        assert moments(faults)[-1] == STORM_S
        assert damage_at(faults, STORM_S, standbys) == Damage()
        for fault in faults:
            durations_s = (0,) if fault.kind is Kind.POSTMASTER_KILL else DURATIONS_S
            assert fault.end_s == STORM_S or round(fault.end_s - fault.start_s, 1) in durations_s


def test_power_loss_is_twice_as_likely_and_hits_every_host():
    faults = [fault for seed in range(1000) for fault in schedule(seed, standbys=2)]
    for kind, count in Counter(fault.kind for fault in faults).items():
        assert count == pytest.approx(2000 if kind is Kind.POWER_LOSS else 1000, rel=0.1)
    assert {f.hosts[0] for f in faults if f.kind is Kind.POWER_LOSS} == set(host_roles(2))


@pytest.mark.parametrize("standbys", [1, 2])
def test_harsh_storm_ends_repaired_and_restores_an_earlier_image_of_a_guarded_host(standbys):
    for seed in range(200):
        faults = harsh_schedule(seed, standbys)
        assert moments(faults, HARSH_STORM_S)[-1] == HARSH_STORM_S
        assert damage_at(faults, HARSH_STORM_S, standbys) == Damage()
        by_kind = {fault.kind: fault for fault in faults}
        if restore := by_kind.get(Kind.IMAGE_RESTORE):
            assert by_kind[Kind.SNAPSHOT].hosts == restore.hosts
            assert by_kind[Kind.SNAPSHOT].start_s < restore.start_s
            removal = by_kind.get(Kind.REMOVED_SAFEGUARD)
            assert removal is None or removal.hosts != restore.hosts


def test_sixty_harsh_storms_have_every_kind_of_fault():
    kinds = {fault.kind for seed in range(60) for fault in harsh_schedule(seed, 1)}
    assert kinds == set(Kind) - set(DAEMON_FAULTS)


@pytest.mark.parametrize("standbys", [1, 2])
def test_keeper_storms_end_repaired_and_often_hit_the_daemon_without_any_standby(standbys):
    hits = Counter()
    for seed in range(100):
        faults = keeper_schedule(seed, standbys)
        assert faults == keeper_schedule(seed, standbys)
        assert moments(faults, KEEPER_STORM_S)[-1] == KEEPER_STORM_S
        primary = "standby1" if seed % 4 >= 2 else "primary"
        for fault in faults:
            damage = damage_at(faults, fault.start_s + 1, standbys)
            away = damage.without_power | damage.unreachable_from(primary)
            hits[fault.kind] += away - {"application"} == set(host_roles(standbys)[1:]) - {primary}
    assert min(hits[kind] for kind in DAEMON_FAULTS) >= 20


def test_overlapping_faults_last_until_the_last_one_ends():
    faults = [
        Fault(Kind.ISOLATION, ("primary",), 0, 10),
        Fault(Kind.LINK_CUT, ("monitor", "primary"), 5, 20),
        Fault(Kind.POWER_LOSS, ("monitor",), 1, 4),
        Fault(Kind.POWER_LOSS, ("monitor",), 2, 8),
    ]
    during, after = (damage_at(faults, at_s, standbys=1) for at_s in (4, 10))
    assert during.unreachable_from("primary") == {"monitor", "standby1", "application"}
    assert after.unreachable_from("primary") == {"monitor"}
    assert (during.without_power, after.without_power) == ({"monitor"}, set())


def test_second_counts_as_lost_only_if_it_has_no_commit():
    commit_times_s = [-0.5, 1.0, 2.99, *range(5, 70)]
    assert seconds_without_write(commit_times_s) == [0, 3, 4]
