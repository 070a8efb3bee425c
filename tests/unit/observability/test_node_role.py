"""The metrics, the status and the diagram show two primaries only if there may be two."""

from dataclasses import dataclass, field, replace

from failoverd.api.topology import topology
from failoverd.core.facts.cluster import ClusterView, ControlState, Outcome
from failoverd.core.reporting.step_report import report_step
from failoverd.core.state import effects, events, results
from failoverd.observability.node_table import node_state
from failoverd.observability.status_document import status_document
from tests.support.builders import HERE, PAIR, PG1, PG2, Daemon, healthy, says, streaming
from tests.support.failover_stages import CONFIRMED, NOTHING, WORDS
from tests.support.metrics import MetricsPage, served

PROMOTED = healthy(HERE + 100, timeline=2)


@dataclass
class ScrapedDaemon(Daemon):
    page: MetricsPage = field(default_factory=MetricsPage)
    reports: dict = field(default_factory=dict)

    def happens(self, event):
        before = self.machine
        super().happens(event)
        report = report_step(before, event, self.machine, self.policy)
        self.page.stepped("main", event, self.machine, report, self.now, self.policy)
        return self

    def probes(self, *, is_evaluated=True, **probes):
        """Probe these nodes one after the other. The others keep their last results."""
        for name, probe in probes.items():
            self.at += 0.1
            self.reports[name] = probe(name, self.at)
            self.page.clusters["main"].probed(self.reports[name], self.machine)
        if is_evaluated:
            self.happens(events.Observed(ClusterView(dict(self.reports))))

    @property
    def status(self):
        health = self.page.clusters["main"].health
        return status_document("main", self.machine, self.now, self.policy, health=health)

    @property
    def primaries_in_metrics(self):
        return [
            dict(labels)["node"]
            for (name, labels), value in served(self.page).items()
            if name == "failoverd_node_role" and ("role", "primary") in labels and value
        ]

    def assert_primaries(self, *names):
        in_status = [n for n, node in self.status["nodes"].items() if node["role"] == "primary"]
        assert self.primaries_in_metrics == in_status == list(names)


def watching():
    daemon = ScrapedDaemon(replace(PAIR, can_rejoin=True))
    daemon.page.add("main", PAIR)
    for _ in range(3):
        daemon.at += 1
        daemon.probes(pg1=healthy(), pg2=streaming())
    return daemon


def switching_over():
    """Return a daemon that has promoted pg2, and has not probed either node since it began."""
    daemon = watching()
    daemon.told(events.OperatorSwitchover("ann", PG2))
    daemon.answered(effects.Checkpoint, results.Checkpointed(WORDS))
    daemon.at += 0.1
    daemon.fenced(control=ControlState.SHUT_DOWN, checkpoint=HERE - 120, node=PG1)
    daemon.froze({PG2: HERE})
    if daemon.asked(effects.Salvage):
        daemon.answered(effects.Salvage, NOTHING)
    daemon.answered(effects.Promote, results.Promoted(WORDS))
    return daemon


def test_probe_from_before_the_fence_shows_no_second_primary():
    daemon = switching_over()
    daemon.probes(pg2=PROMOTED, is_evaluated=False)
    assert daemon.primaries_in_metrics == [PG2]
    daemon.probes(pg2=PROMOTED)
    daemon.assert_primaries(PG2)
    assert node_state(daemon.status["nodes"][PG1]) != "not streaming"
    assert topology(daemon.status).count(">primary<") == 1

    daemon.answered(effects.Confirm, CONFIRMED)
    daemon.probes(pg2=PROMOTED)
    daemon.assert_primaries(PG2)


def test_old_primary_that_is_writable_after_the_promotion_is_a_second_primary():
    daemon = switching_over()
    daemon.probes(pg2=PROMOTED)
    daemon.probes(pg1=healthy())
    daemon.assert_primaries(PG1, PG2)
    daemon.probes(pg2=PROMOTED)
    daemon.assert_primaries(PG1, PG2)


def test_second_primary_that_answers_intermittently_does_not_hide_the_first():
    daemon = watching()
    for _ in range(2):
        daemon.probes(pg1=healthy(), pg2=PROMOTED)
        daemon.assert_primaries(PG1, PG2)
        daemon.probes(pg1=healthy(), pg2=says(Outcome.TOO_MANY_CONNECTIONS))
        daemon.assert_primaries(PG1)
