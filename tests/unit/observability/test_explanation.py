"""What was decided can be decided again, and says by which row and which rule."""

from __future__ import annotations

import shutil
import sqlite3
from contextlib import closing
from dataclasses import replace

import pytest

from failoverd.core.reporting import journal_entry
from failoverd.core.state.events import Observed
from failoverd.core.state.states import Fencing, StateName, name_of
from failoverd.journal.records import replay
from failoverd.journal.store import Journal
from failoverd.observability import explanation
from tests.support.decisions import decisions
from tests.support.journal_records import all_records
from tests.support.scripted_failover import PG2


async def kept(directory, records):
    journal = Journal(directory)
    for record in records:
        await journal.append(record)
    journal.close()
    return Journal(directory)


@pytest.fixture
async def journal(tmp_path):
    opened = await kept(tmp_path / "state", decisions())
    yield opened
    opened.close()


async def test_each_decision_of_an_incident_comes_out_the_same_from_the_journal(journal):
    replayed = [replay(record) for record in journal.decided("main", 1)]
    assert len(replayed) == 8
    assert [one.differs for one in replayed] == [()] * len(replayed)
    assert all(one.explanation is not None for one in replayed)
    said = explanation.text("main", 1, replayed)
    assert f"{len(replayed)} of {len(replayed)} steps" in said
    assert "each came out the same" in said


async def test_the_decision_to_fence_names_its_row_and_its_figures(journal):
    begun = next(
        one for one in map(replay, journal.decided("main", 1))
        if one.record.entry.to_state is StateName.FENCING
    ).explanation  # fmt: skip
    assert begun.diagnosis == "crashed"
    assert begun.calls == "after_two_looks"
    assert "demoted" in begun.ruled_out
    assert begun.rule == "Two looks showed it, 0.27 s apart (0.15 s are enough)."


async def test_what_would_be_decided_otherwise_now_is_told(journal):
    begun, *_ = journal.decided("main", 1)
    basis = replace(begun.basis, policy=replace(begun.basis.policy, fast_path=False))
    other = replay(replace(begun, basis=basis))
    assert "state" in other.differs
    assert "to_state" in other.differs
    document = explanation.document("main", 1, [other])
    assert not document["same"]
    assert "come out otherwise now" in explanation.text("main", 1, [other])


async def test_what_the_release_before_did_not_know_is_no_difference(journal):
    """Of several daemons one may still be of that release, and finish a failover."""
    last = next(one for one in journal.decided("main", 1) if one.entry.old_primary)
    older = replace(last, entry=replace(last.entry, old_primary=None))
    assert replay(older).differs == ()
    wrong = replace(last, entry=replace(last.entry, old_primary=PG2))
    assert replay(wrong).differs == ("old_primary",)


async def test_other_words_for_the_same_decision_are_no_difference(journal, monkeypatch):
    """A journal is read for years, and sentences get better."""
    monkeypatch.setattr(journal_entry, "state_change_text", lambda *_: "another sentence")
    for record in journal.decided("main", 1):
        state, entry = record.machine.state, record.entry
        if isinstance(state, Fencing):
            state = replace(state, why="said otherwise")
        old = replace(record, machine=replace(record.machine, state=state))
        assert replay(old).differs == ()
        assert replay(replace(old, entry=replace(entry, diagnosis="hung"))).differs == (
            "diagnosis",
        )


async def test_a_decision_stands_where_its_basis_was_not_kept(tmp_path):
    journal = await kept(tmp_path, (replace(one, basis=None) for one in decisions()))
    replayed = [replay(record) for record in journal.decided("main", 1)]
    assert [one.explanation for one in replayed] == [None] * len(replayed)
    assert "was not kept" in explanation.text("main", 1, replayed)
    journal.close()


async def test_a_daemon_that_is_killed_right_after_a_decision_has_kept_its_basis(tmp_path):
    journal = Journal(tmp_path / "state")
    of_an_incident = [one for one in decisions() if one.epoch]
    assert len(of_an_incident) == 8
    for number, record in enumerate(of_an_incident):
        await journal.append(record)
        left = tmp_path / f"left-{number}"
        shutil.copytree(tmp_path / "state", left)
        after_the_kill = Journal(left)
        assert all_records(after_the_kill._history)[-1].basis == record.basis
        after_the_kill.close()
    journal.close()


async def test_a_policy_is_kept_once(journal):
    with closing(sqlite3.connect(journal.path)) as db, db:
        assert db.execute("SELECT count(*) FROM policies").fetchone() == (1,)


def test_every_step_of_a_failover_has_a_rule():
    for record in decisions():
        why = replay(record).explanation
        assert why.rule, name_of(record.basis.before.state)
        assert why.event
        if isinstance(record.basis.event, Observed) and why.diagnosis is not None:
            assert why.row


async def test_no_password_of_a_frozen_standby_is_shown(tmp_path):
    journal = await kept(tmp_path, decisions())
    found = journal.decided("main", 1)
    shown = explanation.text("main", 1, [replay(one) for one in found])
    shown += str(explanation.document("main", 1, [replay(one) for one in found]))
    values = {
        value
        for record in found
        for saved in record.machine.saved.values()
        for _, value in saved.values
        if value
    }
    assert values
    assert [value for value in values if value in shown] == []
    journal.close()


async def test_a_false_alarm_is_explained_by_its_own_number(tmp_path):
    suspected = [one for one in decisions() if one.entry.to_state is StateName.SUSPECT]
    journal = await kept(tmp_path, suspected)
    (doubt,) = journal.doubts("main")
    found = journal.decided("main", f"s{doubt.number}")
    assert [one.entry for one in found] == [one.entry for one in suspected]
    assert replay(found[0]).explanation.diagnosis == "crashed"
    assert journal.decided("main", "s999") == ()
    journal.close()
