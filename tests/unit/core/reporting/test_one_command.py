"""A blocked failover is ended by one command, which stays valid while the operator reads it."""

from dataclasses import replace

from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import Outcome
from failoverd.core.state.effects import Fence
from failoverd.core.state.events import OperatorFailover, OperatorVouches, Trigger
from failoverd.core.state.states import Blocked, Electing, Fencing, Salvaging, Suspect
from tests.support.builders import (
    HERE,
    PAIR,
    PG1,
    PG2,
    PG3,
    TRIO,
    cut_off,
    gone,
    healthy,
    sender,
    streaming,
    watching,
)
from tests.support.ways_out import way_out_of

MB = 1 << 20


def lose_host(daemon, rounds=5, lag=0):
    for _ in range(rounds):
        daemon.sees(gone(), cut_off(lag, reach=Outcome.TIMED_OUT))
    return daemon


def lost_after_a_burst(policy):
    daemon = watching(policy).sees(healthy(HERE + 30 * MB), streaming(-30 * MB))
    assert isinstance(lose_host(daemon, lag=-30 * MB).state, Blocked)
    return daemon


def read_and_paste(daemon, seconds):
    command = way_out_of(daemon).steps[-1].event
    return lose_host(daemon, seconds, lag=-30 * MB).told(command)


def test_one_command_names_both_the_fence_and_the_loss():
    daemon = lost_after_a_burst(PAIR)
    assert way_out_of(daemon).command.startswith("failoverd confirm-fenced pg1 --accept-loss ")
    assert read_and_paste(daemon, 120).asked(Fence) == []
    assert isinstance(daemon.wakes(0).state, Electing)
    assert isinstance(daemon.froze({PG2: HERE + 30 * MB}).state, Salvaging)


def test_accepted_loss_still_allows_the_power_off_two_minutes_later():
    daemon = lost_after_a_burst(replace(PAIR, fences_without_host=True, power_off_s=20.0))
    (fence,) = read_and_paste(daemon, 120).asked(Fence)
    assert fence.keep_power_on == ""


def test_cooldown_with_a_lost_host_asks_for_the_confirmation_at_once():
    daemon = watching(PAIR)
    daemon.machine = replace(daemon.machine, last_confirmed=daemon.now.wall)
    lose_host(daemon)
    assert "confirm-fenced pg1" in way_out_of(daemon).command


def two_of_three_lost(primary):
    senders = (sender(PG2, "quorum"), sender(PG3, "quorum"))
    daemon = watching(TRIO, primary=healthy(sync="ANY 1 (pg2, pg3)", senders=senders))
    for _ in range(5):
        daemon.sees(primary, gone(), cut_off(reach=Outcome.TIMED_OUT))
    assert isinstance(daemon.state, Blocked)
    return daemon


def test_losing_two_of_three_synchronous_nodes_needs_the_explicit_flag():
    daemon = two_of_three_lost(gone())
    assert "--overrule-synchronous --reason" in way_out_of(daemon).command
    confirmation = OperatorVouches("dba", PG1, "both racks burned", 16 * MB)
    assert isinstance(daemon.told(confirmation).state, Blocked)
    daemon.told(replace(confirmation, overrule_synchronous=True)).wakes(0).froze({PG3: HERE})
    assert daemon.state.candidate == PG3
    assert not daemon.state.loss.proven
    assert "acknowledged commits may be missing" in daemon.state.loss.sentence


def test_overruling_the_guarantee_does_not_skip_the_fence():
    command = OperatorFailover(Trigger.COMMAND, "dba", overrule_synchronous="pg2 is gone")
    daemon = two_of_three_lost(gone()).told(command)
    assert isinstance(daemon.state, Fencing)
    assert daemon.asked(Fence)


def test_block_outlasts_a_brief_unclear_diagnosis_but_not_a_lasting_one():
    daemon = two_of_three_lost(gone())
    visit = daemon.machine.visit
    for _ in range(8):
        daemon.sees(gone(), gone(), cut_off(reach=Outcome.NOT_TRIED))
    assert (daemon.machine.diagnosis, daemon.machine.visit) == (Diagnosis.UNCLEAR, visit)
    for _ in range(5):
        daemon.sees(gone(), gone(), cut_off(reach=Outcome.NOT_TRIED))
    assert isinstance(daemon.state, Suspect)
