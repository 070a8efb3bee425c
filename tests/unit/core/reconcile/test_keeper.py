"""Which server the keeper follows, and which WAL it must hold (rule 27)."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import ControlState, Outcome, Slot
from failoverd.core.facts.keeper import KeeperReport, KeeperState
from failoverd.core.facts.values import Lsn
from failoverd.core.failover.incident_elections import trial_election
from failoverd.core.reconcile.keeper import keeper_order
from failoverd.core.reporting.durable_change import durable_change
from failoverd.core.state.effects import Confirm, Fence, Promote, Salvage
from failoverd.core.state.events import OperatorPause
from failoverd.core.state.results import Promoted
from failoverd.core.state.states import Starting
from tests.support.builders import HERE, PG1, PG2, PG3, TRIO, WORDS, dead, gone, healthy, says
from tests.support.failover_stages import CONFIRMED, NOTHING, promoting
from tests.support.keeper import (
    DORMANT,
    KEPT,
    SEGMENT,
    WITH_KEEPER,
    KeeperDaemon,
    keeper_row,
    kept,
    standby,
    standby_row,
    with_keeper,
)


def followed(daemon):
    order = keeper_order(daemon.machine)
    return order and (order.node, order.timeline)


def test_keeper_is_detached_from_the_election_until_the_promotion():
    assert followed(with_keeper().loses_primary()) == (PG1, 1)
    daemon = with_keeper().powered_off()
    assert followed(daemon) is None
    assert followed(daemon.froze_keeper(kept())) is None
    assert followed(daemon.answered(Salvage, NOTHING)) is None
    assert followed(daemon.answered(Promote, Promoted(WORDS))) == (PG2, 2)
    assert followed(daemon.answered(Confirm, CONFIRMED)) == (PG2, 2)


def test_keeper_stays_detached_when_the_daemon_restarts_during_a_promotion():
    daemon = with_keeper().powered_off().froze_keeper(kept()).answered(Salvage, NOTHING)
    assert followed(daemon.restarted()) is None
    assert followed(daemon.sees(healthy(), standby())) is None


def test_keeper_follows_a_promoted_standby_whose_waiting_commits_use_every_connection():
    daemon = with_keeper().powered_off().froze_keeper(kept()).answered(Salvage, NOTHING)
    daemon.restarted().sees(gone(), dead(ControlState.IN_ARCHIVE_RECOVERY))
    assert followed(daemon) is None
    assert followed(daemon.sees(gone(), says(Outcome.TOO_MANY_CONNECTIONS))) == (PG2, 2)


def test_restarted_daemon_attaches_the_keeper_once_it_has_seen_the_primary():
    daemon = with_keeper().restarted()
    assert followed(daemon) is None
    assert followed(daemon.sees(healthy(), gone())) == (PG1, 1)


def test_restarted_daemon_decides_nothing_before_the_keepers_first_report():
    daemon = with_keeper().restarted()
    report, daemon.report = daemon.report, None
    assert isinstance(daemon.loses_primary().state, Starting)
    daemon.report = report
    assert daemon.loses_primary().asked(Fence)


def test_paused_daemon_keeps_the_keeper_attached_despite_a_promotion_by_hand():
    daemon = with_keeper().told(OperatorPause("ann"))
    assert followed(daemon) == (PG1, 1)
    assert followed(daemon.sees(gone(), healthy(timeline=2))) == (PG1, 1)


def test_wal_is_held_from_the_standbys_last_position_while_it_is_away():
    daemon = with_keeper(lag=500)
    alone = healthy(HERE + 9000, sync=WITH_KEEPER, senders=(keeper_row(HERE + 9000),))
    daemon.keeps_seeing(alone, gone()).restarted().keeps_seeing(alone, gone())
    assert keeper_order(daemon.machine).keep_from == Lsn(HERE - 500)


def test_advancing_standby_releases_wal_without_a_journal_write():
    daemon = with_keeper(lag=500)
    before = daemon.machine
    daemon.sees(healthy(sync=WITH_KEEPER, senders=(standby_row(), keeper_row())), standby())
    assert keeper_order(daemon.machine).keep_from == Lsn(HERE)
    assert not durable_change(before, daemon.machine)


def test_slot_shows_the_position_of_a_standby_that_was_never_seen():
    primary = healthy(slots=(Slot("pg2", False, "reserved", 700),))
    daemon = KeeperDaemon(KEPT, report=KeeperReport(KeeperState.DETACHED)).keeps_seeing(
        primary, gone()
    )
    assert keeper_order(daemon.machine).keep_from == Lsn(HERE - 700)


def test_no_wal_must_be_held_without_a_standby():
    daemon = with_keeper()
    daemon.policy = replace(KEPT, nodes={PG1: KEPT.nodes[PG1]})
    assert keeper_order(daemon.sees(healthy(), gone()).machine).keep_from is None


def test_new_primary_retains_wal_for_the_lost_one_and_thus_for_the_keeper():
    daemon = with_keeper().powered_off().froze_keeper(kept()).answered(Salvage, NOTHING)
    daemon.answered(Promote, Promoted(WORDS))
    daemon.answered(Confirm, replace(CONFIRMED, switch_point=Lsn(HERE + 8)))
    assert [slot.name for slot in daemon.machine.memory.slots_owed] == ["pg1"]


def test_new_primary_retains_wal_for_the_lost_one_without_a_keeper_too():
    daemon = promoting().answered(Promote, Promoted(WORDS)).answered(Confirm, CONFIRMED)
    assert [slot.name for slot in daemon.machine.memory.slots_owed] == ["pg1"]


def promoted(wal=None):
    daemon = with_keeper().powered_off().froze_keeper(wal or kept()).answered(Salvage, NOTHING)
    return daemon.answered(Promote, Promoted(WORDS))


def test_no_order_after_the_promotion_holds_wal_for_the_lost_primary():
    daemon = promoted()
    assert keeper_order(daemon.machine).keep_from is None
    assert keeper_order(daemon.answered(Confirm, CONFIRMED).machine).keep_from is None
    successor = healthy(timeline=2, slots=(Slot("pg1", False, "reserved", 700),))
    assert keeper_order(daemon.keeps_seeing(gone(), successor).machine).keep_from is None


def test_lagging_keeper_skips_to_the_fork_and_holds_nothing_after_the_confirmation():
    daemon = promoted(kept(HERE - SEGMENT))
    assert keeper_order(daemon.machine).keep_from == Lsn(HERE)
    assert keeper_order(daemon.answered(Confirm, CONFIRMED).machine).keep_from is None


def test_no_wal_is_held_for_a_standby_that_was_lost_with_the_primary():
    daemon = promoted().answered(Confirm, CONFIRMED)
    daemon.policy = replace(KEPT, nodes=TRIO.nodes)
    memory = replace(daemon.machine.memory, standby_timelines={PG3: 1}, keep_from=Lsn(HERE))
    daemon.machine = replace(daemon.machine, memory=memory)
    assert keeper_order(daemon.sees(gone(), healthy(timeline=2), gone()).machine).keep_from is None


def returned(segments):
    """Return a daemon whose old primary has this many of 20 segments. The keeper has the last 8."""
    daemon, end = promoted().answered(Confirm, CONFIRMED), HERE + 20 * SEGMENT
    wal = kept(end, start=end - 8 * SEGMENT, timeline=2)
    daemon.report = KeeperReport(KeeperState.STREAMING, wal, "", 8 * SEGMENT, 7 * SEGMENT)
    daemon.machine = daemon.machine.without_job(PG1)
    successor = healthy(end, timeline=2, sync=DORMANT, senders=(keeper_row(end),))
    return daemon.keeps_seeing(standby(-segments * SEGMENT, timeline=2), successor)


def test_returning_node_is_no_candidate_until_the_keepers_wal_continues_its_own():
    early, late = (
        trial_election(None, returned(n).machine, KEPT, disk_is_lost=True) for n in (11, 13)
    )
    assert "the keeper's WAL begins only at" in early.refused[PG1]
    assert late.candidate == PG1


@pytest.mark.parametrize(("segments", "is_held"), [(0, False), (13, False), (17, True)])
def test_wal_is_held_for_a_returning_node_once_that_leaves_room(segments, is_held):
    daemon = returned(segments)
    expected = Lsn(HERE + segments * SEGMENT) if is_held else None
    assert keeper_order(daemon.machine).keep_from == expected


@pytest.mark.parametrize(("lag", "expected"), [(6, Lsn(HERE + 4 * SEGMENT)), (9, None)])
def test_empty_journal_keeps_the_wal_that_completes_an_absent_standby(lag, expected):
    daemon, end = KeeperDaemon(KEPT), HERE + 10 * SEGMENT
    wal = kept(end, start=end - 7 * SEGMENT)
    daemon.report = KeeperReport(KeeperState.STREAMING, wal, "", 7 * SEGMENT, 7 * SEGMENT)
    slots = (Slot("pg2", False, "reserved", lag * SEGMENT),)
    primary = healthy(end, sync=WITH_KEEPER, senders=(keeper_row(end),), slots=slots)
    assert keeper_order(daemon.keeps_seeing(primary, gone()).machine).keep_from == expected


@pytest.mark.parametrize(
    ("wal", "expected"),
    [(kept(), HERE - 900), (kept(start=HERE - 100), HERE), (kept(HERE - SEGMENT), HERE)],
)
def test_promotion_releases_no_wal_that_another_standby_lacks(wal, expected):
    daemon = with_keeper().powered_off().froze_keeper(kept()).answered(Salvage, NOTHING)
    behind = replace(daemon.machine.frozen[PG2], node=PG3, position=Lsn(HERE - 900))
    frozen = {**daemon.machine.frozen, PG3: behind}
    saved = dict.fromkeys(frozen, daemon.machine.saved[PG2])
    daemon.policy = replace(KEPT, nodes=TRIO.nodes)
    daemon.machine = replace(daemon.machine, frozen=frozen, saved=saved, keeper_frozen=wal)
    daemon.answered(Promote, Promoted(WORDS))
    assert keeper_order(daemon.machine).keep_from == Lsn(expected)
    daemon.answered(Confirm, replace(CONFIRMED, switch_point=Lsn(HERE)))
    assert keeper_order(daemon.machine).keep_from == Lsn(expected)


def test_wal_that_the_standby_got_during_the_keepers_absence_is_not_required():
    later = HERE + 20 * SEGMENT
    slot = Slot("pg2", False, "reserved", 700)
    daemon = with_keeper().restarted(3600)
    daemon.sees(healthy(later, sync=WITH_KEEPER, slots=(slot,)), gone())
    assert keeper_order(daemon.machine).keep_from == Lsn(later - 700)


def test_slot_does_not_release_wal_that_the_keeper_has():
    daemon = with_keeper(lag=500)
    daemon.sees(healthy(sync=WITH_KEEPER, slots=(Slot("pg2", False, "reserved", 0),)), gone())
    assert keeper_order(daemon.machine).keep_from == Lsn(HERE - 500)
