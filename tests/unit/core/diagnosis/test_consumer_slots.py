"""The status names a backup server's slot from a change of primary until it streams again."""

from dataclasses import replace

import pytest

from failoverd.core.diagnosis.consumer_slots import consumer_slots, slots_to_inherit
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import GateState, Sender, Slot
from failoverd.core.facts.reserved_names import slot_name
from failoverd.core.policy import Mode
from failoverd.core.readiness.decisions import CERTIFICATE_EXPIRES
from failoverd.core.readiness.survey import warns
from failoverd.core.state.effects import PreparePrimary, Redirect, Thaw
from failoverd.core.state.events import OperatorAcknowledges, OperatorAdopts
from failoverd.core.state.jobs import Job
from failoverd.core.state.results import PrimaryPrepared, Thawed
from failoverd.observability.status_document import status_document
from tests.support.builders import PAIR, PG1, PG2, WORDS, cut_off, dead, healthy, streaming
from tests.support.failover_stages import NOTHING
from tests.support.health import checked
from tests.support.reported import reported

AWAY, IN_USE = Slot("vault", False, "reserved", 100), Slot("vault", True, "reserved", 100)
AWAITED = ["The consumer of the slot vault has not resumed on pg2."]


def with_slot(slot):
    cluster = reported(replace(PAIR, restart=False), GateState.NONE)
    return cluster.sees(healthy(slots=(slot,)), streaming())


def failed_over(slot):
    cluster = with_slot(slot).sees(dead(), cut_off()).sees(dead(), cut_off()).promotes_pg2()
    cluster.answered(Redirect, NOTHING).answered(Thaw, Thawed(WORDS))
    return cluster.answered(PreparePrimary, PrimaryPrepared(WORDS))


def adopted(slot):
    cluster = with_slot(slot).sees(dead(), healthy(timeline=2))
    return cluster.told(OperatorAdopts("ann", PG2))


def problems_with(cluster, *slots, state=""):
    senders = (Sender("pg_receivewal", "192.0.2.4", state, "async", None),) if state else ()
    for _ in range(3):
        cluster.sees(dead(), healthy(timeline=2, slots=slots, senders=senders))
    problems = cluster.status()["verdict"]["problems"]
    return [problem["sentence"] for problem in problems if problem["subject"] == "vault"]


@pytest.mark.parametrize("slot", [AWAY, IN_USE])
def test_consumer_is_awaited_until_it_streams_even_across_a_restart(slot):
    cluster = failed_over(slot)
    assert problems_with(cluster) == ["pg2 lacks the old primary's slot vault."]
    assert problems_with(cluster, AWAY) == AWAITED
    problems_with(cluster, IN_USE, state="catchup")  # It connects, and is refused.
    cluster = cluster.restarted(away_s=60)
    assert problems_with(cluster, AWAY) == AWAITED
    problems_with(cluster, IN_USE, state="streaming")
    assert problems_with(cluster, AWAY) == []


def test_consumer_that_has_not_resumed_precedes_a_latent_fault():
    cluster = failed_over(AWAY)
    problems_with(cluster, AWAY)
    warning = replace(warns(CERTIFICATE_EXPIRES, ""), name="certificate", node=PG2)
    health = checked(cluster, [warning])
    status = status_document("main", cluster.machine, cluster.now, PAIR, health=health)
    subjects = [problem["subject"] for problem in status["verdict"]["problems"]]
    assert subjects.index("vault") < subjects.index("certificate")


def test_dropping_the_slot_ends_the_wait():
    cluster = failed_over(AWAY)
    assert problems_with(cluster, AWAY) == AWAITED
    assert problems_with(cluster) == []


@pytest.mark.parametrize("status", ["lost", ""])
def test_slot_that_retained_no_wal_is_not_inherited(status):
    assert problems_with(failed_over(Slot("vault", False, status, None))) == []


def gaps_of(cluster):
    problems = cluster.status()["verdict"]["problems"]
    return [problem["detail"] for problem in problems if problem["subject"] == "archive_gap"]


@pytest.mark.parametrize("change", [failed_over, adopted], ids=["failover", "by_hand"])
def test_invalidated_slot_is_reported_after_a_change_of_primary_until_it_is_acknowledged(change):
    cluster = change(Slot("vault", False, "lost", None))
    problems_with(cluster)
    cluster = cluster.restarted(away_s=60)
    problems_with(cluster)
    (gap,) = gaps_of(cluster)
    assert gap.startswith(
        "The slot vault was invalidated on an earlier primary: reset its consumer"
    )
    cluster.told(OperatorAcknowledges("ann"))
    problems_with(cluster)
    assert gaps_of(cluster) == []


@pytest.mark.parametrize(
    "slot", [AWAY, Slot("vault", False, "", None), Slot(slot_name(PG2), False, "lost", None)]
)
def test_valid_or_unused_slot_and_that_of_a_node_leave_no_gap(slot):
    cluster = failed_over(slot)
    problems_with(cluster)
    assert gaps_of(cluster) == []


def test_each_node_that_is_promoted_by_hand_gets_the_slot():
    cluster = adopted(IN_USE)
    problems_with(cluster)
    assert [slot.name for slot in cluster.asked(PreparePrimary)[0].slots] == ["vault"]
    cluster.sees(healthy(timeline=3), dead()).told(OperatorAdopts("ann", PG1))
    cluster.sees(healthy(timeline=3), dead())
    (effect,) = cluster.asked(PreparePrimary)
    assert (effect.node, effect.slots[0].name) == ("pg1", "vault")
    assert cluster.machine.jobs[PG2].job is Job.SUPERSEDED


def test_observing_daemon_stops_waiting_for_a_slot_that_is_dropped():
    cluster = with_slot(IN_USE)
    cluster.policy = replace(cluster.policy, mode=Mode.OBSERVE)
    assert problems_with(cluster, AWAY) == AWAITED
    assert problems_with(cluster) == []


def test_slot_for_conflict_detection_is_neither_a_consumers_nor_inherited():
    memory = Memory(slots=(Slot("pg_conflict_detection", True, "", None),))
    assert consumer_slots(memory.slots, memory, ()) == ()
    assert slots_to_inherit(memory) == ()
