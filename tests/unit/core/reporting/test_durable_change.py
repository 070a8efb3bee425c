"""Which changes the journal must store, and how it names them."""

from dataclasses import replace

from failoverd.core.facts.values import Epoch, Instant
from failoverd.core.reporting.durable_change import DURABLE_MEMORY, durable_change, learnt_text
from tests.support.scripted_failover import Story


def test_volatile_memory_change_is_not_durable():
    machine = Story().all_well().machine
    memory = replace(machine.memory, failed_rounds=2, last_alive_at=Instant(1.0))
    assert not durable_change(machine, replace(machine, memory=memory))


def test_highest_epoch_change_is_durable():
    machine = Story().all_well().machine
    memory = replace(machine.memory, highest_epoch=Epoch(9))
    assert durable_change(machine, replace(machine, memory=memory))


def test_every_journaled_fact_is_described_in_words():
    assert [name for name in DURABLE_MEMORY if learnt_text([name]) == f"Noted {name}."] == []


def test_memory_change_names_changed_fields():
    assert learnt_text(["promise"]) == "Noted the synchronous replication guarantee."
    assert learnt_text(["a_field_of_later"]) == "Noted a_field_of_later."
    assert learnt_text([]) == "Noted the pending work and its timers."
