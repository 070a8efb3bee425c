"""WAL that may have been written while the primary was not probed counts as lost."""

from dataclasses import replace

import pytest

from failoverd.core.facts.evidence import ProofKind
from failoverd.core.facts.values import Lsn
from failoverd.core.failover.loss_estimate import wal_loss
from failoverd.core.state.effects import Confirm, Promote, Redirect, Salvage
from failoverd.core.state.results import NotConfigured, Promoted
from failoverd.core.state.states import Blocked, BlockReason, Fencing, Watching
from tests.support.builders import (
    HERE,
    PAIR,
    PAIR_WITHOUT_RESTARTS,
    PG2,
    WORDS,
    Daemon,
    cut_off,
    dead,
    gone,
    healthy,
    proof,
    streaming,
    watching,
)
from tests.support.failover_stages import CONFIRMED, QUIET
from tests.support.salvage import MEGABYTE, WHOLE


def back_after_a_while(*, seen_again: bool) -> Daemon:
    """Restart the daemon after an hour of downtime, then crash the primary. Salvage is off."""
    daemon = Daemon(replace(PAIR_WITHOUT_RESTARTS, salvage=False))
    for second in range(4):
        daemon.sees(healthy(HERE + second * MEGABYTE), streaming())
    daemon.restarted(away_s=3600)
    if seen_again:
        daemon.sees(healthy(HERE + 4 * MEGABYTE), streaming())
    return dies(daemon)


def dies(daemon: Daemon) -> Daemon:
    for _ in range(4):
        daemon.sees(dead(), cut_off())
    return daemon


def test_writes_during_daemon_downtime_count_as_lost():
    blocked = back_after_a_while(seen_again=False).state
    assert isinstance(blocked, Blocked)
    assert blocked.reason is BlockReason.NO_CANDIDATE
    assert "may have kept writing for" in blocked.why
    assert "without max_unseen_writes, failoverd must assume the recent peak" in blocked.why


def test_one_probe_after_restart_bounds_loss_again():
    assert isinstance(back_after_a_while(seen_again=True).state, Fencing)


def test_daemon_restarted_while_suspect_uses_last_known_position():
    daemon = watching(replace(PAIR, salvage=False)).sees(dead(), cut_off())
    daemon.restarted()
    assert isinstance(dies(daemon).state, Fencing)


def test_partitioned_primarys_writes_during_daemon_downtime_count_as_lost():
    """Applications may have reached the primary until it was powered off."""
    daemon = Daemon(replace(PAIR, salvage=False))
    for second in range(4):
        daemon.sees(healthy(HERE + second * MEGABYTE), streaming())
    while not isinstance(daemon.state, Fencing):
        daemon.sees(gone(), QUIET)
    daemon.restarted(away_s=10)
    last, off = HERE + 3 * MEGABYTE, proof(daemon.at, kind=ProofKind.POWERED_OFF)
    loss = wal_loss(Lsn(last), daemon.machine.memory, off)
    assert loss.lost_bytes >= 10 * MEGABYTE
    assert not loss.proven


def test_loss_on_newly_promoted_primary_uses_previous_primarys_wal_rate():
    """The new primary was probed only once, so it has no WAL rate of its own yet."""
    daemon = Daemon()
    for second in range(4):
        daemon.sees(healthy(HERE + second * MEGABYTE), streaming())
    last = HERE + 3 * MEGABYTE
    daemon.sees(dead(), cut_off()).sees(dead(), cut_off(), after=0.21).fenced().froze({PG2: last})
    daemon.answered(Salvage, WHOLE).answered(Promote, Promoted(WORDS))
    daemon.answered(Confirm, CONFIRMED).answered(Redirect, NotConfigured(WORDS))
    daemon.sees(dead(), healthy(last, timeline=2))
    assert (daemon.state, daemon.machine.memory.primary_lsn) == (Watching(), Lsn(last))
    off = proof(daemon.at + 10, kind=ProofKind.POWERED_OFF)
    loss = wal_loss(Lsn(last), daemon.machine.memory, off)
    assert loss.lost_bytes == pytest.approx(10 * MEGABYTE, rel=0.01)
