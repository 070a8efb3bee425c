"""When probe reports are passed on for a decision."""

import asyncio
import contextlib
from dataclasses import replace
from types import SimpleNamespace

import pytest

from failoverd import clock
from failoverd.daemon import polling
from failoverd.daemon.poll_schedule import LoopLag, PollBudget, SharedResources
from tests.support.builders import PAIR, PG1, PG2, dead, healthy, streaming, watching
from tests.support.fake_targets import world
from tests.support.waiting import until


@contextlib.asynccontextmanager
async def polled(monkeypatch, together_s, held=None, round_trip_s=0.0):
    """Poll two nodes. Yield a function that finishes a probe, and the views passed on so far."""
    rounds = {PG1: asyncio.Queue(), PG2: asyncio.Queue()}
    reports, views = [], []

    def probe(name, *_, **__):
        return SimpleNamespace(
            round=lambda *_: rounds[name].get(),
            close=lambda **_: asyncio.sleep(0),
            held=held,
            round_trip_s=round_trip_s,
        )

    async def finish_probe(name, seen, at=100.0):
        report = seen(name, at)
        rounds[name].put_nowait(report)
        if any(earlier.name == name for earlier in reports):
            poller.poll_all_nodes()
        await until(lambda: report in reports, f"the round of {name} is over")
        return report

    monkeypatch.setattr(polling, "NodeProbe", probe)
    monkeypatch.setattr(polling, "TOGETHER_S", together_s)
    nodes = {name: world(None).nodes[name] for name in rounds}
    policy = replace(PAIR, interval_s=1e9)  # No scheduled poll interferes.
    watched = SimpleNamespace(machine=watching().machine, policy=policy, nodes=nodes)
    shared = SharedResources(LoopLag(), PollBudget(), None)
    poller = polling.Polling(watched, shared, reports.append, views.append, lambda _: None)
    async with asyncio.TaskGroup() as group:
        tasks = poller.begin(group)
        await asyncio.sleep(0)
        finish_probe.poller = poller
        yield finish_probe, views
        for task in tasks:
            task.cancel()
    await poller.close()


async def test_healthy_reports_of_one_round_are_batched(monkeypatch):
    async with polled(monkeypatch, 600) as (finish_probe, views):
        first = await finish_probe(PG1, healthy())
        assert views == []
        second = await finish_probe(PG2, streaming())
        assert views == [{PG1: first, PG2: second}]


@pytest.mark.parametrize("node", [PG1, PG2])
async def test_unhealthy_report_is_passed_on_immediately(monkeypatch, node):
    async with polled(monkeypatch, 600) as (finish_probe, views):
        report = await finish_probe(node, dead())
        assert views == [{node: report}]


@pytest.mark.parametrize(
    ("round_trip_s", "primary", "count"), [(0.04, healthy, 2), (0.001, healthy, 0), (0.04, dead, 0)]
)
async def test_checks_of_a_distant_standby_are_prepared_once_while_all_is_well(
    monkeypatch, round_trip_s, primary, count
):
    statements = []
    held = SimpleNamespace(again=lambda text, **_: asyncio.sleep(0, statements.append(text)))
    async with polled(monkeypatch, 600, held, round_trip_s) as (finish_probe, _):
        await finish_probe(PG1, primary())
        for at in (100.0, 101.0, 102.0):
            await finish_probe(PG2, streaming(), at)
    assert len(statements) == count


async def test_hung_standby_does_not_block_the_primarys_report(monkeypatch):
    async with polled(monkeypatch, polling.TOGETHER_S) as (finish_probe, views):
        report = await finish_probe(PG1, healthy())
        await until(lambda: views, "it is told")
        assert views == [{PG1: report}]


async def test_earlier_report_is_not_replaced_by_a_later_one(monkeypatch):
    async with polled(monkeypatch, 600) as (finish_probe, views):
        first, second = (
            await finish_probe(PG1, healthy()),
            await finish_probe(PG1, dead(), at=101.0),
        )
        assert views == [{PG1: first}, {PG1: second}]


@pytest.mark.parametrize(("due_in_s", "polls_again"), [(-1, False), (1, True)])
async def test_poll_in_progress_is_the_second_look_if_it_began_late_enough(
    monkeypatch, due_in_s, polls_again
):
    async with polled(monkeypatch, 600) as (finish_probe, _):
        finish_probe.poller._poll_again(clock.monotonic() + due_in_s * 600)
        assert finish_probe.poller._watches[PG1].hurry.is_set() == polls_again
