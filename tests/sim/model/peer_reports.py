"""Simulates how daemons share their view of the primary through the store.

Followers probe the primary too. The production code decides what is published and how it is dated
(daemon/leadership/etcd_records.py) and how it counts (core/diagnosis/signs_of_life.py). Delays come
from a separate random generator, so that followers do not change the random numbers of the rest of
a run.
"""

import random
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from failoverd.core.facts.cluster import ClusterView, DaemonReport, HostReport, NodeReport, Outcome
from failoverd.core.facts.values import Instant, NodeName
from failoverd.core.leadership import BEAT_S, should_step_down
from failoverd.core.state.daemon_restart import follower_machine
from failoverd.core.state.events import Observed
from failoverd.core.state.machine import Machine
from failoverd.core.state.probe_results import with_view
from failoverd.daemon.leadership.etcd_election import IN_DOUBT_S, STANDS_BACK_S
from failoverd.daemon.leadership.etcd_records import (
    PeerReports,
    ReportSchedule,
    peer_report,
    peer_report_text,
)
from failoverd.journal.codec import loads
from failoverd.probe.node import Attention
from tests.sim.model.kernel import Owner, Steps
from tests.sim.model.probes import ProbeState, look_at_host, look_by_sql
from tests.sim.model.store import LIMIT_S, STORE, TOLD, Store

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon


class PeerExchange:
    """Publishes one daemon's view of the primary and reads the views of the others."""

    def __init__(self, d: Daemon, store: Store, process: Owner, lost: Callable[[], None]) -> None:
        self.d = d
        self.store = store
        self.process = process
        self.heard = PeerReports(d.name, TOLD)
        self.machine = d.restored_machine()
        """The follower's machine: the leader's journaled state with the follower's own probes."""
        self._lost = lost
        self._text: str | None = None
        self._schedule = ReportSchedule()
        self._look: NodeReport | None = None
        self._publishing = self._more = False
        self._blind_since: Instant | None = None
        self._left_at: Instant | None = None
        self._probes: dict[NodeName, ProbeState] = {name: ProbeState() for name in d.world.hosts}
        self._random = random.Random(f"{store.seed} {d.name}")
        for steps in (self._reads(), self._follows()):
            d.world.kernel.spawn(steps, process)

    @property
    def others(self) -> Mapping[str, DaemonReport]:
        return self.heard.reports

    @property
    def stands_back(self) -> bool:
        """Whether this daemon just gave up the leadership and another one is able to take it."""
        able = any(not one.blind for one in self.others.values())
        at = self._left_at
        return able and at is not None and self.d.monotonic() - at < STANDS_BACK_S

    # Requests to the store.

    def _delay(self, a: str, b: str) -> float:
        extra = self.d.world.slow.get((a, b), 0.0)
        return self._random.uniform(0.0005, 0.003) + extra * self._random.random()

    def _asked(self, act: Callable[[], Any]) -> Steps:
        """Send a request. Return None on a timeout, even if the request took effect."""
        world, store, name, began = self.d.world, self.store, self.d.name, self.d.world.now
        if store.down or not world.passes(name, STORE):
            yield LIMIT_S
            return None
        yield self._delay(name, STORE)
        if world.now - began > LIMIT_S or store.down:
            return None
        answer = act()
        yield self._delay(STORE, name)
        heard = world.passes(STORE, name) and world.now - began <= LIMIT_S
        if not heard:
            yield max(0.0, LIMIT_S - (world.now - began))
        return answer if heard else None

    # Reading the other daemons' reports.

    def _reads(self) -> Steps:
        d, store = self.d, self.store
        while True:
            asked_at = Instant(d.monotonic())
            found = yield from self._asked(lambda: store.read_by(d.name, d.world.now))
            if found is not None:
                told, text = found
                self.heard.note(told, asked_at)
                self._takes_over(text)
                yield from self._step_down_if_blind()
            doubted = self._look is not None and not self._look.heard
            yield IN_DOUBT_S if doubted else BEAT_S

    def _takes_over(self, text: str | None) -> None:
        """Copy the leader's state into a follower, which then probes the primary named in it."""
        if text is not None and text != self._text and self.d.life is None:
            self._text = text
            now = Instant(self.d.monotonic())
            self.machine = follower_machine(loads(Machine, text), self.machine, now)

    def _step_down_if_blind(self) -> Steps:
        d, store = self.d, self.store
        now = Instant(d.monotonic())
        if not should_step_down(self._blind_since, self.others.values(), now):
            return
        self._left_at = now
        if d.life is not None:
            d.world.log(d.name, "leaves the leadership to whoever is not blind")
            self._lost()
            yield from self._asked(lambda: store.given_up(d.name))

    # A follower's own probes.

    def _follows(self) -> Steps:
        d = self.d
        yield self._random.uniform(0.0, 0.5)
        while True:
            began = d.world.now
            if d.life is None and self.machine.memory.primary is not None:
                yield from self._looks(self.machine.memory.primary)
            yield max(0.01, d.policy.interval_s - (d.world.now - began))

    def _looks(self, primary: NodeName) -> Steps:
        d, began, true_began = self.d, self.d.monotonic(), self.d.world.now
        reports: dict[NodeName, NodeReport] = {}
        for name, probe in self._probes.items():
            probe.round += 1
            closely = Attention(name == primary, True, True, True, False, None, d.policy.timeout_s)
            held, fresh, server = look_by_sql(d, name, probe, closely, began)
            host = HostReport() if fresh.ok else look_at_host(d, name, local_socket=name == primary)
            reports[name] = NodeReport(
                name, probe.round, Instant(began), held, fresh, server, server, host=host
            )
        silent = reports[primary].fresh.outcome is Outcome.TIMED_OUT
        yield d.policy.timeout_s if silent else self._delay(d.name, primary) * 2
        if d.life is None:
            ours = d.stalled_since(true_began)
            view = ClusterView(reports, ours, daemons=self.others)
            self.machine = with_view(self.machine, Observed(view), d.policy)
            self.looked(reports[primary], blind=self.machine.diagnosis == "blind")

    # Publishing this daemon's report.

    def looked(self, look: NodeReport, *, blind: bool) -> None:
        since, now = self._blind_since, Instant(self.d.monotonic())
        self._look = look
        self._blind_since = (now if since is None else since) if blind else None
        self._more = True
        if not self._publishing:
            self._publishing = True
            self.d.world.kernel.spawn(self._publish(), self.process)

    def _publish(self) -> Steps:
        d, store, saying = self.d, self.store, self._schedule
        while self._more:
            self._more = False
            assert self._look is not None
            lease = store.lease_of(d.name, d.world.now)
            word = peer_report(d.name, self._look, blind=self._blind_since is not None)
            now = Instant(d.monotonic())
            if not lease or not saying.is_due(word, lease, now, others_doubt=self.heard.doubt):
                continue
            text, age_s = peer_report_text(word, now), now - word.looked_at
            done = yield from self._asked(
                lambda t=text, age=age_s, n=lease: store.told(d.name, t, n, age, d.world.now)  # type: ignore[misc]
            )
            if done:
                saying.note_published(word, lease, now)
        self._publishing = False
