"""A switchover is checked before it starts, loses no data, and is reverted if it fails."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import ControlState, Sender
from failoverd.core.facts.values import Lsn, Timeline, WallTime
from failoverd.core.failover.redirection import PAUSE_AGAIN_S, PAUSE_ATTEMPTS
from failoverd.core.failover.switchover import obstacles
from failoverd.core.policy import TargetPolicy
from failoverd.core.reporting.sentences import state_change_message, state_sentence
from failoverd.core.state.effects import (
    Checkpoint,
    CloseTarget,
    Confirm,
    DisarmDeadMan,
    Fence,
    Promote,
    ReadSettings,
    Redirect,
    Rejoin,
    Salvage,
    StopMode,
    Thaw,
    Unfence,
    Unguard,
)
from failoverd.core.state.events import (
    Observed,
    OperatorCancels,
    OperatorRejoins,
    OperatorSwitchover,
    Replied,
    Trigger,
)
from failoverd.core.state.jobs import Job, Scheduled, TargetReport
from failoverd.core.state.results import (
    TARGET_DOWN,
    Checkpointed,
    Confirmed,
    NotConfigured,
    Promoted,
    Rejoined,
    Thawed,
    Unfenced,
    Unguarded,
)
from failoverd.core.state.states import (
    BlockReason,
    Fencing,
    Preparation,
    Promoting,
    Reverting,
    Salvaging,
    Starting,
    Watching,
)
from failoverd.core.wanted_effects import fencing_effects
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
    cut_off,
    dead,
    gone,
    healthy,
    streaming,
    view,
    watching,
)
from tests.support.ways_out import ALONE, way_out_of

READY = replace(PAIR, can_rejoin=True, rejoin_delay_s=60.0)
OF_THREE = replace(TRIO, can_rejoin=True)
NOW = OperatorSwitchover("ann")


def asked(policy=READY, command=NOW):
    return watching(policy).told(command)


def checkpointed(policy=READY, command=NOW):
    return asked(policy, command).answered(Checkpoint, Checkpointed(WORDS))


def clean(daemon):
    """Answer the fence with a clean shutdown whose checkpoint the standby has received."""
    return daemon.fenced(control=ControlState.SHUT_DOWN, checkpoint=HERE - 100)


def test_switchover_checkpoints_before_fencing():
    daemon = asked()
    assert isinstance(daemon.state, Fencing)
    assert daemon.state.preparation is Preparation.CHECKPOINT
    assert daemon.state.incident.trigger is Trigger.SWITCHOVER
    assert not daemon.asked(Fence)
    daemon.answered(Checkpoint, Checkpointed(WORDS))
    fence = daemon.asked(Fence)[0]
    assert fence.mode is StopMode.FAST


@pytest.mark.parametrize(
    ("nodes", "why"),
    [
        ((healthy(), cut_off()), "does not stream"),
        ((healthy(), gone()), "pg2 is not responding"),
        ((healthy(HERE + 20_000_000), streaming()), "too far behind"),
        ((dead(), streaming()), "pg1 is not responding"),
    ],
)
def test_switchover_is_refused_with_reasons_if_cluster_is_not_ready(nodes, why):
    daemon = watching(READY).sees(*nodes)
    reasons = obstacles(daemon.machine, None, READY)
    assert any(why in reason for reason in reasons), reasons
    before = daemon.state
    assert type(daemon.told(NOW).state) is type(before)
    assert not daemon.asked(Fence)


def test_switchover_is_refused_without_replication_credentials():
    assert "replication" in obstacles(watching().machine, None, PAIR)[0]
    assert isinstance(watching().told(NOW).state, Watching)


@pytest.mark.parametrize("disturbance", ["checkpoint fails", "primary dies", "standby is lost"])
def test_disturbance_before_fence_cancels_switchover(disturbance):
    daemon = asked()
    if disturbance == "checkpoint fails":
        daemon.answered(Checkpoint, FAILED)
    elif disturbance == "primary dies":
        daemon.sees(dead(), cut_off())
    else:
        daemon.sees(healthy(), gone())
    assert isinstance(daemon.state, Reverting)
    assert "the switchover was aborted because " in state_sentence(daemon.machine)
    assert not daemon.state.restart
    assert not any(isinstance(effect, (Fence, Unfence)) for effect in daemon.asks)


def test_switchover_continues_after_brief_daemon_stall():
    def held_up(daemon):
        seen = view(healthy(), streaming(), at=daemon.at)
        return daemon.happens(Observed(replace(seen, our_network_down=True)))

    daemon = held_up(asked())
    daemon.answered(Checkpoint, Checkpointed(WORDS))
    assert isinstance(daemon.state, Fencing)
    assert not daemon.asked(Fence)
    assert daemon.sees(healthy(), streaming()).asked(Fence)
    # Applications may be paused meanwhile, so a long stall cancels the switchover.
    daemon = asked()
    daemon.at += READY.threshold_s + 1
    assert isinstance(held_up(daemon).state, Reverting)


def test_unclean_stop_reverts_to_old_primary():
    daemon = checkpointed().fenced(control=ControlState.IN_PRODUCTION)
    daemon.froze({PG2: HERE})
    if isinstance(daemon.state, Salvaging):  # Salvage cannot prove zero loss either.
        daemon.answered(Salvage, FAILED)
    assert isinstance(daemon.state, Reverting)
    assert daemon.state.restart
    assert daemon.asked(Unfence)


def test_standby_without_shutdown_checkpoint_is_not_promoted():
    daemon = checkpointed().fenced(control=ControlState.SHUT_DOWN, checkpoint=HERE)
    daemon.froze({PG2: HERE})
    assert not isinstance(daemon.state, Promoting)
    assert not daemon.asked(Promote)


def test_requested_standby_is_promoted():
    daemon = clean(checkpointed(OF_THREE, OperatorSwitchover("ann", PG3)))
    daemon.froze({PG2: HERE, PG3: HERE})
    assert daemon.state.candidate == PG3


def test_cascading_standby_is_passed_over_even_if_ahead():
    daemon = watching(OF_THREE).sees(healthy(), streaming(100), streaming(upstream=HOSTS[PG2]))
    assert obstacles(daemon.machine, None, OF_THREE) == ()
    assert obstacles(daemon.machine, PG3, OF_THREE) == ("pg3 does not stream from pg1",)
    daemon.told(NOW).answered(Checkpoint, Checkpointed(WORDS))
    clean(daemon).froze({PG2: HERE, PG3: HERE})
    assert daemon.state.candidate == PG2


def test_unreachable_synchronous_standby_does_not_block_switchover():
    senders = (Sender("pg2", HOSTS[PG2], "streaming", "quorum", Lsn(HERE)),)
    serving = healthy(sync="ANY 1 (pg2, pg3)", senders=senders)
    daemon = watching(OF_THREE).sees(serving, streaming(), gone())
    assert obstacles(daemon.machine, None, OF_THREE) == ()
    daemon.told(NOW).answered(Checkpoint, Checkpointed(WORDS))
    clean(daemon).froze({PG2: HERE})
    assert isinstance(daemon.state, (Salvaging, Promoting)), daemon.state


def test_daemon_restart_before_fence_leaves_primary_running():
    daemon = asked()
    daemon.restarted()
    daemon.sees(healthy(), streaming())
    assert isinstance(daemon.state, (Reverting, Watching))
    assert not daemon.asked(Fence)


def in_a_minute(daemon):
    return OperatorSwitchover("ann", None, WallTime(daemon.now.wall + 60))


def test_scheduled_switchover_starts_at_its_time():
    daemon = watching(READY)
    daemon.told(in_a_minute(daemon)).sees(healthy(), streaming())
    assert isinstance(daemon.state, Watching)
    daemon.sees(healthy(), streaming(), after=60)
    assert isinstance(daemon.state, Fencing)
    assert daemon.answered(Checkpoint, Checkpointed(WORDS)).machine.scheduled is None


def test_scheduled_switchover_survives_restart_and_can_be_cancelled():
    daemon = watching(READY)
    daemon.told(in_a_minute(daemon))
    daemon.restarted()
    assert isinstance(daemon.state, Starting)
    daemon.sees(healthy(), streaming()).told(OperatorCancels("bob"))
    daemon.sees(healthy(), streaming(), after=61)
    assert isinstance(daemon.state, Watching)


def test_scheduled_switchover_is_dropped_if_not_ready_when_due():
    daemon = watching(READY)
    daemon.told(in_a_minute(daemon))
    for _ in range(3):
        daemon.sees(healthy(), gone(), after=45)
    assert daemon.machine.scheduled is None
    assert "did not run" in daemon.machine.plan_ended
    assert isinstance(daemon.state, Watching)


def test_switchover_is_refused_while_another_is_scheduled():
    daemon = watching(READY)
    daemon.told(in_a_minute(daemon))
    assert isinstance(daemon.told(NOW).state, Watching)


def test_rejoin_command_rejoins_node():
    daemon = watching(READY).sees(healthy(), gone())
    daemon.machine = replace(daemon.machine, jobs={})
    daemon.told(OperatorRejoins("ann", PG2))
    assert daemon.machine.jobs[PG2].job is Job.REJOINING
    ask = daemon.asked(Rejoin)[0]
    assert (ask.node, ask.primary) == (PG2, PG1)
    daemon.answered(Rejoin, Rejoined(WORDS))
    assert daemon.machine.jobs == {}


@pytest.mark.parametrize("node", ["pg1", "pg2"])
def test_rejoin_is_refused_for_primary_and_streaming_standby(node):
    daemon = watching(READY).told(OperatorRejoins("ann", node))
    assert daemon.machine.jobs == {}


def test_failed_fence_reverts_switchover_immediately():
    daemon = checkpointed().answered(Fence, FAILED)
    assert isinstance(daemon.state, Reverting)
    assert daemon.state.restart


def test_switchover_whose_primary_is_lost_awaits_a_confirmation_instead_of_reverting():
    daemon = checkpointed()
    for _ in range(4):
        daemon.sees(gone(), ALONE)
    assert way_out_of(daemon.answered(Fence, FAILED)).steps[-1].event.node == PG1
    assert daemon.state.reason is BlockReason.NO_FENCE_PROOF


def test_drill_ends_when_switchover_is_reverted():
    daemon = checkpointed(command=OperatorSwitchover("ann", drill=True))
    assert daemon.machine.scheduled.home == PG1
    daemon.answered(Fence, FAILED)
    daemon.answered(Unfence, Unfenced(WORDS))
    for ask in daemon.asks:
        if isinstance(ask, Thaw):
            daemon.happens(Replied(daemon.machine.visit, ask, Thawed(WORDS)))
    assert isinstance(daemon.state, Watching)
    assert daemon.machine.scheduled is None
    assert "The drill ended because its switchover was undone" in daemon.machine.plan_ended


def confirmed(daemon, *, commits_hang=False):
    """Promote and confirm the elected standby, and return the message that announces it."""
    if isinstance(daemon.state, Salvaging):
        daemon.answered(Salvage, NotConfigured(WORDS))
    before = daemon.answered(Promote, Promoted(WORDS)).machine
    timeline = Timeline(before.memory.timeline + 1)
    confirmation = Confirmed(timeline, Lsn(HERE + 100), commits_hang, (), "", WORDS)
    message = str(
        state_change_message(before, daemon.answered(Confirm, confirmation).machine, None)
    )
    daemon.answered(Redirect, NotConfigured(WORDS))
    assert isinstance(daemon.state, Watching)
    return message


@pytest.mark.parametrize("commits_hang", [False, True])
def test_old_primary_is_compared_before_it_rejoins_unless_commits_wait_for_it(commits_hang):
    daemon = clean(checkpointed())
    confirmed(daemon.froze({PG2: HERE}), commits_hang=commits_hang)
    job = daemon.machine.jobs[PG1]
    assert (job.job, job.compares_data) == (Job.REJOINING, not commits_hang)


def test_drill_switches_over_and_back():
    daemon = clean(checkpointed(command=OperatorSwitchover("ann", drill=True)))
    confirmed(daemon.froze({PG2: HERE}))
    assert daemon.machine.memory.primary == PG2
    daemon.sees(streaming(timeline=2, upstream=HOSTS[PG2]), healthy(timeline=2))
    assert not daemon.asked(Checkpoint), "the switch back waits for pending jobs"
    daemon.machine = replace(daemon.machine, jobs={}, saved={})
    daemon.sees(streaming(timeline=2, upstream=HOSTS[PG2]), healthy(timeline=2))
    daemon.answered(Checkpoint, Checkpointed(WORDS))
    daemon.fenced(node=PG2, control=ControlState.SHUT_DOWN, checkpoint=HERE - 100)
    confirmed(daemon.froze({PG1: HERE}))
    daemon.machine = replace(daemon.machine, jobs={}, saved={})
    daemon.sees(healthy(timeline=3), streaming(timeline=3))
    assert daemon.machine.plan_ended == "The switchover drill is over: pg1 is the primary again."
    assert daemon.machine.scheduled is None
    assert daemon.told(NOW).machine.plan_ended == ""


def test_failover_ends_a_drill_that_waits_to_switch_back():
    daemon = clean(checkpointed(OF_THREE, OperatorSwitchover("ann", PG2, drill=True)))
    confirmed(daemon.froze({PG2: HERE, PG3: HERE}))
    daemon.sees(dead(), healthy(timeline=2), streaming(timeline=2, upstream=HOSTS[PG2]))
    assert daemon.machine.scheduled.home == PG1
    while not isinstance(daemon.state, Fencing):
        daemon.sees(dead(), dead(timeline=2), cut_off(timeline=2, upstream=HOSTS[PG2]))
    assert daemon.machine.scheduled is None


def test_write_downtime_is_reported_only_for_switchover():
    daemon = clean(checkpointed(OF_THREE, OperatorSwitchover("ann", PG2)))
    daemon.at += 1.5
    daemon.froze({PG2: HERE, PG3: HERE})
    assert "Writes were unavailable for at most 1.5 s" in confirmed(daemon)
    daemon.machine = replace(daemon.machine, jobs={}, saved={})
    follower = cut_off(timeline=2, upstream=HOSTS[PG2])
    for _ in range(3):
        daemon.sees(dead(), healthy(timeline=2), streaming(timeline=2, upstream=HOSTS[PG2]))
    while not isinstance(daemon.state, Fencing):
        daemon.sees(dead(), dead(timeline=2), follower)
    daemon.fenced(node=PG2).froze({PG3: HERE}).answered(ReadSettings, FAILED)
    assert "Writes were unavailable" not in confirmed(daemon)


def test_outage_of_a_switchover_is_not_bounded_while_commits_hang():
    daemon = clean(checkpointed(OF_THREE, OperatorSwitchover("ann", PG2)))
    daemon.at += 1.5
    daemon.froze({PG2: HERE, PG3: HERE})
    message = confirmed(daemon, commits_hang=True)
    assert "at most 1.5 s, plus the wait for a synchronous standby." in message


POOLED = replace(
    READY, targets={"pooler": TargetPolicy(pauses=True), "proxy": TargetPolicy(closes=True)}
)


def test_failed_pause_undoes_the_switchover_before_any_session_is_ended():
    daemon = checkpointed(POOLED)
    assert [effect.target for effect in daemon.asked(CloseTarget)] == ["pooler"]
    daemon.answered(CloseTarget, FAILED)
    assert isinstance(daemon.state, Reverting)
    assert "pooler" in [effect.target for effect in daemon.asked(Redirect)]
    assert not daemon.asked(Fence)


@pytest.mark.parametrize(
    ("force", "result"), [(True, FAILED), (False, replace(FAILED, reason=TARGET_DOWN))]
)
def test_switchover_continues_if_it_is_forced_or_the_pooler_is_stopped(force, result):
    daemon = checkpointed(POOLED, replace(NOW, force=force)).answered(CloseTarget, result)
    assert daemon.answered(CloseTarget, FAILED).asked(Fence)


@pytest.mark.parametrize("home", [None, PG2], ids=["scheduled", "return of a drill"])
def test_unattended_switchover_retries_a_failed_pause_and_then_gives_up(home):
    daemon = watching(POOLED)
    plan = Scheduled("ann", at=daemon.now.wall, home=home)
    daemon.machine = replace(daemon.machine, scheduled=plan)
    for _ in range(PAUSE_ATTEMPTS):
        daemon.sees(healthy(), streaming(), after=PAUSE_AGAIN_S)
        daemon.answered(Checkpoint, Checkpointed(WORDS)).answered(CloseTarget, FAILED)
        daemon.sees(healthy(), streaming()).sees(healthy(), streaming())
        assert isinstance(daemon.answered(Unguard, Unguarded(WORDS)).state, Watching)
    assert daemon.machine.scheduled is None
    assert daemon.machine.plan_ended


def test_failing_pooler_is_tried_before_the_clients_of_another_are_held():
    daemon = asked(replace(READY, targets=dict.fromkeys("ab", TargetPolicy(pauses=True))))
    daemon.machine = replace(daemon.machine, targets_seen={"b": TargetReport("b")})
    daemon.answered(Checkpoint, Checkpointed(WORDS))
    assert [effect.target for effect in daemon.asked(CloseTarget)] == ["b"]


def test_clients_are_not_held_while_the_dead_man_switch_is_disarmed():
    daemon, disarm = checkpointed(POOLED), DisarmDeadMan(PG1, 1, 1)
    kinds = set(map(type, fencing_effects(daemon.state, daemon.machine, READY, (disarm,))))
    assert kinds - {ReadSettings} == {DisarmDeadMan}


def test_scheduled_switchover_is_not_reported_as_cancelled_once_it_has_begun():
    daemon = watching(READY)
    daemon.machine = replace(daemon.machine, scheduled=Scheduled("ann", at=daemon.now.wall))
    assert daemon.sees(healthy(), streaming()).asked(Checkpoint)
    assert daemon.told(OperatorCancels("ann")).machine.scheduled is not None
