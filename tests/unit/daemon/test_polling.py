"""When the reports of a round are decided on."""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import replace
from types import SimpleNamespace

import pytest

from failoverd.daemon import polling
from failoverd.daemon.poll_schedule import LoopLag, PollBudget, SharedResources
from tests.support.builders import PAIR, PG1, PG2, dead, healthy, streaming, watching
from tests.support.fake_targets import world
from tests.support.waiting import until


@contextlib.asynccontextmanager
async def polled(monkeypatch, together_s):
    """A calm pair, each of whose rounds ends when the test says; and the views that were told."""
    rounds = {PG1: asyncio.Queue(), PG2: asyncio.Queue()}
    looked, views = [], []

    def probe(name, *_, **__):
        return SimpleNamespace(round=lambda *_: rounds[name].get(), close=lambda: asyncio.sleep(0))

    async def ends(name, seen, at=100.0):
        report = seen(name, at)
        rounds[name].put_nowait(report)
        if any(earlier.name == name for earlier in looked):
            one.look_at_everyone()
        await until(lambda: report in looked, f"the round of {name} is over")
        return report

    monkeypatch.setattr(polling, "NodeProbe", probe)
    monkeypatch.setattr(polling, "TOGETHER_S", together_s)
    nodes = {name: world(None).nodes[name] for name in rounds}
    policy = replace(PAIR, interval_s=1e9)  # no beat comes in between
    watched = SimpleNamespace(machine=watching().machine, policy=policy, nodes=nodes)
    shared = SharedResources(LoopLag(), PollBudget(), None)
    one = polling.Polling(watched, shared, looked.append, views.append, lambda _: None)
    async with asyncio.TaskGroup() as group:
        tasks = one.begin(group)
        await asyncio.sleep(0)
        yield ends, views
        for task in tasks:
            task.cancel()
    await one.close()


async def test_good_reports_of_one_beat_are_decided_on_together(monkeypatch):
    async with polled(monkeypatch, 600) as (ends, views):
        first = await ends(PG1, healthy())
        assert views == []
        second = await ends(PG2, streaming())
        assert views == [{PG1: first, PG2: second}]


@pytest.mark.parametrize("node", [PG1, PG2])
async def test_a_bad_report_waits_for_nobody(monkeypatch, node):
    async with polled(monkeypatch, 600) as (ends, views):
        report = await ends(node, dead())
        assert views == [{node: report}]


async def test_a_standby_that_hangs_holds_up_no_report_of_the_primary(monkeypatch):
    async with polled(monkeypatch, polling.TOGETHER_S) as (ends, views):
        report = await ends(PG1, healthy())
        await until(lambda: views, "it is told")
        assert views == [{PG1: report}]


async def test_no_report_is_passed_over_for_a_later_one(monkeypatch):
    async with polled(monkeypatch, 600) as (ends, views):
        first, second = await ends(PG1, healthy()), await ends(PG1, dead(), at=101.0)
        assert views == [{PG1: first}, {PG1: second}]
