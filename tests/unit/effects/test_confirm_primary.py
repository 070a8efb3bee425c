"""Reading the switch point and the server log after a promotion."""

import base64
from types import SimpleNamespace

import pytest

from failoverd import clock
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ClusterView, Outcome
from failoverd.core.facts.evidence import CommandRun
from failoverd.core.facts.values import Lsn, Timeline
from failoverd.core.policy import StepLimits
from failoverd.core.state.effects import Confirm
from failoverd.effects.attempt import Attempt
from failoverd.effects.confirm_primary import _history, _server_log, _switch_point
from failoverd.effects.context import EffectContext, Node
from failoverd.transport.budget import HostBudget
from failoverd.transport.host import HostAnswer
from failoverd.transport.postgres import SqlAddress
from tests.support.builders import PG2

ADDRESS = SqlAddress("127.0.0.1", 1, "failoverd", "postgres", lambda: None)


class Host:
    def __init__(self, *parents):
        self.parents, self.budget = parents, HostBudget()

    async def call(self, verb, arguments, *, timeout_s, data=None):
        assert (verb, arguments["timeline"]) == ("history", "4")
        assert timeout_s
        run = CommandRun(PG2, verb, "", 0.1, 0)
        return HostAnswer(Outcome.OK, 0, {"parent": self.parents}, run)


def attempt_on(host):
    node = Node(PG2, host, ADDRESS, {})
    world = EffectContext(
        {PG2: node}, Memory(), ClusterView({}), StepLimits(), clock.monotonic, clock.boottime, 1.0
    )
    return Attempt(world, PG2, "")


async def switch_point(*parents, **known):
    history = await _history(attempt_on(Host(*parents)), Timeline(4))
    return _switch_point(Confirm(PG2, Timeline(2)), history, Memory(**known))


async def test_forked_server_gives_no_switch_point_on_the_old_primarys_timeline():
    assert await switch_point("2 0/5000000", forked={PG2: "was restored"}) is None


async def test_switch_point_after_two_promotions_is_end_of_old_primarys_timeline():
    """Everything that the old primary wrote after that point is lost."""
    history = ("1 0/3000000", "2 0/5000000", "3 0/6000000")
    assert await switch_point(*history) == Lsn(0x5000000)


@pytest.mark.parametrize("history", [(), ("3 0/6000000",), ("2 nowhere",), ("2",)])
async def test_missing_or_malformed_history_gives_no_switch_point(history):
    assert await switch_point(*history) is None


@pytest.mark.parametrize(("timeline", "is_quoted"), [(3, True), (4, False)])
async def test_log_is_quoted_only_if_it_shows_this_promotion(timeline, is_quoted):
    lines = ("LOG:  received promote request", "LOG:  selected new timeline ID: 3")

    async def call(verb, *_, **__):
        fields = {"line_b64": [base64.b64encode(line.encode()).decode() for line in lines]}
        return HostAnswer(Outcome.OK, 0, fields, CommandRun(PG2, verb, "", 0.1, 0))

    host = SimpleNamespace(call=call, budget=HostBudget())
    quoted, why_not = await _server_log(attempt_on(host), Timeline(timeline))
    assert (quoted, bool(why_not)) == ((lines, False) if is_quoted else ((), True))
