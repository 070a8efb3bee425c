"""Which commands are accepted while no node accepts writes, and what they may not do."""

from dataclasses import replace

import pytest

from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import Guard, HostReport, Outcome
from failoverd.core.facts.values import Epoch
from failoverd.core.policy import Mode, RejoinChoice
from failoverd.core.state import events
from failoverd.core.state.effects import Fence, Promote, Rejoin, StopMode
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.results import REJOIN_FAILED, EffectFailed, Rejoining
from failoverd.core.state.states import Fencing
from tests.support.builders import (
    FAILED,
    PAIR,
    PG1,
    PG2,
    WORDS,
    crashed,
    cut_off,
    dead,
    gone,
    healthy,
    host,
    look,
    streaming,
    watching,
)
from tests.support.failover_stages import electing, promoting
from tests.support.unattended import on_host
from tests.support.ways_out import (
    ALONE,
    STOPPED_STANDBY,
    lasting,
    lines_of,
    way_out_of,
    without_data,
)

MANUAL = replace(PAIR, mode=Mode.MANUAL, can_rejoin=True, rejoin=RejoinChoice.MANUAL)
REJOIN = events.OperatorRejoins("ann", PG2)
FAILOVER = events.OperatorFailover(events.Trigger.COMMAND, "ann")
CONFIRM = events.OperatorVouches("ann", PG1, "it is off", 1 << 30)


def refusal(daemon, command):
    return command_refusal(daemon.machine, command, daemon.policy) or ""


def asked_to_stand_by():
    daemon = lasting(watching(MANUAL), gone(), STOPPED_STANDBY)
    daemon.machine = daemon.machine.with_job(PG2, NodeJob(Job.QUARANTINED, Epoch(1)))
    return daemon.told(REJOIN)


def test_rejoin_without_a_primary_needs_no_replication_role():
    daemon = lasting(watching(), gone(), STOPPED_STANDBY).told(REJOIN)
    assert [effect.without_primary for effect in daemon.asked(Rejoin)] == [True]


def test_fenced_node_can_take_over_once_it_stands_by():
    daemon = asked_to_stand_by().sees(gone(), ALONE)
    assert "no standby can take over" in refusal(daemon, CONFIRM)
    daemon.answered(Rejoin, Rejoining(False, WORDS, stands_by=True))
    assert refusal(daemon, CONFIRM) == ""


def test_request_to_stand_by_allows_no_rewind_when_the_primary_returns():
    daemon = asked_to_stand_by().restarted()
    assert daemon.machine.jobs[PG2].returns_to is Job.QUARANTINED
    for _ in range(5):
        assert daemon.sees(healthy(), STOPPED_STANDBY).asked(Rejoin) == []
    job = daemon.machine.jobs[PG2]
    assert (job.job, job.returns_to) == (Job.QUARANTINED, None)


def test_node_that_does_not_start_returns_to_its_earlier_job():
    daemon = asked_to_stand_by().answered(Rejoin, EffectFailed(REJOIN_FAILED, WORDS))
    job = daemon.machine.jobs[PG2]
    assert (job.job, job.returns_to, job.failures) == (Job.QUARANTINED, None, 1)


def test_request_to_stand_by_ends_if_the_node_turns_out_to_have_no_data():
    daemon = asked_to_stand_by().sees(gone(), without_data).answered(Rejoin, FAILED)
    job = daemon.machine.jobs[PG2]
    assert (job.job, job.returns_to) == (Job.QUARANTINED, None)


def test_rejoin_without_a_primary_is_refused_for_a_lost_host_or_a_promoted_node():
    assert "does not respond" in refusal(lasting(watching(), dead(), gone()), REJOIN)
    assert "was asked to promote" in refusal(promoting().answered(Promote, FAILED), REJOIN)


def test_rejoin_without_a_primary_does_not_wait_for_a_probe_of_a_repaired_login():
    def standby(name, at):
        return replace(STOPPED_STANDBY(name, at), host=HostReport(look(Outcome.MISCONFIGURED, at)))

    assert refusal(lasting(watching(), gone(), standby), REJOIN) == ""


def test_half_rewound_node_is_neither_started_nor_offered_for_repair():
    error = "FATAL: data directory has invalid permissions"
    rewound = on_host(STOPPED_STANDBY, is_half_overwritten=True, last_error=error)
    daemon = watching(MANUAL)
    daemon.machine = daemon.machine.with_job(PG2, NodeJob(Job.QUARANTINED, Epoch(1), failures=1))
    lasting(daemon, gone(), rewound)
    assert lines_of(way_out_of(daemon)) == ["bring_back pg1"]
    assert "partly overwritten" in refusal(daemon, REJOIN)


def test_failover_retries_a_pending_fence_at_once_within_the_same_incident():
    daemon = crashed().answered(Fence, FAILED)
    before = daemon.machine.incident
    daemon.told(replace(FAILOVER, accept_loss_bytes=1 << 30))
    assert isinstance(daemon.state, Fencing)
    assert daemon.asked(Fence)
    assert daemon.state.incident == replace(
        before, trigger=FAILOVER.trigger, by="ann", accept_loss_bytes=1 << 30
    )


def test_failover_is_refused_during_a_first_fence_or_after_a_promotion_request():
    for daemon in (crashed(), promoting().answered(Promote, FAILED)):
        assert "in progress" in refusal(daemon, FAILOVER)


def test_failover_for_an_unclear_diagnosis_begins_with_the_fence():
    daemon = watching().sees(dead(boot="another"), cut_off())
    assert daemon.machine.diagnosis is Diagnosis.UNCLEAR
    assert daemon.told(FAILOVER).asked(Fence)
    # A fast shutdown would disarm the dead-man switch, which may be the only proof.
    assert daemon.machine.state.mode is StopMode.IMMEDIATE


def test_failover_for_an_unclear_diagnosis_waits_for_a_fence_although_a_standby_hears():
    daemon = watching().sees(dead(boot="another"), streaming())
    assert daemon.machine.diagnosis is Diagnosis.UNCLEAR
    assert daemon.told(FAILOVER).asked(Fence)


def test_confirmation_needs_no_blocked_failover():
    daemon = lasting(watching(MANUAL), gone(), ALONE)
    assert daemon.told(CONFIRM).machine.in_procedure


@pytest.mark.parametrize(
    ("nodes", "reason"),
    [
        ((healthy(), streaming()), "pg1 is healthy"),
        ((gone(), streaming(age=-0.5)), "pg1 "),
        ((gone(), cut_off(reach=Outcome.OK)), "pg1 "),
        ((dead(), cut_off()), "failoverd can stop pg1 itself"),
        ((gone(), gone()), "no standby can take over"),
    ],
)
def test_confirmation_is_refused_if_it_is_false_needless_or_useless(nodes, reason):
    assert refusal(lasting(watching(MANUAL), *nodes), CONFIRM).startswith(reason)


def test_confirmation_is_refused_during_a_pause_or_an_election():
    paused = lasting(watching().told(events.OperatorPause("ann")), gone(), ALONE)
    assert "paused" in refusal(paused, CONFIRM)
    assert "in progress" in refusal(electing(), CONFIRM)


@pytest.mark.parametrize(("guard", "is_accepted"), [(Guard.FOREIGN, True), (Guard.OURS, False)])
def test_fenced_node_can_take_over_once_it_was_rebuilt_by_hand(guard, is_accepted):
    def standby(name, at):
        return replace(ALONE(name, at), host=host(at, guard=guard))

    daemon = lasting(watching(MANUAL), gone(), standby)
    daemon.machine = daemon.machine.with_job(PG2, NodeJob(Job.QUARANTINED, Epoch(1)))
    assert (refusal(daemon, CONFIRM) == "") is is_accepted
