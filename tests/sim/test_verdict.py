"""In every simulated situation, the first line of the status is short, and names an outage."""

import pytest

from failoverd.daemon.journaled_machine import StepDone
from failoverd.daemon.notifications.notices import StepNotices
from failoverd.observability.cluster_health import ClusterHealth
from failoverd.observability.ongoing_problems import Ongoing
from failoverd.observability.status_document import status_document
from tests.sim.scenarios.catalog import scenarios
from tests.sim.simulation import Simulation

PLANS = dict(scenarios())
NAMES = list(PLANS)
LONG_OUTAGE = "any 1, one of them lost"
FAILING_JOURNAL = "the journal fails in the middle of it, at 5.19"
SAMPLE = [*NAMES[:: len(NAMES) // 20], LONG_OUTAGE, FAILING_JOURNAL]
PARTS = 8
SLOW = [pytest.mark.campaign, pytest.mark.timeout(3000)]


class Reporting(Simulation):
    """Builds the status and the notifications after each step, as the daemon may."""

    def __init__(self, plan):
        super().__init__(plan)
        self.observers, self.lines, self.down_since, self.outages = {}, set(), {}, 0
        self.lives = {}

    def _checked(self, d, due):
        super()._checked(d, due)
        if not isinstance(due, StepDone):
            return
        if self.lives.get(d.name) is not d.life:  # A new process may have another clock.
            self.lives[d.name], self.observers[d.name] = d.life, (Ongoing(), StepNotices("main"))
            self.down_since.pop(d.name, None)
        ongoing, notices = self.observers[d.name]
        ongoing.stepped(due.event, due.after, d.now())
        for notice in notices.of(due, ongoing, d.now(), d.policy):
            assert "Needs you" not in notice["sentence"]
            assert "None" not in notice["sentence"]
        health = ClusterHealth(d.policy, ongoing=ongoing)
        status = status_document("main", due.after, d.now(), d.policy, health=health)
        line = status["headline"][0]
        assert "Commits hang" in line or not status["commits_hang"] or status["hold"]
        assert status["obstacle"] in line or status["hold"] or len(due.after.writers) > 1
        self._check_outage(d, status)
        self.lines.add(f"main: {line}")

    def _check_outage(self, d, status):
        """If no server has really been able to commit for a while, the status must say so."""
        if any(server.may_commit() for server in self.world.servers()):
            self.down_since.clear()
            return
        if d.now().monotonic - self.down_since.setdefault(d.name, d.now().monotonic) < 17:
            return
        outage, kinds = status["write_outage"], [p["kind"] for p in status["verdict"]["problems"]]
        if not outage["excused_by"]:
            self.outages += 1
            assert "writes_down" in kinds
            assert outage["sentence"] in status["headline"][0]


@pytest.mark.parametrize(
    "names",
    [
        pytest.param(SAMPLE, id="a sample"),
        *(pytest.param(NAMES[n::PARTS], id=f"part {n + 1}", marks=SLOW) for n in range(PARTS)),
    ],
)
@pytest.mark.campaign
def test_first_line_of_status_is_short_and_names_every_lasting_outage(names):
    lines, outages = {}, 0
    for name in names:
        simulation = Reporting(PLANS[name])
        assert not simulation.run().broken, name
        lines |= dict.fromkeys(simulation.lines, name)
        outages += simulation.outages
    assert len(lines) > 20
    assert outages
    faulty = [line for line in lines if len(line.split()) > 32 or "None" in line]
    assert not faulty, "\n".join(f"{lines[line]}: {line}" for line in sorted(faulty))
