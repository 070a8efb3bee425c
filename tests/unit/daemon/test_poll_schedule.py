"""How often each kind of probe runs."""

import asyncio
import random
import time
from collections import Counter
from dataclasses import replace

import pytest

from failoverd.clock import monotonic
from failoverd.core.facts.cluster import DaemonReport, HostReport, NodeReport, Outcome
from failoverd.core.facts.values import Epoch, Instant, NodeName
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
from tests.support.builders import (
    PAIR,
    PG1,
    PG2,
    Daemon,
    cut_off,
    dead,
    gone,
    healthy,
    look,
    streaming,
    watching,
)


def cannot_write(name: NodeName, at: float) -> NodeReport:
    return replace(healthy()(name, at), write=look(Outcome.FAILING, at))


def writes_are_checked(daemon: Daemon, schedule: PollSchedule, at: float) -> bool:
    return schedule.attention(
        PG1, Instant(at), daemon.machine, PAIR, doubt=False, primary_address=None
    ).write_check


def test_write_check_of_healthy_primary_runs_at_its_own_interval():
    daemon, schedule = watching(), PollSchedule(PollBudget())
    tried = [at for at in range(25) if writes_are_checked(daemon, schedule, 100.0 + at)]
    assert tried == [0, 10, 20]


@pytest.mark.parametrize(
    "jobs", [{}, {PG1: NodeJob(Job.EQUIPPING, Epoch(1))}, {PG2: NodeJob(Job.REJOINING, Epoch(1))}]
)
def test_idle_primary_must_write_only_while_a_node_is_being_repaired(jobs):
    machine = replace(watching().machine, jobs=jobs)
    attention = PollSchedule(PollBudget()).attention(
        PG1, Instant(100.0), machine, PAIR, doubt=False, primary_address=None
    )
    assert attention.is_wal_needed == (PG2 in jobs)


@pytest.mark.parametrize(("node", "expected"), [(gone(), [0, 2, 4, 6, 8, 10]), (dead(), [0, 10])])
def test_host_of_a_fenced_node_is_probed_often_only_until_it_responds(node, expected):
    machine = watching().sees(healthy(), node).machine
    machine, schedule = (
        machine.with_job(PG2, NodeJob(Job.QUARANTINED, Epoch(1))),
        PollSchedule(PollBudget()),
    )
    probed = [
        after
        for after in range(11)
        if schedule.attention(
            PG2, Instant(100.0 + after), machine, PAIR, doubt=False, primary_address=None
        ).host
    ]
    assert probed == expected


def test_unreachable_host_is_probed_once_more_when_its_server_responds_again():
    """Otherwise a switchover would be refused for ten seconds after a partition."""
    schedule = PollSchedule(PollBudget())
    away = watching().sees(healthy(), gone()).machine
    report = replace(watching().machine.view.report(PG2), host=away.view.report(PG2).host)
    back = replace(away, view=replace(away.view, nodes={**away.view.nodes, PG2: report}))
    probed = [
        schedule.attention(
            PG2, Instant(100.0 + after), machine, PAIR, doubt=False, primary_address=None
        ).host
        for after, machine in enumerate([away, back, back, back])
    ]
    assert probed == [True, True, False, False]


@pytest.mark.parametrize(
    ("node", "expected"), [(streaming(), [0, 25]), (cut_off(), [0, 10, 20, 30])]
)
def test_host_of_a_standby_is_probed_less_often_while_it_streams(node, expected):
    machine, schedule = watching().sees(healthy(), node).machine, PollSchedule(PollBudget())
    probed = [
        after
        for after in range(31)
        if schedule.attention(
            PG2, Instant(100.0 + after), machine, PAIR, doubt=False, primary_address=None
        ).host
    ]
    assert probed == expected


def test_new_connection_is_tried_every_second_on_primary_and_rarely_on_standby():
    daemon = watching()
    for node, expected in ((PG1, list(range(31))), (PG2, [0, 25])):
        schedule = PollSchedule(PollBudget())
        tried = [
            after
            for after in range(31)
            if schedule.attention(
                node, Instant(100.0 + after), daemon.machine, PAIR, doubt=False,
                primary_address=None,
            ).fresh
        ]  # fmt: skip
        assert tried == expected


def test_failed_write_check_is_retried_in_every_round():
    """Otherwise the primary would count as unwritable for ten seconds after its disk is freed."""
    daemon, schedule = watching(), PollSchedule(PollBudget())
    daemon.sees(cannot_write, streaming())
    assert all(writes_are_checked(daemon, schedule, daemon.at + after) for after in range(5))


def test_host_of_quarantined_streaming_standby_is_probed_in_every_round():
    """The quarantine ends when a host probe shows that the guard is gone."""
    daemon, schedule = watching(), PollSchedule(PollBudget())

    def probes_host(after: float) -> bool:
        moment = Instant(daemon.at + after)
        machine = daemon.machine
        return schedule.attention(
            PG2, moment, machine, PAIR, doubt=False, primary_address=None
        ).host

    assert [probes_host(after) for after in range(3)] == [True, False, False]
    jobs = {PG2: NodeJob(Job.QUARANTINED, Epoch(1))}
    daemon.machine = replace(daemon.machine, jobs=jobs)
    assert all(probes_host(after) for after in range(3, 6))


def test_crash_in_progress_is_probed_repeatedly_within_a_second():
    """Some server processes exit shortly after the first one."""
    daemon = watching()
    assert next_look_at(daemon.machine, PAIR) is None
    looks = []
    for _ in range(20):
        daemon.sees(dead(), streaming(age=20), after=0.1)
        assert isinstance(daemon.state, Suspect)
        looks.append(next_look_at(daemon.machine, PAIR))
    scheduled = [at for at in looks if at is not None]
    assert looks[: len(scheduled)] == scheduled
    assert 5 <= len(set(scheduled)) <= 11
    daemon.sees(dead(), cut_off(), after=0.1)
    began_at = daemon.machine.primary_report.began_at
    assert next_look_at(daemon.machine, PAIR) == began_at + TWO_LOOKS_APART_S


@pytest.mark.parametrize(("heard", "expected"), [(True, [0, 10]), (False, list(range(11)))])
def test_every_round_reconnects_while_a_peer_cannot_reach_the_primary(heard, expected):
    machine, schedule = watching().machine, PollSchedule(PollBudget())
    others = {"b": DaemonReport("b", PG1, heard, Instant(99.0))}
    machine = replace(machine, view=replace(machine.view, daemons=others))
    policy = replace(PAIR, fresh_interval_s=10.0)

    def connects(at):
        return schedule.attention(PG1, at, machine, policy, doubt=False, primary_address=None).fresh

    assert [after for after in range(11) if connects(100.0 + after)] == expected


@pytest.mark.parametrize("interval_s", [0.1, 0.3, 1.0, 7.0])
@pytest.mark.parametrize("late_s", [0.0, 0.04])
def test_late_rounds_do_not_shift_the_schedule(interval_s, late_s):
    beat = next_beat(Instant(31_536_000.123), interval_s, 0.35)
    for _ in range(1000):
        before, beat = beat, next_beat(beat + late_s, interval_s, 0.35)
        assert beat - before == pytest.approx(interval_s, abs=1e-6)


def test_many_clusters_are_polled_in_groups_spread_over_the_second():
    budget = PollBudget()
    beats = Counter(next_beat(Instant(100.0), 1.0, budget.next_phase_s()) for _ in range(200))
    assert set(beats.values()) == {10}
    assert 100.0 < min(beats) < max(beats) <= 101.0


# Event loop lag.


@pytest.mark.parametrize("seed", range(20))
def test_worst_since_returns_maximum_lag_since_that_time(seed, monkeypatch):
    rng, now, seen = random.Random(seed), [0.0], []
    monkeypatch.setattr(loop_lag, "monotonic", lambda: now[0])
    lag = LoopLag()
    for _ in range(400):
        expected = now[0] + TICK_S
        late = rng.choice([0.0, 0.001, 0.01, 0.3]) * rng.random()
        now[0] = expected + late
        lag._note(expected)
        lag._expected = now[0] + TICK_S
        seen.append((now[0], now[0] - expected))
        began = now[0] - rng.random() * 15
        assert lag.worst_since(began) == max((late for at, late in seen if at >= began), default=0)


async def test_ongoing_stall_counts_as_lag(monkeypatch):
    now = [0.0]
    monkeypatch.setattr(loop_lag, "monotonic", lambda: now[0])
    lag = LoopLag()
    with lag:
        now[0] = 5.0
        assert lag.worst_since(4.0) == pytest.approx(5.0 - TICK_S)
    assert lag.worst_since(4.0) == 0.0


@pytest.mark.long
async def test_lag_is_measured_only_while_a_probe_is_running():
    lag, loop = LoopLag(), asyncio.get_running_loop()

    async def look(seconds):
        began = monotonic()
        with lag:
            await asyncio.sleep(seconds)
            return lag.worst_since(began)

    looks = [asyncio.create_task(look(seconds)) for seconds in (0.01, 0.5)]
    await asyncio.sleep(0.1)
    time.sleep(0.3)  # noqa: ASYNC251 - stalls the event loop on purpose
    short, long = await asyncio.gather(*looks)
    assert short < 0.3 - TICK_S <= long
    assert not [timer for timer in loop._scheduled if not timer.cancelled()]


# Resources that clusters share: host probes and readiness surveys.


@pytest.fixture
def now():
    return [1000.0]


def test_host_probes_and_surveys_are_rate_limited_only_with_many_nodes(now):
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


def test_log_of_a_standby_is_read_soon_after_it_has_stopped_streaming():
    schedule, working = PollSchedule(PollBudget()), watching().machine
    stalled = watching().sees(healthy(), cut_off(upstream_host="192.0.2.11")).machine
    explained = [
        after
        for after, machine in enumerate([working, *[stalled] * 9])
        if schedule.attention(
            PG2, Instant(100.0 + after), machine, PAIR, doubt=False, primary_address=None
        ).explains_stall
    ]
    assert explained == [3]


def test_host_of_a_working_server_is_probed_once_more_after_a_timeout():
    def busy(name, at):
        return replace(healthy()(name, at), host=HostReport(look(Outcome.TIMED_OUT, at)))

    schedule, timed_out = PollSchedule(PollBudget()), watching().sees(busy, streaming()).machine
    probed = [
        after
        for after, machine in enumerate([watching().machine, *[timed_out] * 5])
        if schedule.attention(
            PG1, Instant(100.0 + after), machine, PAIR, doubt=False, primary_address=None
        ).host
    ]
    assert probed == [0, 1]


def test_host_that_has_not_answered_since_a_reload_is_probed_again_soon():
    def unseen(name, at):
        return replace(streaming()(name, at), host=HostReport())

    schedule, machine = PollSchedule(PollBudget()), watching().sees(healthy(), unseen).machine
    polls = (
        schedule.attention(
            PG2, Instant(100.0 + at), machine, PAIR, doubt=False, primary_address=None
        )
        for at in range(10)
    )
    assert sum(poll.host for poll in polls) == 3
