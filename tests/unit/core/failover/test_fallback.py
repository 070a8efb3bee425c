"""`synchronous: managed` lets commits go on when no receiver can take them, and loses none."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import ControlState, Outcome
from failoverd.core.facts.keeper import KeeperReport, KeeperState
from failoverd.core.facts.values import Lsn, WallTime
from failoverd.core.failover.fallback import awaits_probe_before_fallback
from failoverd.core.failover.incident_elections import trial_election
from failoverd.core.policy import DeadManPolicy, Mode
from failoverd.core.reconcile.dead_man_conditions import wanted_standbys
from failoverd.core.reconcile.keeper import keeper_order, update_keep_from
from failoverd.core.reporting.synchronous import foreseen_wait
from failoverd.core.reporting.way_out import way_out
from failoverd.core.state import events
from failoverd.core.state.effects import Confirm, Promote, Redirect, Salvage, SetSynchronous
from failoverd.core.state.results import Promoted, SynchronousSet
from failoverd.core.state.states import Blocked, Fencing
from failoverd.journal.records import TimedEntry, false_alarms
from failoverd.observability.incident_summary import summary
from failoverd.observability.incident_text import history_row
from failoverd.observability.status_document import status_document
from tests.support.builders import (
    FAILED,
    HERE,
    HOSTS,
    PG1,
    PG2,
    PG3,
    TRIO,
    WORDS,
    cut_off,
    dead,
    gone,
    healthy,
    look,
    sender,
    streaming,
)
from tests.support.failover_stages import CONFIRMED, NOTHING
from tests.support.keeper import (
    DORMANT,
    KEPT,
    NAME,
    SEGMENT,
    WITH_KEEPER,
    KeeperDaemon,
    keeper_row,
    kept,
    standby,
    standby_row,
    with_keeper,
)
from tests.support.promotion_by_hand import promoted_by_daemon
from tests.support.strict_pair import StrictPair, keeper

MANAGED = replace(KEPT, synchronous_strict=False)
BOTH_ROWS = standby_row(), keeper_row()
STARTING = KeeperReport(KeeperState.CONNECTING)
BEYOND = HERE + 8 * SEGMENT
FULL = KeeperReport(KeeperState.FULL, kept(BEYOND), used_bytes=11 * SEGMENT)


def without_receivers(daemon, polls=4):
    daemon.report = KeeperReport(KeeperState.CONNECTING, kept(), "connection refused")
    return daemon.keeps_seeing(healthy(sync=WITH_KEEPER, sync_waiters=1), gone(), polls=polls)


def with_full_keeper(daemon):
    daemon.report = FULL
    return daemon.sees(healthy(BEYOND, sync=WITH_KEEPER), gone())


def candidate_without_disk(daemon):
    return trial_election(None, daemon.machine, daemon.policy, disk_is_lost=True).candidate


def test_commits_go_on_three_seconds_after_the_last_receiver_was_lost():
    daemon = without_receivers(with_keeper(MANAGED), polls=3)
    assert daemon.settings == {} and daemon.machine.fallback is None
    without_receivers(daemon, polls=1)
    assert daemon.settings == {PG1: ""}
    assert daemon.machine.fallback is not None and daemon.machine.memory.promise.void


@pytest.mark.parametrize("waiters", [0, 1])
def test_receivers_that_lag_cause_a_fallback_only_if_commits_wait(waiters):
    daemon = with_keeper(MANAGED)
    for second in range(1, 5):
        rows = standby_row(HERE + second), keeper_row(HERE + second)
        daemon.sees(
            healthy(BEYOND, sync=WITH_KEEPER, senders=rows, sync_waiters=waiters), standby()
        )
    assert daemon.settings == ({PG1: ""} if waiters else {})


def test_receiver_that_still_lags_is_not_waited_for_again():
    daemon = without_receivers(with_keeper(MANAGED))
    for second in range(1, 9):
        daemon.sees(healthy(BEYOND, senders=(standby_row(HERE + second),)), standby())
        assert PG1 not in daemon.settings
    daemon.sees(healthy(BEYOND, senders=(standby_row(BEYOND),)), standby())
    assert daemon.settings == {PG1: WITH_KEEPER}


def test_keeper_drops_wal_once_an_absent_standby_has_filled_it():
    daemon = with_full_keeper(with_keeper(MANAGED))
    assert daemon.machine.fallback is not None
    for _ in range(9):
        assert keeper_order(daemon.machine).keep_from is None
        daemon.report = replace(FULL, state=KeeperState.STREAMING, room_bytes=99 * SEGMENT)
        daemon.sees(healthy(BEYOND, sync=WITH_KEEPER, senders=(keeper_row(BEYOND),)), gone())
    assert daemon.settings == {} and daemon.machine.fallback is not None
    problems = status_document("main", daemon.machine, daemon.now, daemon.policy)["verdict"]
    assert "No standby has all of pg1's commits." in [p["sentence"] for p in problems["problems"]]


@pytest.mark.parametrize(("position", "is_over"), [(HERE, False), (BEYOND - SEGMENT, True)])
def test_fallback_ends_once_the_keepers_wal_continues_the_standbys(position, is_over):
    daemon = with_full_keeper(with_keeper(MANAGED))
    wal = kept(BEYOND, start=BEYOND - 2 * SEGMENT)
    daemon.report = KeeperReport(KeeperState.STREAMING, wal, "", 2 * SEGMENT, 9 * SEGMENT)
    rows = standby_row(position), keeper_row(BEYOND)
    daemon.keeps_seeing(healthy(BEYOND, sync=WITH_KEEPER, senders=rows), standby(HERE - position))
    assert (daemon.machine.fallback is None) is is_over
    assert candidate_without_disk(daemon) == (PG2 if is_over else None)


def test_fallback_lasts_until_the_keeper_has_confirmed_that_it_drops_nothing():
    daemon = with_full_keeper(with_keeper(MANAGED))
    daemon.report = KeeperReport(KeeperState.STREAMING, kept(), may_drop_oldest=True)
    all_well = healthy(sync=WITH_KEEPER, senders=BOTH_ROWS), standby()
    assert daemon.keeps_seeing(*all_well).machine.fallback is not None
    daemon.report = replace(daemon.report, may_drop_oldest=False)
    assert daemon.sees(*all_well).machine.fallback is None


def test_abandoned_connection_of_the_keeper_causes_no_fallback():
    rows = keeper_row(HERE), keeper_row(BEYOND)
    primary = healthy(BEYOND, sync=WITH_KEEPER, senders=rows, sync_waiters=1)
    assert with_keeper(MANAGED).keeps_seeing(primary, gone()).settings == {}


def test_keeper_under_a_new_name_is_waited_for_instead_of_falling_back():
    daemon, name = with_keeper(MANAGED), "failoverd_keeper_0000bbbb"
    daemon.report = KeeperReport(KeeperState.STREAMING, kept(name=name))
    for flushed in (HERE - 100, HERE):
        rows = (keeper_row(flushed, name=name),)
        daemon.sees(healthy(sync=WITH_KEEPER, senders=rows, sync_waiters=1, waiting_xid=7), gone())
    assert daemon.settings == {PG1: f'ANY 1 ("pg2", "{name}")'}


def paused(policy):
    return with_keeper(policy).happens(events.OperatorPause("ann"))


@pytest.mark.parametrize(
    "daemon",
    [
        lambda: with_keeper(KEPT),
        lambda: with_keeper(replace(MANAGED, mode=Mode.OBSERVE)),
        lambda: paused(MANAGED),
    ],
    ids=["strict", "observing", "paused"],
)
def test_only_an_active_daemon_under_managed_falls_back(daemon):
    machine = without_receivers(with_full_keeper(daemon()), polls=9).machine
    assert machine.fallback is None and machine.memory.promise.is_dependable
    assert machine.memory.keep_from == Lsn(HERE)


def test_primary_that_cannot_write_keeps_its_guarantee_for_the_failover():
    def unwritable(name, at):
        report = healthy(sync=WITH_KEEPER, sync_waiters=1)(name, at)
        return replace(report, write=look(Outcome.TIMED_OUT, at))

    daemon = with_keeper(MANAGED).keeps_seeing(unwritable, standby(), polls=9)
    assert daemon.settings == {} and daemon.machine.memory.promise.is_dependable


def test_fallback_with_an_unknown_result_counts_until_the_setting_was_written_again():
    daemon = without_receivers(with_keeper(MANAGED)).answered(SetSynchronous, FAILED)
    daemon.report = KeeperReport(KeeperState.STREAMING, kept())
    unchanged = healthy(sync=WITH_KEEPER, senders=BOTH_ROWS), standby()
    daemon.keeps_seeing(*unchanged)
    assert daemon.settings == {PG1: WITH_KEEPER} and candidate_without_disk(daemon) is None
    daemon.answered(SetSynchronous, SynchronousSet(WORDS)).keeps_seeing(*unchanged)
    assert daemon.machine.fallback is None and candidate_without_disk(daemon) == PG2


def fallen_back():
    """Return a daemon whose primary commits asynchronously, and whose standby has just returned."""
    daemon = without_receivers(with_keeper(MANAGED)).answered(SetSynchronous, SynchronousSet(WORDS))
    return daemon.sees(healthy(), standby())


def test_lost_host_is_replaced_after_a_fallback_only_if_a_command_accepts_the_loss():
    daemon = fallen_back().loses_primary()
    assert isinstance(daemon.state, Blocked)
    assert "may lack acknowledged commits that only pg1 has" in daemon.state.why
    order = events.OperatorFailover(events.Trigger.COMMAND, "ann")
    assert isinstance(daemon.happens(order).state, Blocked)
    assert isinstance(daemon.happens(replace(order, accept_loss_bytes=SEGMENT)).state, Fencing)


def test_status_prefers_the_return_of_a_primary_that_is_lost_during_a_fallback():
    pair = StrictPair(policy=replace(MANAGED, fences_without_host=False)).runs()
    without_receivers(pair).answered(SetSynchronous, SynchronousSet(WORDS))
    screen = pair.sees(healthy(), standby()).loses_primary().screen
    assert "First try to bring back pg1" in screen and "confirm-fenced" in screen


def test_crashed_primary_is_replaced_after_a_fallback_only_with_its_wal():
    daemon = fallen_back().keeps_seeing(dead(), cut_off(), polls=3).fenced()
    daemon.froze({PG2: HERE}).froze_keeper(kept())
    assert [copy.source for copy in daemon.asked(Salvage)] == [PG1]
    for _ in range(3):
        if daemon.asked(Salvage):
            daemon.answered(Salvage, FAILED)
    assert not daemon.asked(Promote) and not daemon.machine.promotion_requested


@pytest.mark.parametrize(
    ("rows", "is_restart", "settings"),
    [((keeper_row(),), False, {PG1: ""}), ((keeper_row(),), True, {}), (BOTH_ROWS, False, {})],
    ids=["only the keeper", "restart", "standby"],
)
def test_stopping_daemon_leaves_no_commit_dependent_on_its_host(rows, is_restart, settings):
    daemon = with_keeper(MANAGED).sees(healthy(sync=WITH_KEEPER, senders=rows), gone())
    daemon.happens(events.DaemonStops(is_restart))
    assert daemon.settings == settings
    assert daemon.machine.memory.promise.is_dependable is (not settings)


@pytest.mark.parametrize("is_relaxed", [False, True])
def test_commit_that_waits_for_a_replay_is_released_until_a_standby_is_back(is_relaxed):
    daemon = with_keeper(KEPT if is_relaxed else MANAGED)
    if is_relaxed:
        daemon.happens(events.OperatorRelaxes("ann", WallTime(daemon.now.wall + 3600)))
    waiting = healthy(sync=WITH_KEEPER, senders=(keeper_row(),), sync_waiters=1, waiting_xid=7)
    assert daemon.keeps_seeing(waiting, gone()).settings == {PG1: ""}
    assert daemon.keeps_seeing(healthy(senders=(keeper_row(),)), gone()).settings == {}
    assert daemon.sees(healthy(senders=BOTH_ROWS), standby()).settings == {PG1: WITH_KEEPER}


def test_standby_carries_the_setting_for_a_promotion_by_hand():
    primary = healthy(sync=WITH_KEEPER, senders=BOTH_ROWS)
    daemon = with_keeper(MANAGED).sees(primary, standby(synchronous_standby_names=""))
    assert daemon.settings == {PG2: DORMANT}


def test_fallback_is_journaled_and_shown():
    pair = StrictPair(policy=MANAGED).runs().runs(1, FULL, has_standby=False)
    assert pair.entries[-1].sentence.startswith("The keeper cannot hold all the WAL")
    assert not pair.status["synchronous"]["in_force"]


@pytest.mark.parametrize(
    ("policy", "warning"),
    [
        (MANAGED, "they will wait if failoverd's host fails."),
        (KEPT, "they will wait if failoverd's host goes down, or after another 4 GB of WAL."),
    ],
)
def test_status_warns_while_commits_depend_on_the_keeper(policy, warning):
    pair = StrictPair(policy=policy).runs()
    assert "will wait" not in pair.screen
    assert warning in " ".join(pair.runs(has_standby=False).screen.split())


def test_status_warns_of_the_wait_that_follows_a_relaxation():
    pair = StrictPair().runs()
    pair.happens(events.OperatorRelaxes("ann", WallTime(pair.now.wall + 60)))
    screen = pair.runs(9, FULL, has_standby=False, sync="").screen
    assert "That begins when `failoverd relax` ends." in " ".join(screen.split())


@pytest.mark.parametrize("polls", [1, 2, 21])
def test_history_lists_a_wait_of_commits(polls):
    pair = StrictPair().runs().runs(polls, FULL, has_standby=False, sync_waiters=1, waiting_xid=7)
    entries = [TimedEntry(pair.now.wall, entry) for entry in pair.runs(1, keeper()).entries]
    alarms = false_alarms((number, False, entry) for number, entry in enumerate(entries))
    rows = [history_row(summary("main", f"s{alarm.number}", alarm.told)) for alarm in alarms]
    expected = [("commits on pg1 waited for synchronous replication", f"{polls}.0 s")]
    assert [(row[1], row[4]) for row in rows] == expected


@pytest.mark.parametrize("state", ["catchup", "streaming"])
def test_monitor_reboot_does_not_leave_commits_to_a_standby_that_is_far_behind(state):
    daemon, end = with_keeper(MANAGED), HERE + 200 * SEGMENT
    daemon.report = KeeperReport(KeeperState.STREAMING, kept(end), "", 1, 99 * SEGMENT)
    for second in range(9):
        behind = replace(standby_row(HERE + second), state=state)
        rows = behind, keeper_row(end)
        daemon.sees(healthy(end, sync=WITH_KEEPER, senders=rows, sync_waiters=1), standby(-second))
    assert daemon.happens(events.DaemonStops()).settings == {PG1: ""}


def test_stop_soon_after_a_start_does_not_fall_back_while_the_standby_streams():
    daemon = with_keeper(MANAGED).restarted()
    daemon.report = STARTING
    daemon.keeps_seeing(healthy(sync=WITH_KEEPER, senders=(standby_row(),)), standby(), polls=2)
    daemon.happens(events.DaemonStops())
    assert daemon.settings == {} and daemon.machine.fallback is None


def test_keeper_that_is_still_starting_does_not_prevent_a_fallback():
    daemon = with_keeper(MANAGED).restarted()
    daemon.report = STARTING
    daemon.keeps_seeing(healthy(sync=WITH_KEEPER, sync_waiters=1), gone(), polls=60)
    assert daemon.settings == {PG1: ""}


def test_removing_a_node_during_a_fallback_does_not_crash_the_daemon():
    policy = replace(MANAGED, nodes=TRIO.nodes)
    setting = f'ANY 1 ("pg2", "pg3", "{NAME}")'
    daemon = KeeperDaemon(policy, report=KeeperReport(KeeperState.STREAMING, kept()))
    rows = *BOTH_ROWS, sender(PG3, "quorum")
    daemon.keeps_seeing(healthy(sync=setting, senders=rows), standby(), standby())
    daemon.report = KeeperReport(KeeperState.FULL, kept(BEYOND), used_bytes=11 * SEGMENT)
    daemon.sees(healthy(BEYOND, sync=setting), gone(), gone())
    assert daemon.machine.fallback is not None
    daemon.policy = MANAGED
    assert daemon.sees(gone(), gone()).machine.fallback is not None


def test_strict_makes_the_keeper_hold_its_wal_again_when_the_relaxation_ends():
    daemon = with_keeper(KEPT)
    daemon.happens(events.OperatorRelaxes("ann", WallTime(daemon.now.wall + 5)))
    with_full_keeper(daemon)
    assert keeper_order(daemon.machine).keep_from is None
    wal = kept(BEYOND, start=BEYOND - 2 * SEGMENT)
    daemon.report = KeeperReport(
        KeeperState.STREAMING, wal, "", SEGMENT, 2 * SEGMENT, may_drop_oldest=True
    )
    daemon.keeps_seeing(
        healthy(BEYOND, sync=WITH_KEEPER, senders=(keeper_row(BEYOND),)), gone(), polls=60
    )
    assert daemon.machine.relaxed is None
    assert keeper_order(daemon.machine).keep_from is not None


def test_history_does_not_count_a_crash_as_a_wait_of_commits():
    pair = StrictPair(policy=replace(MANAGED, mode=Mode.MANUAL)).runs()
    pair.runs(1, sync_waiters=1, waiting_xid=7)
    pair.keeps_seeing(dead(), cut_off(), polls=30)
    pair.sees(
        healthy(sync=WITH_KEEPER, sync_waiters=1, waiting_xid=900, postmaster_started="1700000099"),
        cut_off(),
    )
    pair.runs(3)
    assert [e.sentence for e in pair.entries if "waited for synchronous" in e.sentence] == []


def test_one_bad_poll_before_a_restart_does_not_use_up_the_patience():
    daemon = with_keeper(replace(MANAGED, mode=Mode.MANUAL))
    daemon.sees(healthy(sync=WITH_KEEPER), cut_off())
    daemon.keeps_seeing(dead(ControlState.SHUT_DOWN), cut_off(), polls=10)
    daemon.sees(healthy(sync=WITH_KEEPER, postmaster_started="1700000099"), cut_off())
    assert daemon.machine.fallback is None


@pytest.mark.parametrize("why", ["observe", "journal", "paused without keeper"])
def test_status_warns_if_the_only_receiver_cannot_be_given_up(why):
    policy = {
        "observe": replace(MANAGED, mode=Mode.OBSERVE),
        "journal": MANAGED,
        "paused without keeper": replace(MANAGED, keeper=False),
    }[why]
    report = KeeperReport(KeeperState.CONNECTING, kept(), "refused") if policy.keeper else None
    daemon = KeeperDaemon(policy, report=report)
    setting = WITH_KEEPER if policy.keeper else 'ANY 1 ("pg2")'
    daemon.keeps_seeing(healthy(sync=setting, senders=(standby_row(),)), standby())
    if why == "paused without keeper":
        daemon.happens(events.OperatorPause("ann"))
    machine = daemon.machine
    if why == "journal":
        machine = replace(machine, view=replace(machine.view, journal_failing="disk full"))
    assert "will wait" in foreseen_wait(machine, policy)


def test_failed_fallback_request_is_repeated_when_the_daemon_stops():
    daemon = without_receivers(with_keeper(MANAGED)).answered(SetSynchronous, FAILED)
    assert daemon.happens(events.DaemonStops()).settings == {PG1: ""}


def test_fallback_in_flight_keeps_the_guarantee_void_when_an_earlier_change_shows():
    """A change of names is slow, a fallback follows it, and the receivers return."""
    daemon, name = with_keeper(MANAGED), "failoverd_keeper_0000bbbb"
    renamed = f'ANY 1 ("pg2", "{name}")'
    daemon.report = KeeperReport(KeeperState.STREAMING, kept(name=name))
    rows = (keeper_row(name=name),)
    daemon.keeps_seeing(healthy(sync=WITH_KEEPER, senders=rows), gone())
    assert daemon.settings == {PG1: renamed}
    daemon.keeps_seeing(healthy(sync=WITH_KEEPER, sync_waiters=1), gone(), polls=1)
    assert daemon.settings == {PG1: ""}
    daemon.answered(SetSynchronous, FAILED)
    daemon.sees(healthy(sync=renamed, senders=(*rows, standby_row())), standby())
    assert daemon.settings == {PG1: renamed} and candidate_without_disk(daemon) is None


def test_request_of_a_stop_is_not_repeated_under_strict():
    daemon = with_keeper(MANAGED).sees(healthy(sync=WITH_KEEPER, senders=(keeper_row(),)), gone())
    daemon.happens(events.DaemonStops()).answered(SetSynchronous, SynchronousSet(WORDS))
    daemon.restarted(60)
    daemon.policy, daemon.report = KEPT, STARTING
    daemon.sees(healthy(), standby())
    for _ in range(2):
        daemon.sees(healthy(sync=WITH_KEEPER, senders=(standby_row(),)), standby())
    assert daemon.settings != {PG1: ""}


def test_full_keeper_causes_no_fallback_while_the_standby_has_everything():
    daemon = with_keeper(MANAGED)
    daemon.report = KeeperReport(KeeperState.FULL, kept(HERE + 100), "its disk is full", SEGMENT)
    rows = (standby_row(HERE + 200),)
    daemon.sees(healthy(HERE + 200, sync=WITH_KEEPER, senders=rows), standby())
    assert daemon.machine.fallback is None


def test_fallback_of_the_old_primary_is_not_sent_to_a_second_writer_that_a_command_adopts():
    daemon = without_receivers(with_keeper(MANAGED))
    daemon.sees(gone(), healthy(timeline=2, sync=DORMANT))
    daemon.happens(events.OperatorAdopts(node=PG2, by="ann"))
    assert daemon.machine.memory.primary == PG2
    assert daemon.settings != {PG2: ""}


def test_promotion_without_any_receiver_is_journaled_as_a_fallback():
    daemon = KeeperDaemon(replace(MANAGED, keeper=False))
    daemon.keeps_seeing(healthy(sync='ANY 1 ("pg2")', senders=(standby_row(),)), standby())
    daemon.keeps_seeing(dead(), cut_off(), polls=3).fenced().froze({PG2: HERE})
    daemon.answered(Salvage, NOTHING)
    assert daemon.asked(Promote)[0].synchronous == "" and daemon.machine.fallback is not None
    daemon.answered(Promote, Promoted(WORDS)).answered(Confirm, CONFIRMED)
    daemon.answered(Redirect, NOTHING).keeps_seeing(gone(), healthy(timeline=2))
    assert daemon.machine.fallback is not None


def delays_stop(daemon, for_s=0):
    now = daemon.now.monotonic
    return awaits_probe_before_fallback(daemon.machine, MANAGED, now, now + for_s)


def test_daemon_that_stops_during_a_failover_first_sees_the_new_primary():
    daemon = with_keeper(MANAGED).powered_off().froze_keeper(kept()).answered(Salvage, NOTHING)
    daemon.answered(Promote, Promoted(WORDS)).answered(Confirm, CONFIRMED)
    assert delays_stop(daemon)
    daemon.answered(Redirect, NOTHING)
    assert delays_stop(daemon)
    daemon.sees(gone(), healthy(timeline=2, sync=DORMANT, senders=(keeper_row(),)))
    assert not delays_stop(daemon)
    assert daemon.happens(events.DaemonStops()).settings == {PG2: ""}


def test_status_prefers_the_return_of_a_lost_primary_to_a_node_that_lacks_its_commits():
    pair = StrictPair(policy=MANAGED).runs()
    without_receivers(pair).answered(SetSynchronous, SynchronousSet(WORDS))
    screen = (
        pair.sees(healthy(), standby()).keeps_seeing(gone(), healthy(timeline=2), polls=12).screen
    )
    assert "First try to bring back pg1" in screen
    assert "Keeping pg2 gives up any acknowledged commits that pg2 lacks." in screen


@pytest.mark.parametrize("rows", [(keeper_row(),), BOTH_ROWS], ids=["only the keeper", "standby"])
def test_daemon_that_stops_after_a_lost_probe_waits_for_the_next_if_commits_need_its_host(rows):
    has_standby = rows == BOTH_ROWS
    primary, other = healthy(sync=WITH_KEEPER, senders=rows), standby() if has_standby else gone()
    daemon = with_keeper(MANAGED).keeps_seeing(primary, other).sees(gone(), other)
    assert delays_stop(daemon) is not has_standby
    assert not delays_stop(daemon, for_s=5)
    daemon.sees(primary, other)
    assert not delays_stop(daemon)
    assert daemon.happens(events.DaemonStops()).settings == ({} if has_standby else {PG1: ""})


@pytest.mark.parametrize(
    ("promoted", "settings"),
    [
        (healthy(timeline=2, sync=DORMANT), {PG1: ""}),
        (healthy(timeline=2), {}),
        (healthy(timeline=2, sync=DORMANT, senders=(keeper_row(),)), {}),
        (promoted_by_daemon(sync=DORMANT), {}),
    ],
    ids=["waiting", "asynchronous", "with a receiver", "promoted by another daemon"],
)
def test_primary_falls_back_beside_a_promoted_node_only_if_that_cannot_commit(promoted, settings):
    daemon = with_keeper(MANAGED)
    daemon.report = KeeperReport(KeeperState.CONNECTING, kept(), "connection refused")
    daemon.keeps_seeing(healthy(sync=WITH_KEEPER, sync_waiters=1), promoted, polls=5)
    assert daemon.settings == settings


def test_keeper_drops_nothing_while_the_journal_cannot_be_written():
    machine = with_keeper(MANAGED).sees(healthy(BEYOND, sync=WITH_KEEPER), gone()).machine
    machine = replace(machine, keeper_seen=FULL)
    failing = replace(machine, view=replace(machine.view, journal_failing="disk full"))
    assert update_keep_from(machine, MANAGED).memory.keep_from is None
    assert update_keep_from(failing, MANAGED).memory.keep_from == Lsn(HERE)


@pytest.mark.parametrize("is_logical", [False, True])
def test_other_receiver_on_the_host_of_a_restarting_standby_is_not_taken_for_it(is_logical):
    other = replace(standby_row(), application_name="reports", is_logical=is_logical)
    rows = replace(other, sync_state="async"), keeper_row()
    primary = healthy(sync=WITH_KEEPER, senders=rows)
    daemon = with_keeper(MANAGED).sees(primary, standby() if is_logical else gone())
    assert daemon.settings == {}


def test_standby_that_stops_between_the_probes_of_one_poll_keeps_its_name():
    rows = replace(standby_row(), application_name="reports", sync_state="async"), keeper_row()
    primary = healthy(sync=WITH_KEEPER, senders=rows)
    assert (
        with_keeper(MANAGED).sees(primary, standby()).keeps_seeing(primary, gone()).settings == {}
    )


def test_standby_that_returns_under_another_name_is_waited_for_under_that():
    rows = replace(standby_row(), application_name="renamed", sync_state="async"), keeper_row()
    daemon = with_keeper(MANAGED).keeps_seeing(healthy(sync=WITH_KEEPER, senders=rows), standby())
    assert daemon.settings == {PG1: f'ANY 1 ("renamed", "{NAME}")'}


def test_receiver_on_the_host_of_a_cascading_standby_is_not_taken_for_it():
    daemon = KeeperDaemon(replace(MANAGED, nodes=TRIO.nodes), report=keeper())
    other = replace(sender(PG3, "async"), application_name="reports")
    primary = healthy(sync=WITH_KEEPER, senders=(*BOTH_ROWS, other))
    daemon.keeps_seeing(primary, standby(), streaming(upstream=HOSTS[PG2]))
    assert PG3 not in daemon.machine.memory.application_names


def test_status_offers_no_command_for_a_wait_that_a_fallback_is_about_to_end():
    def steps(polls):
        waiting = healthy(sync=WITH_KEEPER, sync_waiters=1, waiting_xid=7)
        daemon.keeps_seeing(waiting, gone(), polls=polls)
        return way_out(daemon.machine, daemon.now, MANAGED, commits_hang=True).steps

    daemon = with_keeper(MANAGED)
    assert not steps(2)
    assert "synchronous_standby_names" in steps(9)[0].command


def test_lag_in_a_fallback_is_not_explained_by_the_loss_limits():
    policy = replace(MANAGED, max_unseen_writes_s=10.0, max_data_loss_bytes=SEGMENT)
    daemon = with_full_keeper(with_keeper(policy))
    daemon.report = replace(FULL, wal=kept(BEYOND, start=BEYOND - SEGMENT))
    daemon.sees(healthy(BEYOND, sync=WITH_KEEPER, senders=BOTH_ROWS), standby())
    why = wanted_standbys(daemon.machine, DeadManPolicy(ttl_s=3.0), daemon.now, policy)
    assert "the keeper's WAL begins only" in why


@pytest.mark.parametrize("renamed", [PG2, PG3])
def test_standby_that_shared_its_name_is_recognized_under_a_new_one(renamed):
    def primary(names):
        rows = (sender(node, "quorum", name=name) for node, name in names.items())
        return healthy(sync=f'ANY 1 ("15/main", "{NAME}")', senders=(*rows, keeper_row()))

    daemon = KeeperDaemon(replace(MANAGED, nodes=TRIO.nodes), report=keeper())
    names = {PG2: "15/main", PG3: "15/main"}
    daemon.keeps_seeing(primary(names), standby(), standby())
    names[renamed] = "renamed"
    daemon.keeps_seeing(primary(names), standby(), standby())
    assert daemon.machine.memory.application_names == names
