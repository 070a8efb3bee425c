"""The state transitions of a failover, step by step."""

import typing
from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import ControlState
from failoverd.core.facts.evidence import WalLoss
from failoverd.core.facts.values import Lsn
from failoverd.core.policy import Mode
from failoverd.core.state.effects import (
    Confirm,
    Fence,
    Promote,
    ReadSettings,
    Redirect,
    Salvage,
    StopMode,
)
from failoverd.core.state.events import OperatorFailover, Replied, Trigger
from failoverd.core.state.jobs import Job
from failoverd.core.state.results import Fenced, Promoted, Salvaged
from failoverd.core.state.states import (
    Blocked,
    Confirming,
    Fencing,
    Promoting,
    Reverting,
    Salvaging,
    Settling,
    State,
    Watching,
)
from failoverd.core.transitions import SUCCESSOR_OF
from failoverd.core.wanted_effects import effects_ahead
from tests.support.builders import (
    FAILED,
    HERE,
    PG1,
    PG2,
    WORDS,
    crashed,
    cut_off,
    dead,
    healthy,
    hung,
    proof,
    streaming,
    watching,
)
from tests.support.failover_stages import (
    CONFIRMED,
    NEW_PRIMARY,
    NOTHING,
    QUIET,
    confirming,
    electing,
    failed_over,
    promoting,
    salvaging,
)


def test_crash_leads_through_every_state_to_new_primary():
    daemon = electing()
    assert daemon.asks == (ReadSettings(PG2, daemon.machine.epoch),)
    daemon = salvaging()
    assert isinstance(daemon.state, Salvaging)
    daemon.answered(Salvage, NOTHING)
    assert isinstance(daemon.state, Promoting)
    daemon.answered(Promote, Promoted(WORDS)).answered(Confirm, CONFIRMED)
    assert isinstance(daemon.state, Settling)
    daemon.answered(Redirect, NOTHING)
    machine = daemon.machine
    assert daemon.state == Watching()
    assert (machine.memory.primary, machine.memory.timeline) == (PG2, 2)
    assert (machine.incident, machine.promotion_requested) == (None, frozenset())
    assert machine.jobs[PG1].job is Job.QUARANTINED
    assert len(machine.failovers) == 1


def test_settings_are_prefetched_while_confirming_crash():
    daemon = watching().sees(dead(), cut_off())
    ahead = effects_ahead(daemon.machine, daemon.policy)
    assert ahead
    daemon.sees(dead(), cut_off(), after=0.21)
    assert set(ahead) == set(daemon.asked(ReadSettings))
    assert not effects_ahead(daemon.machine, daemon.policy)


def test_settings_are_prefetched_before_the_standby_has_noticed_the_crash():
    daemon = watching().sees(dead(), streaming())
    assert daemon.state.diagnosis == "unclear"
    assert [effect.node for effect in effects_ahead(daemon.machine, daemon.policy)] == [PG2]


def test_settings_are_not_prefetched_in_manual_mode_or_for_hang():
    manual = replace(watching().policy, mode=Mode.MANUAL)
    daemon = watching(manual).sees(dead(), cut_off())
    assert not effects_ahead(daemon.machine, manual)
    daemon = watching().sees(hung(), cut_off())
    assert not effects_ahead(daemon.machine, daemon.policy)


def fence_proof(daemon, **overrides):
    return Fenced(proof(daemon.at, **{"epoch": daemon.machine.epoch, **overrides}))


@pytest.mark.parametrize("overrides", [{"node": PG2}, {"epoch": 99}])
def test_proof_for_other_node_or_epoch_is_rejected(overrides):
    daemon = crashed()
    attempt = daemon.state.attempt
    daemon.answered(Fence, fence_proof(daemon, **overrides))
    assert isinstance(daemon.state, Fencing)
    assert daemon.state.attempt == attempt + 1


def test_proof_expired_on_arrival_is_rejected():
    daemon = crashed()
    attempt, result = daemon.state.attempt, fence_proof(daemon)
    daemon.at += 31
    daemon.answered(Fence, result)
    assert isinstance(daemon.state, Fencing)
    assert daemon.state.attempt == attempt + 1


def test_proof_expires_after_thirty_seconds():
    daemon = electing()
    assert not isinstance(daemon.wakes(30).state, Fencing)
    assert isinstance(daemon.wakes(0.1).state, Fencing)


def test_salvage_outlasting_proof_finishes_before_new_fence():
    daemon = salvaging().wakes(45)
    assert isinstance(daemon.state, Salvaging)
    daemon.answered(Salvage, Salvaged(WalLoss(0, True, "nothing"), WORDS))
    assert isinstance(daemon.state, Fencing)


def test_late_reply_from_earlier_visit_is_dropped():
    daemon = crashed()
    asked, visit, result = daemon.asks[0], daemon.machine.visit, fence_proof(daemon)
    daemon.answered(Fence, FAILED)
    assert isinstance(daemon.state, Blocked)
    daemon.happens(Replied(visit, asked, result))
    assert isinstance(daemon.state, Blocked)


def test_proof_from_an_earlier_visit_does_not_end_the_fence():
    daemon = crashed()
    daemon.happens(Replied(daemon.machine.visit - 1, daemon.asks[0], fence_proof(daemon)))
    assert isinstance(daemon.state, Fencing)


def test_writable_old_primary_voids_proof():
    for daemon in (electing(), salvaging(), promoting()):
        daemon.sees(healthy(), cut_off())
        assert isinstance(daemon.state, Fencing)
        assert daemon.state.mode is StopMode.IMMEDIATE


def test_redirect_waits_for_confirmation():
    daemon = confirming().answered(Confirm, FAILED)
    assert isinstance(daemon.state, Blocked)
    assert not daemon.asked(Redirect)
    daemon.sees(dead(), NEW_PRIMARY)
    assert isinstance(daemon.state, Confirming)


def test_probe_from_before_promotion_is_ignored():
    daemon = failed_over()
    daemon.sees(dead(), cut_off(), after=-0.5)
    assert daemon.state == Watching()
    daemon.sees(dead(), NEW_PRIMARY)
    assert daemon.state == Watching()


def test_crash_of_new_primary_starts_new_incident():
    daemon = failed_over()
    second = daemon.machine.epoch + 1
    standby = streaming(upstream="192.0.2.12", timeline=2)
    for _ in range(3):
        daemon.sees(standby, NEW_PRIMARY)
    daemon.at += 1000
    daemon.sees(standby, NEW_PRIMARY)
    ended = cut_off(timeline=2)
    daemon.sees(ended, dead()).sees(ended, dead())
    assert isinstance(daemon.state, Fencing)
    assert (daemon.state.primary, daemon.machine.epoch) == (PG2, second)
    assert daemon.machine.jobs[PG2].job is Job.OWED_UNGUARD


def test_manual_failover_of_healthy_primary_reverts_unless_lossless():
    daemon = watching().told(OperatorFailover(Trigger.SIGNAL, "SIGUSR1"))
    assert daemon.asks[0] == Fence(PG1, StopMode.FAST, daemon.machine.epoch, 0, Lsn(HERE))
    lossless = replace(daemon, machine=daemon.machine)
    lossless.fenced(control=ControlState.SHUT_DOWN, checkpoint=HERE).froze({PG2: HERE + 1})
    assert isinstance(lossless.state, Salvaging)
    daemon.fenced(control=ControlState.SHUT_DOWN, checkpoint=HERE).froze({PG2: HERE})
    daemon.answered(Salvage, NOTHING)
    assert isinstance(daemon.state, Reverting)
    assert daemon.state.restart


def test_manual_failover_of_unhealthy_primary_skips_threshold():
    daemon = watching().sees(hung(), QUIET)
    daemon.told(OperatorFailover(Trigger.COMMAND, "me"))
    assert isinstance(daemon.state, Fencing)
    assert daemon.state.mode is StopMode.IMMEDIATE


def test_every_state_has_successor_function_of_matching_type():
    takes = {
        kind: typing.get_type_hints(function)["state"] for kind, function in SUCCESSOR_OF.items()
    }
    assert takes == {kind: kind for kind in typing.get_args(State)}
