"""One daemon's polling loop: daemon/polling.py in virtual time."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from failoverd.core.facts.cluster import Cause, ClusterView, DaemonReport, NodeReport
from failoverd.core.facts.values import Instant, NodeName
from failoverd.core.state.events import Observed
from failoverd.daemon.poll_schedule import (
    PollBudget,
    PollSchedule,
    is_calm,
    keeps_beat,
    next_look_at,
    poll_interval_s,
)
from failoverd.effects.context import Node
from failoverd.probe.node import Attention, NodeProbe
from tests.sim.model.comparisons import with_comparisons
from tests.sim.model.connections import Session
from tests.sim.model.kernel import Process, Steps
from tests.sim.model.probes import ProbeState, round_of
from tests.sim.model.real_probes import real_round
from tests.sim.model.targets import TargetProbes

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon


class Poller:
    """The polling state of one daemon process."""

    def __init__(self, d: Daemon, looks: TargetProbes, nodes: Mapping[NodeName, Node]) -> None:
        self.d = d
        self.looks = looks
        self.doubt = False
        self.reports: dict[NodeName, NodeReport] = {}
        self._hastened: Instant | None = None
        self._probes = {name: ProbeState() for name in d.world.hosts}
        self._paces = {name: node.address.budget.pace for name, node in nodes.items()}
        self._looked = {
            name: PollSchedule(PollBudget(), self._paces[name], node.host.budget)
            for name, node in nodes.items()
        }
        self.real_probes = {
            name: NodeProbe(
                name, node.address, node.host, node.arguments, d.monotonic, lambda: None
            )
            for name, node in nodes.items()
            if d.world.has_real_probes
        }
        self._hurried: dict[NodeName, Cause] = {}
        self._watchers: dict[NodeName, Process] = {}
        self._waiting: set[NodeName] = set()

    def held(self, name: NodeName) -> Session | None:
        return self._probes[name].session

    def looks_since(self, name: NodeName, at: float) -> int:
        """Return how often the node's host was probed since `at`, counting up to two."""
        return sum(seen_at >= at for seen_at in self._probes[name].host_seen_at)

    def begin(self, spawn: Callable[[Steps], Process]) -> None:
        self._watchers = {name: spawn(self._watch(name)) for name in self.d.world.hosts}

    def _watch(self, name: NodeName) -> Steps:
        """Probe a node at every interval, and early whenever a probe is requested."""
        d, world = self.d, self.d.world
        beat = world.now
        yield world.random.uniform(0.0, 0.05)
        while name not in d.policy.nodes:
            yield d.policy.interval_s
        while True:
            cause = self._hurried.pop(name, Cause.BEAT)
            primary = d.machine.memory.primary
            if world.now >= beat or not keeps_beat(cause, is_primary=name == primary):
                beat = world.now + self._interval_s(name)
            attention = self._looked[name].attention(
                name,
                Instant(d.monotonic()),
                d.machine,
                d.policy,
                doubt=self.doubt,
                primary_address=None if primary is None else (world.address(primary), 5432),
                is_session_open=primary is not None and self._is_session_open(primary),
            )
            report: NodeReport = yield from self._round(name, attention, cause)
            before = d.machine.view.report(name)
            if (report.heard, report.host.look.ok) > (before.heard, before.host.look.ok):
                self.looks.hasten()
            self.reports[name] = report
            if name == d.machine.memory.primary:
                self.doubt = not (report.held.ok and report.fresh.ok) and not report.our_fault
            keeper = None if world.keeper is None else world.keeper.report
            observed = Observed(self._view(report), self.looks.seen, keeper=keeper)
            d.happens(with_comparisons(observed, d.machine.memory, world))
            if world.now < beat and name not in self._hurried:
                self._waiting.add(name)
                yield beat - world.now
                self._waiting.discard(name)

    def _round(self, name: NodeName, attention: Attention, cause: Cause) -> Steps:
        if probe := self.real_probes.get(name):
            return real_round(self.d, probe, self._probes[name], attention, cause)
        return round_of(self.d, name, self._probes[name], attention, cause)

    def _interval_s(self, name: NodeName) -> float:
        d = self.d
        if self.doubt or not is_calm(d.machine.state):
            return d.policy.interval_s
        return poll_interval_s(self._paces[name], Instant(d.monotonic()), d.machine, d.policy)

    def _is_session_open(self, name: NodeName) -> bool:
        if probe := self.real_probes.get(name):
            return probe.held is not None
        return self.d.machine.view.report(name).held.ok

    def _view(self, report: NodeReport) -> ClusterView:
        ours = all(r.our_fault for r in self.reports.values())
        failing = self.d.journal_failing
        return ClusterView(dict(self.reports), ours, failing, self._others(report))

    def _others(self, report: NodeReport) -> Mapping[str, DaemonReport]:
        """Publish a report on the primary, and return the other daemons' reports."""
        candidacy, machine = self.d.candidacy, self.d.machine
        if candidacy is None:
            return {}
        if report.name == machine.memory.primary:
            candidacy.peers.looked(report, blind=machine.diagnosis == "blind")
        return candidacy.peers.others

    def raise_doubt(self) -> None:
        if self.doubt:
            return
        self.doubt = True
        for name in self.d.world.hosts:
            if name != self.d.machine.memory.primary:
                self._hurry(name, Cause.DOUBT)

    def poll_all_nodes(self) -> None:
        for name in self.d.world.hosts:
            self._hurry(name, Cause.NEW_PRIMARY)

    def poll_primary(self) -> None:
        if (primary := self.d.machine.memory.primary) is not None:
            self._hurry(primary, Cause.BEAT)

    def session_died(self, name: NodeName) -> None:
        """Probe a node at once when its session is reset, if the link delivers the reset."""
        if self.d.world.passes(name, self.d.name):
            self._hurry(name, Cause.SESSION_DIED)

    def hasten(self) -> None:
        """Schedule the second of two conclusive probes ahead of the next interval."""
        d = self.d
        due, primary = next_look_at(d.machine, d.policy), d.machine.memory.primary
        if due is None or primary is None or self._hastened == due:
            return
        self._hastened = due
        delay = max(0.0, due - d.monotonic())
        d.world.kernel.after(delay, self._second_look, primary)

    def _second_look(self, primary: NodeName) -> None:
        if self.d.life is not None and self.d.life.rounds is self:
            self._hurry(primary, Cause.SECOND_LOOK)

    def _hurry(self, name: NodeName, cause: Cause) -> None:
        self._hurried[name] = cause
        if name in self._waiting:
            self._waiting.discard(name)
            self.d.world.kernel.poke(self._watchers[name])
