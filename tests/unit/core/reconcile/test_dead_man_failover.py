"""Failover with a dead-man switch: which standbys are frozen, and what expiry proves."""

from dataclasses import replace

import pytest

from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.effect_results import is_awaited
from failoverd.core.facts.cluster import Guard, Outcome
from failoverd.core.facts.dead_man import FIRED
from failoverd.core.facts.evidence import Evidence, Frozen, ProofKind
from failoverd.core.facts.values import Lsn, Timeline
from failoverd.core.reconcile.dead_man_lease import arming_to_renew
from failoverd.core.state.effects import (
    ArmDeadMan,
    DisarmDeadMan,
    Fence,
    Freeze,
    ReadSettings,
    StopMode,
    Thaw,
    Unfence,
    Unguard,
)
from failoverd.core.state.events import OperatorFailover, OperatorVouches, Replied, Trigger
from failoverd.core.state.results import (
    DEAD_MAN_VOID,
    DeadManDisarmed,
    EffectFailed,
    FrozenAt,
    SettingsRead,
    Thawed,
)
from failoverd.core.state.states import Blocked, Electing, Fencing, Reverting, Suspect
from tests.support.builders import (
    FAILED,
    HERE,
    OWN,
    PG1,
    PG2,
    WORDS,
    cut_off,
    dead,
    gone,
    host,
    streaming,
)
from tests.support.dead_man import BOTH, armed, watched, well


def fencing_unreachable(policy=BOTH):
    """Return a daemon that is fencing an unreachable primary whose switch is armed."""
    daemon = armed(policy)
    for _ in range(5):
        daemon.sees(gone(), cut_off(reach=Outcome.TIMED_OUT))
    assert isinstance(daemon.state, Fencing)
    return daemon


def test_switch_is_disarmed_before_live_primary_is_stopped():
    daemon = armed().told(OperatorFailover(Trigger.COMMAND, "dba"))
    assert daemon.state.mode is StopMode.FAST
    assert daemon.asked(Fence) == []
    daemon.answered(DisarmDeadMan, DeadManDisarmed(WORDS))
    assert len(daemon.asked(Fence)) == 1
    daemon.sees(well(), streaming())
    assert daemon.asked(ArmDeadMan) == []


def test_failed_disarm_does_not_block_failover():
    daemon = armed().told(OperatorFailover(Trigger.COMMAND, "dba"))
    daemon.answered(DisarmDeadMan, FAILED)
    assert len(daemon.asked(Fence)) == 1


def test_standbys_of_unreachable_primary_are_frozen_before_proof():
    daemon = fencing_unreachable()
    assert daemon.state.mode is StopMode.IMMEDIATE
    assert arming_to_renew(daemon.machine) is None
    daemon.answered(ReadSettings, SettingsRead(OWN, WORDS))
    assert [effect.node for effect in daemon.asked(Freeze)] == [PG2]


def test_standbys_are_not_frozen_early_if_switch_is_not_armed():
    daemon = watched()
    for _ in range(5):
        daemon.sees(gone(), cut_off(reach=Outcome.TIMED_OUT))
    daemon.answered(ReadSettings, SettingsRead(OWN, WORDS))
    assert isinstance(daemon.state, Fencing)
    assert daemon.asked(Freeze) == []


def test_standbys_are_thawed_while_blocked_and_frozen_again_on_retry():
    daemon = fencing_unreachable().froze({PG2: HERE})
    daemon.answered(Fence, FAILED)
    assert isinstance(daemon.state, Blocked)
    assert [effect.node for effect in daemon.asked(Thaw)] == [PG2]
    daemon.sees(gone(), cut_off(reach=Outcome.TIMED_OUT), after=2.0)
    assert isinstance(daemon.state, Fencing)
    assert [effect.node for effect in daemon.asked(Freeze)] == [PG2]


def test_freeze_is_repeated_if_thawed_before_its_reply():
    daemon = fencing_unreachable()
    daemon.answered(ReadSettings, SettingsRead(OWN, WORDS))
    freeze, visit = daemon.asked(Freeze)[0], daemon.machine.visit
    daemon.answered(Fence, FAILED)
    assert [effect.node for effect in daemon.asked(Thaw)] == [PG2]
    daemon.sees(gone(), cut_off(reach=Outcome.TIMED_OUT), after=2.0)
    assert isinstance(daemon.state, Fencing)
    frozen = FrozenAt(Frozen(PG2, Lsn(HERE), Timeline(1), OWN), WORDS)
    daemon.happens(Replied(visit, freeze, frozen))
    assert daemon.asked(Freeze) == [freeze]


def retrying_during_thaw():
    """Return a daemon that is fencing again, and the pending reply to its thaw."""
    daemon = fencing_unreachable().froze({PG2: HERE})
    daemon.answered(Fence, FAILED)
    reply = Replied(daemon.machine.visit, daemon.asked(Thaw)[0], Thawed(WORDS))
    daemon.sees(gone(), cut_off(reach=Outcome.TIMED_OUT), after=2.0)
    return daemon, reply


def test_late_thaw_restarts_the_wait_for_the_switch():
    daemon, reply = retrying_during_thaw()
    fence, visit = daemon.asked(Fence)[0], daemon.machine.visit
    daemon.happens(reply)
    assert isinstance(daemon.state, Fencing)
    assert not is_awaited(Replied(visit, fence, FAILED), daemon.machine)


def test_late_thaw_voids_the_proof_by_the_switch():
    daemon, reply = retrying_during_thaw()
    daemon.fenced(kind=ProofKind.DEAD_MAN_EXPIRED)
    assert isinstance(daemon.state, Electing)
    daemon.happens(reply)
    assert isinstance(daemon.state, Fencing)


def test_confirm_fenced_during_thaw_freezes_standby_again():
    daemon = fencing_unreachable().froze({PG2: HERE})
    daemon.answered(Fence, FAILED)
    assert [effect.node for effect in daemon.asked(Thaw)] == [PG2]
    daemon.told(OperatorVouches("me", PG1, "unplugged"))
    assert isinstance(daemon.state, Electing)
    assert [effect.node for effect in daemon.asked(Freeze)] == [PG2]


def test_void_switch_is_not_relied_on_again():
    daemon = fencing_unreachable()
    daemon.answered(Fence, EffectFailed(DEAD_MAN_VOID, Evidence("its time is over")))
    daemon.sees(gone(), cut_off(reach=Outcome.TIMED_OUT), after=2.0)
    assert isinstance(daemon.state, Fencing)
    daemon.answered(ReadSettings, SettingsRead(OWN, WORDS))
    assert daemon.asked(Freeze) == []


def test_expiry_proof_starts_election_without_disarming():
    daemon = fencing_unreachable().froze({PG2: HERE}).fenced(kind=ProofKind.DEAD_MAN_EXPIRED)
    assert isinstance(daemon.state, Electing)
    assert daemon.asked(DisarmDeadMan) == []


def fired(*, started=False):
    """Report a primary stopped by its switch, and if `started`, restarted as a standby."""

    def node(name, at):
        report = dead(guard=Guard.OURS)(name, at)
        if started:
            report = cut_off()(name, at)
            report = replace(report, host=host(at, guard=Guard.OURS))
        facts = replace(report.host.facts, dead_man=FIRED)
        return replace(report, host=replace(report.host, facts=facts))

    return node


@pytest.mark.parametrize("started", [False, True])
def test_fired_switch_is_treated_as_crash(started):
    daemon = armed()
    for _ in range(2):
        daemon.sees(fired(started=started), cut_off(), after=0.3)
    assert daemon.machine.diagnosis is Diagnosis.CRASHED
    assert isinstance(daemon.state, Fencing)
    assert daemon.state.mode is StopMode.DEAD_ONLY


def test_primary_stopped_by_switch_is_restarted_without_candidate():
    daemon = armed()
    paused = cut_off(replay_paused=True)
    for _ in range(2):
        daemon.sees(fired(), paused)
    assert isinstance(daemon.state, Blocked)
    daemon.sees(fired(), paused)
    assert isinstance(daemon.state, Reverting)
    assert daemon.state.restart
    daemon.answered(DisarmDeadMan, EffectFailed(FIRED, Evidence("it has fired")))
    assert len(daemon.asked(Unfence)) == 1


def test_primary_stopped_by_switch_stays_down_if_standby_is_unreachable():
    daemon = armed()
    for _ in range(6):
        daemon.sees(fired(), gone())
    assert isinstance(daemon.state, Blocked)
    assert daemon.asked(Unfence) + daemon.asked(Unguard) == []


def test_switch_is_renewed_while_primary_is_suspect():
    daemon = armed().sees(gone(), cut_off(reach=Outcome.TIMED_OUT))
    assert isinstance(daemon.state, Suspect)
    assert arming_to_renew(daemon.machine) is not None


def test_guarded_primary_is_failed_over_once_candidate_appears():
    daemon = armed()
    for _ in range(4):
        daemon.sees(fired(started=True), gone())
    assert isinstance(daemon.state, Blocked)
    for _ in range(2):
        daemon.sees(fired(started=True), cut_off())
    assert isinstance(daemon.state, Fencing)
