"""Operator commands, and the conditions under which they are refused."""

from dataclasses import replace

import pytest

from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.evidence import ProofKind
from failoverd.core.facts.values import NodeName, Timeline, WallTime
from failoverd.core.policy import Mode
from failoverd.core.state.effects import (
    Confirm,
    Fence,
    PreparePrimary,
    Promote,
    Quarantine,
    Redirect,
    Repoint,
    Salvage,
    Thaw,
    Unfence,
)
from failoverd.core.state.events import (
    OperatorAcknowledges,
    OperatorAdopts,
    OperatorFailover,
    OperatorFences,
    OperatorPause,
    OperatorResume,
    OperatorUnfences,
    OperatorVouches,
    Replied,
    Trigger,
)
from failoverd.core.state.jobs import Job
from failoverd.core.state.results import (
    Fenced,
    PrimaryPrepared,
    Promoted,
    Quarantined,
    Repointed,
    Thawed,
)
from failoverd.core.state.states import (
    Blocked,
    Electing,
    Fencing,
    Paused,
    Reverting,
    Settling,
    Starting,
    Suspect,
    Watching,
)
from tests.support.builders import (
    FAILED,
    HERE,
    HOSTS,
    PAIR,
    PAIR_WITHOUT_RESTARTS,
    PG1,
    PG2,
    PG3,
    TRIO,
    WORDS,
    Daemon,
    crashed,
    cut_off,
    dead,
    gone,
    healthy,
    proof,
    says,
    sender,
    streaming,
    watching,
)
from tests.support.failover_stages import (
    CONFIRMED,
    NOTHING,
    confirming,
    electing,
    promoting,
    salvaging,
)
from tests.support.foreign_nodes import UPGRADED, beside_patroni, of_another_cluster

FAILOVER = OperatorFailover(Trigger.COMMAND, "me")
PAUSE = OperatorPause("me")
VOUCH = OperatorVouches("me", PG1, "unplugged")


def refused(daemon, command):
    before = daemon.machine
    why = command_refusal(daemon.machine, command, daemon.policy)
    if why is not None:
        daemon.told(command)
        assert (daemon.state, daemon.machine.visit) == (before.state, before.visit)
        assert daemon.machine.paused_by == before.paused_by
    return why


@pytest.mark.parametrize("stage", [crashed, electing, salvaging, promoting, confirming])
def test_commands_do_not_interrupt_failover(stage):
    daemon = stage()
    asks = daemon.asks
    assert "in progress" in (refused(daemon, FAILOVER) or "")
    assert daemon.told(PAUSE).asks == asks
    daemon.restarted()
    assert daemon.machine.in_procedure
    assert daemon.machine.paused_by == "me"


def test_commands_do_not_interrupt_redirection():
    daemon = confirming().answered(Confirm, CONFIRMED)
    assert not daemon.machine.in_procedure
    assert "a failover is in progress" in (refused(daemon, FAILOVER) or "")
    assert isinstance(daemon.told(PAUSE).state, Settling)


def test_pause_during_failover_begins_after_standbys_are_repointed():
    daemon = crashed(TRIO).told(PAUSE).fenced().froze({PG2: HERE, PG3: HERE})
    daemon.answered(Salvage, NOTHING).answered(Promote, Promoted(WORDS))
    daemon.answered(Confirm, CONFIRMED).answered(Redirect, NOTHING)
    new = healthy(HERE + 100, timeline=2, senders=(sender(PG3),))
    daemon.sees(dead(), new, cut_off())
    assert isinstance(daemon.state, Watching)
    daemon.answered(Repoint, Repointed(WORDS)).answered(Thaw, Thawed(WORDS))
    daemon.answered(PreparePrimary, PrimaryPrepared(WORDS))
    follows = streaming(timeline=2, upstream=HOSTS[PG2])
    assert daemon.sees(dead(), new, follows).state == Paused("me")
    assert daemon.asks == ()


def test_pending_pause_can_be_cancelled():
    daemon = crashed().told(PAUSE).told(OperatorResume("me"))
    assert isinstance(daemon.state, Fencing)
    assert daemon.machine.paused_by is None


@pytest.mark.parametrize("first", [PAUSE, None], ids=["before", "while it is blocked"])
@pytest.mark.parametrize("primary", [dead(), gone()])
def test_pause_after_failed_fence_reverts_failover(first, primary):
    daemon = crashed()
    if first is not None:
        daemon.told(first)
    daemon.answered(Fence, FAILED).sees(primary, cut_off(), after=0.5)
    if first is None:
        daemon.told(PAUSE)
    assert isinstance(daemon.state, Reverting)
    for _ in range(9):
        for ask in daemon.asks:
            daemon.happens(Replied(daemon.machine.visit, ask, FAILED))
        daemon.sees(primary, cut_off(), after=31)
    assert (daemon.state, daemon.machine.incident) == (Paused("me"), None)
    assert daemon.told(OperatorResume("me")).machine.jobs[PG1].job is Job.OWED_UNGUARD


def test_pause_is_immediate_if_failover_has_not_started():
    daemon = watching().sees(dead(), gone()).sees(dead(), gone())
    assert isinstance(daemon.state, Blocked)
    assert daemon.told(PAUSE).state == Paused("me")


def test_paused_daemon_takes_no_action():
    daemon = watching().told(PAUSE)
    assert daemon.state == Paused("me")
    for _ in range(10):
        daemon.sees(dead(), cut_off())
    assert daemon.state == Paused("me")
    assert daemon.asks == ()
    assert "already paused by me" in (refused(daemon, PAUSE) or "")
    assert "failoverd resume" in (refused(daemon, FAILOVER) or "")
    daemon.told(OperatorResume("me"))
    assert (daemon.state, daemon.machine.paused_by) == (Watching(), None)
    assert refused(daemon, OperatorResume("me")) is not None


def test_pause_survives_restart():
    daemon = watching().told(PAUSE)
    daemon.restarted()
    assert daemon.sees(healthy(), streaming()).state == Paused("me")


def test_timed_pause_expires_and_clears_deadline():
    daemon = watching()
    daemon.told(OperatorPause("me", WallTime(daemon.now.wall + 5)))
    assert daemon.last is not None
    assert daemon.last.wake_at == daemon.at + 5
    daemon.wakes(5)
    assert (daemon.state, daemon.machine.paused_until) == (Watching(), None)
    assert daemon.last.wake_at is None


def test_resume_before_primary_is_known_returns_to_starting():
    daemon = Daemon().told(PAUSE).sees(healthy(), streaming()).told(OperatorResume("me"))
    assert daemon.state == Starting()
    assert daemon.sees(healthy(), streaming()).state == Watching()


@pytest.mark.parametrize(
    ("primary", "standby"),
    [
        (gone(), gone()),
        (dead(), gone()),
        (healthy(), gone()),
    ],
)
def test_manual_failover_is_refused_on_blindness_or_no_candidate(primary, standby):
    assert refused(watching().sees(primary, standby), FAILOVER) is not None


def test_manual_failover_is_refused_for_invalid_candidate_or_state():
    daemon = watching()
    assert "there is no node" in (refused(daemon, replace(FAILOVER, to=PG3)) or "")
    assert "is already the primary" in (refused(daemon, replace(FAILOVER, to=PG1)) or "")
    assert refused(daemon, replace(FAILOVER, to=PG2)) is None
    assert "not known" in (refused(Daemon(), FAILOVER) or "")
    observing = watching(replace(PAIR, mode=Mode.OBSERVE))
    assert "observe" in (refused(observing, FAILOVER) or "")


def test_manual_failover_ignores_manual_mode_and_cooldown():
    daemon = watching(replace(PAIR, mode=Mode.MANUAL))
    daemon.machine = replace(daemon.machine, last_confirmed=daemon.now.wall)
    assert isinstance(daemon.told(FAILOVER).state, Fencing)
    assert daemon.state.incident.by == "me"


def test_confirm_fenced_creates_proof_naming_operator():
    daemon = crashed().answered(Fence, FAILED).told(VOUCH)
    assert isinstance(daemon.state, Electing)
    proof = daemon.state.proof
    assert (proof.kind, proof.node) == (ProofKind.VOUCHED, PG1)
    assert (proof.epoch, proof.proved_at) == (daemon.machine.epoch, daemon.at)
    assert proof.evidence.sentence == "me confirmed that pg1 is off: unplugged"


def test_confirm_fenced_is_refused_if_primary_may_be_alive():
    blocked = crashed().answered(Fence, FAILED)
    assert refused(blocked, replace(VOUCH, node=PG2)) is not None
    assert refused(watching(), VOUCH) is not None
    blocked.sees(says(Outcome.STARTING_UP), cut_off())
    assert isinstance(blocked.state, Blocked)
    assert "starting up" in (refused(blocked, VOUCH) or "")
    unseen = crashed().answered(Fence, FAILED).sees(gone(), gone())
    assert "no standby can take over" in (refused(unseen, VOUCH) or "")


def test_confirm_fenced_right_after_a_power_off_is_told_to_try_again():
    daemon = watching().sees(gone(), streaming(age=2.0, reach=Outcome.TIMED_OUT))
    assert "try again in a few seconds" in (refused(daemon, VOUCH) or "")
    daemon.sees(gone(), streaming(age=3.5, reach=Outcome.TIMED_OUT))
    assert refused(daemon, VOUCH) is None


def test_ack_resets_cooldown_and_daily_count():
    daemon = watching(PAIR_WITHOUT_RESTARTS)
    daemon.machine = replace(
        daemon.machine, last_confirmed=daemon.now.wall, failovers=(daemon.now.wall,) * 3
    )
    daemon.sees(dead(), cut_off()).sees(dead(), cut_off())
    assert isinstance(daemon.state, Blocked)
    daemon.told(OperatorAcknowledges("me"))
    assert (daemon.machine.last_confirmed, daemon.machine.failovers) == (None, ())
    assert isinstance(daemon.sees(dead(), cut_off()).state, Suspect)


def test_ack_does_not_choose_between_two_primaries_at_startup():
    daemon = Daemon().sees(healthy(), healthy()).told(OperatorAcknowledges("me"))
    daemon.sees(healthy(), healthy())
    assert isinstance(daemon.state, Blocked)
    assert daemon.machine.memory.primary is None


# Commands that act on one node, and clusters that another tool also manages.


def why_not(daemon, command):
    why = command_refusal(daemon.machine, command, daemon.policy)
    if why is not None:
        before = daemon.machine
        daemon.told(command)
        assert (daemon.state, daemon.machine.jobs) == (before.state, before.jobs)
    return why


def split():
    """Return a daemon that sees two writable nodes, neither recorded as superseded."""
    return watching().sees(healthy(), healthy(timeline=2))


def test_other_cluster_manager_prevents_failover_with_reason():
    daemon = watching().sees(beside_patroni(), streaming())
    for _ in range(6):
        daemon.sees(dead(), cut_off())
    assert isinstance(daemon.state, Suspect)
    assert "fail over from pg1" in daemon.state.would
    why = why_not(daemon, OperatorFailover(Trigger.COMMAND, "me"))
    assert why is not None
    assert "patroni also manages pg1, so failoverd only monitors" in why


def test_configured_mode_applies_once_other_manager_is_gone():
    daemon = watching().sees(beside_patroni(), streaming())
    daemon.sees(beside_patroni(there=False), streaming())
    assert daemon.machine.memory.other_managers == {}
    daemon.sees(dead(), cut_off()).sees(dead(), cut_off())
    assert [type(effect) for effect in daemon.asks][:1] == [Fence]


def test_split_brain_is_resolved_by_adopt_and_fence():
    daemon = split()
    assert isinstance(daemon.state, Blocked)
    assert "failoverd adopt pg2" in (why_not(daemon, OperatorFences("me", PG1)) or "")
    daemon.told(OperatorAdopts("me", PG2))
    assert (daemon.machine.memory.primary, daemon.machine.memory.timeline) == (PG2, Timeline(2))
    daemon.sees(healthy(), healthy(timeline=2))
    assert isinstance(daemon.state, Blocked)
    incident = daemon.machine.split_brain
    daemon.told(OperatorFences("me", PG1))
    assert daemon.machine.epoch == incident
    (asked,) = daemon.asks
    assert isinstance(asked, Fence)
    assert (asked.node, asked.epoch) == (PG1, daemon.machine.epoch)
    daemon.answered(Fence, Fenced(proof(node=PG1, epoch=daemon.machine.epoch, at=daemon.at)))
    assert daemon.machine.jobs[PG1].job is Job.QUARANTINED
    daemon.sees(dead(), healthy(timeline=2))
    assert daemon.state == Watching()


def test_fence_of_a_standby_promoted_by_hand_belongs_to_the_split_brain():
    daemon = split()
    incident = daemon.machine.split_brain
    (asked,) = daemon.told(OperatorFences("me", PG2)).asks
    assert (type(asked), asked.node, asked.epoch) == (Fence, PG2, incident)


def test_manual_fence_is_retried_until_proved():
    daemon = split().told(OperatorAdopts("me", PG2)).told(OperatorFences("me", PG1))
    daemon.answered(Fence, FAILED)
    assert daemon.machine.jobs[PG1].job is Job.OWED_FENCE
    assert daemon.asks == ()
    daemon.wakes(10)
    assert [type(effect) for effect in daemon.asks] == [Fence]


def test_node_powered_off_by_manual_fence_is_guarded_on_first_contact():
    daemon = split().told(OperatorAdopts("me", PG2)).told(OperatorFences("me", PG1))
    off = proof(node=PG1, epoch=daemon.machine.epoch, at=daemon.at, kind=ProofKind.POWERED_OFF)
    daemon.answered(Fence, Fenced(off))
    assert [type(effect) for effect in daemon.asks] == [Quarantine]
    daemon.answered(Quarantine, FAILED)
    assert daemon.asks == ()
    daemon.wakes(2)
    daemon.answered(Quarantine, Quarantined(WORDS))
    assert daemon.machine.jobs[PG1].job is Job.QUARANTINED


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        (
            OperatorFences("me", NodeName("pg9")),
            "there is no node 'pg9' (configured nodes: pg1 and pg2)",
        ),
        (OperatorFences("me", PG1), "To replace it: failoverd failover"),
        (OperatorFences("me", PG2), "pg2 is a standby"),
        (OperatorAdopts("me", PG1), "pg1 is already the primary"),
        (OperatorAdopts("me", PG2), "pg2 is not running as a primary"),
        (OperatorUnfences("me", PG1), "failoverd has not fenced pg1"),
        (OperatorUnfences("me", PG2), "pg1 is the primary, not pg2. For the next step"),
    ],
)
def test_inapplicable_command_is_refused_with_reason(command, expected):
    assert expected in (why_not(watching(), command) or "")


def test_manual_fence_is_refused_while_paused_or_observing():
    paused = split().told(OperatorAdopts("me", PG2)).told(OperatorPause("me"))
    assert "failoverd resume" in (why_not(paused, OperatorFences("me", PG1)) or "")
    observing = split().told(OperatorAdopts("me", PG2))
    observing.policy = replace(PAIR, mode=Mode.OBSERVE)
    assert "only monitors" in (why_not(observing, OperatorFences("me", PG1)) or "")


def test_unfence_abandons_failover_without_fence_proof():
    daemon = crashed().answered(Fence, FAILED)
    assert isinstance(daemon.state, Blocked)
    daemon.told(OperatorUnfences("me", PG1))
    assert daemon.state == Reverting(
        PG1, True, None, "me asked to unfence pg1 and restart it as the primary"
    )
    assert Unfence(PG1, daemon.machine.epoch) in daemon.asks


def test_failed_unfence_blocks_with_advice():
    daemon = crashed().answered(Fence, FAILED)
    daemon.told(OperatorUnfences("me", PG1))
    while isinstance(daemon.state, Reverting):
        daemon.answered(Unfence, FAILED).wakes(5)
    assert isinstance(daemon.state, Blocked)
    assert daemon.state.advice == (
        "check the primary's server log for the cause, then: failoverd unfence pg1"
    )


def test_unfence_is_refused_after_promotion_request():
    daemon = crashed().answered(Fence, FAILED)
    daemon.machine = replace(daemon.machine, promotion_requested=frozenset({PG2}))
    assert "cannot be canceled" in (why_not(daemon, OperatorUnfences("me", PG1)) or "")


def test_adopt_is_refused_during_failover_or_for_foreign_cluster():
    assert "in progress" in (why_not(crashed(), OperatorAdopts("me", PG2)) or "")
    foreign = watching().sees(healthy(), of_another_cluster(healthy()))
    assert "pg1 still accepts writes for the monitored cluster" in (
        why_not(foreign, OperatorAdopts("me", PG2)) or ""
    )


def test_upgraded_cluster_is_not_acted_on_until_adopted():
    daemon = watching().sees(healthy(timeline=3), streaming(timeline=3))
    before = daemon.machine.memory
    upgraded = of_another_cluster(healthy()), of_another_cluster(streaming())
    for _ in range(5):
        daemon.sees(*upgraded)
    for _ in range(5):
        daemon.sees(dead(), upgraded[1])
    assert daemon.machine.memory.system_identifier == before.system_identifier
    assert daemon.asks == ()
    daemon.sees(*upgraded).told(OperatorAdopts("me", PG1))
    daemon.sees(*upgraded).sees(*upgraded)
    memory = daemon.machine.memory
    assert (memory.primary, memory.timeline, memory.system_identifier) == (PG1, 1, UPGRADED)
    assert daemon.state == Watching()
    crash = of_another_cluster(dead()), of_another_cluster(cut_off())
    daemon.sees(*crash).sees(*crash)
    assert [type(effect) for effect in daemon.asks][:1] == [Fence]
