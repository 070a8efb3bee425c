"""The judge of keeper storms. These tests need no lab."""

import pytest

from tests.lab.harness.checks.commits import Commit
from tests.lab.unattended.storms import MONITOR, MONITOR_BOOT_S, PRIMARY, Damage
from tests.lab.unattended.waits import (
    Sample,
    Wait,
    keeper_alone_s,
    longest_needless_wait,
    needless_stops,
)

STANDBY = "standby1"
MONITOR_OFF = Damage(without_power=frozenset({MONITOR}))


def cut(*hosts):
    return Damage(cut_links=frozenset(frozenset((PRIMARY, host)) for host in hosts))


def sampled(first, last, *, waiting_since=0, replies=lambda _: {}, has_daemon=False):
    times = range(first, last + 1)
    return [Sample(at, PRIMARY, waiting_since, replies(at), has_daemon) for at in times]


def test_keeper_that_ended_with_the_daemon_makes_an_unacknowledged_wait_needless():
    history = [(0, Damage(is_daemon_stopped=True))]
    assert longest_needless_wait(sampled(0, 5), [], history) == Wait(5, 5, PRIMARY, MONITOR)


@pytest.mark.parametrize("damage", [cut(MONITOR, STANDBY), Damage(frozenset({MONITOR, STANDBY}))])
def test_unreachable_receivers_do_not_count_although_the_primary_still_lists_them(damage):
    samples = sampled(0, 30, replies=lambda _: {MONITOR: 0, STANDBY: 0})
    assert longest_needless_wait(samples, [], [(0, damage)]) is None


def test_keeper_counts_from_the_repair_of_its_link_until_the_next_cut():
    history = [(0, cut(MONITOR)), (4, Damage()), (5, cut(STANDBY)), (7.5, cut(MONITOR))]
    assert longest_needless_wait(sampled(0, 20), [], history) == Wait(3, 7, PRIMARY, MONITOR)


@pytest.mark.parametrize(("replied_at", "usable_at"), [(8, 8), (99, 5 + MONITOR_BOOT_S)])
def test_booted_keeper_counts_from_its_first_reply_or_the_deadline(replied_at, usable_at):
    samples = sampled(0, 30, replies=lambda at: {MONITOR: at if at == replied_at else 0})
    wait = longest_needless_wait(samples, [], [(0, MONITOR_OFF), (5, Damage())])
    assert wait.seconds == 30 - usable_at


def test_returned_standby_counts_from_its_first_reply():
    samples = sampled(0, 10, replies=lambda at: {STANDBY: 7 if at >= 7 else 0})
    history = [(0, cut(MONITOR, STANDBY)), (3, cut(MONITOR))]
    assert longest_needless_wait(samples, [], history) == Wait(3, 10, PRIMARY, STANDBY)


def test_standby_that_stops_streaming_counts_afresh():
    samples = sampled(0, 6, replies=lambda at: {} if at == 3 else {STANDBY: at})
    assert longest_needless_wait(samples, [], [(0, MONITOR_OFF)]).seconds == 2


def test_successive_short_waits_do_not_add_up():
    samples = [sample._replace(waiting_since=sample.at - 0.5) for sample in sampled(1, 9)]
    assert longest_needless_wait(samples, [], []).seconds == 0.5


def test_wait_that_only_the_client_saw_counts_on_its_own_node():
    commits = [Commit(1, 4.5, PRIMARY, 1, sent_at=1), Commit(2, 9, STANDBY, 2, sent_at=0)]
    assert longest_needless_wait(sampled(0, 9, waiting_since=None), commits, []).seconds == 3


@pytest.mark.parametrize(
    ("change", "stops"),
    [
        ({}, [10]),
        ({"kills": [(10, STANDBY)]}, [10]),
        ({"commits": [Commit(1, 10.1, PRIMARY, 1, 10)]}, [10]),
        ({"commits": [Commit(1, 12, PRIMARY, 1, 12)]}, []),
        ({"kills": [(10, PRIMARY)]}, []),
        ({"history": [(10.1, Damage(frozenset({PRIMARY})))]}, []),
        ({"history": [(0, cut(MONITOR)), (8, Damage())]}, []),
        ({"samples": sampled(0, 10, has_daemon=True)}, []),
        ({"ended_at": 11}, []),
    ],
)
def test_silence_of_the_primary_is_a_needless_stop_unless_it_is_explained(change, stops):
    evidence = {
        "samples": sampled(0, 10),
        "commits": [],
        "history": [],
        "kills": [],
        "ended_at": 20,
    }
    assert [sample.at for sample in needless_stops(**evidence | change)] == stops


def test_keeper_is_alone_only_while_sampled_without_a_standby_and_a_daemon():
    samples = [
        *sampled(0, 2, has_daemon=True),
        *sampled(3, 5, replies=lambda at: {STANDBY: at}),
        *sampled(6, 9),
        *sampled(20, 30),
    ]
    assert keeper_alone_s(samples, [(22, MONITOR_OFF)]) == 3 + 2
