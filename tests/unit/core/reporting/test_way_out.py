"""Each outage has a complete sequence of steps, whose commands the daemon accepts in order."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import (
    ControlState,
    GateState,
    Guard,
    HostReport,
    Installation,
    Outcome,
)
from failoverd.core.facts.values import Lsn, WallTime
from failoverd.core.failover.crash_restart_safety import why_not_restart
from failoverd.core.policy import CooldownMode, Mode
from failoverd.core.reporting.next_steps import WayOut
from failoverd.core.reporting.way_out import way_out
from failoverd.core.state import events
from failoverd.core.state.effects import Confirm, Fence, Promote, Rejoin, Restart, Unfence
from failoverd.core.state.hold import HoldPurpose
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.rebuild import RebuildRequest
from failoverd.core.state.results import NOT_STARTED, REPLAYING, Rejoining
from failoverd.core.state.states import Blocked, BlockReason, Electing, Fencing, Reverting, Starting
from failoverd.probe.host import host_report_of
from failoverd.transport.host import Call
from tests.support import unattended
from tests.support.builders import (
    FAILED,
    HERE,
    PAIR,
    PG1,
    PG2,
    PG3,
    TRIO,
    WORDS,
    crashed,
    cut_off,
    dead,
    frozen_elsewhere,
    gone,
    healthy,
    hung,
    look,
    says,
    sender,
    streaming,
    watching,
)
from tests.support.failover_stages import (
    NEW_PRIMARY,
    confirming,
    promoting,
    three_promoting,
)
from tests.support.strict_pair import StrictPair
from tests.support.unattended import down_primary, down_standby, healthy_cluster, on_host
from tests.support.unblocking import Cluster
from tests.support.ways_out import (
    ALONE,
    STOPPED_STANDBY,
    carry_out,
    lasting,
    lines_of,
    way_out_of,
    without_data,
)

MANUAL = replace(PAIR, mode=Mode.MANUAL)
STOPPED = dead(ControlState.SHUT_DOWN)
CONFIRM_PG1 = "failoverd confirm-fenced pg1 --accept-loss 16MB --reason 'checked by hand'"
ONLY_PG1 = "This loses any commits that only pg1 has."


def without_ssh(node):
    return lambda name, at: replace(
        node(name, at), host=HostReport(look(Outcome.MISCONFIGURED, at))
    )


# While failoverd needs no help.
def test_healthy_cluster_needs_no_step():
    assert way_out_of(watching()) == WayOut()


def test_single_bad_probe_needs_no_step():
    assert way_out_of(watching(MANUAL).sees(gone(), ALONE)) == WayOut()


def test_promotion_that_waits_for_the_archive_says_so():
    daemon, stuck = promoting(), cut_off(is_replaying=True)
    assert way_out_of(daemon.sees(dead(), stuck).sees(dead(), stuck, after=5)) == WayOut()
    status = Cluster(daemon.sees(dead(), stuck, after=12), None, None).status
    assert "the restore_command of pg2 may be hanging." in status["headline"][0]
    assert lines_of(way_out_of(daemon)) == ["repair_server pg2"]
    assert way_out_of(daemon.sees(dead(), cut_off())) == WayOut()


def test_failover_in_progress_needs_no_step():
    assert way_out_of(crashed()) == WayOut()


# failoverd's own access.
@pytest.mark.parametrize(
    ("fault", "obstacle"),
    [
        ({"journal_failing": "No space left"}, "failoverd cannot save its state"),
        ({"our_network_down": True}, "every probe fails on failoverd's side"),
    ],
)
def test_failoverds_own_host_is_repaired_first(fault, obstacle):
    daemon = lasting(watching(MANUAL), gone(), ALONE)
    daemon.machine = replace(daemon.machine, view=replace(daemon.machine.view, **fault))
    way = way_out_of(daemon)
    assert (way.obstacle, lines_of(way)) == (obstacle, ["repair_access"])


def test_first_failed_probes_of_a_new_daemon_do_not_blame_its_host():
    daemon = watching(MANUAL).restarted(away_s=60).sees(gone(), gone())
    view = replace(daemon.machine.view, our_network_down=True)
    daemon.machine = replace(daemon.machine, view=view)
    assert way_out_of(daemon) == WayOut()


@pytest.mark.parametrize(
    ("primary", "standby", "obstacle"),
    [
        (says(Outcome.MISCONFIGURED), streaming(), "failoverd has no SQL access to pg1"),
        (gone(), streaming(age=-0.5), "failoverd cannot reach pg1"),
    ],
)
def test_primary_that_may_be_working_is_not_replaced(primary, standby, obstacle):
    way = way_out_of(lasting(watching(), primary, standby))
    assert (way.obstacle, lines_of(way)) == (obstacle, ["repair_access pg1"])


def test_primary_in_a_restart_loop_is_not_called_alive():
    daemon = lasting(watching(MANUAL), dead(), cut_off())
    daemon.sees(dead(), cut_off(reach=Outcome.REJECTED))
    status = Cluster(daemon, None, None).status
    assert (status["diagnosis"], status["next_steps"]) == ("partitioned", [])
    assert status["headline"][0].startswith("pg1 is starting or stopping.")


def test_ssh_is_repaired_first_and_the_block_still_offers_the_confirmation():
    daemon = crashed().answered(Fence, FAILED).sees(without_ssh(dead()), cut_off(), after=0.5)
    assert lines_of(way_out_of(daemon)) == ["repair_access pg1"]
    blocked = Cluster(daemon, None, None).blocked
    assert blocked["command"] == CONFIRM_PG1
    assert "If that is not possible: do it by hand. Promote pg2: " in blocked["advice"]


# What keeps failoverd from acting.
def test_pause_is_ended_before_the_confirmation():
    daemon = lasting(watching().told(events.OperatorPause("ann")), gone(), ALONE)
    way = way_out_of(daemon)
    assert way.obstacle == "failoverd is paused"
    assert lines_of(way) == ["failoverd resume", "keep_off pg1", CONFIRM_PG1]
    assert "may start a failover" in way.steps[0].summary
    assert isinstance(carry_out(daemon, way).state, (Fencing, Electing))


def test_observe_mode_is_changed_before_the_failover():
    daemon = lasting(watching(replace(PAIR, mode=Mode.OBSERVE)), hung(), ALONE)
    way = way_out_of(daemon)
    assert lines_of(way) == ["failoverd reload", "failoverd failover --to pg2"]
    assert carry_out(replace(daemon, policy=MANUAL), way).asked(Fence)


def test_cooldown_is_ended_with_ack():
    daemon = watching(replace(PAIR, cooldown_mode=CooldownMode.STRICT))
    daemon.machine = replace(daemon.machine, last_confirmed=daemon.now.wall)
    way = way_out_of(lasting(daemon, hung(), ALONE))
    assert lines_of(way) == ["failoverd ack"]
    assert lasting(carry_out(daemon, way), hung(), ALONE).machine.in_procedure


# Replacing the primary.
def test_manual_mode_needs_only_the_failover_command():
    daemon = lasting(watching(MANUAL), dead(), cut_off())
    way = way_out_of(daemon)
    assert lines_of(way) == ["failoverd failover"]
    assert way.steps[0].risk.startswith("This loses no commit unless the WAL on the disk of pg1")
    assert carry_out(daemon, way).asked(Fence)


def test_steps_stay_the_same_while_a_refused_restart_is_retried():
    nodes = on_host(dead()), STOPPED_STANDBY
    daemon = lasting(healthy_cluster(PAIR), *nodes)
    refused = way_out_of(daemon.answered(Restart, replace(FAILED, reason="unsafe")))
    assert refused.obstacle == "pg1 does not start, and pg2 is stopped"
    assert refused.steps[-1].risk == f"pg2 then takes over. {ONLY_PG1}"
    assert daemon.sees(*nodes, after=6).asked(Restart)
    assert lines_of(way_out_of(daemon)) == lines_of(refused)
    assert "being restarted" not in str(Cluster(daemon, None, None).status["verdict"])


def test_full_disk_of_the_primary_is_freed_if_the_standby_does_not_start_either():
    nodes = down_primary(free_bytes=4096), down_standby(free_bytes=0)
    daemon = healthy_cluster(PAIR)
    for _ in range(12):
        for _ in daemon.sees(*nodes, after=3).asked(Restart):
            daemon.answered(Restart, replace(FAILED, reason=NOT_STARTED))
    way = way_out_of(daemon)
    assert way.obstacle == "the disk of pg1 is full"
    assert lines_of(way) == ["repair_server pg1", "failoverd unfence pg1"]


def failing_without_data(name, at):
    return replace(says(Outcome.FAILING)(name, at), host=without_data(name, at).host)


@pytest.mark.parametrize(
    ("primary", "lines"),
    [
        (says(Outcome.FAILING), ["failoverd failover"]),
        (failing_without_data, ["keep_off pg1", CONFIRM_PG1]),
    ],
)
def test_primary_that_fails_every_new_session_is_replaced_although_it_streams(primary, lines):
    daemon = lasting(watching(), primary, streaming(age=-0.5))
    assert lines_of(way_out_of(daemon)) == lines


def test_lost_host_must_be_off_before_the_confirmation():
    daemon = lasting(watching(), gone(), ALONE)
    way = way_out_of(daemon)
    assert way.obstacle == "failoverd cannot verify that pg1 is off"
    assert (lines_of(way), way.steps[-1].risk) == (["keep_off pg1", CONFIRM_PG1], ONLY_PG1)
    assert isinstance(carry_out(daemon, way).state, Electing)


@pytest.mark.parametrize("standby", [STOPPED_STANDBY, ALONE], ids=["stopped", "running"])
def test_archive_is_checked_before_the_step_that_loses_commits(standby):
    way = way_out_of(lasting(watching(), gone(), on_host(standby, has_archive=True)))
    assert lines_of(way)[-3:] == ["keep_off pg1", "repair_server pg2", CONFIRM_PG1]


def test_archive_needs_no_step_if_the_primarys_disk_can_be_read():
    daemon = lasting(watching(MANUAL), dead(), on_host(cut_off(), has_archive=True))
    assert lines_of(way_out_of(daemon)) == ["failoverd failover"]


def test_stopped_standby_is_started_before_the_confirmation():
    daemon = lasting(watching(), gone(), STOPPED_STANDBY)
    way = way_out_of(daemon)
    assert way.obstacle == "pg2 is stopped"
    assert lines_of(way) == ["failoverd rejoin pg2", "keep_off pg1", CONFIRM_PG1]
    carry_out(daemon, WayOut(steps=way.steps[:1])).sees(gone(), ALONE)
    daemon.answered(Rejoin, Rejoining(False, WORDS, stands_by=True))
    carry_out(lasting(daemon, gone(), ALONE), WayOut(steps=way.steps[1:]))
    assert isinstance(daemon.state, Electing)


def test_maintenance_of_the_only_standby_is_ended_before_the_confirmation():
    daemon = watching()
    daemon.told(events.OperatorMaintains("ann", PG2, WallTime(daemon.now.wall + 3600)))
    way = way_out_of(lasting(daemon, gone(), ALONE))
    assert lines_of(way) == ["failoverd maintenance off pg2", "keep_off pg1", CONFIRM_PG1]
    assert carry_out(daemon, way).machine.in_procedure


def test_only_standby_loses_its_priority_of_never():
    nodes = {**PAIR.nodes, PG2: replace(PAIR.nodes[PG2], never=True)}
    daemon = lasting(watching(replace(PAIR, nodes=nodes)), gone(), ALONE)
    way = way_out_of(daemon)
    assert lines_of(way) == ["failoverd reload", "keep_off pg1", CONFIRM_PG1]
    assert Cluster(daemon, None, None).blocked["command"] == ""
    assert carry_out(replace(daemon, policy=PAIR), way).machine.in_procedure


@pytest.mark.parametrize(
    ("standby", "repair"),
    [
        (without_ssh(ALONE), "repair_access pg2"),
        (says(Outcome.MISCONFIGURED), "repair_access pg2"),
        (says(Outcome.TOO_MANY_CONNECTIONS), "repair_server pg2"),
        (cut_off(reach=Outcome.TIMED_OUT, recovery_target=True), "repair_server pg2"),
    ],
)
def test_only_standby_is_repaired_before_the_confirmation(standby, repair):
    way = way_out_of(lasting(watching(), gone(), standby))
    assert lines_of(way) == [repair, "keep_off pg1", CONFIRM_PG1]


def test_host_probe_that_timed_out_is_not_blamed_on_the_access():
    def slow(name, at):
        return replace(ALONE(name, at), host=HostReport(look(Outcome.TIMED_OUT, at)))

    daemon = watching(MANUAL)
    for _ in range(6):
        daemon.sees(gone(), slow)
    obstacle = "the host of pg2 is slow to answer over SSH"
    assert way_out_of(daemon) == WayOut(obstacle)
    way = way_out_of(lasting(daemon, gone(), slow))
    assert (way.obstacle, lines_of(way)[1:]) == (obstacle, ["keep_off pg1", CONFIRM_PG1])
    assert way.steps[0].summary.startswith("If pg2 stays slow")


def test_smart_shutdown_of_the_only_standby_is_ended_before_it_is_started_again():
    def held_open(name, at):
        report = cut_off(reach=Outcome.TIMED_OUT, application_sessions=2)(name, at)
        return replace(report, fresh=look(Outcome.SHUTTING_DOWN, at))

    way = way_out_of(lasting(watching(), gone(), held_open))
    assert (way.obstacle, way.steps[0].run_on) == ("pg2 is shutting down", PG2)
    assert lines_of(way) == ["kill -INT 10", "failoverd rejoin pg2", "keep_off pg1", CONFIRM_PG1]


def test_outdated_host_program_is_updated_before_its_standby_takes_over():
    reply = Call(PG2, "status", {}, "n").answer(0, "begin=n\nboot_id=b\nnonce=n", 0.1)

    def outdated(name, at):
        return replace(cut_off()(name, at), host=host_report_of(reply, at, at))

    assert lines_of(way_out_of(lasting(watching(), gone(), outdated)))[0] == "failoverd setup"


def test_standby_that_does_not_finish_starting_is_repaired_instead_of_given_up():
    daemon = lasting(watching(), gone(), says(Outcome.STARTING_UP))
    assert lines_of(way_out_of(daemon)) == ["repair_server pg2", "keep_off pg1", CONFIRM_PG1]


def two_of_three_lost(second):
    senders = (sender(PG2, "quorum"), sender(PG3, "quorum"))
    daemon = watching(TRIO, primary=healthy(sync="ANY 1 (pg2, pg3)", senders=senders))
    return lasting(daemon, gone(), second, ALONE)


def test_stopped_synchronous_standby_is_started_instead_of_overruling_the_guarantee():
    lines = lines_of(way_out_of(two_of_three_lost(STOPPED_STANDBY)))
    assert lines[0] == "failoverd rejoin pg2"
    assert "--overrule-synchronous" not in lines[-1]


def test_overruled_guarantee_states_its_risk():
    daemon = two_of_three_lost(gone())
    way = way_out_of(daemon)
    assert "--overrule-synchronous" in way.steps[1].command
    assert way.steps[1].risk.startswith("This can lose acknowledged commits, even synchronous")
    assert carry_out(daemon, way).machine.in_procedure


def test_commits_are_released_if_the_new_primary_would_have_no_receiver():
    standby = cut_off(reach=Outcome.TIMED_OUT, synchronous_standby_names="pg1")
    *_, release = way_out_of(lasting(watching(), gone(), standby)).steps
    assert (release.run_on, "synchronous_standby_names = ''" in release.command) == (PG2, True)
    assert release.risk == "A failover can lose the commits that are made from then on."


def test_host_must_come_back_if_no_node_survives():
    way = way_out_of(lasting(watching(), gone(), gone()))
    assert (way.obstacle, lines_of(way)) == (
        "failoverd reaches no database host",
        ["bring_back pg1"],
    )


def test_node_that_a_rebuild_was_erasing_is_not_expected_to_start():
    daemon = lasting(watching(), gone(), without_ssh(STOPPED_STANDBY))
    request = RebuildRequest(1, in_place=True)
    job = NodeJob(Job.REJOINING, daemon.machine.epoch, begun=True, rebuild=request)
    daemon.machine = daemon.machine.with_job(PG2, job)
    assert lines_of(way_out_of(daemon)) == ["repair_access pg2", "bring_back pg1"]
    (step,) = way_out_of(lasting(daemon, gone(), without_data)).steps
    assert step.summary == "Bring back the host of pg1."


def test_deleted_data_directory_is_named_although_no_other_node_answers():
    status = Cluster(lasting(watching(), without_data, gone()), None, None).status
    assert "pg1 has no data directory; no standby can take over." in status["headline"][0]
    summary = "Bring back the disk with the data of pg1, or else the host of pg2."
    assert status["next_steps"][0]["summary"] == summary


# Keeping the primary.
def test_stopped_primary_is_started_after_the_operator_rules_out_a_promotion():
    daemon = lasting(watching(), STOPPED, gone())
    way = way_out_of(daemon)
    assert lines_of(way) == ["keep_off pg2", "failoverd unfence pg1"]
    assert isinstance(carry_out(daemon, way).state, Reverting)


def with_forked_standby():
    daemon = with_synchronous_standby()
    memory = replace(daemon.machine.memory, forked={PG2: "has WAL of its own"})
    job = NodeJob(Job.DIVERGED, daemon.machine.epoch)
    daemon.machine = replace(daemon.machine, memory=memory).with_job(PG2, job)
    return daemon


def test_hung_primary_without_a_gate_is_only_restarted():
    assert lines_of(way_out_of(lasting(watching(), hung(), gone()))) == ["repair_server pg1"]


def test_hung_primary_on_debian_is_killed_through_its_own_unit():
    daemon = watching()
    installations = {PG1: Installation("/data", "/bin", 5432, "", debian_cluster="15/main")}
    memory = replace(daemon.machine.memory, installations=installations)
    daemon.machine = replace(daemon.machine, memory=memory)
    assert lines_of(way_out_of(lasting(daemon, hung(), gone()))) == [
        "systemctl kill --signal=KILL postgresql@15-main;"
        " systemctl restart --no-block postgresql@15-main"
    ]


def test_hung_primary_is_let_through_its_gate_after_the_operator_rules_out_a_promotion():
    daemon = lasting(watching(), on_host(hung(), GateState.CLOSED), gone())
    way = way_out_of(daemon)
    assert lines_of(way) == ["repair_server pg1", "keep_off pg2", "failoverd unfence pg1"]
    assert carry_out(daemon.sees(dead(), gone()), way).asked(Unfence)


def test_hung_primary_is_restarted_instead_of_promoting_a_standby_that_cannot_follow_it():
    kill, *_, release = way_out_of(lasting(with_forked_standby(), hung(), ALONE)).steps
    assert (kill.node, kill.summary.startswith("Kill"), kill.risk) == (PG1, True, "")
    assert (release.run_on, "synchronous_standby_names = ''" in release.command) == (PG1, True)


def test_primary_that_waits_for_its_disk_is_replaced_even_by_the_last_resort():
    stuck = on_host(hung(), processes=((10, "D"),))
    order, *_ = way_out_of(lasting(with_forked_standby(), stuck, ALONE)).steps
    assert order.event.overrule_synchronous


def test_full_primary_is_not_replaced():
    way = way_out_of(lasting(watching(), says(Outcome.TOO_MANY_CONNECTIONS), streaming()))
    assert (way.obstacle, lines_of(way)) == ("pg1 has no free connection", ["repair_server pg1"])


def test_hanging_commits_are_released_with_relax():
    pair = StrictPair().runs()
    way = way_out(pair.machine, pair.now, pair.policy, commits_hang=True)
    assert lines_of(way) == ["failoverd relax --for 1h"]
    assert carry_out(pair, way).machine.relaxed


def test_restore_is_finished_instead_of_replacing_the_primary():
    daemon = watching().told(events.OperatorHolds("ann", PG1, HoldPurpose.RESTORE))
    way = way_out_of(lasting(daemon, STOPPED, cut_off()))
    assert lines_of(way) == ["repair_server pg1", "failoverd adopt pg1"]
    assert "lost in its restore" in way.steps[-1].risk
    assert way.steps[-1].event == events.OperatorAdopts("", PG1)


@pytest.mark.parametrize(("standby", "is_released"), [(cut_off(), False), (gone(), True)])
def test_adopted_primary_is_released_if_its_synchronous_standby_is_down(standby, is_released):
    policy = replace(PAIR, can_rejoin=True)
    daemon = watching(policy, primary=healthy(sync="pg2", senders=(sender(PG2, "sync"),)))
    restored = healthy(timeline=2, history=((1, Lsn(HERE - 5000)),), sync="pg2", sync_waiters=5)
    lasting(daemon, restored, standby)
    adopt, *others = way_out(daemon.machine, daemon.now, policy, commits_hang=True).steps
    assert adopt.command == "failoverd adopt pg1"
    assert ["synchronous_standby_names = ''" in s.command for s in others] == [True] * is_released


def test_upgraded_cluster_is_not_given_up():
    daemon = watching().told(events.OperatorHolds("ann", PG1, HoldPurpose.UPGRADE))
    way = way_out_of(lasting(daemon, healthy(system_identifier="8"), cut_off()))
    assert lines_of(way) == ["repair_server pg1", "failoverd setup"]


# Other nodes that are, or may become, a primary.
def test_split_brain_keeps_the_primary_that_has_the_clients():
    daemon = watching().sees(healthy(), NEW_PRIMARY).sees(healthy(), NEW_PRIMARY)
    way = way_out_of(daemon)
    assert lines_of(way) == ["failoverd fence pg2"]
    assert "only pg2 has" in way.steps[-1].risk
    assert carry_out(daemon, way).machine.kept_out(PG2)


def test_node_promoted_during_a_pause_is_adopted_once_the_old_primary_is_off():
    daemon = lasting(watching().told(events.OperatorPause("ann")), gone(), NEW_PRIMARY)
    way = way_out_of(daemon)
    assert lines_of(way) == ["keep_off pg1", "failoverd adopt pg2"]
    assert carry_out(daemon, way).machine.memory.primary == PG2


def with_synchronous_standby():
    return watching(primary=healthy(sync="pg2", senders=(sender(PG2, "sync"),)))


def test_commits_of_a_full_primary_are_not_released_beside_a_promoted_node():
    daemon = with_synchronous_standby().told(events.OperatorPause("ann"))
    way = way_out_of(lasting(daemon, says(Outcome.TOO_MANY_CONNECTIONS), NEW_PRIMARY))
    assert way.steps
    assert not any("synchronous_standby_names" in step.command for step in way.steps)


def unanswering_successor(name, at):
    return replace(gone()(name, at), last_server=NEW_PRIMARY(name, at).server)


@pytest.mark.parametrize("successor", [unanswering_successor, dead(timeline=2)])
def test_promoted_node_is_turned_off_before_the_old_primary_commits_again(successor):
    daemon = lasting(with_synchronous_standby(), healthy(sync="pg2", sync_waiters=5), successor)
    way = way_out(daemon.machine, daemon.now, daemon.policy, commits_hang=True)
    assert (lines_of(way)[0], "only pg2 has" in way.steps[0].risk) == ("keep_off pg2", True)
    assert "synchronous_standby_names = ''" in way.steps[1].command


def test_outdated_writer_is_adopted_if_its_successor_is_lost_before_it_is_known():
    daemon = watching()
    memory = replace(daemon.machine.memory, primary=None, timeline=2)
    daemon.machine = replace(daemon.machine, memory=memory, state=Starting())
    way = way_out_of(lasting(daemon, healthy(), gone()))
    assert lines_of(way) == ["keep_off pg2", "failoverd adopt pg1"]
    assert carry_out(daemon, way).machine.memory.primary == PG1


def test_unconfirmed_new_primary_that_was_demoted_is_promoted_again():
    daemon = confirming().answered(Confirm, FAILED).sees(dead(), cut_off(), after=0.5)
    (step,) = way_out_of(daemon).steps
    assert (step.run_on, "pg_promote" in step.command) == (PG2, True)


def test_node_that_writes_beside_the_promoted_one_is_turned_off():
    daemon = three_promoting().answered(Promote, FAILED)
    way = way_out_of(daemon.sees(dead(), NEW_PRIMARY, NEW_PRIMARY, after=0.5))
    assert (lines_of(way), "only pg3 has" in way.steps[0].risk) == (["keep_off pg3"], True)


def test_unconfirmed_new_primary_is_adopted():
    daemon = confirming().answered(Confirm, FAILED).sees(dead(), NEW_PRIMARY, after=0.5)
    assert lines_of(way_out_of(daemon)) == ["failoverd adopt pg2"]


def test_lost_candidate_is_given_up_with_its_commits():
    daemon = three_promoting().answered(Promote, FAILED).sees(dead(), gone(), cut_off(), after=0.5)
    way = way_out_of(daemon)
    assert lines_of(way) == [
        "keep_off pg2",
        "failoverd confirm-fenced pg2 --reason 'checked by hand'",
    ]
    assert "acknowledged after its promotion" in way.steps[1].risk
    assert not carry_out(daemon, way).machine.promotion_requested


GIVE_UP_PG2 = ["keep_off pg2", "failoverd confirm-fenced pg2 --reason 'checked by hand'"]


def test_old_primary_needs_no_step_once_the_only_candidate_is_given_up():
    daemon = promoting().answered(Promote, FAILED).sees(dead(), gone(), after=0.5)
    assert lines_of(way_out_of(daemon)) == GIVE_UP_PG2


def test_pause_that_awaits_the_failover_is_ended_before_its_candidate_is_given_up():
    daemon = promoting().told(events.OperatorPause("ann")).answered(Promote, FAILED)
    daemon.sees(dead(), gone(), after=0.5)
    assert lines_of(way_out_of(daemon)) == ["failoverd resume", *GIVE_UP_PG2]


def test_stopped_candidate_is_started_before_the_old_primary_is_confirmed_off():
    daemon = lasting(promoting().answered(Promote, FAILED), gone(), STOPPED_STANDBY)
    assert lines_of(way_out_of(daemon))[:2] == ["start_server pg2", "keep_off pg1"]


def test_hold_is_finished_only_after_its_failover_gives_up_the_lost_candidate():
    daemon = promoting().answered(Promote, FAILED).sees(dead(), gone(), after=0.5)
    hold = watching().told(events.OperatorHolds("ann", PG1, HoldPurpose.RESTORE)).machine.hold
    daemon.machine = replace(daemon.machine, hold=hold, paused_by="ann")
    lines = lines_of(way_out_of(daemon))
    assert lines == [*GIVE_UP_PG2, "repair_server pg1", "failoverd adopt pg1"]


def test_promotion_by_hand_is_followed_by_the_end_of_a_pause():
    daemon = lasting(watching().told(events.OperatorPause("ann")), cut_off(), cut_off())
    promote, resume = way_out_of(daemon).steps
    assert ("pg_promote" in promote.command, resume.command) == (True, "failoverd resume")


def test_standby_detached_by_another_daemon_is_released_first():
    way = way_out_of(lasting(watching(), gone(), frozen_elsewhere))
    assert way.obstacle == "pg2 was detached by another failoverd"
    assert ("reset primary_slot_name" in way.steps[0].command, way.steps[0].run_on) == (True, PG2)
    assert lines_of(way)[1:] == ["keep_off pg1", CONFIRM_PG1]


# A start that an operator has ordered.
def unfenced_in_vain(result):
    daemon = lasting(watching(), STOPPED, gone()).told(events.OperatorUnfences("ann", PG1))
    return daemon.answered(Unfence, result)


def test_failed_unfence_is_followed_by_a_repair_instead_of_the_same_command():
    daemon = unfenced_in_vain(FAILED)
    assert daemon.machine.restarts[PG1].has_failed
    for _ in range(20):
        if daemon.sees(STOPPED, gone(), after=10).asked(Unfence):
            daemon.answered(Unfence, FAILED)
    lines = lines_of(way_out_of(daemon))
    assert (lines[0], lines[-1]) == ("repair_server pg1", "failoverd unfence pg1")


def test_unfence_that_is_still_replaying_has_not_failed():
    assert not unfenced_in_vain(replace(FAILED, reason=REPLAYING)).machine.restarts


def test_standby_that_has_just_fallen_silent_is_not_blamed_on_our_login():
    daemon = lasting(watching(), gone(), ALONE)
    daemon.machine = replace(daemon.machine, entered_at=daemon.now.monotonic)
    daemon.machine = replace(
        daemon.machine, memory=replace(daemon.machine.memory, last_alive_at=daemon.now.monotonic)
    )
    way = way_out_of(daemon.sees(gone(), hung()))
    assert (way.obstacle, way.steps) == ("pg2 does not respond", ())


def test_silent_primary_is_not_called_unclear_while_no_standby_can_check():
    status = Cluster(lasting(watching(), gone(), STOPPED_STANDBY), None, None).status
    assert "pg1 and its host do not respond; pg2 is stopped." in status["headline"][0]
    assert not status["headline"][1]


def test_crash_before_the_host_was_probed_again_has_steps():
    daemon = healthy_cluster(PAIR)
    daemon.machine = replace(daemon.machine, memory=replace(daemon.machine.memory, calibrations={}))
    way = way_out_of(lasting(daemon, down_primary(), cut_off()))
    assert not daemon.asked(Restart)
    assert lines_of(way) == ["failoverd unfence pg1"]
    assert carry_out(daemon, way).asked(Unfence)


def test_lost_standby_that_had_more_wal_is_named():
    daemon = unattended.Cluster(TRIO)
    for _ in range(3):
        daemon.sees(healthy(), streaming(), streaming(5000))
    way = way_out_of(lasting(daemon, gone(), gone(), cut_off(5000, reach=Outcome.TIMED_OUT)))
    assert way.steps[-1].summary == "Unless pg2 can come back, promote pg3."


def test_error_is_the_detail_of_its_step_and_stays_in_the_advice():
    def refusing(name, at):
        report = says(Outcome.MISCONFIGURED)(name, at)
        return replace(report, fresh=replace(report.fresh, detail="no pg_hba.conf entry " * 5))

    way = way_out_of(lasting(watching(), refusing, streaming()))
    assert way.steps[0].detail.startswith('The error is "no pg_hba.conf entry')
    assert way.advice == f"{way.steps[0].summary} {way.steps[0].detail}"


RETRIED = WayOut("the failover is about to be retried")


def test_standby_that_has_just_started_ends_the_block_without_a_step():
    daemon = lasting(watching(replace(PAIR, restart=False)), dead(), STOPPED_STANDBY)
    daemon.sees(dead(), cut_off(), after=0.2)
    assert isinstance(daemon.state, Blocked)
    assert way_out_of(daemon) == RETRIED
    assert daemon.sees(dead(), cut_off()).asked(Fence)


def test_attempted_failover_counts_as_blocked_only_until_a_standby_starts():
    daemon = crashed().answered(Fence, FAILED)
    state = replace(daemon.state, reason=BlockReason.NO_CANDIDATE)
    daemon.machine = replace(daemon.machine, state=state)
    way = way_out_of(daemon.sees(dead(), cut_off(), after=0.2))
    assert way.obstacle == "the automatic failover is blocked"
    started = cut_off(session_since=daemon.now.monotonic)
    assert way_out_of(daemon.sees(dead(), started, after=0.2)) == RETRIED


@pytest.mark.parametrize(
    ("replaced", "obstacle", "summary"),
    [
        (STOPPED, "pg1 is stopped, but not fenced", "Make sure that pg1 stays stopped."),
        (
            gone(),
            "pg1 is unreachable and may have been promoted",
            "Make sure that pg1 is off, or is a standby.",
        ),
    ],
)
def test_replaced_primary_is_described_as_its_host_shows_it(replaced, obstacle, summary):
    daemon = watching().told(events.OperatorPause("ann")).sees(replaced, NEW_PRIMARY)
    daemon.told(events.OperatorAdopts("ann", PG2)).told(events.OperatorResume("ann"))
    for _ in range(3):
        daemon.sees(replaced, NEW_PRIMARY)
    way = way_out_of(lasting(daemon, replaced, on_host(dead())))
    assert (way.obstacle, way.steps[0].summary) == (obstacle, summary)
    assert why_not_restart(daemon.machine, PG2, daemon.policy) == obstacle


def test_promoted_node_behind_its_gate_needs_an_override_if_another_node_is_lost():
    daemon = three_promoting().answered(Promote, FAILED)
    held = on_host(dead(timeline=2), start_requested=True)
    way = way_out_of(daemon.sees(dead(guard=Guard.OURS), held, gone(), after=0.5))
    keep_off, start = way.steps
    assert (keep_off.node, start.run_on, "override" in start.summary) == (PG3, PG2, True)


def test_standby_that_runs_after_a_failed_rejoin_needs_no_repair():
    daemon = watching(replace(PAIR, can_rejoin=True))
    failed = NodeJob(Job.QUARANTINED, daemon.machine.epoch, failures=1)
    daemon.machine = daemon.machine.with_job(PG2, failed)
    way = way_out_of(lasting(daemon, gone(), cut_off()))
    assert lines_of(way)[0] == "failoverd rejoin pg2"
