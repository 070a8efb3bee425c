"""Builders for a cluster with `synchronous: strict` and the keeper."""

from dataclasses import dataclass, replace

from failoverd.core.facts.cluster import Outcome, Sender
from failoverd.core.facts.evidence import ProofKind
from failoverd.core.facts.keeper import KeeperReport, KeeperState, KeptWal
from failoverd.core.facts.values import Lsn, Timeline
from failoverd.core.state.effects import FreezeKeeper, SetSynchronous
from failoverd.core.state.events import Observed
from failoverd.core.state.results import KeeperFrozen
from failoverd.core.state.states import Fencing
from tests.support.builders import (
    HERE,
    PAIR,
    PG2,
    SYSTEM,
    WORDS,
    Daemon,
    gone,
    healthy,
    sender,
    streaming,
)

NAME = "failoverd_keeper_0000aaaa"
STRICT = replace(PAIR, synchronous_managed=True, synchronous_strict=True, fences_without_host=True)
KEPT = replace(STRICT, keeper=True)
WITH_KEEPER = f'ANY 1 ("pg2", "{NAME}")'
DORMANT = f'ANY 1 ("pg1", "{NAME}")'
SEGMENT = 16 << 20


def kept(end=HERE, *, start=HERE - 3 * SEGMENT, name=NAME, timeline=1):
    return KeptWal(name, SYSTEM, Timeline(timeline), Lsn(start), Lsn(end), Lsn(end - 40))


def keeper_row(lsn=HERE, *, name=NAME, address="192.0.2.1"):
    return Sender(name, address, "streaming", "quorum", Lsn(lsn))


def standby_row(lsn=HERE):
    return sender(PG2, "quorum", lsn)


def standby(lag=0, **more):
    return streaming(lag, **{"synchronous_standby_names": DORMANT, **more})


@dataclass
class KeeperDaemon(Daemon):
    """A daemon whose polls also carry the keeper's report."""

    report: KeeperReport | None = None

    def happens(self, event):
        is_poll = isinstance(event, Observed)
        return super().happens(replace(event, keeper=self.report) if is_poll else event)

    def keeps_seeing(self, *nodes, polls=5):
        for _ in range(polls):
            self.sees(*nodes)
        return self

    @property
    def settings(self):
        """The requested values of synchronous_standby_names, by node."""
        return {effect.node: effect.names for effect in self.asked(SetSynchronous)}

    def loses_primary(self, lag=0):
        """Report the primary's host as lost, until a failover begins or is blocked."""
        quiet = standby(lag, age=20, reach=Outcome.TIMED_OUT)
        for _ in range(6):
            if not isinstance(self.state, Fencing):
                self.sees(gone(), quiet)
        return self

    def powered_off(self, lag=0):
        return self.loses_primary(lag).fenced(kind=ProofKind.POWERED_OFF).froze({PG2: HERE - lag})

    def froze_keeper(self, wal):
        return self.answered(FreezeKeeper, KeeperFrozen(wal, WORDS))


def with_keeper(policy=KEPT, *, lag=0, **primary):
    """Return a daemon that watches a primary whose commits wait for pg2 or the keeper."""
    daemon = KeeperDaemon(policy, report=KeeperReport(KeeperState.STREAMING, kept()))
    rows = standby_row(HERE - lag), keeper_row()
    return daemon.keeps_seeing(healthy(sync=WITH_KEEPER, senders=rows, **primary), standby(lag))
