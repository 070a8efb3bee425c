"""How late our own loop was since any moment of the last two minutes."""

from __future__ import annotations

import asyncio
import random
import time

import pytest

from failoverd.clock import monotonic
from failoverd.daemon import poll_schedule as loop_lag
from failoverd.daemon.poll_schedule import TICK_S, LoopLag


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
