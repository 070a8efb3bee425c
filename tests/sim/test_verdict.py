"""In every simulated situation, the first line of the status is short, apart from a way out."""

from __future__ import annotations

import pytest

from failoverd.daemon.journaled_machine import StepDone
from failoverd.daemon.notifications import StepNotices
from failoverd.observability.headline import release_line
from failoverd.observability.ongoing_problems import Ongoing
from failoverd.observability.status_document import status_document
from tests.sim.scenarios.catalog import scenarios
from tests.sim.simulation import Simulation

PLANS = [plan for _, plan in scenarios()]


class Reporting(Simulation):
    """Builds the status and the notifications after each step, as the daemon may."""

    def __init__(self, plan):
        super().__init__(plan)
        self.observers, self.lines = {}, set()

    def _checked(self, d, due):
        super()._checked(d, due)
        if not isinstance(due, StepDone):
            return
        ongoing, notices = self.observers.setdefault(d.name, (Ongoing(), StepNotices("main")))
        ongoing.stepped(due.event, due.after, d.now())
        for notice in notices.of(due, ongoing, d.now(), d.policy):
            assert "Needs you" not in notice["sentence"]
            assert "None" not in notice["sentence"]
        status = status_document("main", due.after, d.now(), d.policy, ongoing=ongoing)
        line, command = status["headline"][0], status["synchronous"]["command"]
        assert "Commits hang" in line or not status["commits_hang"]
        assert line.endswith(command)
        self.lines.add(f"main: {line.removesuffix(release_line('', command))}")


@pytest.mark.parametrize(
    "plans",
    [
        pytest.param(PLANS[:: len(PLANS) // 20], id="a sample"),
        pytest.param(PLANS, id="all", marks=[pytest.mark.campaign, pytest.mark.timeout(3000)]),
    ],
)
@pytest.mark.long
def test_first_line_of_status_has_at_most_25_words(plans):
    lines = set()
    for plan in plans:
        simulation = Reporting(plan)
        simulation.run()
        lines |= simulation.lines
    assert len(lines) > 20
    assert [line for line in lines if len(line.split()) > 25 or "None" in line] == []
