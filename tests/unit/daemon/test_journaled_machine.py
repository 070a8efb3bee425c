"""What of the effects that a machine wants is asked for, and how often."""

from __future__ import annotations

from dataclasses import replace

from failoverd.core.facts.cluster import Epoch, Evidence, Frozen, Lsn, Timeline, WalEnd
from failoverd.core.reconcile.nodes import TRIES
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
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.results import (
    REJOIN_FAILED,
    EffectFailed,
    Fenced,
    FrozenAt,
    SettingsRead,
    SynchronousSet,
)
from failoverd.core.state.states import Electing
from failoverd.daemon.journaled_machine import (
    EffectsToStart,
    JournaledMachine,
    JournalWritten,
)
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
    """A course in one visit of `watching`; the journal writes unless it is told why not."""

    def __init__(self, daemon, known=lambda _: None):
        self.daemon = daemon
        self.course = JournaledMachine("main", daemon.machine, known)
        self.written = []
        self.journal_error = ""

    def happens(self, event):
        turn = self.course.turn(event, self.daemon.now, self.daemon.policy)
        told, asked = None, ()
        while True:
            try:
                part = turn.send(told)
            except StopIteration:
                return asked
            told = None
            if isinstance(part, tuple):
                self.written.append([one.entry.to_state for one in part])
                told = JournalWritten(self.journal_error, self.daemon.now.monotonic)
            asked = part.effects if isinstance(part, EffectsToStart) else asked

    def sees(self, primary, standby, third=None, after=1.0):
        self.daemon.at += after
        return self.happens(Observed(view(primary, standby, third, self.daemon.at)))

    def answers(self, effect, result):
        return self.happens(Replied(self.course.machine.visit, effect, result))


def of(kind, asked):
    (found,) = (effect for effect in asked if isinstance(effect, kind))
    return found


def names(sync, *keeping):
    senders = tuple(sender(name, "quorum") for name in keeping)
    return healthy(sync=sync, senders=senders)


def test_a_standby_that_is_lost_and_comes_back_is_dropped_and_named_each_time_anew():
    driven = Driven(watching(MANAGED, primary=names(BOTH, PG2, PG3)))
    visit = driven.course.machine.visit
    for _ in range(3):
        dropped = []
        for _ in range(6):
            dropped += driven.sees(names(BOTH, PG2), streaming(), gone())
        assert [e.names for e in dropped if isinstance(e, SetSynchronous)] == [ONE]
        driven.answers(dropped[0], SynchronousSet(WORDS))
        driven.sees(names(ONE, PG2), streaming(), gone())
        named = driven.sees(names(ONE, PG2, PG3), streaming(), streaming())
        assert [e.names for e in named if isinstance(e, SetSynchronous)] == [BOTH]
        driven.answers(named[0], SynchronousSet(WORDS))
        driven.sees(names(BOTH, PG2, PG3), streaming(), streaming())
    assert driven.course.machine.visit == visit


def test_what_is_not_answered_yet_is_not_asked_for_again_even_if_it_was_not_wanted_for_a_while():
    driven = Driven(watching(MANAGED, primary=names(ONE, PG2)))
    asked = driven.sees(names(ONE, PG2, PG3), streaming(), streaming())
    assert [effect.names for effect in asked] == [BOTH]
    for _ in range(3):
        assert driven.sees(names(ONE, PG2, PG3), streaming(), streaming()) == ()
    assert driven.sees(names(BOTH, PG2, PG3), streaming(), streaming()) == ()
    assert driven.sees(names(ONE, PG2, PG3), streaming(), streaming()) == ()


def test_a_standby_is_detached_once_though_the_fence_is_answered_first():
    driven = Driven(crashed())
    read = of(ReadSettings, driven.sees(dead(), cut_off(), after=0.01))
    freeze = of(Freeze, driven.answers(read, SettingsRead(OWN, WORDS)))
    visit = driven.course.machine.visit
    fence = Fence(PG1, StopMode.DEAD_ONLY, freeze.epoch)
    found = proof(driven.daemon.at, epoch=freeze.epoch)
    assert driven.answers(fence, Fenced(found)) == ()
    assert isinstance(driven.course.machine.state, Electing)
    frozen = FrozenAt(Frozen(PG2, Lsn(HERE), Timeline(0), OWN), WORDS)
    assert Freeze not in map(type, driven.happens(Replied(visit, freeze, frozen)))
    assert not isinstance(driven.course.machine.state, Electing)


def fenced_beside_a_standby_that_has_all():
    """Its settings were read ahead, it stands still, and the fence tells where the WAL ends."""
    ahead = [SettingsRead(OWN, WORDS)]

    def known(effect):
        if isinstance(effect, ReadSettings):
            return ahead.pop() if ahead else None
        return nothing_missing(effect) if isinstance(effect, Salvage) else None

    driven = Driven(crashed(), known)
    freeze = of(Freeze, driven.sees(dead(), cut_off(), after=0.01))
    driven.answers(freeze, FrozenAt(Frozen(PG2, Lsn(HERE), Timeline(0), OWN), WORDS))
    end = WalEnd(driven.course.machine.memory.timeline, Lsn(HERE - 100), Lsn(HERE))
    found = replace(proof(driven.daemon.at, epoch=freeze.epoch), wal_end=end)
    return driven, Fence(PG1, StopMode.DEAD_ONLY, freeze.epoch), Fenced(found)


def test_what_nobody_has_to_be_asked_for_is_decided_at_once_and_shares_one_write():
    driven, fence, fenced = fenced_beside_a_standby_that_has_all()
    driven.written.clear()
    asked = driven.answers(fence, fenced)
    assert driven.written == [["electing", "salvaging", "promoting"]]
    assert [type(effect) for effect in asked] == [Promote]


def test_what_is_known_again_and_again_is_left_to_the_next_turn():
    driven = Driven(crashed(), lambda effect: SettingsRead(OWN, WORDS))
    assert driven.sees(dead(), cut_off(), after=0.01) != ()


def test_nothing_of_what_shares_a_write_that_fails_has_happened():
    driven, fence, fenced = fenced_beside_a_standby_that_has_all()
    before, driven.journal_error = driven.course.machine, "no space left"
    assert driven.answers(fence, fenced) == ()
    assert driven.course.machine == before
    driven.journal_error = ""
    driven.daemon.at += 1.0
    assert [type(effect) for effect in driven.answers(fence, fenced)] == [Promote]


def test_a_rejoin_that_failed_is_tried_again_in_the_same_visit():
    daemon = watching(replace(PAIR, can_rejoin=True, rejoin_delay_s=60.0))
    daemon.machine = replace(daemon.machine, jobs={PG2: NodeJob(Job.QUARANTINED, Epoch(0))})
    driven, visit, asked = Driven(daemon), daemon.machine.visit, []
    for _ in range(3 * TRIES):
        for effect in driven.sees(healthy(), dead(), after=1000):
            if isinstance(effect, Rejoin):
                asked.append(effect)
                driven.answers(effect, EffectFailed(REJOIN_FAILED, Evidence("it failed half way")))
    assert len(asked) == TRIES
    assert driven.course.machine.visit == visit
