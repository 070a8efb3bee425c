"""Slow answers lower the rate of probes, and a host runs one call of each lane at a time."""

import asyncio
import time

import pytest

from failoverd.core.facts.cluster import Outcome
from failoverd.transport.budget import Lane
from failoverd.transport.error_outcomes import Failure
from failoverd.transport.host import Host
from failoverd.transport.pace import RECOVERY_ANSWERS, REMEMBERED_S, Level, Pace
from tests.support.waiting import until


def paced(*delays_s):
    """Return the pace after answers that followed each other, and ended at the time 100."""
    pace, at = Pace(), 100.0 - sum(delays_s)
    for delay_s in delays_s:
        at += delay_s
        pace.note_answer(delay_s, at)
    return pace


@pytest.mark.parametrize(
    ("delays_s", "timeout_s", "interval_s"),
    [
        pytest.param([0.001] * 9, 1, 10, id="prompt"),
        pytest.param([0.05] * 3, 2, 25, id="at its quota"),
        pytest.param([30], 5, 25, id="one stall"),
        pytest.param([0.5] * 3, 2, 100, id="slow"),
        pytest.param([9] * 3, 5, 120, id="very slow"),
        pytest.param([9] * 3 + [0.001] * RECOVERY_ANSWERS, 1, 10, id="recovered"),
    ],
)
def test_timeout_and_interval_follow_the_recent_answers(delays_s, timeout_s, interval_s):
    pace = paced(*delays_s)
    assert (pace.timeout_s(1), pace.interval_s(10, 101.0)) == (timeout_s, interval_s)


def test_silence_shortens_the_timeout_again_so_that_a_hang_is_found():
    pace, timeouts_s = paced(9, 9, 9), []
    for _ in range(5):
        timeouts_s.append(pace.timeout_s(1))
        pace.note_timeout()
    assert timeouts_s == sorted(timeouts_s, reverse=True)
    assert sum(timeouts_s[:3]) < 10
    assert timeouts_s[-1] == 1


def test_answers_that_one_stall_has_delayed_count_as_one():
    pace = Pace()
    for delay_s in (2.8, 2.5, 1.9, 0.9):
        pace.note_answer(delay_s, 100.0)
    assert pace.level(100.0) < Level.LAGGING


def test_overload_needs_several_slow_answers_and_is_forgotten():
    assert paced(9, 9).level(101.0) < Level.OVERLOADED
    assert paced(9, 9, 9).level(101.0) is Level.OVERLOADED
    assert paced(0.1, 0.1, 0.5).level(101.0) is Level.OVERLOADED
    assert paced(0.1, 0.1, 0.3).level(101.0) < Level.OVERLOADED
    assert paced(9, 9, 9).level(101.0 + REMEMBERED_S) < Level.OVERLOADED


class HeldHost(Host):
    """A host whose calls end only when the test lets them."""

    def __init__(self, *, is_up=True):
        super().__init__("pg1", time.monotonic)
        self.running, self.started, self.may_end, self._is_up = 0, 0, asyncio.Event(), is_up

    async def _run(self, words, text, exchange, *, with_errors):
        self.running, self.started = self.running + 1, self.started + 1
        try:
            await self.may_end.wait()
        finally:
            self.running -= 1
        nonce = text.decode().partition("FD_nonce=")[2].split()[0]
        return 0, f"nonce={nonce}\n"

    def _why(self, error):
        return Failure(Outcome.TIMED_OUT, "timed out")

    def _is_delivered(self):
        return self._is_up


async def probe(host):
    return await host.call_in_turn("status", {}, timeout_s=0.02, lane=Lane.STATUS)


async def test_probes_wait_for_the_one_that_timed_out_instead_of_starting_another():
    host = HeldHost()
    assert [(await probe(host)).outcome for _ in range(3)] == [Outcome.TIMED_OUT] * 3
    assert (host.started, host.running) == (1, 1)
    host.may_end.set()
    assert (await host.call_in_turn("status", {}, timeout_s=5, lane=Lane.STATUS)).done
    assert host.budget.pace.timeout_s(0.02) > 0.02


async def test_lane_stays_taken_until_the_host_has_killed_a_call_that_used_up_its_time(monkeypatch):
    monkeypatch.setattr("failoverd.transport.host.LATE_S", 0.01)
    monkeypatch.setattr("failoverd.transport.host.KILLED_WITHIN_S", 3600)
    host = HeldHost()
    await probe(host)
    await until(lambda: host.running == 0, "the call is given up")
    await probe(host)
    assert host.started == 1


async def test_probe_that_a_lost_host_never_got_is_ended():
    host = HeldHost(is_up=False)
    for _ in range(3):
        await probe(host)
    assert host.started == 3
    await host.close()
    assert host.running == 0


async def test_patience_with_a_slow_host_ends_when_it_is_lost(monkeypatch):
    monkeypatch.setattr("failoverd.transport.host.PING_EVERY_S", 0.01)
    host = HeldHost()
    host._send_ping = lambda: setattr(host, "_is_up", False)
    call = host.call_in_turn("status", {}, timeout_s=0.02, lane=Lane.STATUS, patience_s=3600)
    assert (await asyncio.wait_for(call, 10)).outcome is Outcome.TIMED_OUT
    await host.close()


async def test_routine_calls_take_turns_but_a_fence_and_a_suspicion_do_not_wait():
    host = HeldHost()
    routine = [host.call_in_turn(verb, {}, timeout_s=5) for verb in ("readiness", "rehearse")]
    calls = asyncio.gather(*routine, host.call("stop", {}, timeout_s=5))
    await probe(host)
    assert host.running == 3
    host.may_end.set()
    assert all(answer.done for answer in await calls)
    assert host.started == 4


@pytest.mark.parametrize(
    ("delays_s", "level"),
    [
        ((0.01, 0.1, 0.1), Level.PROMPT),
        ((0.3, *[0.01] * 15), Level.RECOVERED),
        ((0.3, *[0.01] * 14), Level.DELAYED),
        ((0.1, 0.1, 0.1), Level.LAGGING),
        ((0.3, 0.3, 0.3, *[0.01] * 6), Level.LAGGING),
        ((0.5, 0.5, 0.5, *[0.01] * 6), Level.OVERLOADED),
    ],
)
def test_level_follows_the_table(delays_s, level):
    assert paced(*delays_s).level(101.0) is level
