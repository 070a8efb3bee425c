"""Simulated leader election: each daemon renews its lease or waits to acquire one.

The rules for what a lease allows are the production code in core/leadership.py.
"""

from typing import TYPE_CHECKING

from failoverd.core.facts.values import Instant
from failoverd.core.leadership import BEAT_S, Lease, Term, may_act, owner
from tests.sim.model.kernel import Owner, Steps
from tests.sim.model.peer_reports import PeerExchange
from tests.sim.model.store import Store, asked

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon

GROUP = "group"
LOOK_S = 0.05


class Candidacy:
    """One daemon process's part in the election."""

    def __init__(self, d: Daemon, store: Store, process: Owner) -> None:
        self.d = d
        self.store = store
        self.lease: Lease | None = None
        self.process = process
        self.peers = PeerExchange(d, store, process, self.lost)
        d.world.kernel.spawn(self._hold_lease(), process)
        d.world.kernel.spawn(self._stand_down_on_expiry(), process)

    @property
    def may_act(self) -> bool:
        return may_act(self.lease, Instant(self.d.monotonic()))

    @property
    def owner(self) -> str:
        return owner(GROUP, Term(0) if self.lease is None else self.lease.term)

    def _hold_lease(self) -> Steps:
        d, store = self.d, self.store
        yield d.world.random.uniform(0.0, 0.3)
        while True:
            began, sent_at = d.world.now, Instant(d.monotonic())
            if self.lease is not None:
                held = yield from asked(
                    d.world, d.name, store, lambda: store.renewed(d.name, d.world.now)
                )
                if held is False:
                    self.lost()
                # The daemon may have given up the lease while it waited for the reply.
                elif held and self.lease is not None:
                    self.lease = Lease(self.lease.term, sent_at, store.ttl_s)
            if self.lease is None and not self.peers.stands_back:
                sent_at = Instant(d.monotonic())
                term = yield from asked(
                    d.world, d.name, store, lambda: store.granted(d.name, d.world.now)
                )
                if term:
                    self.lease = Lease(Term(term), sent_at, store.ttl_s)
                    d.world.log(d.name, f"leads, term {term}")
            yield from self._take_over()
            yield max(0.01, BEAT_S - (d.world.now - began))

    def _take_over(self) -> Steps:
        """Load the previous leader's journal record and start deciding from it."""
        d, store = self.d, self.store
        if d.life is not None or not self.may_act:
            return
        kept = yield from asked(d.world, d.name, store, lambda: (store.journal, store.journal_at))
        if kept is not None and self.may_act and d.life is None:
            d.journal, d.journal_at = kept
            d.take_over()

    def _stand_down_on_expiry(self) -> Steps:
        """Stand down as soon as the lease may have expired, without waiting for the store."""
        while True:
            if self.d.life is not None and not self.may_act:
                self.d.stands_down()
            yield LOOK_S

    def lost(self) -> None:
        self.lease = None
        self.d.stands_down()
