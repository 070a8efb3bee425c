"""Which of the actions that the state machine requests are started, and how often."""

from dataclasses import replace

from failoverd.core.facts.evidence import Evidence, Frozen, WalEnd
from failoverd.core.facts.values import Epoch, Lsn, Timeline
from failoverd.core.state.effects import (
    Fence,
    Freeze,
    Promote,
    ReadSettings,
    Rejoin,
    Salvage,
    SetSynchronous,
    StopMode,
)
from failoverd.core.state.events import Observed, Replied
from failoverd.core.state.jobs import TRIES, Job, NodeJob
from failoverd.core.state.results import (
    REJOIN_FAILED,
    EffectFailed,
    Fenced,
    FrozenAt,
    SettingsRead,
    SynchronousSet,
)
from failoverd.core.state.states import Electing
from failoverd.daemon.journaled_machine import EffectsToStart, JournaledMachine, JournalWritten
from failoverd.effects.salvage import nothing_missing
from tests.support.builders import (
    HERE,
    OWN,
    PAIR,
    PG1,
    PG2,
    PG3,
    TRIO,
    WORDS,
    crashed,
    cut_off,
    dead,
    gone,
    healthy,
    proof,
    sender,
    streaming,
    view,
    watching,
)

MANAGED = replace(TRIO, synchronous_managed=True)
BOTH = 'ANY 1 ("pg2", "pg3")'
ONE = 'ANY 1 ("pg2")'


class Driven:
    """Drives a JournaledMachine. Journal writes succeed unless `journal_error` is set."""

    def __init__(self, daemon, known=lambda _: None):
        self.daemon = daemon
        self.course = JournaledMachine("main", daemon.machine, known)
        self.written = []
        self.journal_error = ""

    def happens(self, event):
        turn = self.course.turn(event, self.daemon.now, self.daemon.policy)
        written, effects = None, ()
        while True:
            try:
                part = turn.send(written)
            except StopIteration:
                return effects
            written = None
            if isinstance(part, tuple):
                self.written.append([record.entry.to_state for record in part])
                written = JournalWritten(self.journal_error, self.daemon.now.monotonic)
            effects = part.effects if isinstance(part, EffectsToStart) else effects

    def sees(self, primary, standby, third=None, after=1.0):
        self.daemon.at += after
        return self.happens(Observed(view(primary, standby, third, self.daemon.at)))

    def answers(self, effect, result):
        return self.happens(Replied(self.course.machine.visit, effect, result))


def of(kind, effects):
    (match,) = (effect for effect in effects if isinstance(effect, kind))
    return match


def names(sync, *keeping):
    senders = tuple(sender(name, "quorum") for name in keeping)
    return healthy(sync=sync, senders=senders)


def on_primary(effects):
    return [e for e in effects if isinstance(e, SetSynchronous) and e.node == PG1]


def test_standby_is_removed_from_and_added_to_sync_list_on_every_outage():
    driven = Driven(watching(MANAGED, primary=names(BOTH, PG2, PG3)))
    visit = driven.course.machine.visit
    for _ in range(3):
        dropped = []
        for _ in range(6):
            dropped += on_primary(driven.sees(names(BOTH, PG2), streaming(), gone()))
        assert [e.names for e in dropped] == [ONE]
        driven.answers(dropped[0], SynchronousSet(WORDS))
        driven.sees(names(ONE, PG2), streaming(), gone())
        named = driven.sees(names(ONE, PG2, PG3), streaming(), streaming())
        assert [e.names for e in named if isinstance(e, SetSynchronous)] == [BOTH]
        driven.answers(named[0], SynchronousSet(WORDS))
        driven.sees(names(BOTH, PG2, PG3), streaming(), streaming())
    assert driven.course.machine.visit == visit


def test_pending_effect_is_not_restarted_when_it_is_wanted_again():
    driven = Driven(watching(MANAGED, primary=names(ONE, PG2)))
    effects = driven.sees(names(ONE, PG2, PG3), streaming(), streaming())
    assert [effect.names for effect in effects] == [BOTH]
    for _ in range(3):
        assert driven.sees(names(ONE, PG2, PG3), streaming(), streaming()) == ()
    assert on_primary(driven.sees(names(BOTH, PG2, PG3), streaming(), streaming())) == []
    assert driven.sees(names(ONE, PG2, PG3), streaming(), streaming()) == ()


def test_standby_is_frozen_once_when_fence_replies_first():
    driven = Driven(crashed())
    read = of(ReadSettings, driven.sees(dead(), cut_off(), after=0.01))
    freeze = of(Freeze, driven.answers(read, SettingsRead(OWN, WORDS)))
    visit = driven.course.machine.visit
    fence = Fence(PG1, StopMode.DEAD_ONLY, freeze.epoch)
    fence_proof = proof(driven.daemon.at, epoch=freeze.epoch)
    assert driven.answers(fence, Fenced(fence_proof)) == ()
    assert isinstance(driven.course.machine.state, Electing)
    frozen = FrozenAt(Frozen(PG2, Lsn(HERE), Timeline(0), OWN), WORDS)
    assert Freeze not in map(type, driven.happens(Replied(visit, freeze, frozen)))
    assert not isinstance(driven.course.machine.state, Electing)


def failover_without_missing_wal():
    """Set up a failover that needs no salvage, up to the point where the fence replies.

    The standby's settings were prefetched, it is frozen, and the fence reports where the WAL ends.
    """
    ahead = [SettingsRead(OWN, WORDS)]

    def known(effect):
        if isinstance(effect, ReadSettings):
            return ahead.pop() if ahead else None
        return nothing_missing(effect) if isinstance(effect, Salvage) else None

    driven = Driven(crashed(), known)
    freeze = of(Freeze, driven.sees(dead(), cut_off(), after=0.01))
    driven.answers(freeze, FrozenAt(Frozen(PG2, Lsn(HERE), Timeline(0), OWN), WORDS))
    end = WalEnd(driven.course.machine.memory.timeline, Lsn(HERE - 100), Lsn(HERE))
    fence_proof = replace(proof(driven.daemon.at, epoch=freeze.epoch), wal_end=end)
    return driven, Fence(PG1, StopMode.DEAD_ONLY, freeze.epoch), Fenced(fence_proof)


def test_steps_with_known_results_share_one_journal_write():
    driven, fence, fenced = failover_without_missing_wal()
    driven.written.clear()
    effects = driven.answers(fence, fenced)
    assert driven.written == [["electing", "salvaging", "promoting"]]
    assert [type(effect) for effect in effects] == [Promote]


def test_endless_chain_of_known_results_yields_to_the_next_turn():
    driven = Driven(crashed(), lambda effect: SettingsRead(OWN, WORDS))
    assert driven.sees(dead(), cut_off(), after=0.01) != ()


def test_failed_journal_write_discards_all_its_steps():
    driven, fence, fenced = failover_without_missing_wal()
    before, driven.journal_error = driven.course.machine, "no space left"
    assert driven.answers(fence, fenced) == ()
    assert driven.course.machine == before
    driven.journal_error = ""
    driven.daemon.at += 1.0
    assert [type(effect) for effect in driven.answers(fence, fenced)] == [Promote]


def test_failed_rejoin_is_retried_without_state_change():
    daemon = watching(replace(PAIR, can_rejoin=True, rejoin_delay_s=60.0))
    daemon.machine = replace(daemon.machine, jobs={PG2: NodeJob(Job.QUARANTINED, Epoch(0))})
    driven, visit, effects = Driven(daemon), daemon.machine.visit, []
    for _ in range(3 * TRIES):
        for effect in driven.sees(healthy(), dead(), after=1000):
            if isinstance(effect, Rejoin):
                effects.append(effect)
                driven.answers(effect, EffectFailed(REJOIN_FAILED, Evidence("it failed half way")))
    assert len(effects) > TRIES
    assert driven.course.machine.visit == visit
