"""Standbys are frozen in parallel with the fence, and only after their settings are saved."""

from dataclasses import replace

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.evidence import Frozen, ProofKind
from failoverd.core.facts.values import Lsn, Timeline
from failoverd.core.state.effects import (
    Confirm,
    Fence,
    Freeze,
    Promote,
    ReadSettings,
    Redirect,
    Thaw,
    Unfence,
)
from failoverd.core.state.events import OperatorFailover, OperatorUnfences, Replied, Trigger
from failoverd.core.state.results import (
    EffectFailed,
    FrozenAt,
    Promoted,
    SettingsRead,
    StillAlive,
    Thawed,
)
from failoverd.core.state.states import Blocked, Electing, Fencing, Reverting, Salvaging
from tests.support.builders import (
    ALIVE,
    FAILED,
    HERE,
    HOSTS,
    OWN,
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
    hung,
    says,
    sender,
    streaming,
    watching,
)
from tests.support.failover_stages import (
    CONFIRMED,
    NEW_PRIMARY,
    NOTHING,
    QUIET,
    electing,
    three_promoting,
)
from tests.support.salvage import replied


def freezes_while_fencing(daemon):
    """Answer pg2's settings read during fencing, and return the freezes then requested."""
    daemon.answered(ReadSettings, SettingsRead(OWN, WORDS))
    assert isinstance(daemon.state, Fencing)
    return daemon.asked(Freeze)


def test_standbys_of_dead_primary_are_frozen_during_fencing():
    daemon = crashed()
    (freeze,) = freezes_while_fencing(daemon)
    frozen = Frozen(PG2, Lsn(HERE), Timeline(1), OWN)
    daemon.happens(Replied(daemon.machine.visit, freeze, FrozenAt(frozen, WORDS)))
    daemon.fenced()
    assert isinstance(daemon.state, Electing)
    assert daemon.asks == ()
    assert daemon.last.wake_at == daemon.at
    assert isinstance(daemon.wakes(0).state, Salvaging)


def test_freeze_reply_arriving_after_fence_proof_is_used():
    daemon = crashed()
    (freeze,) = freezes_while_fencing(daemon)
    asked_at = daemon.machine.visit
    daemon.fenced()
    frozen = Frozen(PG2, Lsn(HERE), Timeline(1), OWN)
    daemon.happens(Replied(asked_at, freeze, FrozenAt(frozen, WORDS)))
    assert isinstance(daemon.state, Salvaging)


def test_freeze_reply_from_earlier_incident_is_ignored():
    daemon = crashed()
    (freeze,) = freezes_while_fencing(daemon)
    daemon.fenced()
    frozen = Frozen(PG2, Lsn(HERE), Timeline(1), OWN)
    old = replace(freeze, epoch=daemon.machine.epoch - 1)
    daemon.happens(Replied(daemon.machine.visit - 1, old, FrozenAt(frozen, WORDS)))
    assert isinstance(daemon.state, Electing)


def test_standbys_of_possibly_live_primary_are_not_frozen_before_fence():
    daemon = watching().sees(hung(), QUIET)
    daemon.told(OperatorFailover(Trigger.COMMAND, "me"))
    assert freezes_while_fencing(daemon) == []


def test_standbys_are_thawed_if_fence_finds_primary_alive():
    daemon = crashed()
    assert freezes_while_fencing(daemon)
    daemon.answered(Fence, StillAlive(WORDS))
    assert isinstance(daemon.state, Reverting)
    assert [effect.node for effect in daemon.asked(Thaw)] == [PG2]


def test_freeze_completing_after_cancellation_is_thawed():
    daemon = crashed(TRIO).fenced()
    daemon.froze({PG2: HERE})
    visit = daemon.machine.visit
    late = Freeze(PG3, daemon.machine.epoch, OWN)
    daemon.sees(healthy(), cut_off(), cut_off()).answered(Fence, ALIVE)
    frozen = FrozenAt(Frozen(PG3, Lsn(HERE), Timeline(1), OWN), WORDS)
    daemon.happens(Replied(visit, late, frozen))
    assert {e.node for e in daemon.asked(Thaw)} == {PG2, PG3}


def test_settings_are_saved_before_freeze():
    daemon = electing()
    assert daemon.asked(Freeze) == []
    daemon.answered(ReadSettings, SettingsRead(OWN, WORDS))
    assert daemon.machine.saved == {PG2: OWN}
    assert daemon.asks == (Freeze(PG2, daemon.machine.epoch, OWN),)


def test_second_settings_read_does_not_overwrite_first():
    daemon = crashed()
    ask = daemon.asked(ReadSettings)[0]
    written_by_a_freeze = replace(OWN, values=(("primary_conninfo", ""),))
    for read in (OWN, written_by_a_freeze):
        daemon.happens(Replied(daemon.machine.visit, ask, SettingsRead(read, WORDS)))
    assert daemon.machine.saved[ask.node] == OWN


def test_settings_are_read_again_after_standby_changes_upstream():
    daemon = three_promoting()
    daemon.answered(Promote, Promoted(WORDS)).answered(Confirm, CONFIRMED)
    daemon.answered(Redirect, NOTHING).answered(Thaw, Thawed(WORDS))
    first = streaming(upstream=HOSTS[PG2], timeline=2, senders=(sender(PG3),))
    cascaded = streaming(upstream=HOSTS[PG1], timeline=2)
    for _ in range(3):
        daemon.sees(first, NEW_PRIMARY, cascaded)
    daemon.sees(first, NEW_PRIMARY, cascaded, after=1000)
    ended = cut_off(timeline=2)
    daemon.sees(ended, dead(), ended).sees(ended, dead(), ended)
    assert {effect.node for effect in daemon.asked(ReadSettings)} == {PG1, PG3}


def test_standby_is_thawed_when_primary_responds_again():
    daemon = crashed()
    daemon.answered(ReadSettings, EffectFailed("late", WORDS))
    daemon.machine = replace(daemon.machine, saved={PG2: OWN})
    frozen = Frozen(PG2, Lsn(HERE), Timeline(1), OWN)
    epoch = daemon.machine.epoch
    daemon.happens(Replied(daemon.machine.visit, Freeze(PG2, epoch, OWN), FrozenAt(frozen, WORDS)))
    daemon.answered(Fence, FAILED)
    daemon.sees(says(Outcome.TOO_MANY_CONNECTIONS), cut_off())
    assert daemon.asked(Thaw)
    daemon.answered(Thaw, Thawed(WORDS))
    assert (daemon.machine.saved, daemon.machine.frozen) == ({}, {})


def test_old_primary_stays_down_if_standby_shows_a_later_timeline():
    """The standby's timeline shows that another node was promoted, and it may return."""
    daemon = electing()
    daemon.answered(ReadSettings, SettingsRead(OWN, WORDS))
    later = FrozenAt(Frozen(PG2, Lsn(HERE), Timeline(2), OWN), WORDS)
    daemon.answered(Freeze, later)
    assert isinstance(daemon.state, Reverting)
    assert daemon.state.has_successor
    daemon.answered(Thaw, Thawed(WORDS))
    assert isinstance(daemon.state, Blocked)
    assert not daemon.asked(Unfence)
    assert daemon.state.advice.endswith("failoverd unfence pg1")
    daemon.happens(OperatorUnfences("ann", PG1))
    assert daemon.asked(Unfence)


# A failed freeze is retried once if that standby has more WAL than the others.


def turned_off(*frozen, failed=(), policy=TRIO):
    """Power off pg1 with pg3 8192 bytes behind pg2. The freeze fails on the `failed` nodes."""
    daemon = watching(policy)
    for _ in range(2):
        daemon.sees(dead(), cut_off(), cut_off(lag=8192), after=0.21)
    daemon.fenced(kind=ProofKind.POWERED_OFF)
    for node in (*failed, *frozen):
        settings = next(e for e in daemon.asked(ReadSettings) if e.node == node)
        daemon.happens(replied(daemon, settings, SettingsRead(OWN, WORDS)))
        answer_freeze(daemon, node, FAILED if node in failed else None)
    return daemon


def answer_freeze(daemon, node, result=None):
    freeze = next(e for e in daemon.asked(Freeze) if e.node == node)
    at = Lsn(HERE if node == PG2 else HERE - 8192)
    frozen = FrozenAt(Frozen(node, at, Timeline(0), freeze.saved), WORDS)
    return daemon.happens(replied(daemon, freeze, result or frozen))


def test_failed_freeze_of_most_advanced_standby_is_retried():
    daemon = turned_off(PG3, failed=(PG2,))
    assert isinstance(daemon.state, Electing)
    assert [(type(e), e.node) for e in daemon.asks] == [(Freeze, PG2)]
    assert answer_freeze(daemon, PG2).state.candidate == PG2


def test_failed_freeze_is_retried_only_once():
    daemon = turned_off(PG3, failed=(PG2,))
    assert answer_freeze(daemon, PG2, FAILED).state.candidate == PG3


def test_failed_freeze_of_lagging_standby_is_not_retried():
    assert turned_off(PG2, failed=(PG3,)).state.candidate == PG2


def test_failed_freeze_of_unreachable_standby_is_not_retried():
    daemon = watching(TRIO)
    for _ in range(2):
        daemon.sees(dead(), cut_off(), cut_off(lag=8192), after=0.21)
    daemon.fenced(kind=ProofKind.POWERED_OFF).sees(dead(), gone(), cut_off(lag=8192))
    settings = daemon.asked(ReadSettings)
    for effect in settings:
        daemon.happens(replied(daemon, effect, SettingsRead(OWN, WORDS)))
    answer_freeze(daemon, PG2, FAILED)
    assert answer_freeze(daemon, PG3).state.candidate == PG3


def test_failed_freeze_is_not_retried_if_wal_can_be_salvaged():
    daemon = watching(TRIO)
    for _ in range(2):
        daemon.sees(dead(), cut_off(), cut_off(lag=8192), after=0.21)
    daemon.fenced()
    for effect in daemon.asked(ReadSettings):
        daemon.happens(replied(daemon, effect, SettingsRead(OWN, WORDS)))
    answer_freeze(daemon, PG2, FAILED)
    assert answer_freeze(daemon, PG3).state.candidate == PG3
