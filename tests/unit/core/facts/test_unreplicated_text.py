"""A report names the data that replication did not carry, and then never calls nothing lost."""

from dataclasses import replace

from failoverd.core.facts.cluster import ControlState, GateState
from failoverd.core.facts.logical_slots import SlotFate, SlotOutcome
from failoverd.core.facts.unreplicated import Inventory, Unreplicated, UnreplicatedKind
from failoverd.core.facts.unreplicated_text import effects_of
from failoverd.core.facts.values import Lsn
from failoverd.core.state.effects import Checkpoint
from failoverd.core.state.events import Observed, OperatorSwitchover
from failoverd.core.state.results import Checkpointed
from failoverd.observability.incident_report import document, markdown
from failoverd.observability.incident_summary import summary
from failoverd.observability.incident_text import account, what_happened
from tests.support.builders import HERE, PAIR, WORDS, cut_off, dead, watching
from tests.support.reported import reported

POLICY = replace(PAIR, restart=False, can_rejoin=True)
TABLE = Unreplicated(UnreplicatedKind.UNLOGGED_TABLE, "public.baskets", "shop")
SLOT = Unreplicated(UnreplicatedKind.LOGICAL_SLOT, "reports", "shop", "pgoutput")
SUBSCRIPTION = Unreplicated(UnreplicatedKind.SUBSCRIPTION, "prices", "shop")
EVERYTHING = Inventory((TABLE, SLOT, SUBSCRIPTION))


def switched_over(inventory):
    cluster = reported(POLICY, GateState.NONE).told(OperatorSwitchover("ann", lose_slots=True))
    cluster.answered(Checkpoint, Checkpointed(WORDS, inventory))
    return cluster.promotes_pg2(
        shutdown_checkpoint=Lsn(HERE - 100), control_state=ControlState.SHUT_DOWN
    )


def incident_of(cluster):
    number = cluster.machine.epoch
    return "main", number, [(r.at, r.entry) for r in cluster.happened[number]]


def test_switchover_without_unreplicated_data_is_reported_as_lossless():
    incident = incident_of(switched_over(Inventory()))
    assert account(summary(*incident)).endswith("and no data was lost.")
    assert "replicated" not in markdown(*incident)


def test_report_of_a_loss_claims_no_success_and_lists_the_repairs():
    report = markdown(*incident_of(switched_over(EVERYTHING)))
    assert report.splitlines()[0].endswith(": completed with data loss")
    assert "no data" not in report.lower()
    assert report.count("lacks the rows of the unlogged table public.baskets") >= 3
    assert "- Lost: unreplicated data only" in report
    assert """-d shop -c "select pg_create_logical_replication_slot('reports', 'pgo""" in report
    assert "For Debezium, delete its offsets instead" in report
    assert "prices" not in report


def test_election_in_the_json_report_is_qualified_too():
    report = document(*incident_of(switched_over(EVERYTHING)))
    assert "lacks the rows of the unlogged table" in report["election"]["loss"]["sentence"]


def test_failover_names_the_subscription():
    cluster = reported(POLICY, GateState.NONE)
    cluster.happens(Observed(cluster.machine.view, inventory=EVERYTHING))
    assert cluster.journal[-1][1].machine.memory.inventory == EVERYTHING
    cluster.sees(dead(), cut_off()).sees(dead(), cut_off()).promotes_pg2()
    items = document(*incident_of(cluster))["unreplicated"]
    assert [item["name"] for item in items] == ["public.baskets", "reports", "prices"]
    assert cluster.machine.memory.inventory == Inventory((TABLE, SUBSCRIPTION))


def test_inventory_lists_each_lost_slot_once_and_no_kept_slot():
    lost = [SlotFate(name, SlotOutcome.LOST) for name in (SLOT.name, "new")]
    assert Inventory((SLOT,)).with_slots(lost).objects == (SLOT, Unreplicated(SLOT.kind, "new"))
    assert Inventory((SLOT,)).with_slots([SlotFate(SLOT.name, SlotOutcome.KEPT)]) == Inventory()


def test_long_list_of_tables_is_counted():
    tables = tuple(replace(TABLE, name=f"t{number}") for number in range(7))
    (effect,) = effects_of(Inventory(tables, unlisted_tables=10))
    assert effect.endswith("t4 (in shop) and 12 more")


def test_inventory_survives_a_daemon_restart():
    daemon = watching()
    daemon.happens(Observed(daemon.machine.view, inventory=EVERYTHING)).restarted()
    assert daemon.machine.memory.inventory == EVERYTHING


def test_slot_is_created_again_with_two_phase():
    report = markdown(*incident_of(switched_over(Inventory((replace(SLOT, two_phase=True),)))))
    assert "('reports', 'pgoutput', twophase => true)" in report


def test_summary_of_a_commanded_failover_begins_with_a_capital():
    head = {**summary(*incident_of(switched_over(Inventory()))), "trigger": "command"}
    assert what_happened(head).startswith("An operator asked to replace pg1")
