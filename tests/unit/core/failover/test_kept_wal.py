"""The keeper in an election and as a source of salvage (rules 5 and 27)."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import SyncBypass
from failoverd.core.facts.evidence import WalEnd, WalLoss
from failoverd.core.facts.keeper import KEEPER, KeeperReport, KeeperState
from failoverd.core.facts.values import Lsn, Timeline
from failoverd.core.failover.crash_restart_safety import required_position
from failoverd.core.state.effects import Confirm, Fence, FreezeKeeper, Promote, Salvage
from failoverd.core.state.results import Fenced, NotSalvaged, Promoted, Salvaged
from failoverd.core.state.states import Blocked, Electing, Promoting, Reverting, Salvaging
from tests.support.builders import (
    FAILED,
    HERE,
    PG1,
    PG2,
    WORDS,
    cut_off,
    dead,
    gone,
    healthy,
    proof,
)
from tests.support.failover_stages import CONFIRMED, NOTHING
from tests.support.keeper import (
    DORMANT,
    SEGMENT,
    WITH_KEEPER,
    kept,
    standby,
    standby_row,
    with_keeper,
)

LAG = 2 * SEGMENT
COPIED = Salvaged(WalLoss(0, True, "nothing"), WORDS, kept().wal_end, LAG)


def copying(**primary):
    return with_keeper(lag=LAG, **primary).powered_off(LAG).froze_keeper(kept())


def crashed_with_wal_up_to(end, daemon=None):
    daemon = (daemon or with_keeper(lag=LAG)).sees(dead(), cut_off(LAG))
    daemon.sees(dead(), cut_off(LAG), after=0.21)
    wal_end = WalEnd(Timeline(1), Lsn(end - 40), Lsn(end))
    fenced = replace(proof(daemon.at, epoch=daemon.machine.epoch), wal_end=wal_end)
    return daemon.answered(Fence, Fenced(fenced)).froze({PG2: HERE - LAG})


def test_keeper_is_frozen_only_after_the_fence_and_the_election_waits_for_it():
    assert not with_keeper().loses_primary().asked(FreezeKeeper)
    daemon = with_keeper().powered_off()
    assert isinstance(daemon.state, Electing)
    assert daemon.asked(FreezeKeeper)


def test_lagging_standby_is_promoted_after_it_has_the_keepers_wal():
    daemon = copying()
    (salvage,) = daemon.asked(Salvage)
    assert (salvage.source, salvage.known_end) == (KEEPER, kept().wal_end)
    (promote,) = daemon.answered(Salvage, COPIED).asked(Promote)
    assert (promote.synchronous, promote.is_strict) == (DORMANT, True)
    assert daemon.state.loss.nothing


def test_standby_that_replays_the_copied_wal_is_still_eligible():
    daemon = copying().sees(gone(), cut_off(SEGMENT, position_unknown=True))
    assert isinstance(daemon.answered(Salvage, COPIED).state, Promoting)


def test_standby_ahead_of_the_keeper_gets_nothing_from_it():
    daemon = with_keeper().powered_off().froze_keeper(kept(HERE - 100))
    assert daemon.state.source is None
    assert daemon.answered(Salvage, NOTHING).state.loss.nothing


def test_failed_copy_from_the_keeper_promotes_nobody():
    assert isinstance(copying().answered(Salvage, NotSalvaged(WORDS)).state, Reverting)


def test_slow_copy_from_the_keeper_goes_on_while_it_progresses():
    daemon, slow = copying(), NotSalvaged(WORDS, may_retry=True, timed_out=True)
    for _ in range(10):
        daemon.answered(Salvage, slow)
    assert daemon.asked(Salvage)[0].source == KEEPER


def test_keeper_that_cannot_be_frozen_blocks_a_failover_without_the_old_disk():
    assert isinstance(with_keeper().powered_off().answered(FreezeKeeper, FAILED).state, Reverting)


@pytest.mark.parametrize(
    "wal",
    [
        kept(name="failoverd_keeper_1111bbbb"),
        kept(name=""),
        kept(start=HERE - SEGMENT),
        kept(timeline=2),
    ],
    ids=["new name", "damaged", "gap", "later timeline"],
)
def test_keeper_that_may_lack_commits_blocks_the_failover(wal):
    assert isinstance(with_keeper(lag=LAG).powered_off(LAG).froze_keeper(wal).state, Reverting)
    daemon = with_keeper(lag=LAG)
    daemon.report = KeeperReport(KeeperState.CONNECTING, wal)
    assert isinstance(daemon.loses_primary(LAG).state, Blocked)


def test_old_disk_is_preferred_and_the_keeper_is_the_fallback():
    daemon = crashed_with_wal_up_to(HERE).froze_keeper(kept())
    assert daemon.state.source == PG1
    assert daemon.answered(Salvage, NotSalvaged(WORDS)).state.source == KEEPER


def test_keeper_completes_an_old_disk_that_has_lost_its_last_wal():
    daemon = crashed_with_wal_up_to(HERE - 500).froze_keeper(kept())
    short = WalEnd(Timeline(1), Lsn(HERE - 540), Lsn(HERE - 500))
    assert daemon.answered(Salvage, replace(COPIED, end=short)).state.source == KEEPER
    assert isinstance(daemon.answered(Salvage, COPIED).state, Promoting)


def test_failing_keeper_does_not_delay_a_failover_that_reads_the_old_disk():
    daemon = with_keeper(lag=LAG)
    daemon.report = KeeperReport(KeeperState.FAILING, kept())
    assert isinstance(crashed_with_wal_up_to(HERE, daemon).state, Salvaging)


def test_role_that_bypasses_the_wait_makes_the_loss_an_estimate():
    daemon = copying(sync_bypasses=(SyncBypass("shop", "", "local"),)).answered(Salvage, COPIED)
    assert not daemon.state.loss.proven
    assert "the role shop" in daemon.state.loss.sentence


def test_keeper_that_was_named_only_briefly_still_counts_until_the_standby_catches_up():
    daemon, alone = with_keeper(), 'ANY 1 ("pg2")'
    daemon.keeps_seeing(healthy(sync=alone, senders=(standby_row(),)), standby())
    daemon.report = KeeperReport(KeeperState.FAILING, kept())
    for names in (WITH_KEEPER, alone):
        daemon.sees(healthy(HERE + 900, sync=names, senders=(standby_row(),)), standby())
    assert isinstance(daemon.loses_primary().state, Blocked)


@pytest.mark.parametrize(("last_record", "required"), [(8960, 9000), (9000, 0)])
def test_restarted_primary_must_have_the_keepers_complete_records(last_record, required):
    """A keeper that has not read its WAL again may report a position inside a record."""
    daemon = with_keeper()
    wal = replace(kept(HERE + 9000), last_record=Lsn(HERE + last_record))
    daemon.report = KeeperReport(KeeperState.CONNECTING, wal)
    assert required_position(daemon.sees(dead(), standby()).machine) == Lsn(HERE + required)


FORKED_HERE = ((Timeline(1), Lsn(HERE)),)
FOLLOWING = KeeperReport(
    KeeperState.CONNECTING, replace(kept(HERE + 500, timeline=2), history=FORKED_HERE)
)


def promoting_after_salvage():
    return copying().answered(Salvage, COPIED)


def test_unread_history_is_known_after_a_salvage():
    daemon = promoting_after_salvage().answered(Promote, Promoted(WORDS))
    daemon.answered(Confirm, replace(CONFIRMED, replayed_lsn=Lsn(HERE)))
    assert daemon.machine.memory.history == FORKED_HERE


def test_unread_history_is_taken_from_the_keeper():
    daemon = promoting_after_salvage().answered(Promote, Promoted(WORDS))
    daemon.report = FOLLOWING
    daemon.sees(gone(), gone()).answered(Confirm, CONFIRMED)
    assert daemon.machine.memory.history == FORKED_HERE


@pytest.mark.parametrize("is_restarted", [False, True])
@pytest.mark.parametrize("unanswered", [Promote, Confirm])
def test_lost_candidate_is_the_primary_if_the_keeper_has_followed_it(unanswered, is_restarted):
    daemon = promoting_after_salvage()
    if unanswered is Confirm:
        daemon.answered(Promote, Promoted(WORDS))
    daemon.answered(unanswered, FAILED).report = FOLLOWING
    if is_restarted:
        daemon.restarted().sees(gone(), gone()).answered(Fence, FAILED)
    memory = daemon.sees(gone(), gone()).machine.memory
    assert (memory.primary, memory.timeline, memory.history) == (PG2, 2, FORKED_HERE)
    assert daemon.machine.kept_out(PG1)


def test_lost_candidate_is_not_the_primary_if_the_keeper_never_followed_it():
    daemon = promoting_after_salvage().answered(Promote, FAILED).sees(gone(), gone())
    assert daemon.machine.memory.primary == PG1
