"""The runner's own timeout never cuts a configured one short."""

import asyncio
from dataclasses import replace

import pytest

from failoverd.core.facts.values import Epoch
from failoverd.core.policy import StepLimits
from failoverd.core.state.effects import Redirect
from failoverd.core.state.results import Redirected
from failoverd.daemon import effect_runner
from failoverd.daemon.journaled_machine import EffectsToStart
from tests.support.builders import PG2
from tests.support.fake_targets import WAY, world
from tests.support.redirect_command import own


@pytest.mark.long
async def test_redirect_command_may_take_longer_than_any_step_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(effect_runner, "EFFECT_GRACE_S", 0.0)
    steps = ("fence_s", "promote_s", "confirm_s", "checkpoint_s", "salvage_s")
    context = world(own(tmp_path, "sleep 0.5", timeout_s=30))
    nodes = {name: replace(node, rungs=()) for name, node in context.nodes.items()}
    context = replace(context, nodes=nodes, limits=StepLimits(**dict.fromkeys(steps, 0.1)))
    replies = []
    runner = effect_runner.EffectRunner(lambda: context, replies.append)
    async with asyncio.TaskGroup() as group:
        runner.begin(group, EffectsToStart(1, (Redirect(PG2, WAY, Epoch(3)),)))
    assert [type(reply.result) for reply in replies] == [Redirected]
