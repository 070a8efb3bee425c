"""`synchronous: strict` and the keeper: which receivers commits wait for (rule 5)."""

from dataclasses import replace

import pytest

from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.commands.rolling_restart import why_commits_would_hang
from failoverd.core.facts.keeper import KeeperReport, KeeperState
from failoverd.core.facts.values import WallTime
from failoverd.core.failover.incident_elections import trial_election
from failoverd.core.failover.sync_setting import setting_at_promotion
from failoverd.core.state.events import (
    ClockSet,
    OperatorMaintains,
    OperatorPause,
    OperatorRelaxes,
    OperatorResume,
)
from tests.support.builders import (
    HERE,
    HOSTS,
    PAIR,
    PG1,
    PG2,
    PG3,
    TRIO,
    gone,
    healthy,
    sender,
    streaming,
)
from tests.support.keeper import (
    DORMANT,
    KEPT,
    NAME,
    STRICT,
    WITH_KEEPER,
    KeeperDaemon,
    keeper_row,
    kept,
    standby,
    standby_row,
    with_keeper,
)

ONLY_PG2 = 'ANY 1 ("pg2")'
MANAGED = replace(KEPT, synchronous_strict=False)


def strict_pair():
    other = streaming(synchronous_standby_names='ANY 1 ("pg1")')
    return KeeperDaemon(STRICT).keeps_seeing(
        healthy(sync=ONLY_PG2, senders=(standby_row(),)), other
    )


def relax(daemon, seconds=600):
    return daemon.told(OperatorRelaxes("ann", WallTime(daemon.now.wall + seconds)))


def test_strict_names_a_standby_that_is_away():
    assert KeeperDaemon(STRICT).keeps_seeing(healthy(), gone()).settings == {PG1: ONLY_PG2}


def test_setting_is_not_written_before_a_starting_keeper_has_reported_its_name():
    daemon = KeeperDaemon(KEPT, report=KeeperReport(KeeperState.CONNECTING))
    assert daemon.keeps_seeing(healthy(), gone()).settings == {}
    daemon.report = KeeperReport(KeeperState.CONNECTING, detail="timed out")
    assert daemon.keeps_seeing(healthy(), gone()).settings == {PG1: ONLY_PG2}


def test_strict_keeps_its_last_standby_even_in_maintenance():
    daemon = strict_pair()
    daemon.told(OperatorMaintains("ann", PG2, WallTime(daemon.now.wall + 600)))
    assert daemon.keeps_seeing(healthy(sync=ONLY_PG2), gone()).settings == {}
    assert daemon.machine.memory.promise.in_force


def test_strict_honors_both_settings_while_it_drops_one_of_two_standbys():
    policy = replace(STRICT, nodes=TRIO.nodes)
    both, behind = 'ANY 1 ("pg2", "pg3")', HERE - 100
    rows = standby_row(), sender(PG3, "quorum")
    daemon = KeeperDaemon(policy).keeps_seeing(
        healthy(sync=both, senders=rows), streaming(), streaming()
    )
    daemon.keeps_seeing(healthy(sync=both, senders=rows[:1]), streaming(), gone())
    assert daemon.settings == {PG1: ONLY_PG2}
    daemon.sees(healthy(sync=ONLY_PG2, senders=(standby_row(behind),)), streaming(100), gone())
    assert trial_election(None, daemon.machine, policy, disk_is_lost=True).candidate is None
    daemon.sees(healthy(sync=ONLY_PG2, senders=rows[:1]), streaming(), gone())
    assert trial_election(None, daemon.machine, policy, disk_is_lost=True).candidate == PG2


def trio_with_keeper_and_pg3_off():
    daemon = KeeperDaemon(
        replace(KEPT, nodes=TRIO.nodes), report=KeeperReport(KeeperState.STREAMING, kept())
    )
    rows = standby_row(), keeper_row()
    return daemon.keeps_seeing(healthy(sync=WITH_KEEPER, senders=rows), standby(), gone())


def test_standby_that_is_off_is_not_named_again_while_the_other_one_reboots():
    daemon = trio_with_keeper_and_pg3_off()
    daemon.keeps_seeing(healthy(sync=WITH_KEEPER, senders=(keeper_row(),)), gone(), gone())
    assert daemon.settings == {}
    daemon.keeps_seeing(healthy(sync=WITH_KEEPER), gone(), gone())  # Commits hang.
    assert daemon.settings == {PG1: f'ANY 1 ("pg2", "pg3", "{NAME}")'}


def test_standby_that_is_off_is_not_named_again_by_a_promotion():
    daemon = trio_with_keeper_and_pg3_off()
    assert setting_at_promotion(daemon.machine, daemon.policy, PG2) == DORMANT


def test_strict_prepares_a_standby_for_a_promotion_by_hand():
    daemon = with_keeper()
    assert daemon.settings == {}
    rows = standby_row(), keeper_row()
    daemon.sees(healthy(sync=WITH_KEEPER, senders=rows), streaming())
    assert daemon.settings == {PG2: DORMANT}


def test_relaxing_journals_the_weaker_guarantee_and_ends_by_itself():
    daemon = relax(strict_pair(), 20).keeps_seeing(healthy(sync=ONLY_PG2), gone())
    assert daemon.settings == {PG1: ""}
    assert daemon.machine.memory.promise.void
    assert daemon.sees(healthy(), gone()).settings == {}
    assert daemon.sees(healthy(), gone(), after=20).settings == {PG1: ONLY_PG2}


def test_relaxing_keeps_its_length_when_the_clock_is_set():
    daemon = relax(strict_pair())
    daemon.wall_ahead += 3600
    assert daemon.happens(ClockSet(3600)).machine.relaxed.until == daemon.now.wall + 600


def test_relaxing_is_refused_where_it_could_not_take_effect():
    daemon = strict_pair()
    command = OperatorRelaxes("ann", WallTime(daemon.now.wall + 60))
    assert command_refusal(daemon.machine, command, STRICT) is None
    assert "not strict" in command_refusal(daemon.machine, command, PAIR)
    assert "paused" in command_refusal(daemon.told(OperatorPause("bob")).machine, command, STRICT)


def test_commits_that_were_released_by_hand_can_stay_so_after_the_pause():
    daemon = strict_pair().told(OperatorPause("bob")).keeps_seeing(healthy(), gone())
    command = OperatorRelaxes("ann", WallTime(daemon.now.wall + 60))
    assert command_refusal(daemon.machine, command, STRICT) is None
    assert daemon.told(command).told(OperatorResume("bob")).settings == {}
    assert daemon.sees(healthy(), gone()).settings == {}


def test_strict_standby_may_stop_only_with_a_keeper_or_when_relaxed():
    assert "failoverd relax" in why_commits_would_hang(strict_pair().machine, PG2, STRICT)
    assert why_commits_would_hang(relax(strict_pair()).machine, PG2, STRICT) == ""
    assert why_commits_would_hang(with_keeper().machine, PG2, KEPT) == ""


@pytest.mark.parametrize("policy", [KEPT, MANAGED])
def test_absent_standby_stays_named_beside_the_keeper(policy):
    daemon = with_keeper(policy).keeps_seeing(
        healthy(sync=WITH_KEEPER, senders=(keeper_row(),)), gone()
    )
    assert daemon.settings == {}


@pytest.mark.parametrize("policy", [KEPT, MANAGED])
def test_absent_keeper_stays_named_and_blocks_no_failover(policy):
    daemon = with_keeper(policy)
    daemon.report = KeeperReport(KeeperState.FULL, kept(HERE - 1000))
    daemon.keeps_seeing(healthy(sync=WITH_KEEPER, senders=(standby_row(),)), standby())
    assert daemon.settings == {}
    assert trial_election(None, daemon.machine, policy, disk_is_lost=True).candidate == PG2


@pytest.mark.parametrize("policy", [KEPT, MANAGED])
def test_failing_keeper_is_dropped_without_weakening_the_guarantee(policy):
    daemon = with_keeper(policy)
    daemon.report = KeeperReport(KeeperState.FAILING, kept())
    daemon.keeps_seeing(healthy(sync=WITH_KEEPER, senders=(standby_row(),)), standby())
    assert daemon.settings == {PG1: ONLY_PG2}
    assert not daemon.machine.memory.promise.void


@pytest.mark.parametrize(("policy", "settings"), [(KEPT, {}), (MANAGED, {PG1: ""})])
def test_only_managed_becomes_asynchronous_when_both_are_away(policy, settings):
    daemon = with_keeper(policy).keeps_seeing(healthy(sync=WITH_KEEPER), gone())
    assert daemon.settings == settings
    assert daemon.machine.memory.promise.void == bool(settings)


def test_keeper_with_a_new_name_replaces_the_old_one_at_once():
    daemon, name = with_keeper(), "failoverd_keeper_1111bbbb"
    daemon.report = KeeperReport(KeeperState.STREAMING, kept(name=name))
    daemon.sees(healthy(sync=WITH_KEEPER, senders=(keeper_row(name=name),)), gone())
    assert daemon.settings == {PG1: f'ANY 1 ("pg2", "{name}")'}


def test_keeper_that_left_the_configuration_is_removed_from_every_node():
    daemon = with_keeper()
    daemon.policy, daemon.report = PAIR, None
    daemon.sees(healthy(sync=WITH_KEEPER, senders=(standby_row(),)), standby())
    assert daemon.settings == {PG1: ONLY_PG2}
    daemon.sees(healthy(sync=ONLY_PG2, senders=(standby_row(),)), standby())
    assert daemon.settings == {PG2: 'ANY 1 ("pg1")'}


def test_keeper_on_the_standbys_host_is_not_taken_for_the_standby():
    daemon = with_keeper()
    daemon.sees(healthy(sync=WITH_KEEPER, senders=(keeper_row(address=HOSTS[PG2]),)), gone())
    assert daemon.machine.memory.name_on_primary(PG2) == PG2


def test_cloned_keeper_suspends_the_guarantee_until_it_is_gone():
    rows = standby_row(), keeper_row(), keeper_row(address="192.0.2.99")
    daemon = with_keeper().keeps_seeing(healthy(sync=WITH_KEEPER, senders=rows), standby())
    assert daemon.machine.memory.promise.impostor.name == NAME
    daemon.keeps_seeing(healthy(sync=WITH_KEEPER, senders=rows[:2]), standby())
    assert daemon.machine.memory.promise.in_force


@pytest.mark.parametrize("is_seen_late", [False, True])
def test_setting_in_flight_is_honored_when_the_current_one_takes_force(is_seen_late):
    policy, both = replace(STRICT, nodes=TRIO.nodes), 'ANY 1 ("pg2", "pg3")'
    before = 'FIRST 1 ("pg2")' if is_seen_late else ONLY_PG2
    daemon = KeeperDaemon(policy).keeps_seeing(
        healthy(sync=before), streaming(100), gone(), polls=1
    )
    rows = standby_row(HERE - 100), sender(PG3)
    daemon.sees(healthy(sync=before, senders=rows), streaming(100), streaming())
    assert daemon.settings == {PG1: both}
    rows = standby_row(), sender(PG3)
    daemon.sees(healthy(sync=ONLY_PG2, senders=rows), streaming(), streaming())
    assert daemon.settings == {PG1: both}
    daemon.sees(gone(), streaming(), gone())
    assert trial_election(None, daemon.machine, policy, disk_is_lost=True).candidate is None
