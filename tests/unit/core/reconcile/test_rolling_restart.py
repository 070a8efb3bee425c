"""The order of a rolling restart, and its effect on failovers while it runs and after it stops."""

from dataclasses import replace

import pytest

from failoverd.core.commands.rolling_restart import (
    STEP_LIMIT_S,
    plan_restart,
    refuse_program_report,
)
from failoverd.core.facts.cluster import ControlState, Outcome
from failoverd.core.facts.values import TargetName, WallTime
from failoverd.core.failover.crash_restart_safety import why_not_restart
from failoverd.core.failover.redirection import PAUSE_AGAIN_S, PAUSE_ATTEMPTS
from failoverd.core.policy import Mode, NodePolicy, TargetPolicy
from failoverd.core.reporting.rolling_restart import step_detail
from failoverd.core.reporting.way_out import way_out
from failoverd.core.state.effects import (
    Checkpoint,
    CloseTarget,
    Fence,
    Redirect,
    Restart,
    StopAndStart,
)
from failoverd.core.state.events import (
    OperatorCancelsRestart,
    OperatorMaintains,
    OperatorPause,
    OperatorReportsProgram,
    OperatorRestarts,
)
from failoverd.core.state.results import (
    NOT_STARTED,
    STILL_STOPPING,
    Checkpointed,
    EffectFailed,
    Redirected,
    Restarted,
    TargetClosed,
)
from failoverd.core.state.rolling_restart import (
    PROGRAM_LEASE_S,
    NextStart,
    ProgramOutcome,
    RestartRequest,
    RollingStep,
)
from failoverd.core.state.states import Fencing, Paused, Suspect, Watching
from failoverd.observability.status_document import status_document
from tests.support.builders import (
    FAILED,
    HERE,
    HOSTS,
    PAIR,
    PG1,
    PG2,
    PG3,
    TRIO,
    WORDS,
    Daemon,
    cut_off,
    dead,
    gone,
    healthy,
    says,
    sender,
    streaming,
)
from tests.support.reported import Reported
from tests.support.unattended import down_primary

LIMITS = (("max_connections", 100), ("max_wal_senders", 10))
PRIMARY, STANDBY = healthy(limits=LIMITS), streaming(limits=LIMITS)
STOPPED = dead(ControlState.SHUT_DOWN)
TWO, THREE = replace(PAIR, can_rejoin=True), replace(TRIO, can_rejoin=True)
EVERYTHING, WITH_PROGRAM = RestartRequest(), RestartRequest(program_digest="ab")


def changed(**limits):
    return NextStart(tuple(limits), limits=tuple(limits.items()))


def cluster(policy=TWO, primary=PRIMARY, second=STANDBY):
    daemon = Daemon(policy)
    for _ in range(3):
        daemon.sees(primary, second, STANDBY if PG3 in policy.nodes else None)
    return daemon


def planned(daemon, request=EVERYTHING, **starts):
    return plan_restart(daemon.machine, OperatorRestarts("ann", request, starts), daemon.policy)


def step(daemon):
    return daemon.machine.rolling_restart.step


def poll_until(daemon, wanted):
    for _ in range(5):
        if step(daemon.sees(PRIMARY, STANDBY)) is wanted:
            return daemon
    raise AssertionError(f"it is {step(daemon)}")


def restarting_standby(request=EVERYTHING, until=RollingStep.RESTARTING):
    return poll_until(cluster().told(OperatorRestarts("ann", request)), until)


def stopping_primary(daemon):
    daemon.told(OperatorRestarts("ann", EVERYTHING, {PG1: changed(max_connections=50)}))
    poll_until(daemon, RollingStep.CHECKPOINT).answered(Checkpoint, Checkpointed(WORDS))
    return daemon.sees(PRIMARY, STANDBY)


@pytest.mark.parametrize(
    ("value", "order", "successors"),
    [(200, (PG2, PG3, PG1), (PG2, PG3)), (50, (PG1, PG2, PG3), ())],
)
def test_order_depends_on_the_direction_of_the_change(value, order, successors):
    plan = planned(cluster(THREE), **dict.fromkeys(THREE.nodes, changed(max_connections=value)))
    assert (plan.remaining, plan.successors) == (order, successors)


def test_restart_lasts_as_long_as_the_primary_writes_its_unlogged_data():
    daemon = poll_until(stopping_primary(cluster()), RollingStep.RESTARTING)
    stopping = says(Outcome.SHUTTING_DOWN)
    for _ in range(20):
        daemon.sees(stopping, cut_off(), after=30)
        daemon.answered(StopAndStart, EffectFailed(STILL_STOPPING, WORDS))
        assert step(daemon.sees(stopping, cut_off(), after=2)) is RollingStep.RESTARTING
    assert daemon.machine.rolling_restart.failure.startswith("pg1 is still shutting down")
    assert step(daemon.answered(StopAndStart, Restarted(WORDS))) is RollingStep.VERIFYING


@pytest.mark.parametrize("primary", [says(Outcome.SHUTTING_DOWN), STOPPED])
def test_cancelled_restart_starts_the_primary_whose_shutdown_it_has_begun(primary):
    daemon = poll_until(stopping_primary(cluster()), RollingStep.RESTARTING)
    daemon.told(OperatorCancelsRestart("bob"))
    daemon.answered(StopAndStart, EffectFailed(STILL_STOPPING, WORDS))
    assert daemon.sees(primary, cut_off(), after=2).asked(StopAndStart)
    daemon.answered(StopAndStart, Restarted(WORDS)).sees(PRIMARY, STANDBY)
    assert daemon.machine.rolling_restart.failure == "bob cancelled it."


@pytest.mark.parametrize("primary", [says(Outcome.SHUTTING_DOWN), STOPPED])
@pytest.mark.parametrize("is_daemon_restarted", [False, True])
def test_pause_begins_once_the_restarted_primary_is_back(primary, is_daemon_restarted):
    daemon = poll_until(stopping_primary(cluster()), RollingStep.RESTARTING)
    daemon.told(OperatorPause("bob"))
    if is_daemon_restarted:
        daemon.restarted().sees(primary, cut_off())
    else:
        daemon.answered(StopAndStart, EffectFailed(STILL_STOPPING, WORDS))
    assert daemon.sees(primary, cut_off(), after=2).asked(StopAndStart)
    daemon.answered(StopAndStart, Restarted(WORDS)).sees(PRIMARY, STANDBY).sees(PRIMARY, STANDBY)
    assert (type(daemon.state), step(daemon)) == (Paused, RollingStep.STOPPED)


@pytest.mark.parametrize("primary", [says(Outcome.SHUTTING_DOWN), STOPPED])
@pytest.mark.parametrize("is_daemon_restarted", [False, True])
def test_observe_mode_begins_once_the_restarted_primary_is_back(primary, is_daemon_restarted):
    daemon = poll_until(stopping_primary(cluster()), RollingStep.RESTARTING)
    daemon.sees(primary, cut_off())
    daemon.policy = replace(daemon.policy, mode=Mode.OBSERVE)
    if is_daemon_restarted:
        daemon.restarted().sees(primary, cut_off())
    else:
        daemon.answered(StopAndStart, EffectFailed(STILL_STOPPING, WORDS))
    assert daemon.sees(primary, cut_off(), after=2).asked(StopAndStart)
    daemon.answered(StopAndStart, Restarted(WORDS)).sees(PRIMARY, STANDBY).sees(PRIMARY, STANDBY)
    assert daemon.machine.rolling_restart.failure == "failover.mode is observe."


def test_reload_to_observe_mode_repeats_the_call_that_it_has_cancelled():
    """Without a reply, the clients of a running primary would stay paused until the timeout."""
    daemon = poll_until(stopping_primary(cluster()), RollingStep.RESTARTING)
    call = daemon.asked(StopAndStart)
    daemon.policy = replace(daemon.policy, mode=Mode.OBSERVE)
    assert daemon.sees(PRIMARY, STANDBY).asked(StopAndStart) == call
    daemon.answered(StopAndStart, EffectFailed("", WORDS)).sees(PRIMARY, STANDBY, after=2)
    assert (step(daemon), daemon.asked(StopAndStart)) == (RollingStep.STOPPED, [])


def test_stopped_primary_is_left_to_another_manager():
    def stopped_beside_patroni(name, at):
        report = STOPPED(name, at)
        facts = replace(report.host.facts, other_manager="patroni")
        return replace(report, host=replace(report.host, facts=facts))

    daemon = poll_until(stopping_primary(cluster()), RollingStep.RESTARTING)
    daemon.answered(StopAndStart, EffectFailed(STILL_STOPPING, WORDS))
    daemon.sees(stopped_beside_patroni, cut_off(), after=2)
    assert step(daemon) is RollingStep.STOPPED
    assert StopAndStart not in map(type, daemon.asks)


def test_status_shows_a_pause_that_waits_for_the_restart():
    daemon = Reported(TWO)
    for _ in range(3):
        daemon.sees(PRIMARY, STANDBY)
    poll_until(stopping_primary(daemon), RollingStep.RESTARTING).told(OperatorPause("bob"))
    assert "The pause begins after the restart." in str(daemon.status()["verdict"])


def test_status_offers_to_end_a_shutdown_that_outlasts_the_recovery_limit():
    daemon = Reported(TWO)
    for _ in range(3):
        daemon.sees(PRIMARY, STANDBY)
    poll_until(stopping_primary(daemon), RollingStep.RESTARTING)

    def steps_after(seconds):
        for _ in range(int(seconds / 30)):
            daemon.sees(says(Outcome.SHUTTING_DOWN), cut_off(), after=28)
            daemon.answered(StopAndStart, EffectFailed(STILL_STOPPING, WORDS))
            daemon.sees(says(Outcome.SHUTTING_DOWN), cut_off(), after=2)
        return way_out(daemon.machine, daemon.now, daemon.policy).steps

    assert (steps_after(60), daemon.status()["verdict"]["level"]) == ((), "pending")
    (stop,) = steps_after(daemon.policy.recovery_limit_s)
    assert stop.command.endswith("stop -m immediate")
    assert "unlogged" in stop.risk
    assert daemon.status()["verdict"]["level"] == "critical"


def test_progress_mentions_the_primary_only_if_it_is_in_doubt():
    def detail():
        return step_detail(daemon.machine, daemon.machine.rolling_restart, daemon.policy)

    daemon = cluster().told(OperatorRestarts("ann", EVERYTHING))
    assert detail() == ""
    daemon.sees(gone(), STANDBY)
    assert "primary" in detail()


def test_if_pending_selects_changed_settings_and_new_versions():
    starts = {"pg2": NextStart(version="17.9"), "pg1": NextStart(("shared_buffers",))}
    assert planned(cluster(THREE), RestartRequest(if_pending=True), **starts).remaining == (
        PG2,
        PG1,
    )


@pytest.mark.parametrize("others", [{}, {PG2: NodePolicy(HOSTS[PG2], never=True)}])
def test_primary_without_a_possible_successor_is_restarted_in_place_and_last(others):
    plan = planned(cluster(replace(TWO, nodes={PG1: TWO.nodes[PG1], **others})))
    assert (plan.remaining, plan.successors) == ((*others, PG1), ())


def test_standby_is_not_chosen_as_new_primary_if_its_commits_would_hang():
    waits_for_pg1 = streaming(limits=LIMITS, synchronous_standby_names="pg1")
    assert planned(cluster(THREE, second=waits_for_pg1)).successors == (PG3,)


@pytest.mark.parametrize(
    ("names", "is_refused"), [("ANY 1 (pg2, pg3)", False), ("ANY 2 (*)", True)]
)
def test_restart_is_refused_only_without_a_spare_synchronous_standby(names, is_refused):
    primary = healthy(sync=names, senders=(sender(PG2, "quorum"), sender(PG3, "quorum")))
    assert isinstance(planned(cluster(THREE, primary)), str) is is_refused


def test_lowering_a_standby_before_its_primary_is_refused():
    refusal = planned(cluster(), RestartRequest(PG2), pg2=changed(max_connections=50))
    assert "max_connections would be 50 on pg2 but 100 on its primary pg1" in refusal


def test_standby_that_lacks_a_pending_change_does_not_become_the_primary():
    starts = {"pg1": NextStart(("shared_buffers",)), "pg2": NextStart(lacks=("shared_buffers",))}
    refusal = planned(cluster(), RestartRequest(if_pending=True), **starts)
    assert "pg2 would become the primary without pg1's pending change of shared_buffers" in refusal
    assert planned(cluster(THREE), **starts).successors == (PG3,)


def test_primary_is_not_restarted_alone_while_its_successor_has_the_same_change_pending():
    starts = dict.fromkeys(TWO.nodes, NextStart(("shared_buffers",)))
    assert "To restart both" in planned(cluster(), RestartRequest(PG1), **starts)
    assert planned(cluster(), RestartRequest(if_pending=True), **starts).successors == (PG2,)


def test_standby_that_did_not_start_again_is_not_called_deliberately_stopped():
    daemon = restarting_standby().answered(StopAndStart, EffectFailed(NOT_STARTED, WORDS))
    daemon.sees(PRIMARY, STOPPED).sees(PRIMARY, STOPPED)
    reason = why_not_restart(daemon.machine, PG2, daemon.policy)
    assert reason == "the rolling restart stopped at pg2"


def test_run_option_is_refused_if_the_primary_must_be_restarted_first():
    assert "without --run" in planned(cluster(), WITH_PROGRAM, pg1=changed(max_connections=50))


def test_restart_resumes_after_its_program_has_raised_a_setting_on_the_standby():
    raised = streaming(limits=(("max_connections", 150), LIMITS[1]))
    daemon = cluster(second=raised)
    assert "would be 100 on pg1 but 150" in planned(daemon, WITH_PROGRAM)
    stopped = replace(planned(cluster(), WITH_PROGRAM), step=RollingStep.STOPPED)
    stopped = replace(stopped, remaining=(PG1,), done=(PG2,))
    daemon.machine = replace(daemon.machine, rolling_restart=stopped)
    assert planned(daemon, WITH_PROGRAM).remaining == (PG1,)


def test_standby_is_in_maintenance_only_until_it_has_been_started():
    daemon = restarting_standby()
    assert set(daemon.machine.memory.maintenance) == {PG2}
    daemon.answered(StopAndStart, Restarted(WORDS))
    assert (step(daemon), daemon.machine.memory.maintenance) == (RollingStep.VERIFYING, {})


def test_maintenance_of_an_operator_outlasts_the_restart_of_that_node():
    daemon = cluster()
    daemon.told(OperatorMaintains("bob", PG2, WallTime(daemon.now.wall + 600)))
    assert "pg2 is in maintenance" in planned(daemon)
    poll_until(daemon.told(OperatorRestarts("ann", RestartRequest(PG2))), RollingStep.RESTARTING)
    poll_until(daemon.answered(StopAndStart, Restarted(WORDS)), RollingStep.FINISHED)
    assert daemon.machine.memory.maintenance[PG2].by == "bob"


def test_crash_of_the_primary_stops_the_rolling_restart_and_starts_a_failover():
    daemon = restarting_standby(until=RollingStep.DRAINING)
    daemon.policy = replace(daemon.policy, restart=False)
    daemon.sees(dead(), cut_off()).sees(dead(), cut_off(), after=0.21)
    assert (step(daemon), type(daemon.state)) == (RollingStep.STOPPED, Fencing)


def test_call_with_unknown_outcome_is_repeated_for_the_same_restart():
    daemon = restarting_standby()
    (first,) = daemon.asked(StopAndStart)
    daemon.answered(StopAndStart, FAILED).sees(PRIMARY, STANDBY)
    assert daemon.asked(StopAndStart) == [replace(first, attempt=1)]
    daemon.restarted().sees(PRIMARY, STANDBY).sees(PRIMARY, STANDBY)
    assert [effect.restart_id for effect in daemon.asked(StopAndStart)] == [first.restart_id]


def test_cancelling_waits_for_the_call_in_progress():
    daemon = restarting_standby().told(OperatorCancelsRestart("bob")).sees(PRIMARY, STANDBY)
    assert PG2 in daemon.machine.memory.maintenance
    daemon.answered(StopAndStart, Restarted(WORDS)).sees(PRIMARY, STANDBY)
    assert daemon.machine.rolling_restart.failure == "bob cancelled it."


def test_standby_may_catch_up_slowly_but_must_not_stall():
    daemon = restarting_standby().answered(StopAndStart, Restarted(WORDS))
    for lag in (5000, 4000, 3000, 2000):
        daemon.sees(PRIMARY, streaming(lag), after=STEP_LIMIT_S + 1)
    assert (step(daemon), daemon.machine.rolling_restart.goal.bytes) == (
        RollingStep.VERIFYING,
        HERE,
    )
    daemon.sees(PRIMARY, streaming(2000), after=STEP_LIMIT_S + 1)
    assert "timed out while pg2 is catching up" in daemon.machine.rolling_restart.failure


def test_maintenance_lasts_only_while_the_command_reports_its_program_running():
    daemon = restarting_standby(WITH_PROGRAM, RollingStep.PROGRAM)
    report = OperatorReportsProgram(
        "ann", PG2, daemon.machine.rolling_restart.id, ProgramOutcome.RUNNING
    )
    for _ in range(5):
        daemon.sees(PRIMARY, STANDBY, after=PROGRAM_LEASE_S - 1).told(report)
    assert (step(daemon), set(daemon.machine.memory.maintenance)) == (RollingStep.PROGRAM, {PG2})
    daemon.sees(PRIMARY, STANDBY, after=PROGRAM_LEASE_S)
    assert (step(daemon), daemon.machine.memory.maintenance) == (RollingStep.STOPPED, {})


def test_restarted_nodes_are_skipped_only_if_the_same_request_is_repeated():
    daemon = restarting_standby().answered(StopAndStart, Restarted(WORDS))
    poll_until(daemon, RollingStep.WAITING).told(OperatorCancelsRestart("bob")).sees(
        PRIMARY, STANDBY
    )
    assert planned(daemon).remaining == (PG1,)
    assert planned(daemon, WITH_PROGRAM).remaining == (PG2, PG1)
    assert planned(daemon, pg2=NextStart(("shared_buffers",))).remaining == (PG2, PG1)


def test_primary_is_not_replaced_during_its_restart_but_after_a_failed_start():
    daemon = stopping_primary(cluster())
    for _ in range(10):
        daemon.sees(STOPPED, cut_off())
    assert isinstance(daemon.state, Watching)
    daemon.answered(StopAndStart, EffectFailed(NOT_STARTED, WORDS))
    assert isinstance(daemon.sees(STOPPED, cut_off()).sees(STOPPED, cut_off()).state, Fencing)


def test_host_that_is_lost_during_the_restart_of_the_primary_is_suspected():
    daemon = stopping_primary(cluster()).sees(gone(), cut_off(reach=Outcome.TIMED_OUT))
    assert isinstance(daemon.state, Suspect)


def test_clients_are_held_during_the_restart_and_resumed_even_in_a_pause():
    daemon = cluster(replace(TWO, targets={TargetName("pooler"): TargetPolicy(pauses=True)}))
    stopping_primary(daemon.answered(Redirect, Redirected(WORDS)))
    daemon.answered(CloseTarget, TargetClosed(WORDS)).sees(PRIMARY, STANDBY)
    assert [type(effect) for effect in daemon.asks] == [StopAndStart]
    daemon.told(OperatorPause("bob")).restarted().sees(PRIMARY, STANDBY).sees(PRIMARY, STANDBY)
    assert [type(effect) for effect in daemon.asks] == [Redirect]
    assert daemon.answered(Redirect, Redirected(WORDS)).asks == ()


def test_clients_are_resumed_in_observe_mode():
    daemon = cluster(replace(TWO, targets={TargetName("pooler"): TargetPolicy(pauses=True)}))
    stopping_primary(daemon.answered(Redirect, Redirected(WORDS)))
    daemon.policy = replace(daemon.policy, mode=Mode.OBSERVE)
    daemon.sees(PRIMARY, STANDBY)
    assert [type(effect) for effect in daemon.asks] == [Redirect]
    assert daemon.answered(Redirect, Redirected(WORDS)).asks == ()


def test_primary_is_not_stopped_while_its_clients_cannot_be_paused():
    daemon = cluster(replace(TWO, targets={TargetName("pooler"): TargetPolicy(pauses=True)}))
    stopping_primary(daemon.answered(Redirect, Redirected(WORDS)))
    for _ in range(PAUSE_ATTEMPTS):
        daemon.answered(CloseTarget, FAILED).answered(Redirect, Redirected(WORDS))
        assert daemon.sees(PRIMARY, STANDBY).asks == ()
        daemon.sees(PRIMARY, STANDBY, after=PAUSE_AGAIN_S)
    assert step(daemon) is RollingStep.STOPPED


def level(daemon):
    return status_document("main", daemon.machine, daemon.now, daemon.policy)["verdict"]["level"]


def test_planned_steps_raise_no_alarm_but_a_failed_one_does():
    assert level(restarting_standby().sees(PRIMARY, STOPPED)) == "pending"
    daemon = stopping_primary(cluster()).sees(STOPPED, cut_off())
    assert level(daemon) == "pending"
    assert level(daemon.answered(StopAndStart, EffectFailed(NOT_STARTED, WORDS))) == "critical"


def test_program_without_a_time_limit_leaves_the_verdict_degraded():
    assert level(restarting_standby(WITH_PROGRAM, RollingStep.PROGRAM)) == "degraded"


def test_next_node_is_not_stopped_until_the_previous_one_streams():
    def stopped_while(pg2):
        for _ in range(8):
            daemon.sees(PRIMARY, pg2, STANDBY)
        return [effect.node for effect in daemon.asked(StopAndStart)]

    daemon = cluster(THREE).told(OperatorRestarts("ann", EVERYTHING))
    assert stopped_while(STANDBY) == [PG2]
    daemon.answered(StopAndStart, Restarted(WORDS))
    assert stopped_while(cut_off()) == []
    assert stopped_while(STANDBY) == [PG3]


def test_primary_gets_no_other_permit_during_its_restart():
    held = down_primary(control=ControlState.SHUT_DOWN, start_requested=True)
    for daemon, is_permitted in ((cluster(), True), (stopping_primary(cluster()), False)):
        daemon.sees(held, cut_off()).sees(held, cut_off())
        assert bool(daemon.asked(Restart)) is is_permitted


REBOOT = RestartRequest(reboot=True)


def booted(node):
    """Describe the same node in a later boot of its host."""

    def describe(name, at):
        report = node(name, at)
        facts = replace(report.host.facts, boot_id="later")
        return replace(report, host=replace(report.host, facts=facts))

    return describe


def client_report(daemon, outcome=ProgramOutcome.SUCCEEDED):
    plan = daemon.machine.rolling_restart
    return OperatorReportsProgram("ann", plan.node, plan.id, outcome, step=plan.step)


def rebooting(policy=TWO):
    daemon = cluster(policy).told(OperatorRestarts("ann", REBOOT))
    poll_until(daemon, RollingStep.REBOOTING).sees(PRIMARY, STANDBY)
    return daemon.told(client_report(daemon))


def steps_after_boot(daemon):
    return {step(daemon.sees(PRIMARY, booted(STANDBY))) for _ in range(5)}


def test_reboot_is_allowed_only_with_a_journaled_boot_id_and_a_healthy_primary():
    daemon = restarting_standby(REBOOT, RollingStep.REBOOTING)
    report = client_report(daemon)
    assert refuse_program_report(daemon.machine, report, TWO)
    assert not refuse_program_report(daemon.sees(PRIMARY, STANDBY).machine, report, TWO)
    assert refuse_program_report(daemon.machine, replace(report, step=RollingStep.PROGRAM), TWO)
    assert refuse_program_report(daemon.sees(gone(), cut_off()).machine, report, TWO)


def test_primary_is_not_rebooted_in_place():
    assert "outage" in planned(cluster(replace(TWO, nodes={PG1: TWO.nodes[PG1]})), REBOOT)
    assert "--reboot" in planned(cluster(), REBOOT, pg1=changed(max_connections=50))


def test_reboot_outlasts_its_client_and_the_daemon_but_no_switchover_follows():
    daemon = rebooting().restarted()
    for standby in (STANDBY, gone(), gone()):
        daemon.sees(PRIMARY, standby, after=STEP_LIMIT_S)
    assert (step(daemon), set(daemon.machine.memory.maintenance)) == (RollingStep.REBOOTING, {PG2})
    assert not daemon.machine.rolling_restart.awaits_client
    assert steps_after_boot(daemon) == {RollingStep.VERIFYING, RollingStep.CHECKING}
    assert step(daemon.sees(PRIMARY, booted(STANDBY), after=PROGRAM_LEASE_S)) is RollingStep.STOPPED


def test_host_that_returns_after_the_timeout_is_not_rebooted_again():
    daemon = rebooting().sees(PRIMARY, gone(), after=REBOOT.reboot_timeout_s)
    assert (step(daemon), daemon.machine.memory.maintenance) == (RollingStep.STOPPED, {})
    daemon.sees(PRIMARY, booted(STANDBY)).told(OperatorRestarts("ann", REBOOT))
    assert steps_after_boot(daemon) == {RollingStep.VERIFYING, RollingStep.CHECKING}


def test_reboot_that_failed_is_repeated_by_the_same_command():
    daemon = rebooting()
    daemon.told(client_report(daemon, ProgramOutcome.FAILED)).sees(PRIMARY, STANDBY)
    assert step(daemon) is RollingStep.STOPPED
    poll_until(daemon.told(OperatorRestarts("ann", REBOOT)), RollingStep.REBOOTING)


@pytest.mark.parametrize("outcome", [ProgramOutcome.SUCCEEDED, ProgramOutcome.FAILED])
def test_switchover_needs_the_rebooted_host_to_pass_its_checks(outcome):
    daemon = rebooting()
    steps_after_boot(daemon)
    steps = steps_after_boot(daemon.told(client_report(daemon, outcome)))
    assert (RollingStep.SWITCHING in steps) is (outcome is ProgramOutcome.SUCCEEDED)


def test_failed_stop_of_the_primary_is_kept_as_the_reason():
    daemon = rebooting()
    steps_after_boot(daemon)
    steps_after_boot(daemon.told(client_report(daemon)))
    daemon.answered(Checkpoint, Checkpointed(WORDS)).sees(PRIMARY, STANDBY)
    late = EffectFailed(NOT_STARTED, replace(WORDS, sentence="the request arrived too late"))
    assert daemon.answered(Fence, late).machine.plan_ended == "The request arrived too late."


def test_same_command_takes_a_reboot_over_from_its_earlier_client():
    daemon = rebooting()
    earlier = client_report(daemon)
    daemon.sees(PRIMARY, gone()).told(OperatorRestarts("bob", REBOOT))
    assert refuse_program_report(daemon.machine, earlier, TWO)
    assert steps_after_boot(daemon) == {RollingStep.VERIFYING, RollingStep.CHECKING}


def test_standby_that_is_about_to_reboot_is_promoted_only_once_it_is_back():
    daemon = rebooting(replace(TWO, restart=False))
    for _ in range(5):
        assert not isinstance(daemon.sees(dead(), cut_off()).state, Fencing)
    states = [type(daemon.sees(dead(), booted(cut_off())).state) for _ in range(5)]
    assert Fencing in states


def test_rebooted_standby_is_started_even_without_automatic_restarts():
    daemon = rebooting(replace(TWO, restart=False)).sees(PRIMARY, booted(STOPPED))
    assert daemon.asked(StopAndStart)


def test_same_command_continues_a_reboot_that_was_just_interrupted():
    daemon = rebooting().told(OperatorCancelsRestart("ann")).sees(PRIMARY, STANDBY)
    daemon.told(OperatorRestarts("ann", REBOOT))
    assert steps_after_boot(daemon) == {RollingStep.VERIFYING, RollingStep.CHECKING}
