"""Whether a salvage result remains valid when a promotion is retried."""

from dataclasses import replace

import pytest

from failoverd.core.facts.evidence import Frozen, ProofKind
from failoverd.core.facts.values import Instant, Lsn, Timeline
from failoverd.core.state.daemon_restart import restore_machine
from failoverd.core.state.effects import Fence, Freeze, Promote, Salvage
from failoverd.core.state.results import EffectFailed, Fenced, FrozenAt, NotConfigured
from failoverd.core.state.states import Blocked, Promoting
from tests.support.builders import (
    ALIVE,
    FAILED,
    HERE,
    PAIR,
    PG2,
    PG3,
    TRIO,
    WORDS,
    cut_off,
    dead,
    gone,
    healthy,
    proof,
)
from tests.support.salvage import END, WHOLE, replied, salvaging


def promotion_failed():
    """Return a daemon whose candidate got all WAL but did not answer the promotion request."""
    daemon = salvaging(lag=4096).answered(Salvage, WHOLE).answered(Promote, FAILED)
    assert isinstance(daemon.state, Blocked)
    return daemon


def fenced_again(daemon, end=None, **proof_options):
    while isinstance(daemon.state, Blocked):
        daemon.sees(dead(), cut_off(lag=4096), after=31)
    fence_proof = proof(daemon.at, epoch=daemon.machine.epoch, **proof_options)
    daemon.answered(Fence, Fenced(replace(fence_proof, wal_end=end)))
    assert isinstance(daemon.state, Promoting)
    return daemon.state


@pytest.mark.parametrize("end", [None, END])
def test_salvage_result_remains_valid_while_old_primary_stays_stopped(end):
    again = fenced_again(promotion_failed(), end)
    assert (again.loss.lost_bytes, again.loss.proven) == (0, True)
    assert again.end == END


def test_repeated_fence_reads_old_primarys_wal_again():
    daemon = promotion_failed()
    while isinstance(daemon.state, Blocked):
        daemon.sees(dead(), cut_off(lag=4096), after=31)
    fence = daemon.asked(Fence)[0]
    assert fence.wal_from == Lsn(HERE - 4096)


def test_wal_written_after_salvage_counts_as_loss():
    further = replace(END, end=Lsn(HERE + 512))
    again = fenced_again(promotion_failed(), further)
    assert again.loss.lost_bytes >= 512
    assert again.end == further


def test_salvage_result_is_discarded_if_fence_finds_primary_alive():
    daemon = promotion_failed()
    while isinstance(daemon.state, Blocked):
        daemon.sees(dead(), cut_off(lag=4096), after=31)
    again = fenced_again(daemon.answered(Fence, ALIVE))
    assert not again.loss.nothing


def test_salvage_result_is_discarded_if_primary_was_seen_writable():
    daemon = promotion_failed().sees(healthy(HERE + 512), cut_off(lag=4096))
    again = fenced_again(daemon)
    assert again.loss.lost_bytes >= 512


def test_loss_is_not_kept_for_powered_off_primary_which_may_restart():
    daemon = salvaging(replace(PAIR, max_data_loss_bytes=1 << 40), kind=ProofKind.POWERED_OFF)
    daemon.answered(Salvage, NotConfigured(WORDS)).answered(Promote, FAILED)
    assert daemon.machine.requested_loss is None


def test_salvage_result_does_not_carry_over_to_next_candidate():
    """pg2 got all WAL but refused the promotion. pg3 lags, and the disk is now unavailable."""
    policy = replace(TRIO, max_data_loss_bytes=1 << 40)
    daemon = salvaging(policy, lag=4096).answered(Salvage, WHOLE)
    assert daemon.state.candidate == PG2
    daemon.answered(Promote, EffectFailed("refused", WORDS))
    assert daemon.machine.promotion_requested == frozenset()
    while isinstance(daemon.state, Blocked):
        daemon.sees(dead(), gone(), cut_off(lag=8192), after=31)
    daemon.fenced(kind=ProofKind.POWERED_OFF).answered(Freeze, FAILED)
    freeze = daemon.asked(Freeze)[0]
    frozen = Frozen(PG3, Lsn(HERE - 8192), Timeline(0), freeze.saved)
    daemon.happens(replied(daemon, freeze, FrozenAt(frozen, WORDS)))
    daemon.answered(Salvage, NotConfigured(WORDS))
    assert daemon.machine.promotion_requested == {PG3}
    daemon.answered(Promote, FAILED)
    while isinstance(daemon.state, Blocked):
        daemon.sees(dead(), gone(), cut_off(lag=8192), after=31)
    daemon.fenced(kind=ProofKind.POWERED_OFF)
    assert isinstance(daemon.state, Promoting)
    assert not daemon.state.loss.nothing


def test_salvage_result_is_discarded_on_daemon_restart():
    machine = restore_machine(promotion_failed().machine, Instant(0.0))
    assert machine.promotion_requested == {PG2}
    assert machine.requested_loss is None
