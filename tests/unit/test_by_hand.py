"""What an operator does by hand about one node, and beside whom nothing is done at all."""

from __future__ import annotations

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import (
    Evidence,
    NodeName,
    ProofKind,
    Timeline,
)
from failoverd.core.failover.operator_commands import command_refusal
from failoverd.core.policy import Mode
from failoverd.core.state.effects import Fence, Quarantine, Unfence
from failoverd.core.state.events import (
    OperatorAdopts,
    OperatorFailover,
    OperatorFences,
    OperatorPause,
    OperatorUnfences,
    Trigger,
)
from failoverd.core.state.jobs import Job
from failoverd.core.state.results import Fenced, Quarantined
from failoverd.core.state.states import Blocked, Reverting, Suspect, Watching
from tests.support.foreign_nodes import UPGRADED, beside_patroni, of_another_cluster
from tests.unit.vocabulary import (
    FAILED,
    PAIR,
    PG1,
    PG2,
    crashed,
    cut_off,
    dead,
    healthy,
    proof,
    streaming,
    watching,
)

WORDS = Evidence("said")


def why_not(daemon, command):
    why = command_refusal(daemon.machine, command, daemon.policy)
    if why is not None:
        before = daemon.machine
        daemon.told(command)
        assert (daemon.state, daemon.machine.jobs) == (before.state, before.jobs)
    return why


def split():
    """Two nodes take writes, and nobody is recorded as superseded."""
    return watching().sees(healthy(), healthy(timeline=2))


def test_beside_another_manager_nothing_is_done_and_it_is_said_why():
    daemon = watching().sees(beside_patroni(), streaming())
    for _ in range(6):
        daemon.sees(dead(), cut_off())
    assert isinstance(daemon.state, Suspect)
    assert "fail over from pg1" in daemon.state.would
    why = why_not(daemon, OperatorFailover(Trigger.COMMAND, "me"))
    assert why is not None
    assert "patroni also manages pg1, so failoverd only watches" in why


def test_once_the_other_manager_is_gone_the_mode_is_what_is_written():
    daemon = watching().sees(beside_patroni(), streaming())
    daemon.sees(beside_patroni(there=False), streaming())
    assert daemon.machine.memory.other_managers == {}
    daemon.sees(dead(), cut_off()).sees(dead(), cut_off())
    assert [type(effect) for effect in daemon.asks][:1] == [Fence]


def test_of_a_split_brain_the_operator_adopts_one_and_fences_the_other():
    daemon = split()
    assert isinstance(daemon.state, Blocked)
    assert "failoverd adopt NODE" in (why_not(daemon, OperatorFences("me", PG1)) or "")
    daemon.told(OperatorAdopts("me", PG2))
    assert (daemon.machine.memory.primary, daemon.machine.memory.timeline) == (PG2, Timeline(2))
    daemon.sees(healthy(), healthy(timeline=2))
    assert isinstance(daemon.state, Blocked)
    before = daemon.machine.epoch
    daemon.told(OperatorFences("me", PG1))
    assert daemon.machine.epoch == before + 1
    (asked,) = daemon.asks
    assert isinstance(asked, Fence)
    assert (asked.node, asked.epoch) == (PG1, daemon.machine.epoch)
    daemon.answered(Fence, Fenced(proof(node=PG1, epoch=daemon.machine.epoch, at=daemon.at)))
    assert daemon.machine.jobs[PG1].job is Job.QUARANTINED
    daemon.sees(dead(), healthy(timeline=2))
    assert daemon.state == Watching()


def test_a_fence_by_hand_is_asked_again_until_it_is_proved():
    daemon = split().told(OperatorAdopts("me", PG2)).told(OperatorFences("me", PG1))
    daemon.answered(Fence, FAILED)
    assert daemon.machine.jobs[PG1].job is Job.OWED_FENCE
    assert daemon.asks == ()
    daemon.wakes(10)
    assert [type(effect) for effect in daemon.asks] == [Fence]


def test_what_an_operator_turned_off_is_guarded_at_first_contact():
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
    ("command", "said"),
    [
        (OperatorFences("me", NodeName("pg9")), "there is no node 'pg9', only pg1 and pg2"),
        (OperatorFences("me", PG1), "To replace it by another: failoverd failover"),
        (OperatorFences("me", PG2), "pg2 is a standby"),
        (OperatorAdopts("me", PG1), "pg1 is the primary already"),
        (OperatorAdopts("me", PG2), "pg2 takes no writes"),
        (OperatorUnfences("me", PG1), "failoverd has not stopped pg1"),
        (OperatorUnfences("me", PG2), "pg1 is the primary, not pg2. To go back to pg2"),
    ],
)
def test_what_makes_no_sense_is_refused_with_what_to_do(command, said):
    assert said in (why_not(watching(), command) or "")


def test_nothing_is_fenced_by_hand_while_paused_or_while_only_observing():
    paused = split().told(OperatorAdopts("me", PG2)).told(OperatorPause("me"))
    assert "failoverd resume" in (why_not(paused, OperatorFences("me", PG1)) or "")
    observing = split().told(OperatorAdopts("me", PG2))
    observing.policy = replace(PAIR, mode=Mode.OBSERVE)
    assert "only watches" in (why_not(observing, OperatorFences("me", PG1)) or "")


def test_a_failover_that_cannot_be_proved_may_be_given_up_by_hand():
    daemon = crashed().answered(Fence, FAILED)
    assert isinstance(daemon.state, Blocked)
    daemon.told(OperatorUnfences("me", PG1))
    assert daemon.state == Reverting(PG1, True, None, "me wants pg1 back")
    assert Unfence(PG1, daemon.machine.epoch) in daemon.asks


def test_what_cannot_be_started_again_by_an_order_says_what_to_do():
    daemon = crashed().answered(Fence, FAILED)
    daemon.told(OperatorUnfences("me", PG1))
    while isinstance(daemon.state, Reverting):
        daemon.answered(Unfence, FAILED).wakes(5)
    assert isinstance(daemon.state, Blocked)
    assert daemon.state.advice == (
        "see in its log why it does not start, then: failoverd unfence pg1"
    )


def test_a_failover_in_which_somebody_was_asked_to_promote_is_not_given_up():
    daemon = crashed().answered(Fence, FAILED)
    daemon.machine = replace(daemon.machine, promotion_requested=frozenset({PG2}))
    assert "can't be taken back" in (why_not(daemon, OperatorUnfences("me", PG1)) or "")


def test_nobody_is_adopted_during_a_failover_nor_from_another_cluster_beside_this_one():
    assert "under way" in (why_not(crashed(), OperatorAdopts("me", PG2)) or "")
    foreign = watching().sees(healthy(), of_another_cluster(healthy()))
    assert "pg1 still takes writes for this one" in (
        why_not(foreign, OperatorAdopts("me", PG2)) or ""
    )


def test_nothing_is_done_to_an_upgraded_cluster_until_an_operator_adopts_it():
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
