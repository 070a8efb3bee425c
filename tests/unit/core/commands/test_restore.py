"""A hold keeps the standbys' data, and only a command chooses a history after a restore."""

from dataclasses import replace

import pytest

from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.facts.cluster import ControlState, GateState, Guard, Look, Outcome
from failoverd.core.facts.evidence import Frozen
from failoverd.core.facts.values import Epoch, Lsn
from failoverd.core.failover.crash_restart_safety import why_not_restart_if_down
from failoverd.core.policy import TargetPolicy
from failoverd.core.reconcile.keeper import keeper_order
from failoverd.core.reporting.pending_effects import pending_resume
from failoverd.core.reporting.sentences import diagnosis_message, primary_message
from failoverd.core.reporting.step_incident import incident_of_step
from failoverd.core.routing.health import CheckKind, HealthCheck, why_check_fails
from failoverd.core.state import effects, events, results
from failoverd.core.state.hold import HoldPhase, HoldPurpose
from failoverd.core.state.jobs import Job, NodeJob, TargetReport
from failoverd.core.state.states import Fencing, Paused, Watching
from failoverd.observability.status_document import status_document
from failoverd.observability.step_lines import step_lines
from tests.support.builders import (
    ALIVE,
    FAILED,
    HERE,
    HOSTS,
    OWN,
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
    streaming,
    watching,
)
from tests.support.unattended import down_primary
from tests.support.unblocking import Cluster, run_command
from tests.support.ways_out import ALONE, lasting, way_out_of

POLICY = replace(PAIR, can_rejoin=True, rejoin_delay_s=0.0, rebuilds_automatically=True)
PROXIED = replace(POLICY, targets={"proxy": TargetPolicy(closes=True)})
RESTORE = events.OperatorHolds("ann", PG1, HoldPurpose.RESTORE)
UPGRADE = replace(RESTORE, purpose=HoldPurpose.UPGRADE)
ADOPT = events.OperatorAdopts("ann", PG1)
FAILOVER = events.OperatorFailover(events.Trigger.COMMAND, "ann")
BRANCH = Lsn(HERE - 5000)
STOPPED = dead(ControlState.SHUT_DOWN)
STALLED = cut_off(upstream_host=HOSTS[PG1], primary_slot_name="pg2")


def restored(branch=BRANCH, **more):
    """Describe a restored primary that has already written past its former position."""
    return healthy(HERE + 9000, timeline=2, history=((1, branch),), **more)


def polls(daemon, *nodes):
    for _ in range(4):
        daemon.sees(*nodes)
    return daemon


def held(policy=PROXIED, command=RESTORE):
    daemon = watching(policy).told(command)
    daemon.answered(effects.CloseTarget, results.TargetClosed(WORDS))
    polls(daemon, healthy(), streaming())
    return daemon.froze({PG2: HERE}) if command is RESTORE else daemon


def refusal(daemon, command):
    return command_refusal(daemon.machine, command, daemon.policy)


def details(daemon):
    status = status_document("main", daemon.machine, daemon.now, daemon.policy)
    return "\n".join([*step_lines(status["repair_steps"]), *status["details"]])


def refrozen(daemon):
    return daemon.answered(effects.Freeze, results.FrozenAt(Frozen(PG2, Lsn(HERE), 1, OWN), WORDS))


def test_standby_is_detached_only_after_applications_are_held_back_and_it_has_caught_up():
    daemon = polls(watching(PROXIED).told(RESTORE), healthy(), streaming())
    assert [type(effect) for effect in daemon.asks] == [effects.CloseTarget]
    daemon.answered(effects.CloseTarget, results.TargetClosed(WORDS))
    assert polls(daemon, healthy(), streaming(100)).asks == ()
    daemon.sees(healthy(), streaming()).froze({PG2: HERE})
    assert daemon.machine.hold.phase is HoldPhase.READY
    assert keeper_order(daemon.machine) is None
    assert why_check_fails(HealthCheck(CheckKind.PRIMARY), daemon.machine, PG1)


def test_status_begins_with_the_way_to_cancel_once_the_old_server_runs_again():
    daemon = held(command=UPGRADE)
    assert "earlier data" not in details(daemon)
    polls(daemon, STOPPED, STALLED).froze({PG2: HERE})
    assert "earlier data" not in details(daemon)
    first, *_ = details(polls(daemon, healthy(), STALLED)).splitlines()
    assert first.endswith("earlier data again. To cancel: failoverd maintenance off")


def test_target_that_has_reopened_is_closed_again():
    daemon = held().wakes(1.0)
    seen = TargetReport("proxy", Look(Outcome.OK, daemon.at), frozenset({PG1}))
    daemon.happens(events.Observed(daemon.machine.view, {"proxy": seen}))
    assert daemon.asked(effects.CloseTarget)


def test_hold_survives_a_restart_and_neither_expires_nor_yields_to_a_signal():
    daemon = refrozen(polls(held().restarted(86400), STOPPED, cut_off()))
    assert isinstance(daemon.state, Paused)
    assert daemon.told(RESTORE).asks == ()
    assert refusal(daemon, events.OperatorPause("ann", daemon.now.wall + 1))
    assert refusal(daemon, replace(FAILOVER, trigger=events.Trigger.SIGNAL))


def test_hold_is_cancelled_only_while_the_primary_runs_with_its_old_data():
    resume = events.OperatorResume("ann")
    for primary, step in ((STOPPED, "failoverd status"), (restored(), "failoverd adopt pg1")):
        assert refusal(held().sees(primary, cut_off()), resume).endswith(step)
    assert "failoverd maintenance off" in details(held())
    assert "is in progress" in refusal(held(), replace(ADOPT, node=PG2))
    daemon = held().sees(healthy(), cut_off()).told(resume)
    assert "pg2 is not streaming yet" in pending_resume(daemon.machine, daemon.now, daemon.policy)
    assert {type(effect) for effect in daemon.asks} == {effects.Thaw, effects.Redirect}


def test_adopt_copies_the_standby_and_admits_applications_even_after_a_restart():
    daemon = polls(held(), restored(Lsn(HERE - 9000)), cut_off()).sees(restored(), cut_off())
    assert daemon.asks == ()
    assert f"restored to {BRANCH} and is on timeline 2" in details(daemon)
    polls(daemon.told(ADOPT).restarted(), restored(), cut_off())
    assert isinstance(daemon.state, Watching)
    assert daemon.asked(effects.Rejoin)[0].copied
    assert daemon.asked(effects.Redirect)
    assert refusal(daemon, ADOPT) is None
    copy = replace(daemon.asked(effects.Rejoin)[0], epoch=Epoch(1))
    copied = events.Replied(effect=copy, result=results.Rejoined(WORDS), visit=0)
    assert incident_of_step(daemon.machine, copied, daemon.machine) is None
    machine = daemon.machine.with_job(PG2, NodeJob(Job.REJOINING, Epoch(1)))
    (measure,) = (e for e in daemon.last.effects if isinstance(e, effects.MeasureDivergence))
    measured = events.Replied(0, measure, results.DivergenceMeasured(None, WORDS))
    assert incident_of_step(machine, measured, machine) is None


def test_strict_admits_applications_only_once_commits_wait():
    daemon = held(replace(PROXIED, synchronous_managed=True, synchronous_strict=True))
    polls(daemon.sees(restored(), cut_off()).told(ADOPT), restored(), cut_off())
    assert not daemon.asked(effects.Redirect)
    assert daemon.sees(restored(sync='ANY 1 ("pg2")'), cut_off()).asked(effects.Redirect)


@pytest.mark.parametrize(
    ("primary", "advice"),
    [
        (healthy(), "failoverd maintenance off"),
        (healthy(system_identifier="42"), "failoverd accept pg1"),
        (says(Outcome.MISCONFIGURED), "failoverd setup"),
        (STOPPED, "Start it"),
        (cut_off(), "still in recovery"),
    ],
)
def test_adopt_is_refused_with_the_next_step(primary, advice):
    assert advice in refusal(held().sees(primary, cut_off()), ADOPT)


def test_upgrade_detaches_the_standby_once_the_primary_stops_and_adopts_the_new_cluster():
    daemon, upgraded = held(command=UPGRADE), healthy(system_identifier="42")
    assert (daemon.machine.hold.phase, daemon.asks) == (HoldPhase.READY, ())
    daemon.sees(STOPPED, cut_off()).froze({PG2: HERE}).sees(upgraded, cut_off())
    assert "not off" in refusal(daemon, events.OperatorVouches("ann", PG1, "it is off"))
    assert "upgrade of pg1 is in progress" in refusal(daemon, ADOPT)
    assert "as expected in an upgrade" in primary_message(daemon.machine)
    polls(daemon.told(replace(ADOPT, accepts_identity=True)), upgraded, cut_off())
    assert daemon.machine.kept_out(PG2)
    assert [type(effect) for effect in daemon.asks] == [effects.Redirect]


def test_way_back_from_an_upgrade_needs_a_confirmation_although_the_old_server_is_stopped():
    daemon = held(command=UPGRADE).sees(STOPPED, cut_off())
    assert "confirm-fenced pg1" in refusal(daemon, FAILOVER)


def test_failover_before_the_upgrade_has_begun_names_the_way_to_cancel():
    assert refusal(held(command=UPGRADE), FAILOVER).endswith("failoverd maintenance off")


def test_failover_from_a_hold_never_reads_the_restored_disk():
    daemon = polls(held().sees(restored(), cut_off()), STOPPED, cut_off()).told(FAILOVER)
    refrozen(daemon).fenced(control=ControlState.SHUT_DOWN, checkpoint=BRANCH.bytes).wakes(0)
    assert daemon.asked(effects.Salvage)[0].source is None
    assert not daemon.state.loss.proven


def test_rejoin_after_going_back_is_filed_under_that_failover():
    daemon = polls(held().sees(restored(), cut_off()), STOPPED, cut_off()).told(FAILOVER)
    Cluster(refrozen(daemon), STOPPED, cut_off()).goes_on()
    assert (daemon.machine.memory.primary, [*daemon.machine.memory.forked]) == (PG2, [PG1])
    rejoin, failure = (
        events.OperatorRejoins("ann", PG1),
        replace(FAILED, reason=results.REJOIN_FAILED),
    )
    (copy,) = (
        daemon.told(rejoin).answered(effects.Rejoin, failure).told(rejoin).asked(effects.Rejoin)
    )
    copied = events.Replied(0, copy, results.Rejoined(WORDS))
    assert incident_of_step(daemon.machine, copied, daemon.machine) == daemon.machine.epoch > 0


def test_repeated_copy_after_a_restore_is_filed_under_no_failover():
    daemon = polls(held(), restored(), cut_off())
    polls(daemon.told(ADOPT), restored(), cut_off())
    daemon.answered(effects.Rejoin, replace(FAILED, reason=results.REJOIN_FAILED))
    assert daemon.machine.jobs[PG2].job is Job.QUARANTINED
    (copy,) = daemon.told(events.OperatorRejoins("ann", PG2)).asked(effects.Rejoin)
    copied = events.Replied(0, replace(copy, epoch=Epoch(7)), results.Rejoined(WORDS))
    assert incident_of_step(daemon.machine, copied, daemon.machine) is None


def test_failover_that_is_undone_returns_to_the_hold():
    daemon = polls(held().sees(restored(), cut_off()), STOPPED, cut_off()).told(FAILOVER)
    daemon.fenced().answered(effects.Freeze, FAILED)
    assert [type(effect) for effect in daemon.asks] == [effects.Unguard]
    assert daemon.answered(effects.Unguard, results.Unguarded(WORDS)).asks == ()
    assert isinstance(daemon.sees(STOPPED, cut_off()).state, Paused)
    assert [*daemon.machine.memory.forked] == [PG2]
    assert refusal(daemon, FAILOVER) is None


def test_hold_restarts_only_a_node_that_went_down_after_its_promotion():
    daemon = polls(held().sees(restored(), cut_off()), STOPPED, cut_off()).told(FAILOVER)
    daemon.sees(down_primary(guard=Guard.OURS), down_primary())
    assert "paused" in why_not_restart_if_down(daemon.machine, PG2, daemon.policy, requested=True)
    promoted = replace(daemon.machine, promotion_requested=frozenset({PG2}))
    assert why_not_restart_if_down(promoted, PG2, daemon.policy, requested=True) == ""


def test_lost_host_needs_confirm_fenced():
    daemon = polls(held(), gone(), cut_off(reach=Outcome.TIMED_OUT))
    assert "failoverd confirm-fenced pg1" in refusal(daemon, FAILOVER)
    assert isinstance(daemon.told(events.OperatorVouches("ann", PG1, "burnt")).state, Fencing)


def test_unannounced_restore_offers_both_histories_and_only_adopt_overwrites_the_standby():
    daemon = polls(watching(POLICY), restored(), STALLED).froze({PG2: HERE})
    assert polls(daemon, restored(), STALLED).asks == ()
    assert "failoverd adopt pg1\n" in details(daemon)
    assert "failoverd failover --to pg2" in details(daemon)
    for command in (events.OperatorRejoins, events.OperatorRebuilds):
        assert "failoverd adopt pg1" in refusal(daemon, command("ann", PG2))
    assert refusal(daemon, FAILOVER)
    daemon.told(replace(FAILOVER, to=PG2))
    assert isinstance(daemon.sees(restored(), STALLED).state, Fencing)


def test_restore_that_uses_the_same_timeline_number_is_recognized_by_its_branch_point():
    primary = healthy(timeline=2, history=((1, Lsn(HERE - 100)),))
    daemon = polls(Daemon(POLICY), primary, streaming(timeline=2))
    assert PG2 in daemon.restarted().sees(restored(), cut_off(timeline=2)).machine.memory.forked


def test_standby_that_was_away_during_the_restore_is_compared_when_it_returns():
    daemon = polls(watching(POLICY), restored(), gone())
    assert PG2 in daemon.sees(restored(), STALLED).machine.memory.forked


def test_standby_is_kept_even_if_the_journal_has_missed_the_restore():
    daemon = polls(Daemon(POLICY), restored(), STALLED)
    assert PG2 in daemon.machine.memory.forked


def test_new_timeline_that_loses_nothing_needs_no_operator():
    memory = polls(watching(POLICY), restored(Lsn(HERE)), cut_off()).machine.memory
    assert (memory.restore, memory.forked) == (None, {})


def test_fenced_node_that_is_restored_is_fenced_again_and_started_only_by_adopt():
    successor = healthy(timeline=2, history=((1, Lsn(HERE - 100)),))
    fenced = dead(ControlState.SHUT_DOWN, guard=Guard.OURS, timeline=2)
    daemon = polls(Daemon(POLICY), gone(), successor)
    daemon.machine = daemon.machine.with_job(PG1, NodeJob(Job.QUARANTINED, Epoch(0)))
    assert polls(daemon, restored(), successor).asked(effects.Fence)[0].node == PG1
    assert not polls(daemon, fenced, successor).asked(effects.Rejoin)
    assert "failoverd adopt pg1" in details(daemon)
    polls(daemon.told(ADOPT), fenced, successor)
    assert not daemon.asked(effects.Unfence)
    assert daemon.fenced(node=PG2).sees(fenced, fenced).asked(effects.Unfence)
    assert polls(daemon, restored(), fenced).asked(effects.Rejoin)[0].copied


def test_standby_that_is_restored_and_promotes_itself_is_fenced_but_one_promoted_by_hand_is_not():
    for branch, fenced in ((BRANCH, [PG2]), (Lsn(HERE - 8), [])):
        daemon = polls(
            polls(watching(POLICY), healthy(), streaming(8)), healthy(), restored(branch)
        )
        assert [fence.node for fence in daemon.asked(effects.Fence)] == fenced


def with_responder(node, *, is_open):
    def probed(name, at):
        report = node(name, at)
        facts = replace(
            report.host.facts, start_gate=GateState.OPEN, recorded_timeline=1,
            is_responder_open=is_open,
        )  # fmt: skip
        return replace(report, host=replace(report.host, facts=facts))

    return probed


def test_responder_is_kept_closed_during_a_hold_and_kept_open_after_it():
    opened, closed = (with_responder(healthy(), is_open=state) for state in (True, False))
    recorded = effects.WriteRecord, results.RecordWritten(WORDS)
    daemon = watching(POLICY, primary=opened).answered(*recorded).told(RESTORE)
    assert polls(daemon, opened, streaming()).machine.hold.phase is HoldPhase.CLOSING
    daemon.answered(effects.SetGate, results.GateSet(WORDS))
    assert daemon.sees(closed, streaming()).sees(closed, streaming()).asks == ()
    polls(daemon, closed, streaming()).froze({PG2: HERE})
    assert daemon.sees(opened, cut_off()).asked(effects.SetGate)[0].closes_responder
    assert not daemon.asked(effects.WriteRecord)
    daemon.told(events.OperatorResume("ann")).answered(*recorded)
    assert daemon.sees(closed, streaming()).asked(effects.WriteRecord)


def test_virtual_ip_is_removed_only_after_a_standby_that_uses_it_is_detached():
    policy = replace(POLICY, targets={"address": TargetPolicy(virtual_ip="192.0.2.100")})
    assert watching(policy).told(RESTORE).asked(effects.CloseTarget)
    standby = streaming(upstream_host="192.0.2.100")
    daemon = polls(watching(policy).sees(healthy(), standby).told(RESTORE), healthy(), standby)
    assert not daemon.asked(effects.CloseTarget)
    assert daemon.froze({PG2: HERE}).asked(effects.CloseTarget)


def test_standby_is_detached_from_its_archive_again_after_a_failover_that_is_undone():
    daemon = polls(held().sees(restored(), cut_off()), STOPPED, cut_off()).told(FAILOVER)
    refrozen(daemon).answered(effects.Fence, ALIVE)
    daemon.answered(effects.Unguard, results.Unguarded(WORDS))
    assert polls(daemon, restored(), cut_off()).asked(effects.Freeze)[0].ignores_archive


def test_status_asks_for_the_start_of_a_held_standby():
    assert "pg2 is not running" in details(polls(held(), STOPPED, STOPPED))


def test_standby_that_was_never_compared_stays_protected_when_the_primary_changes():
    follower = streaming(timeline=2)
    daemon = polls(watching(replace(POLICY, nodes=TRIO.nodes)), restored(), follower, gone())
    daemon.sees(STOPPED, healthy(timeline=3), gone()).told(replace(ADOPT, node=PG2))
    assert daemon.machine.memory.primary == PG2
    assert daemon.machine.memory.may_have_lost_commits(PG3)


def test_control_file_of_a_backup_is_not_called_a_crash():
    assert str(diagnosis_message(polls(held(), dead(), cut_off()).machine)) == "pg1 is down."
    unannounced = watching(POLICY).sees(down_primary(is_restoring=True), cut_off())
    assert "is being restored" in str(diagnosis_message(unannounced.machine))


@pytest.mark.parametrize("gate", [GateState.OPEN, GateState.CLOSED])
def test_status_asks_to_repeat_a_start_once_the_gate_has_opened(gate):
    daemon = polls(held(), down_primary(gate, start_requested=True), cut_off())
    assert ("Start it again" in details(daemon)) is (gate is GateState.OPEN)


def test_pause_does_not_refuse_the_way_back_from_a_stopped_restored_primary():
    daemon = polls(watching(POLICY), restored(), STALLED).froze({PG2: HERE})
    polls(polls(daemon, restored(), STALLED).told(events.OperatorPause("ann")), STOPPED, cut_off())
    result = run_command(daemon, ["failover", "--to", "pg2"], None, answer="n")
    assert result.output.startswith("Applications return to the data of pg2.")
    assert "Continue?" in result.output


def test_status_offers_failover_only_while_no_step_abandons_the_restore():
    assert "failoverd failover" in details(lasting(held(), STOPPED, STALLED))
    daemon = lasting(held(), gone(), ALONE)
    assert "confirm-fenced pg1" in way_out_of(daemon).command
    assert details(daemon).splitlines() == [
        "Promoting a standby abandons the restore. To finish it, bring pg1 back.",
        "Once pg1 runs with the right data: failoverd adopt pg1",
    ]
