"""With `logical_slots: keep`, a switchover loses no slot, and old versions salvage their slots."""

from dataclasses import replace

import pytest

from failoverd.api.commands import COMMANDS
from failoverd.cli.status import status_screen
from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.commands.rolling_restart import plan_restart
from failoverd.core.facts.cluster import ControlState
from failoverd.core.facts.evidence import Frozen, ProofKind, WalLoss
from failoverd.core.facts.logical_slots import Obstacle, SlotFate, SlotOutcome
from failoverd.core.facts.values import Lsn, Timeline, WallTime
from failoverd.core.failover.ranking import BACKLOG_STEP_BYTES
from failoverd.core.state.effects import (
    Checkpoint,
    Fence,
    Freeze,
    MaintainSlots,
    Promote,
    Redirect,
    Salvage,
    SalvageSlots,
    Thaw,
    Unfence,
    Unguard,
)
from failoverd.core.state.events import OperatorRestarts, OperatorSwitchover
from failoverd.core.state.results import (
    REPLAYING,
    STALE_EPOCH,
    Checkpointed,
    Fenced,
    FrozenAt,
    NotConfigured,
    Salvaged,
    SlotsSalvaged,
    Thawed,
    Unfenced,
    Unguarded,
)
from failoverd.core.state.rolling_restart import RestartRequest
from failoverd.core.state.states import Blocked, Electing, Fencing, Promoting, Reverting, Watching
from failoverd.observability.status_document import status_document
from tests.support.builders import (
    FAILED,
    HERE,
    HOSTS,
    OWN,
    PAIR,
    PG2,
    PG3,
    TRIO,
    WORDS,
    dead,
    healthy,
    proof,
)
from tests.support.failover_stages import NOTHING
from tests.support.logical_slots import CDC, COPY, END, KEEP, Publishing, follower, publisher

PLANNED = replace(KEEP, can_rejoin=True)
SWITCH, LOSE = OperatorSwitchover("ann"), OperatorSwitchover("ann", lose_slots=True)


@pytest.mark.parametrize(
    ("policy", "primary", "standby", "is_refused"),
    [
        (PLANNED, publisher(), follower(), True),
        (PLANNED, publisher(), follower(COPY), False),
        (PLANNED, publisher(slot=replace(CDC, wal_status="lost")), follower(), False),
        (replace(PLANNED, keeps_slots=False), publisher(), follower(), True),
        (replace(PLANNED, accepted_losses={"slot_survival"}), publisher(), follower(), False),
    ],
)
def test_switchover_and_restart_that_lose_a_slot_need_the_option(
    policy, primary, standby, is_refused
):
    machine = Publishing(policy).watches(primary, standby).machine
    restart = plan_restart(machine, OperatorRestarts("ann", RestartRequest()), policy)
    refusal = command_refusal(machine, SWITCH, policy)
    assert ("would lack the logical slot cdc" in str(refusal)) == is_refused
    assert restart.successors == (() if is_refused else (PG2,))
    assert command_refusal(machine, LOSE, policy) is None
    restart = OperatorRestarts("ann", RestartRequest(lose_slots=True))
    assert plan_restart(machine, restart, policy).successors == (PG2,)


def test_switchover_without_a_target_chooses_the_standby_that_has_the_slot():
    policy = replace(TRIO, can_rejoin=True, keeps_slots=True)
    daemon = Publishing(policy).watches(publisher(), follower(), follower(COPY, lag=8))
    assert daemon.told(SWITCH).machine.incident.wanted == PG3


@pytest.mark.parametrize(("command", "state"), [(SWITCH, Watching), (LOSE, Fencing)])
def test_scheduled_switchover_is_judged_when_it_is_due(command, state):
    daemon = Publishing(PLANNED).watches(publisher(), follower(COPY))
    daemon.told(replace(command, at=WallTime(daemon.now.wall + 2)))
    assert isinstance(daemon.watches(publisher(), follower()).state, state)


@pytest.mark.parametrize(("command", "state"), [(SWITCH, Reverting), (LOSE, Promoting)])
def test_switchover_is_undone_if_the_slot_is_lost_on_the_way(command, state):
    daemon = Publishing(PLANNED).watches(publisher(), follower(COPY)).told(command)
    daemon.answered(Checkpoint, Checkpointed(WORDS)).fenced_at(control=ControlState.SHUT_DOWN)
    daemon.froze({PG2: HERE}).sees(dead(ControlState.SHUT_DOWN), follower(receiver=None))
    assert isinstance(daemon.answered(Salvage, NOTHING).state, state)


@pytest.mark.parametrize("route", ["switchover", "restart"])
def test_api_accepts_only_a_boolean(route):
    command = COMMANDS[route]("ann", {"lose_slots": True})
    assert getattr(command, "request", command).lose_slots
    with pytest.raises(ValueError, match="lose_slots"):
        COMMANDS[route]("ann", {"lose_slots": "no"})


PLAIN = replace(CDC, failover=False)
OLD, STANDBY = publisher(slot=PLAIN, version=160004), follower(version=160004)
SAVED = SlotsSalvaged(WORDS, (SlotFate("cdc", SlotOutcome.KEPT),))


def with_all_wal(daemon, end=END):
    return daemon.answered(Salvage, Salvaged(WalLoss(0, True, "nothing"), WORDS, end))


def copying(policy=KEEP, primary=OLD):
    daemon = Publishing(policy).watches(primary, STANDBY).crashes()
    return with_all_wal(daemon.fenced_at().froze({PG2: HERE}))


def frozen_again(daemon, node=PG2):
    return daemon.answered(Freeze, FrozenAt(Frozen(node, Lsn(HERE), Timeline(1), OWN), WORDS))


@pytest.mark.parametrize(
    ("policy", "primary"), [(PAIR, OLD), (KEEP, publisher(slot=None, version=160004))]
)
def test_failover_without_the_key_or_a_slot_has_no_further_step(policy, primary):
    assert isinstance(copying(policy, primary).state, Promoting)


@pytest.mark.parametrize(("result", "outcome"), [(SAVED, "kept"), (FAILED, "lost")])
def test_copy_is_followed_by_a_fence_a_freeze_and_the_promotion(result, outcome):
    daemon = copying().sees(dead(), dead(ControlState.SHUT_DOWN_IN_RECOVERY))
    assert [type(effect) for effect in daemon.asks] == [SalvageSlots]
    daemon.answered(SalvageSlots, result).sees(dead(), STANDBY).fenced_at()
    with_all_wal(frozen_again(daemon)).confirmed()
    assert daemon.fates == {"cdc": outcome}
    assert bool(daemon.asked(MaintainSlots)) == (outcome == "lost")


def test_restarted_standby_is_frozen_beside_the_fence_but_elected_only_after_it():
    daemon = frozen_again(copying().answered(SalvageSlots, SAVED))
    assert isinstance(daemon.state, Fencing)
    assert isinstance(with_all_wal(daemon.fenced_at().wakes(0)).state, Promoting)


def test_standby_that_is_replaying_is_waited_for_without_another_copy():
    daemon = copying().answered(SalvageSlots, replace(FAILED, reason=REPLAYING))
    assert daemon.asked(SalvageSlots)[0].source is None


@pytest.mark.parametrize(
    ("after_s", "reason", "state"),
    [(1, "unknown", Electing), (31, "unknown", Blocked), (1, STALE_EPOCH, Blocked)],
)
def test_host_lost_during_the_copy_leaves_a_valid_proof_in_force(after_s, reason, state):
    daemon = copying().answered(SalvageSlots, SAVED).wakes(after_s)
    assert isinstance(daemon.answered(Fence, replace(FAILED, reason=reason)).state, state)


def test_copy_is_repeated_if_the_old_primary_has_written_since():
    later = replace(END, end=Lsn(HERE + 80))
    daemon = frozen_again(copying().answered(SalvageSlots, SAVED).fenced_at(later))
    assert with_all_wal(daemon, later).asked(SalvageSlots)[0].end == later


def test_copy_is_dropped_if_the_failover_is_undone():
    daemon = copying().restarted()
    daemon.watches(OLD, STANDBY, polls=1)
    assert isinstance(daemon.state, Reverting)
    for effect, result in ((Thaw, Thawed(WORDS)), (Unguard, Unguarded(WORDS))):
        daemon.answered(effect, result)
    (effect,) = daemon.watches(OLD, STANDBY).asked(MaintainSlots)
    assert (effect.node, effect.drop) == (PG2, ("cdc",))


def test_standby_that_was_restarted_for_the_copy_wins_a_tie():
    """Otherwise the other one would be restarted too, which doubles the outage."""
    behind = follower(version=160004, replayed_lsn=Lsn(HERE - 2 * BACKLOG_STEP_BYTES))
    daemon = Publishing(replace(TRIO, keeps_slots=True)).watches(OLD, behind, STANDBY).crashes()
    with_all_wal(daemon.fenced_at().froze({PG2: HERE, PG3: HERE}))
    assert daemon.asked(SalvageSlots)[0].node == PG3
    daemon.answered(SalvageSlots, SAVED).sees(dead(), STANDBY, STANDBY).fenced_at()
    assert frozen_again(daemon, PG3).state.candidate == PG3


@pytest.mark.parametrize(
    ("why", "state"),
    [(Obstacle.GONE.value, Promoting), (Obstacle.DROPPED.value, Promoting), ("full", Reverting)],
)
def test_switchover_is_not_undone_for_a_slot_that_was_dropped_meanwhile(why, state):
    daemon = Publishing(PLANNED).watches(OLD, STANDBY).told(SWITCH)
    daemon.answered(Checkpoint, Checkpointed(WORDS)).fenced_at(control=ControlState.SHUT_DOWN)
    with_all_wal(daemon.froze({PG2: HERE}))
    daemon.answered(SalvageSlots, SlotsSalvaged(WORDS, (SlotFate("cdc", SlotOutcome.LOST, why),)))
    daemon.fenced_at(control=ControlState.SHUT_DOWN)
    assert isinstance(with_all_wal(frozen_again(daemon)).state, state)


@pytest.mark.parametrize(("policy", "drops"), [(KEEP, [("cdc",)]), (PAIR, [])])
def test_copy_of_a_slot_that_the_primary_no_longer_had_is_dropped(policy, drops):
    """An earlier failover may have dropped that slot because of a gap."""
    daemon = Publishing(policy).watches(publisher(slot=None), follower(COPY)).crashes()
    (promote,) = with_all_wal(daemon.fenced_at().froze({PG2: HERE})).asked(Promote)
    assert promote.unsafe_slots == sum(drops, ())
    assert [effect.drop for effect in daemon.confirmed().asked(MaintainSlots)] == drops


def test_kept_slot_is_known_before_the_first_poll_of_the_new_primary():
    """Otherwise a second failover would not account for it."""
    daemon = Publishing(KEEP).watches(publisher("pg2"), follower(COPY)).crashes()
    with_all_wal(daemon.fenced_at().froze({PG2: HERE})).confirmed()
    assert [slot.name for slot in daemon.machine.memory.slots] == ["cdc"]


def undone_for_slots(*names):
    slots = tuple(replace(PLAIN, name=name) for name in names)

    def primary(name, at):
        report = OLD(name, at)
        return replace(report, server=replace(report.server, slots=slots))

    daemon = Publishing(PLANNED).watches(primary, STANDBY).told(SWITCH)
    daemon.answered(Checkpoint, Checkpointed(WORDS)).fenced_at(control=ControlState.SHUT_DOWN)
    daemon.sees(dead(ControlState.SHUT_DOWN), follower(version=160004, receiver=None))
    with_all_wal(daemon.froze({PG2: HERE})).answered(SalvageSlots, FAILED)
    with_all_wal(frozen_again(daemon.fenced_at(control=ControlState.SHUT_DOWN)))
    return daemon.answered(Thaw, Thawed(WORDS))


def test_undone_switchover_gives_its_reason_once_and_keeps_its_outage():
    daemon = undone_for_slots("a", "b").answered(Unfence, Unfenced(WORDS))
    assert "would lack the logical slots a and b (no answer)" in daemon.entry.sentence
    daemon.at -= 0.01  # This probe began before the restart had ended.
    assert isinstance(daemon.sees(dead(ControlState.SHUT_DOWN), STANDBY, after=0).state, Watching)
    assert not isinstance(daemon.sees(dead(), STANDBY).state, Watching)


def test_switchover_goes_on_without_the_slot_if_the_old_primary_does_not_start():
    daemon = undone_for_slots("cdc")
    while daemon.asked(Unfence):
        daemon.answered(Unfence, FAILED).wakes(30)
    daemon.watches(dead(ControlState.SHUT_DOWN), follower(version=160004, receiver=None), polls=30)
    daemon.fenced_at(control=ControlState.SHUT_DOWN)
    assert isinstance(with_all_wal(daemon.froze({PG2: HERE})).state, Promoting)


def test_switchover_is_not_undone_for_a_primary_that_was_powered_off():
    daemon = Publishing(PLANNED).watches(OLD, STANDBY).told(SWITCH)
    daemon.answered(Checkpoint, Checkpointed(WORDS)).fenced_at(None, kind=ProofKind.POWERED_OFF)
    assert isinstance(with_all_wal(daemon.froze({PG2: HERE}), None).state, Promoting)


def test_no_other_standby_is_restarted_after_one_did_not_return():
    daemon = Publishing(replace(TRIO, keeps_slots=True)).watches(OLD, STANDBY, STANDBY).crashes()
    with_all_wal(daemon.fenced_at().froze({PG2: HERE, PG3: HERE})).answered(SalvageSlots, FAILED)
    daemon.sees(dead(), dead(), STANDBY).fenced_at().answered(Freeze, FAILED)
    assert isinstance(with_all_wal(daemon).state, Promoting)
    assert daemon.confirmed().entry.slot_fates[0].why == Obstacle.OTHER_STANDBY.value


def test_fence_that_an_operator_confirmed_is_not_needed_twice():
    daemon = Publishing(KEEP).watches(OLD, STANDBY).crashes()
    vouched = replace(proof(daemon.at, epoch=daemon.machine.epoch), kind=ProofKind.VOUCHED)
    with_all_wal(daemon.answered(Fence, Fenced(vouched)).froze({PG2: HERE}))
    daemon.answered(SalvageSlots, SAVED).answered(Fence, FAILED)
    assert isinstance(with_all_wal(frozen_again(daemon)).state, Promoting)


def test_slot_that_was_dropped_on_purpose_needs_no_repair():
    dropped = SlotsSalvaged(WORDS, (SlotFate("cdc", SlotOutcome.LOST, Obstacle.DROPPED.value),))
    daemon = with_all_wal(frozen_again(copying().answered(SalvageSlots, dropped).fenced_at()))
    assert daemon.confirmed().fates == {"cdc": "lost"}
    assert daemon.entry.left_behind.objects == ()


def test_drill_says_why_it_cannot_switch_back():
    daemon = Publishing(PLANNED).watches(publisher(), follower(COPY))
    daemon.told(replace(SWITCH, drill=True)).answered(Checkpoint, Checkpointed(WORDS))
    with_all_wal(daemon.fenced_at(control=ControlState.SHUT_DOWN).froze({PG2: HERE})).confirmed()
    daemon.answered(Redirect, NotConfigured(WORDS))
    daemon.machine = replace(daemon.machine, jobs={}, saved={})
    rejoined = follower(replace(COPY, temporary=True), timeline=2, upstream=HOSTS[PG2])
    daemon.watches(rejoined, healthy(timeline=2, version=170005, slots=(CDC,)))
    screen = status_screen(status_document("main", daemon.machine, daemon.now, PLANNED))
    assert "waiting to switch back, because pg1 would lack the logical slot cdc" in screen
