"""A scripted cluster, configured as by `setup`, with its status, metrics and reports."""

from dataclasses import dataclass, field

from failoverd.core.facts.cluster import GateState
from failoverd.core.facts.evidence import Evidence
from failoverd.core.state.effects import ArmDeadMan, Confirm, Fence, Promote, Salvage
from failoverd.core.state.results import Fenced, NotConfigured, Promoted
from failoverd.fast_replace import replace
from failoverd.journal.store import Journal
from failoverd.observability.status_document import status_document
from tests.support.builders import HERE, PG2, WORDS, proof
from tests.support.dead_man import armed_by
from tests.support.failover_stages import CONFIRMED
from tests.support.metrics import MetricsPage, served
from tests.support.on_call import Watched
from tests.support.unattended import UNATTENDED, Cluster, primary, standby


@dataclass
class Reported(Cluster, Watched):
    metrics: MetricsPage = field(default_factory=MetricsPage)

    def happens(self, event):
        super().happens(event)
        self.metrics.stepped("main", event, self.machine, self.step_report, self.now, self.policy)
        return self

    def metric(self, name, **labels):
        key = frozenset({"cluster": "main", **labels}.items())
        return served(self.metrics)[f"failoverd_{name}", key]

    def status(self):
        health = self.metrics.clusters["main"].health
        return status_document("main", self.machine, self.now, self.policy, health=health)

    def promotes_pg2(self, confirmed=CONFIRMED, promoted=None, **fence):
        """Complete the failover that has begun. `fence` overrides fields of the fence proof."""
        self.answered(Fence, Fenced(replace(proof(self.at, epoch=self.machine.epoch), **fence)))
        self.froze({PG2: HERE})
        if self.asked(Salvage):
            self.answered(Salvage, NotConfigured(Evidence("")))
        return self.answered(Promote, promoted or Promoted(WORDS)).answered(Confirm, confirmed)

    async def written_to(self, directory):
        """Return a real journal with all steps so far."""
        journal = Journal(directory)
        for number, record in self.journal:
            await journal.append(replace(record, epoch=number or 0))
        return journal


def reported(policy=UNATTENDED, gate=GateState.CLOSED):
    cluster = Reported(policy)
    for _ in range(3):
        cluster.sees(primary(gate), standby(gate)).set_gates()
    if cluster.asked(ArmDeadMan):
        cluster.answered(ArmDeadMan, replace(armed_by(), marked=True))
    return cluster
