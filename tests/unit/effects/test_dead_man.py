"""A slow host that takes long to disarm its dead-man switch is not reported as a failure."""

from types import SimpleNamespace

import pytest

from failoverd import clock
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.evidence import CommandRun
from failoverd.core.policy import StepLimits
from failoverd.core.reporting.changes import QUIET_DISARM_ATTEMPTS
from failoverd.core.state.effects import DisarmDeadMan
from failoverd.core.state.events import OperatorPause
from failoverd.effects import dead_man
from failoverd.effects.attempt import Attempt, NotDone
from failoverd.effects.context import EffectContext
from failoverd.transport.budget import HostBudget, ServerBudget
from failoverd.transport.host import HostAnswer, HostExit
from tests.support.builders import PG1, streaming
from tests.support.dead_man import armed, well
from tests.support.incident_teller import Teller

RUN = CommandRun(PG1, "dead_man_status", "", 0.0, None)
TIMED_OUT = HostAnswer(Outcome.TIMED_OUT, None, {}, RUN)
TOO_LATE = HostAnswer(Outcome.OK, HostExit.EXPIRED, {}, RUN)
REFUSED = HostAnswer(Outcome.OK, HostExit.CANNOT, {}, RUN)


async def news_of_attempts(monkeypatch, answer, count, *, is_slow):
    """Return what operators are told while the host gives this answer to each attempt."""

    async def ask(*_):
        return answer

    async def release_over_sql(_):
        return False

    monkeypatch.setattr(Attempt, "ask", ask)
    monkeypatch.setattr(dead_man, "_release_over_sql", release_over_sql)
    address = SimpleNamespace(budget=ServerBudget())
    node = SimpleNamespace(host=SimpleNamespace(budget=HostBudget()), address=address)
    if is_slow:
        node.host.budget.note_lagging_server(clock.monotonic())
    teller = Teller(armed().told(OperatorPause("ann")))
    daemon = teller.daemon
    for _ in range(count):
        context = EffectContext(
            {PG1: node}, daemon.machine.memory, daemon.machine.view, StepLimits(),
            clock.monotonic, clock.boottime, 0.2,
        )  # fmt: skip
        with pytest.raises(NotDone) as failure:
            await dead_man.disarm(daemon.asked(DisarmDeadMan)[0], context)
        daemon.answered(DisarmDeadMan, failure.value.result).sees(well(), streaming(), after=11)
    return [entry.sentence for _, entry in teller.of(0) if entry.is_news]


@pytest.mark.parametrize("answer", [TIMED_OUT, TOO_LATE], ids=["timeout", "expired"])
async def test_late_release_is_mentioned_once_and_as_a_failure_if_it_lasts(monkeypatch, answer):
    first, last = await news_of_attempts(monkeypatch, answer, QUIET_DISARM_ATTEMPTS, is_slow=True)
    assert first == "The dead-man switch on pg1 is not disarmed yet: that host is slow."
    assert last.startswith("Could not disarm")


@pytest.mark.parametrize(("answer", "is_slow"), [(TIMED_OUT, False), (REFUSED, True)])
async def test_other_failure_to_disarm_is_reported_each_time(monkeypatch, answer, is_slow):
    news = await news_of_attempts(monkeypatch, answer, 3, is_slow=is_slow)
    assert [sentence.startswith("Could not disarm") for sentence in news] == [True] * 3
