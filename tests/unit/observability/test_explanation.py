"""Journaled decisions can be replayed and explained."""

import shutil
import sqlite3
from contextlib import closing
from dataclasses import replace

import pytest

from failoverd.core.reporting import changes
from failoverd.core.reporting.message import Message
from failoverd.core.state.events import Observed
from failoverd.core.state.states import Fencing, StateName, name_of
from failoverd.journal.records import replay
from failoverd.journal.store import Journal
from failoverd.observability import explanation
from tests.support.decisions import decisions
from tests.support.journal_records import all_records
from tests.support.scripted_failover import PG2


async def journal_with(directory, records):
    journal = Journal(directory)
    for record in records:
        await journal.append(record)
    journal.close()
    return Journal(directory)


@pytest.fixture
async def journal(tmp_path):
    opened = await journal_with(tmp_path / "state", decisions())
    yield opened
    opened.close()


async def test_replay_reproduces_every_decision_of_an_incident(journal):
    replayed = [replay(record) for record in journal.decided("main", 1)]
    assert len(replayed) == 8
    assert [item.differs for item in replayed] == [()] * len(replayed)
    assert all(item.explanation is not None for item in replayed)
    text = explanation.text("main", 1, replayed)
    assert f"{len(replayed)} of {len(replayed)} steps" in text
    assert "each gave the same result" in text


async def test_fence_decision_names_its_diagnosis_and_rule(journal):
    begun = next(
        item for item in map(replay, journal.decided("main", 1))
        if item.record.entry.to_state is StateName.FENCING
    ).explanation  # fmt: skip
    assert begun.diagnosis == "crashed"
    assert begun.calls == "after_two_looks"
    assert "demoted" in begun.ruled_out
    assert begun.rule == "Two probes confirmed the failure, 0.27 s apart (minimum 0.15 s)."


async def test_replay_reports_a_decision_that_now_differs(journal):
    begun, *_ = journal.decided("main", 1)
    basis = replace(begun.basis, policy=replace(begun.basis.policy, fast_path=False))
    other = replay(replace(begun, basis=basis))
    assert "state" in other.differs
    assert "to_state" in other.differs
    document = explanation.document("main", 1, [other])
    assert not document["same"]
    assert "1 of them gave a different" in explanation.text("main", 1, [other])


async def test_field_unknown_to_previous_release_is_not_a_difference(journal):
    """During an upgrade, a daemon of the previous release may finish a failover."""
    last = next(item for item in journal.decided("main", 1) if item.entry.old_primary)
    older = replace(last, entry=replace(last.entry, old_primary=None))
    assert replay(older).differs == ()
    wrong = replace(last, entry=replace(last.entry, old_primary=PG2))
    assert replay(wrong).differs == ("old_primary",)


async def test_reworded_sentence_is_not_a_difference(journal, monkeypatch):
    """A journal is kept for years, and messages are reworded in the meantime."""
    monkeypatch.setattr(changes, "state_change_message", lambda *_: Message("another"))
    for record in journal.decided("main", 1):
        state, entry = record.machine.state, record.entry
        if isinstance(state, Fencing):
            state = replace(state, why="said otherwise")
        old = replace(record, machine=replace(record.machine, state=state))
        assert replay(old).differs == ()
        assert replay(replace(old, entry=replace(entry, diagnosis="hung"))).differs == (
            "diagnosis",
        )


async def test_decision_without_recorded_basis_has_no_explanation(tmp_path):
    journal = await journal_with(tmp_path, (replace(item, basis=None) for item in decisions()))
    replayed = [replay(record) for record in journal.decided("main", 1)]
    assert [item.explanation for item in replayed] == [None] * len(replayed)
    assert "not stored here" in explanation.text("main", 1, replayed)
    journal.close()


@pytest.mark.long
async def test_basis_survives_a_kill_right_after_the_decision(tmp_path):
    journal = Journal(tmp_path / "state")
    of_an_incident = [item for item in decisions() if item.epoch]
    assert len(of_an_incident) == 8
    for number, record in enumerate(of_an_incident):
        await journal.append(record)
        left = tmp_path / f"left-{number}"
        shutil.copytree(tmp_path / "state", left)
        after_the_kill = Journal(left)
        assert all_records(after_the_kill._history)[-1].basis == record.basis
        after_the_kill.close()
    journal.close()


async def test_policy_is_stored_once(journal):
    with closing(sqlite3.connect(journal.path)) as db, db:
        assert db.execute("SELECT count(*) FROM policies").fetchone() == (1,)


def test_every_step_of_a_failover_has_a_rule():
    for record in decisions():
        why = replay(record).explanation
        assert why.rule, name_of(record.basis.before.state)
        assert why.event
        if isinstance(record.basis.event, Observed) and why.diagnosis is not None:
            assert why.row


async def test_explanation_omits_saved_standby_settings(tmp_path):
    journal = await journal_with(tmp_path, decisions())
    records = journal.decided("main", 1)
    shown = explanation.text("main", 1, [replay(item) for item in records])
    shown += str(explanation.document("main", 1, [replay(item) for item in records]))
    values = {
        value
        for record in records
        for saved in record.machine.saved.values()
        for _, value in saved.values
        if value
    }
    assert values
    assert [value for value in values if value in shown] == []
    journal.close()


async def test_false_alarm_is_explained_under_its_own_id(tmp_path):
    suspected = [item for item in decisions() if item.entry.to_state is StateName.SUSPECT]
    journal = await journal_with(tmp_path, suspected)
    (doubt,) = journal.doubts("main")
    records = journal.decided("main", f"s{doubt.number}")
    assert [item.entry for item in records] == [item.entry for item in suspected]
    assert replay(records[0]).explanation.diagnosis == "crashed"
    assert journal.decided("main", "s999") == ()
    journal.close()


def test_text_gives_only_reasons_that_are_specific_to_a_step():
    text = explanation.text("main", 1, [replay(item) for item in decisions() if item.epoch])
    reasons = [line.partition("why:")[2].strip() for line in text.splitlines() if "  why:" in line]
    assert reasons == ["Two probes confirmed the failure, 0.27 s apart (minimum 0.15 s)."]
