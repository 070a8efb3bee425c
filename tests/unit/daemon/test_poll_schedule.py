"""How closely a round looks at the primary."""

from __future__ import annotations

import asyncio
import random
import time
from collections import Counter
from dataclasses import replace

import pytest

from failoverd.clock import monotonic
from failoverd.core.facts.cluster import DaemonReport, Epoch, Instant, NodeName, NodeReport, Outcome
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.states import Suspect
from failoverd.core.transitions import TWO_LOOKS_APART_S
from failoverd.daemon import poll_schedule as loop_lag
from failoverd.daemon.poll_schedule import (
    BURST,
    HOST_LOOKS_A_SECOND,
    SURVEYS_A_SECOND,
    TICK_S,
    LoopLag,
    PollBudget,
    PollSchedule,
    next_beat,
    next_look_at,
)
from failoverd.transport.ssh import KEPT_S, SshConnectionPool
from tests.support.builders import (
    PAIR,
    PG1,
    PG2,
    Daemon,
    cut_off,
    dead,
    healthy,
    look,
    streaming,
    watching,
)


def cannot_write(name: NodeName, at: float) -> NodeReport:
    return replace(healthy()(name, at), write=look(Outcome.FAILING, at))


def writes_are_checked(daemon: Daemon, looked: PollSchedule, at: float) -> bool:
    return looked.attention(
        PG1, Instant(at), daemon.machine, PAIR, doubt=False, primary_address=None
    ).write_check


def test_while_all_is_well_a_write_is_tried_at_its_own_interval():
    daemon, looked = watching(), PollSchedule(PollBudget())
    tried = [at for at in range(25) if writes_are_checked(daemon, looked, 100.0 + at)]
    assert tried == [0, 10, 20]


def test_a_new_connection_is_tried_every_second_to_the_primary_and_every_ten_to_a_standby():
    daemon = watching()
    for node, expected in ((PG1, list(range(21))), (PG2, [0, 10, 20])):
        looked = PollSchedule(PollBudget())
        tried = [
            after
            for after in range(21)
            if looked.attention(
                node, Instant(100.0 + after), daemon.machine, PAIR, doubt=False,
                primary_address=None,
            ).fresh
        ]  # fmt: skip
        assert tried == expected


def test_a_write_that_has_failed_is_tried_again_in_every_round():
    """A disk that was freed is not held against the primary for ten seconds more."""
    daemon, looked = watching(), PollSchedule(PollBudget())
    daemon.sees(cannot_write, streaming())
    assert all(writes_are_checked(daemon, looked, daemon.at + after) for after in range(5))


def test_the_host_of_one_that_streams_and_counts_as_fenced_is_looked_at_in_every_round():
    """What it waits for is that our guard is seen to be gone."""
    daemon, looked = watching(), PollSchedule(PollBudget())

    def at_its_host(after: float) -> bool:
        moment = Instant(daemon.at + after)
        of = daemon.machine
        return looked.attention(PG2, moment, of, PAIR, doubt=False, primary_address=None).host

    assert [at_its_host(after) for after in range(3)] == [True, False, False]
    jobs = {PG2: NodeJob(Job.QUARANTINED, Epoch(1))}
    daemon.machine = replace(daemon.machine, jobs=jobs)
    assert all(at_its_host(after) for after in range(3, 6))


def test_a_crash_that_is_not_over_yet_is_looked_at_again_and_again_within_a_second():
    """Some processes of a server end a moment after the first."""
    daemon = watching()
    assert next_look_at(daemon.machine, PAIR) is None
    looks = []
    for _ in range(20):
        daemon.sees(dead(), streaming(age=20), after=0.1)
        assert isinstance(daemon.state, Suspect)
        looks.append(next_look_at(daemon.machine, PAIR))
    asked = [at for at in looks if at is not None]
    assert looks[: len(asked)] == asked
    assert 5 <= len(set(asked)) <= 11
    daemon.sees(dead(), cut_off(), after=0.1)
    began_at = daemon.machine.primary_report.began_at
    assert next_look_at(daemon.machine, PAIR) == began_at + TWO_LOOKS_APART_S


@pytest.mark.parametrize(("heard", "expected"), [(True, [0, 10]), (False, list(range(11)))])
def test_while_another_daemon_does_not_reach_the_primary_each_round_connects_anew(heard, expected):
    machine, looked = watching().machine, PollSchedule(PollBudget())
    others = {"b": DaemonReport("b", PG1, heard, Instant(99.0))}
    machine = replace(machine, view=replace(machine.view, daemons=others))
    policy = replace(PAIR, fresh_interval_s=10.0)

    def connects(at):
        return looked.attention(PG1, at, machine, policy, doubt=False, primary_address=None).fresh

    assert [after for after in range(11) if connects(100.0 + after)] == expected


@pytest.mark.parametrize("interval_s", [0.1, 0.3, 1.0, 7.0])
@pytest.mark.parametrize("late_s", [0.0, 0.04])
def test_beats_are_an_interval_apart_however_late_each_round_begins(interval_s, late_s):
    beat = next_beat(Instant(31_536_000.123), interval_s, 0.35)
    for _ in range(1000):
        before, beat = beat, next_beat(beat + late_s, interval_s, 0.35)
        assert beat - before == pytest.approx(interval_s, abs=1e-6)


def test_many_clusters_are_looked_at_in_groups_all_over_the_second():
    budget = PollBudget()
    beats = Counter(next_beat(Instant(100.0), 1.0, budget.next_phase_s()) for _ in range(200))
    assert set(beats.values()) == {10}
    assert 100.0 < min(beats) < max(beats) <= 101.0


# How late our own loop was since any moment of the last two minutes.


@pytest.mark.parametrize("seed", range(20))
def test_the_worst_since_a_moment_is_the_greatest_of_all_since_then(seed, monkeypatch):
    chance, now, seen = random.Random(seed), [0.0], []
    monkeypatch.setattr(loop_lag, "monotonic", lambda: now[0])
    lag = LoopLag()
    for _ in range(400):
        expected = now[0] + TICK_S
        late = chance.choice([0.0, 0.001, 0.01, 0.3]) * chance.random()
        now[0] = expected + late
        lag._note(expected)
        lag._expected = now[0] + TICK_S
        seen.append((now[0], now[0] - expected))
        began = now[0] - chance.random() * 15
        assert lag.worst_since(began) == max((late for at, late in seen if at >= began), default=0)


async def test_a_stall_that_is_not_over_counts(monkeypatch):
    now = [0.0]
    monkeypatch.setattr(loop_lag, "monotonic", lambda: now[0])
    lag = LoopLag()
    with lag:
        now[0] = 5.0
        assert lag.worst_since(4.0) == pytest.approx(5.0 - TICK_S)
    assert lag.worst_since(4.0) == 0.0


async def test_it_is_measured_while_any_look_is_under_way_and_wakes_nobody_else():
    lag, loop = LoopLag(), asyncio.get_running_loop()

    async def look(seconds):
        began = monotonic()
        with lag:
            await asyncio.sleep(seconds)
            return lag.worst_since(began)

    looks = [asyncio.create_task(look(seconds)) for seconds in (0.01, 0.5)]
    await asyncio.sleep(0.1)
    time.sleep(0.3)  # noqa: ASYNC251 - nobody else gets to anything
    short, long = await asyncio.gather(*looks)
    assert short < 0.3 - TICK_S <= long
    assert not [one for one in loop._scheduled if not one.cancelled()]


# What many clusters share: SSH connections, looks at hosts, surveys.


class Host:
    def __init__(self):
        self.in_use = False
        self.open = True

    def hang_up(self):
        self.open = False


@pytest.fixture
def now():
    return [1000.0]


def lines(now, most):
    return SshConnectionPool(lambda: now[0], most)


def opened(lines):
    lines.make_room()
    host = Host()
    lines.use(host)
    return host


def test_the_connection_that_was_not_used_for_longest_makes_room(now):
    all_of_them = lines(now, 3)
    first, second, third = (opened(all_of_them) for _ in range(3))
    now[0] += KEPT_S + 1
    all_of_them.use(first)
    fourth = opened(all_of_them)
    assert [one.open for one in (first, second, third, fourth)] == [True, False, True, True]
    assert len(all_of_them) == 3


def test_what_is_used_every_second_or_at_the_moment_is_never_closed_for_another(now):
    all_of_them = lines(now, 2)
    renewed, busy = opened(all_of_them), opened(all_of_them)
    busy.in_use = True
    for _ in range(60):
        now[0] += 1
        all_of_them.use(renewed)
        opened(all_of_them)
    assert renewed.open
    assert busy.open
    # Never waited for: beyond the limit are those that were used just now.
    assert len(all_of_them) <= 2 + KEPT_S + 1


def test_more_than_the_limit_are_closed_as_soon_as_they_may_be(now):
    all_of_them = lines(now, 2)
    burst = [opened(all_of_them) for _ in range(50)]
    assert all(one.open for one in burst)
    now[0] += KEPT_S
    last = opened(all_of_them)
    assert len(all_of_them) == 2
    assert last.open


def test_few_nodes_are_looked_at_as_ever_and_many_never_more_often_than_so_many_a_second(now):
    assert PollBudget(100).host_look_every_s == 10.0
    assert PollBudget(2000).host_look_every_s == 2000 / HOST_LOOKS_A_SECOND
    assert PollBudget(2).survey_every_s(ready=True) == 300.0
    assert PollBudget(2).survey_every_s(ready=False) == 45.0
    assert PollBudget(2000).survey_every_s(ready=False) == 2000 / SURVEYS_A_SECOND
    pace, looks = PollBudget(2000), 0
    for _ in range(600):
        now[0] += 0.1
        looks += sum(pace.may_look(now[0]) for _ in range(20))
    assert looks <= BURST + 60 * HOST_LOOKS_A_SECOND
    assert looks >= 60 * HOST_LOOKS_A_SECOND - 1
