"""Reading standby settings ahead of a failover."""

import asyncio
from dataclasses import replace

import pytest

from failoverd import clock
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.dead_man import HostClockReading
from failoverd.core.facts.evidence import CommandRun, SavedSettings
from failoverd.core.facts.values import Epoch, Instant
from failoverd.core.state.effects import Freeze, ReadSettings
from failoverd.core.state.results import FrozenAt, SettingsRead
from failoverd.daemon.effect_runner import EffectRunner
from failoverd.daemon.journaled_machine import EffectsToStart
from failoverd.effects.context import JUST_NOW_S
from failoverd.effects.freeze import SETTINGS, freeze
from failoverd.transport.budget import HostBudget
from failoverd.transport.host import HostAnswer
from tests.support.builders import PG2
from tests.support.fake_targets import world
from tests.support.waiting import until

READ = ReadSettings(PG2, Epoch(1))


class Standby:
    """A standby host that has none of the saved settings set."""

    node = PG2

    def __init__(self, *, hangs=False):
        self.asked, self.hangs, self.has_shell = 0, hangs, False
        self.budget = HostBudget()

    def open_ahead(self, timeout_s):
        self.has_shell = True

    async def call(self, verb, arguments, *, timeout_s, data=None):
        assert timeout_s > 0
        self.asked, self.has_shell = self.asked + 1, False
        if self.hangs:
            await asyncio.Event().wait()
        if verb == "freeze":
            assert arguments["boot_id"] == "b"
            replies = {"position": "0/1", "timeline": "1", "boot_id": "b", "uptime": "9.0"}
            fields = {name: (value,) for name, value in replies.items()}
            return HostAnswer(Outcome.OK, 0, fields, CommandRun(PG2, verb, "", 0.0, 0))
        none = {f"saved_{name}_unset": ("yes",) for name in SETTINGS}
        return HostAnswer(Outcome.OK, 0, none, CommandRun(PG2, verb, "", 0.0, 0))


def runner_of(standby, replies):
    context = world(None)
    nodes = {PG2: replace(context.nodes[PG2], host=standby)}
    return EffectRunner(lambda: replace(context, nodes=nodes), replies.append)


@pytest.mark.parametrize(("later_s", "asked"), [(0.0, 1), (JUST_NOW_S + 0.1, 2)])
async def test_prefetched_result_is_delivered_on_request_unless_stale(monkeypatch, later_s, asked):
    standby, replies = Standby(), []
    runner = runner_of(standby, replies)
    async with asyncio.TaskGroup() as group:
        for _ in range(3):
            runner.begin_ahead(group, [READ])
        await asyncio.sleep(0)
        now = clock.monotonic()
        monkeypatch.setattr(clock, "monotonic", lambda: Instant(now + later_s))
        assert not replies
        runner.begin(group, EffectsToStart(7, (READ,)))
    (reply,) = replies
    assert (reply.visit, reply.effect) == (7, READ)
    assert isinstance(reply.result, SettingsRead)
    assert standby.asked == asked


@pytest.mark.parametrize(("hangs", "asked"), [(False, 2), (True, 1)])
async def test_prefetch_is_renewed_once_its_result_has_expired(monkeypatch, hangs, asked):
    standby = Standby(hangs=hangs)
    runner = runner_of(standby, [])
    async with asyncio.TaskGroup() as group:
        for _ in range(2):
            later = Instant(clock.monotonic() + JUST_NOW_S + 0.1)
            monkeypatch.setattr(clock, "monotonic", lambda later=later: later)
            runner.begin_ahead(group, [READ])
            await until(lambda: standby.asked if hangs else runner._ahead[READ][1].done(), "asked")
            await asyncio.sleep(0)
        assert (standby.asked, runner.known(READ) is None) == (asked, hangs)
        runner.end()


async def test_prefetch_leaves_the_open_shell_to_the_freeze():
    standby = Standby()
    async with asyncio.TaskGroup() as group:
        runner_of(standby, []).begin_ahead(group, [READ])
    assert (standby.asked, standby.has_shell) == (1, True)


async def test_prefetched_result_is_available_once():
    runner = runner_of(Standby(), [])
    async with asyncio.TaskGroup() as group:
        runner.begin_ahead(group, [READ])
        assert runner.known(READ) is None
        await until(runner._ahead[READ][1].done, "it has answered")
        assert isinstance(runner.known(READ), SettingsRead)
        assert runner.known(READ) is None


@pytest.mark.timeout(20)
@pytest.mark.parametrize("over", ["the primary answers again", "the daemon stops or is reloaded"])
async def test_hanging_prefetch_is_cancelled(over):
    standby, replies = Standby(hangs=True), []
    runner = runner_of(standby, replies)
    async with asyncio.TaskGroup() as group:
        runner.begin_ahead(group, [READ])
        await until(lambda: standby.asked, "it is asked")
        if over == "the primary answers again":
            runner.begin_ahead(group, [])
        else:
            runner.end()
    assert not replies


async def test_freeze_reply_updates_host_clock_reading():
    """Later salvage and thaw requests expire by that clock, and need no extra call."""
    standby, context = Standby(), world(None)
    at = context.monotonic()
    context.clocks[PG2] = HostClockReading("b", 8.0, at, at)
    nodes = {PG2: replace(context.nodes[PG2], host=standby)}
    saved = SavedSettings(())
    assert isinstance(
        await freeze(Freeze(PG2, Epoch(1), saved), replace(context, nodes=nodes)), FrozenAt
    )
    assert standby.asked == 1
    assert (context.clocks[PG2].uptime_s, context.clocks[PG2].asked_at >= at) == (9.0, True)
