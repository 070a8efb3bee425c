"""Restarting crashed servers in their old role (rules 14 and 20)."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import ControlState, GateState, Guard, Outcome
from failoverd.core.facts.dead_man import FIRED
from failoverd.core.facts.evidence import Evidence
from failoverd.core.facts.values import Lsn, WallTime
from failoverd.core.failover.crash_restart_safety import RECENTLY_SEEN_S, why_not_restart
from failoverd.core.policy import CooldownMode, Mode, OnCrash
from failoverd.core.state.daemon_restart import take_over_machine
from failoverd.core.state.effects import (
    Fence,
    Promote,
    ReadSettings,
    Restart,
    Retire,
    Salvage,
    Unfence,
    Unguard,
)
from failoverd.core.state.events import OperatorAcknowledges, OperatorMaintains, OperatorPause
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.machine import Machine
from failoverd.core.state.recovery import RestartPhase
from failoverd.core.state.results import NOT_STARTED, EffectFailed, Restarted
from failoverd.core.state.states import Blocked, BlockReason, Fencing, Suspect, Watching
from tests.support.builders import (
    FAILED,
    HERE,
    PAIR,
    PG1,
    PG2,
    WORDS,
    gone,
    healthy,
    hung,
    look,
    says,
)
from tests.support.failover_stages import NOTHING
from tests.support.lease import UNATTENDED_TRIO, leased_cluster, witness
from tests.support.unattended import (
    UNATTENDED,
    Cluster,
    detached_standby,
    down_primary,
    down_standby,
    healthy_cluster,
    on_host,
    primary,
    standby,
)
from tests.support.ways_out import without_data

DID_NOT_START = EffectFailed(NOT_STARTED, Evidence("FATAL: could not access the lock file"))
WITHOUT_SWITCH = replace(UNATTENDED, dead_man=None)
BOOTED = down_primary(boot_id="second", start_requested=True)


def restarted_nodes(cluster):
    return [(effect.node, effect.as_primary) for effect in cluster.asked(Restart)]


def crash(cluster, other=None, down=None):
    for _ in range(2):
        cluster.sees(down or down_primary(), other or detached_standby(), after=0.25)
    return cluster


def in_cooldown(policy):
    cluster = healthy_cluster(policy)
    cluster.machine = replace(cluster.machine, last_confirmed=cluster.now.wall)
    return cluster


def test_crashed_standby_is_restarted_as_a_standby():
    cluster = healthy_cluster(PAIR).sees(primary(), down_standby())
    assert restarted_nodes(cluster) == [(PG2, False)]


@pytest.mark.parametrize(
    "stopped",
    [
        down_standby(control=ControlState.SHUT_DOWN_IN_RECOVERY, postmaster_pid=None),
        down_standby(postmaster_pid=None),
        down_standby(guard=Guard.NONE),
    ],
    ids=["fast shutdown", "immediate shutdown", "no standby.signal"],
)
def test_standby_is_not_restarted_if_stopped_on_purpose_or_unsafe_to_start(stopped):
    assert restarted_nodes(healthy_cluster(PAIR).sees(primary(), stopped)) == []


def test_clean_shutdown_followed_by_a_boot_is_not_a_deliberate_stop():
    booted = down_standby(control=ControlState.SHUT_DOWN_IN_RECOVERY, boot_id="second")
    assert restarted_nodes(healthy_cluster(PAIR).sees(primary(), booted)) == [(PG2, False)]


@pytest.mark.parametrize(
    ("stop", "undo"),
    [
        ({"control": ControlState.SHUT_DOWN}, Unguard),
        ({"control": ControlState.SHUT_DOWN, "unit_crashed": True}, Unfence),
        ({"control": ControlState.IN_PRODUCTION}, Unfence),
    ],
)
def test_reverted_failover_does_not_undo_a_deliberate_stop(stop, undo):
    cluster = healthy_cluster(PAIR)
    while not cluster.asked(Fence):
        cluster.sees(down_primary(**stop), detached_standby())
    cluster.fenced(control=stop["control"], checkpoint=HERE - 100)
    stopped_too = down_standby(control=ControlState.SHUT_DOWN_IN_RECOVERY)
    cluster.sees(down_primary(guard=Guard.OURS, **stop), stopped_too, after=0.1)
    assert [type(effect) for effect in cluster.answered(ReadSettings, FAILED).asks] == [undo]


@pytest.mark.parametrize(
    "change", [{"restart": False}, {"mode": Mode.MANUAL}, {"mode": Mode.OBSERVE}], ids=str
)
def test_configuration_turns_restarts_off(change):
    cluster = healthy_cluster(replace(PAIR, **change)).sees(primary(), down_standby())
    assert restarted_nodes(cluster) == []


@pytest.mark.parametrize(
    "command", [OperatorPause("dba"), OperatorMaintains("dba", PG2, WallTime(2e9))]
)
def test_pause_and_maintenance_prevent_a_restart(command):
    cluster = healthy_cluster(PAIR).told(command).sees(primary(), down_standby())
    assert restarted_nodes(cluster) == []


def test_crashed_primary_with_a_candidate_is_replaced_by_default():
    cluster = crash(healthy_cluster())
    assert isinstance(cluster.state, Fencing)
    assert restarted_nodes(cluster) == []


def test_on_crash_restart_holds_the_failover_while_the_primary_starts():
    cluster = crash(healthy_cluster(replace(PAIR, on_crash=OnCrash.RESTART)))
    assert restarted_nodes(cluster) == [(PG1, True)]
    assert isinstance(crash(cluster).state, Suspect)


def test_both_servers_are_restarted_when_both_were_killed():
    cluster = crash(healthy_cluster(PAIR), down_standby())
    assert restarted_nodes(cluster) == [(PG1, True), (PG2, False)]
    assert cluster.asked(Restart)[0].required_position == Lsn(HERE)


def test_dead_man_switch_is_forgotten_before_the_primary_starts():
    cluster = crash(healthy_cluster(), down_standby())
    assert (restarted_nodes(cluster), cluster.machine.dead_man.marker) == ([(PG2, False)], "")
    assert (PG1, True) in restarted_nodes(cluster.disarmed())


@pytest.mark.parametrize(
    "other",
    [down_standby(guard=Guard.NONE), on_host(healthy(timeline=2)), detached_standby(timeline=2)],
    ids=["no standby.signal", "writable", "later timeline"],
)
def test_primary_is_not_restarted_if_another_node_may_have_been_promoted(other):
    cluster = crash(healthy_cluster(replace(WITHOUT_SWITCH, on_crash=OnCrash.RESTART)), other)
    assert (PG1, True) not in restarted_nodes(cluster)


@pytest.mark.parametrize(("before", "expected"), [(without_data, [(PG1, True)]), (standby(), [])])
def test_node_without_data_holds_the_primary_back_only_if_it_has_run(before, expected):
    cluster = Cluster(WITHOUT_SWITCH)
    for _ in range(3):
        cluster.sees(primary(), before).set_gates()
    assert restarted_nodes(crash(cluster, without_data, BOOTED)) == expected
    assert all(not request.unreachable for request in cluster.asked(Restart))


@pytest.mark.parametrize(("allowed", "expected"), [(True, [(PG1, True)]), (False, [])])
def test_restart_with_an_unreachable_standby_requires_restart_without_standbys(allowed, expected):
    cluster = healthy_cluster(replace(PAIR, restart_without_standbys=allowed))
    assert restarted_nodes(crash(cluster.sees(primary(), gone()), gone())) == expected


def test_earlier_host_probe_does_not_hide_that_the_standby_has_vanished():
    cluster = healthy_cluster(replace(PAIR, restart_without_standbys=True))
    earlier = cluster.machine.view.report(PG2).host

    def silent(name, at):
        return replace(gone()(name, at), host=earlier)

    (request,) = crash(cluster.sees(primary(), silent), silent).asked(Restart)
    assert request.unreachable == {PG2}


def test_standby_is_restarted_after_its_unit_has_removed_the_stale_pid_file():
    crashed = down_standby(postmaster_pid=None, unit_crashed=True)
    assert restarted_nodes(healthy_cluster(PAIR).sees(primary(), crashed)) == [(PG2, False)]


def test_standby_that_systemd_shut_down_for_lack_of_memory_is_restarted():
    stopped = down_standby(
        control=ControlState.SHUT_DOWN_IN_RECOVERY, postmaster_pid=None, unit_crashed=True
    )
    assert restarted_nodes(healthy_cluster(PAIR).sees(primary(), stopped)) == [(PG2, False)]


@pytest.mark.parametrize("unit_crashed", [True, False])
def test_cleanly_stopped_primary_without_a_candidate_is_restarted_if_its_unit_crashed(unit_crashed):
    cluster = healthy_cluster(replace(PAIR, restart_without_standbys=True)).sees(primary(), gone())
    stopped = down_primary(
        control=ControlState.SHUT_DOWN, postmaster_pid=None, unit_crashed=unit_crashed
    )
    assert restarted_nodes(crash(cluster, gone(), stopped)) == [(PG1, True)] * unit_crashed


def test_primary_waits_for_a_standby_that_vanished_together_with_it():
    assert restarted_nodes(crash(healthy_cluster(WITHOUT_SWITCH), gone())) == []


def after_first_rounds(cluster, other, down):
    """Let a new daemon process start watching, and then confirm that the primary is down."""
    return crash(crash(cluster, other, down), other, down)


def after_boot_of_own_host(cluster, away_s, uptime_s):
    cluster.wall_ahead += cluster.at + away_s - uptime_s
    cluster.at = uptime_s - away_s
    return cluster.restarted(away_s)


@pytest.mark.parametrize("uptime_s", [20, 300], ids=["clock is behind", "clock has caught up"])
def test_after_a_power_cut_the_primary_waits_until_the_standby_is_seen(uptime_s):
    cluster = after_boot_of_own_host(healthy_cluster(WITHOUT_SWITCH), uptime_s + 5, uptime_s)
    assert restarted_nodes(after_first_rounds(cluster.restarted(1), gone(), BOOTED)) == []
    cluster.sees(BOOTED, down_standby(boot_id="second"))
    assert restarted_nodes(cluster) == [(PG1, True), (PG2, False)]


@pytest.mark.parametrize("down", [BOOTED, down_primary()], ids=["power loss", "crash"])
def test_primary_that_failed_while_the_daemon_was_away_starts_without_its_standby(down):
    cluster = after_first_rounds(healthy_cluster(WITHOUT_SWITCH).restarted(30), gone(), down)
    assert [(r.node, r.unreachable) for r in cluster.asked(Restart)] == [(PG1, {PG2})]


@pytest.mark.parametrize(
    ("policy", "away_s", "down", "other"),
    [
        (replace(WITHOUT_SWITCH, restart_without_standbys=False), 30, BOOTED, gone()),
        (WITHOUT_SWITCH, RECENTLY_SEEN_S, BOOTED, gone()),
        (WITHOUT_SWITCH, 30, on_host(BOOTED, control_state=ControlState.SHUT_DOWN), gone()),
        (WITHOUT_SWITCH, 30, BOOTED, down_standby(guard=Guard.NONE)),
    ],
    ids=["not allowed", "old journal", "shut down", "no standby.signal"],
)
def test_new_daemon_starts_no_primary_if_anything_suggests_a_promotion(policy, away_s, down, other):
    cluster = healthy_cluster(policy).restarted(away_s)
    assert restarted_nodes(after_first_rounds(cluster, other, down)) == []


def test_new_daemon_replaces_a_rebooted_primary_that_waits_for_a_missing_node():
    cluster = leased_cluster(UNATTENDED_TRIO).restarted(30)
    held = on_host(BOOTED, control_state=ControlState.SHUT_DOWN)
    for _ in range(8):
        cluster.sees(held, detached_standby(), gone())
    assert restarted_nodes(cluster) == []
    assert isinstance(cluster.state, Fencing)


def test_new_daemon_starts_no_primary_during_a_pause():
    cluster = healthy_cluster(WITHOUT_SWITCH).told(OperatorPause("dba")).restarted(30)
    after_first_rounds(cluster, gone(), BOOTED)
    assert restarted_nodes(cluster) == []
    assert cluster.machine.gates[PG1].closed


def test_new_leader_that_never_saw_the_primary_starts_it_only_with_its_standby():
    cluster = healthy_cluster(WITHOUT_SWITCH)
    cluster.machine = take_over_machine(cluster.machine, Machine(), cluster.now.monotonic)
    assert restarted_nodes(after_first_rounds(cluster, gone(), BOOTED)) == []


def test_rebooted_primary_without_a_gate_is_restarted_and_not_fenced():
    cluster = healthy_cluster(PAIR, GateState.NONE)
    crash(cluster, detached_standby(GateState.NONE), down_primary(GateState.NONE, boot_id="second"))
    assert (restarted_nodes(cluster), cluster.asked(Fence)) == ([(PG1, True)], [])


@pytest.mark.parametrize("change", [{"restart": False}, {"mode": Mode.MANUAL}], ids=str)
def test_start_held_by_the_gate_gets_a_permit_even_if_restarts_are_off(change):
    held = down_primary(control=ControlState.SHUT_DOWN, start_requested=True)
    cluster = crash(healthy_cluster(replace(PAIR, **change)), down=held)
    assert restarted_nodes(cluster) == [(PG1, True)]


def fail_three_starts(cluster, nodes):
    for _ in range(3):
        cluster.sees(*nodes, after=1.5).answered(Restart, DID_NOT_START)
    return cluster


def test_three_failed_starts_end_the_attempts_until_acknowledged():
    nodes = primary(), down_standby()
    cluster = fail_three_starts(healthy_cluster(PAIR), nodes).sees(*nodes, after=3600)
    restart = cluster.machine.restarts[PG2]
    assert (restart.phase, restarted_nodes(cluster)) == (RestartPhase.GAVE_UP, [])
    assert "could not access the lock file" in restart.why
    cluster.told(OperatorAcknowledges("dba")).sees(*nodes)
    assert restarted_nodes(cluster) == [(PG2, False)]


def test_requested_start_is_permitted_after_the_daemon_has_given_up():
    nodes = down_primary(), detached_standby(replay_paused=True)
    cluster = healthy_cluster(replace(PAIR, on_crash=OnCrash.RESTART)).sees(*nodes)
    fail_three_starts(cluster, nodes).sees(*nodes, after=10)
    assert (cluster.machine.restarts[PG1].phase, cluster.asked(Restart)) == (
        RestartPhase.GAVE_UP,
        [],
    )
    cluster.sees(down_primary(start_requested=True), nodes[1])
    assert restarted_nodes(cluster) == [(PG1, True)]


def test_primary_that_its_switch_stopped_is_restarted_and_not_replaced():
    cluster = crash(leased_cluster(), witness(receiver=None), down_primary(dead_man=FIRED))
    assert restarted_nodes(cluster.disarmed()) == [(PG1, True)]
    assert "dead-man switch stopped it" in cluster.machine.restarts[PG1].why
    assert cluster.asked(Fence) == []


@pytest.mark.parametrize(
    ("allowed", "other", "is_restarted"),
    [(True, gone(), True), (False, gone(), False), (True, down_standby(guard=Guard.NONE), False)],
    ids=["unreachable", "unreachable and not allowed", "no standby.signal"],
)
def test_primary_that_its_switch_stopped_needs_restart_without_standbys_to_start_alone(
    allowed, other, is_restarted
):
    cluster = leased_cluster(replace(UNATTENDED, restart_without_standbys=allowed))
    crash(cluster, other, down_primary(dead_man=FIRED))
    assert (PG1 in cluster.machine.restarts) is is_restarted


def test_primary_that_its_switch_stopped_stays_down_if_the_unreachable_node_was_promoted():
    cluster = leased_cluster(replace(UNATTENDED, restart_without_standbys=True))
    cluster.sees(primary(), on_host(healthy(timeline=2)))
    crash(cluster, gone(), down_primary(dead_man=FIRED))
    assert "may have been promoted" in why_not_restart(cluster.machine, PG1, cluster.policy)


def test_failed_start_of_a_standby_is_retried_after_a_round_without_a_host_probe():
    cluster = healthy_cluster(PAIR).sees(primary(), down_standby()).answered(Restart, DID_NOT_START)
    earlier = cluster.machine.view.report(PG2).host
    cluster.sees(primary(), lambda name, at: replace(down_standby()(name, at), host=earlier))
    cluster.sees(primary(), down_standby(postmaster_pid=None))
    assert restarted_nodes(cluster) == [(PG2, False)]


def test_start_followed_by_an_immediate_crash_counts_as_failed():
    cluster = healthy_cluster(PAIR)
    for _ in range(3):
        cluster.sees(primary(), down_standby(), after=1.5)
        cluster.answered(Restart, Restarted(WORDS, "PANIC: bad page"))
        cluster.sees(primary(), down_standby(postmaster_pid=None))
    assert cluster.machine.restarts[PG2].phase is RestartPhase.GAVE_UP
    assert "PANIC: bad page" in cluster.machine.restarts[PG2].why


def test_start_that_a_power_failure_cuts_short_does_not_count_as_failed():
    cluster = healthy_cluster(PAIR).sees(primary(), down_standby())
    for _ in range(4):
        cluster.answered(Restart, Restarted(WORDS))
        cluster.sees(primary(), down_standby(uptime_s=10.0), after=30)
        assert restarted_nodes(cluster) == [(PG2, False)]


def test_successful_restarts_are_not_limited_and_leave_no_record():
    cluster = healthy_cluster(PAIR)
    for _ in range(5):
        cluster.sees(primary(), down_standby()).answered(Restart, Restarted(WORDS))
        cluster.sees(primary(), standby(), after=6).sees(primary(), standby())
    assert cluster.machine.restarts == {}


def test_refused_restart_lets_the_failover_proceed():
    cluster = crash(healthy_cluster(replace(PAIR, on_crash=OnCrash.RESTART)))
    cluster.answered(Restart, EffectFailed("unsafe", Evidence("its WAL ends too early")))
    assert isinstance(crash(cluster).state, Fencing)


def test_restart_that_a_killed_daemon_had_requested_is_decided_again():
    cluster = crash(healthy_cluster(PAIR), down_standby()).restarted()
    assert restarted_nodes(cluster) == []
    crash(crash(cluster, down_standby(guard=Guard.NONE)), down_standby(guard=Guard.NONE))
    assert restarted_nodes(cluster) == []
    assert (PG1, True) in restarted_nodes(crash(cluster, down_standby()))


@pytest.mark.parametrize("mode", CooldownMode)
def test_crash_during_the_cooldown_is_restarted_in_place(mode):
    cluster = crash(in_cooldown(replace(PAIR, cooldown_mode=mode)))
    assert restarted_nodes(cluster) == [(PG1, True)]
    cluster.answered(Restart, Restarted(WORDS)).sees(primary(), standby())
    assert isinstance(cluster.state, Watching)


def slow_restart():
    """Return a cluster in its cooldown, whose primary's start has outlasted the threshold."""
    cluster = crash(in_cooldown(WITHOUT_SWITCH))
    for _ in range(4):
        cluster.sees(down_primary(), detached_standby())
    return cluster


def test_restarted_primary_that_hangs_gets_the_threshold_again():
    cluster = slow_restart().answered(Restart, Restarted(WORDS))
    for state in (Suspect, Suspect, Fencing):
        cluster.sees(on_host(hung()), detached_standby(reach=Outcome.TIMED_OUT), after=1.1)
        assert isinstance(cluster.wakes(0).state, state)


def slow_host(name, at):
    return replace(gone()(name, at), fresh=look(Outcome.REFUSED, at))


@pytest.mark.parametrize(("node", "state"), [(slow_host, Suspect), (gone(), Fencing)])
def test_restart_is_awaited_on_a_slow_host_but_not_on_a_lost_one(node, state):
    assert isinstance(slow_restart().sees(node, detached_standby()).wakes(0).state, state)


def test_slow_host_is_replaced_once_its_restart_has_timed_out():
    cluster = slow_restart().sees(slow_host, detached_standby())
    cluster.answered(Restart, EffectFailed("unsafe", Evidence("timed out")))
    assert isinstance(cluster.wakes(0).state, Fencing)


def test_primary_whose_switch_cannot_be_disarmed_is_replaced_after_the_start_limit():
    cluster = crash(in_cooldown(UNATTENDED))
    for _ in range(int(UNATTENDED.limits.start_s)):
        assert (type(cluster.state), restarted_nodes(cluster)) == (Suspect, [])
        cluster.sees(down_primary(), detached_standby())
    assert isinstance(crash(cluster).state, Fencing)


def test_lost_host_during_the_cooldown_is_replaced_only_with_prefer_restart():
    assert isinstance(in_cooldown(UNATTENDED).loses_primary_host().state, Fencing)
    strict = in_cooldown(replace(UNATTENDED, cooldown_mode=CooldownMode.STRICT))
    assert strict.loses_primary_host().state.reason is BlockReason.COOLDOWN


@pytest.mark.parametrize(("failovers", "state"), [(4, Fencing), (5, Blocked)])
def test_unstartable_primary_may_exceed_the_daily_limit_by_one_failover_per_node(failovers, state):
    cluster = in_cooldown(WITHOUT_SWITCH)
    cluster.machine = replace(cluster.machine, failovers=(cluster.now.wall,) * failovers)
    nodes = down_primary(), detached_standby()
    fail_three_starts(cluster.sees(*nodes), nodes)
    assert isinstance(crash(cluster).state, state)


def promotion_without_a_reply():
    cluster = crash(healthy_cluster(PAIR)).fenced().froze({PG2: HERE}).answered(Salvage, NOTHING)
    return cluster.answered(Promote, EffectFailed("no_answer", WORDS))


def test_node_that_went_down_right_after_its_promotion_is_started_as_the_primary():
    cluster = promotion_without_a_reply()
    cluster.sees(down_primary(guard=Guard.OURS), down_primary(start_requested=True), after=0.2)
    assert restarted_nodes(cluster) == [(PG2, True)]
    assert cluster.asked(Restart)[0].timeline == cluster.machine.memory.timeline + 1


def test_node_that_went_down_before_its_promotion_is_not_started():
    cluster = promotion_without_a_reply()
    cluster.sees(down_primary(guard=Guard.OURS), down_standby(), after=0.2)
    assert restarted_nodes(cluster) == []


def test_promoted_node_is_not_started_while_the_old_primary_could_be_running():
    cluster = promotion_without_a_reply()
    cluster.machine = replace(cluster.machine, gates={})
    assert restarted_nodes(cluster.sees(gone(), down_primary(), after=0.2)) == []


@pytest.mark.parametrize("is_stranded", [False, True])
def test_crashed_primary_is_restarted_if_its_standby_lacks_wal_that_is_gone(is_stranded):
    cluster = healthy_cluster(WITHOUT_SWITCH)
    if is_stranded:
        job = NodeJob(Job.DIVERGED, cluster.machine.epoch, is_stranded=True)
        cluster.machine = cluster.machine.with_job(PG2, job)
    assert restarted_nodes(crash(cluster)) == ([(PG1, True)] if is_stranded else [])


def test_restart_ends_although_the_server_rejects_our_login():
    def rejecting(name, at):
        report = on_host(says(Outcome.MISCONFIGURED))(name, at)
        return replace(report, fresh=replace(report.fresh, code="28P01"))

    cluster = crash(healthy_cluster(replace(PAIR, on_crash=OnCrash.RESTART)))
    cluster.answered(Restart, Restarted(WORDS)).sees(rejecting, standby(), after=6)
    assert PG1 not in cluster.machine.restarts or not cluster.machine.restarts[PG1].is_under_way


def test_crash_loop_is_ended_although_a_probe_sees_each_start_before_its_result():
    cluster = in_cooldown(replace(PAIR, cooldown_mode=CooldownMode.PREFER_RESTART))
    for _ in range(3):
        assert restarted_nodes(crash(crash(crash(cluster)))) == [(PG1, True)]
        cluster.sees(primary(), standby())
    assert isinstance(crash(crash(cluster)).state, Fencing)


def test_node_that_is_restarted_after_its_promotion_is_not_given_up():
    cluster = promotion_without_a_reply()
    for _ in range(6):
        cluster.sees(down_primary(guard=Guard.OURS), down_primary(start_requested=True), after=31)
        assert not cluster.asked(Retire)
        if cluster.asked(Fence):
            cluster.fenced()
        if cluster.asked(Promote):
            cluster.answered(Promote, FAILED)
