"""Reading the switch point from the history file of the new timeline."""

from __future__ import annotations

import pytest

from failoverd import clock
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ClusterView, CommandRun, Lsn, Outcome, Timeline
from failoverd.core.policy import StepLimits
from failoverd.core.state.effects import Confirm
from failoverd.effects.confirm_primary import _switch_point
from failoverd.effects.context import Attempt, EffectContext, Node
from failoverd.transport.host import HostAnswer
from failoverd.transport.postgres import SqlAddress
from tests.support.builders import PG2

ADDRESS = SqlAddress("127.0.0.1", 1, "failoverd", "postgres", lambda: None)


class Host:
    def __init__(self, *parents):
        self.parents = parents

    async def call(self, verb, arguments, *, timeout_s, data=None):
        assert (verb, arguments["timeline"]) == ("history", "4")
        assert timeout_s
        run = CommandRun(PG2, verb, "", 0.1, 0)
        return HostAnswer(Outcome.OK, 0, {"parent": self.parents}, run)


async def switch_point(*parents):
    node = Node(PG2, Host(*parents), ADDRESS, {})
    world = EffectContext(
        {PG2: node}, Memory(), ClusterView({}), StepLimits(), clock.monotonic, clock.boottime, 1.0
    )
    return await _switch_point(Confirm(PG2, Timeline(2)), Attempt(world, PG2, ""), Timeline(4))


async def test_switch_point_after_two_promotions_is_end_of_old_primarys_timeline():
    """Everything that the old primary wrote after that point is lost."""
    history = ("1 0/3000000", "2 0/5000000", "3 0/6000000")
    assert await switch_point(*history) == Lsn(0x5000000)


@pytest.mark.parametrize("history", [(), ("3 0/6000000",), ("2 nowhere",), ("2",)])
async def test_missing_or_malformed_history_gives_no_switch_point(history):
    assert await switch_point(*history) is None
