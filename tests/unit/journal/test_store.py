"""Appended records are durable, and a failed append is reported to the caller."""

import asyncio
import contextlib
import os
import sqlite3
import stat
import threading
from dataclasses import replace

import pytest

from failoverd.core.facts.values import WallTime
from failoverd.core.state.results import StillAlive
from failoverd.core.state.states import StateName
from failoverd.journal import store as journal_module
from failoverd.journal.errors import JournalCorrupt, JournalFailed, StateDirectoryInUse
from failoverd.journal.pruning import Bounds
from failoverd.journal.records import Record
from failoverd.journal.store import Journal
from tests.support.journal_records import all_records, all_upkeep, keep, records_of, without_view
from tests.support.scripted_failover import Story, failover


@pytest.fixture
def journal(tmp_path):
    opened = Journal(tmp_path / "state")
    yield opened
    opened.close()


async def test_latest_machine_survives_restart(tmp_path):
    story = failover()
    journal = Journal(tmp_path)
    await keep(journal, story)
    journal.close()
    again = Journal(tmp_path)
    assert again.latest("main") == without_view(story.machine)
    again.close()


async def test_identity_is_unique_per_state_directory_and_survives_restart(tmp_path):
    first = Journal(tmp_path / "one")
    other = Journal(tmp_path / "other")
    assert first.identity != other.identity
    first.close()
    other.close()
    again = Journal(tmp_path / "one")
    assert again.identity == first.identity
    again.close()


async def test_unknown_cluster_has_no_machine(journal):
    assert journal.latest("main") is None


async def test_clusters_have_separate_histories(journal):
    await keep(journal, failover(), "one")
    await keep(journal, Story().all_well(), "two")
    assert journal.incidents("two") == ()
    assert journal.transitions("two") == {("starting", "watching", "automatic"): 1}


async def test_incident_entries_run_from_first_suspicion_to_the_end(journal):
    await keep(journal, failover())
    assert journal.incidents("main") == (1,)
    entries = journal.entries("main", 1)
    assert entries[0].entry.to_state is StateName.SUSPECT
    assert entries[-1].entry.sentence.endswith("pg2 is the primary, on timeline 2.")
    assert (
        "pg1: new connection: connection refused, 0.01 s earlier" in entries[1].entry.observations
    )


async def test_unknown_incident_has_no_entries(journal):
    await keep(journal, failover())
    assert journal.entries("main", 7) == ()


async def test_record_of_decision_includes_the_view(journal):
    story = failover()
    await keep(journal, story)
    deciding = [r for r in all_records(journal._history) if r.entry.to_state is StateName.FENCING]
    assert deciding[0].machine == next(
        after for _, _, after, entry, _ in story.steps if entry == deciding[0].entry
    )


@pytest.mark.long
async def test_pruning_by_age_keeps_machine_counters_and_latest_incidents(tmp_path):
    journal = Journal(tmp_path, Bounds(age_s=30 * 86400.0))
    cancelled = Story().all_well().primary_dies().answers(StillAlive)
    await keep(journal, cancelled)
    old = next(records_of(Story().all_well()))
    later = WallTime(old.at + 31 * 86400)
    await journal.append(Record("other", later, old.epoch, old.entry, old.machine))
    await all_upkeep(journal)
    assert {record.epoch for record in all_records(journal._history)} == {1}
    journal.close()
    again = Journal(tmp_path)
    assert again.latest("main") == without_view(cancelled.machine)
    assert again.failovers("main") == {("automatic", "cancelled"): 1}
    assert again.transitions("main")["starting", "watching", "automatic"] == 1
    assert again.incidents("main") == (1,)
    again.close()


async def test_journal_files_are_private(journal):
    await keep(journal, failover())
    modes = {p.name: stat.S_IMODE(p.stat().st_mode) for p in journal.directory.iterdir()}
    assert set(modes.values()) == {0o600}
    assert {"journal.sqlite3", "journal.sqlite3-wal", "lock"} <= set(modes)
    assert stat.S_IMODE(journal.directory.stat().st_mode) == 0o700


def test_second_open_fails_and_names_the_holding_process(journal):
    with pytest.raises(StateDirectoryInUse, match=f"process {os.getpid()}$"):
        Journal(journal.directory)


def test_close_releases_the_directory(tmp_path):
    Journal(tmp_path).close()
    Journal(tmp_path).close()


async def test_appended_records_are_committed_on_return(journal):
    story = Story().all_well()
    await keep(journal, story)
    other = sqlite3.connect(journal.path)
    (count,) = other.execute("SELECT count(*) FROM records").fetchone()
    other.close()
    assert count == len(story.entries)


@pytest.mark.long
async def test_append_fails_while_database_is_locked(journal):
    story = Story().all_well()
    other = sqlite3.connect(journal.path, isolation_level=None)
    other.execute("BEGIN EXCLUSIVE")
    with pytest.raises(JournalFailed, match="locked"):
        await keep(journal, story)
    other.execute("ROLLBACK")
    other.close()
    await keep(journal, story)
    assert journal.latest("main") is not None


async def test_append_times_out_when_disk_hangs(journal, monkeypatch):
    monkeypatch.setattr(journal_module, "DEADLINE_S", 0.05)
    hangs = threading.Event()
    journal._write_thread.submit(hangs.wait)
    with pytest.raises(JournalFailed, match="did not respond in"):
        await keep(journal, Story().all_well())
    hangs.set()
    await asyncio.get_running_loop().run_in_executor(journal._write_thread, lambda: None)
    assert journal.latest("main") is None


@contextlib.contextmanager
def writing_held(journal):
    """Block the writer thread, so that appends queue up until the block ends."""
    hangs = threading.Event()
    journal._write_thread.submit(hangs.wait)
    try:
        yield
    finally:
        hangs.set()


def one_each(clusters):
    record = next(records_of(Story().all_well()))
    return [replace(record, cluster=f"c{number}") for number in range(clusters)]


@pytest.mark.long
async def test_concurrent_appends_are_batched_into_few_transactions(journal, monkeypatch):
    monkeypatch.setattr(journal_module, "DEADLINE_S", 60.0)  # This tests batching, not speed.
    statements = []
    journal._writer.set_trace_callback(statements.append)
    with writing_held(journal):
        waiting = [asyncio.create_task(journal.append(item)) for item in one_each(1000)]
        await asyncio.sleep(0)
    await asyncio.gather(*waiting)
    assert statements.count("COMMIT") == 1000 / journal_module.AT_ONCE
    assert set(journal._machines) == {f"c{number}" for number in range(1000)}


async def test_records_of_one_append_are_written_atomically(journal):
    records, statements = list(records_of(Story().all_well())), []
    journal._writer.set_trace_callback(statements.append)
    await journal.append(*records)
    assert statements.count("COMMIT") == 1
    assert journal.latest("main").visit == records[-1].machine.visit
    (other,) = one_each(1)
    unwritable = replace(other, machine=replace(other.machine, visit=float("nan")))
    with pytest.raises(JournalFailed):
        await journal.append(other, unwritable)
    assert journal.latest("c0") is None


async def test_unencodable_record_does_not_fail_the_rest_of_its_batch(journal):
    first, second, third = one_each(3)
    second = replace(second, machine=replace(second.machine, visit=float("nan")))
    with writing_held(journal):
        waiting = [asyncio.create_task(journal.append(item)) for item in (first, second, third)]
        await asyncio.sleep(0)
    results = await asyncio.gather(*waiting, return_exceptions=True)
    assert [type(item) for item in results] == [type(None), JournalFailed, type(None)]
    assert tuple(sorted(journal._machines)) == ("c0", "c2")


@pytest.mark.long
async def test_failed_transaction_fails_every_append_in_its_batch(journal):
    other = sqlite3.connect(journal.path, isolation_level=None)
    other.execute("BEGIN EXCLUSIVE")
    with writing_held(journal):
        waiting = [asyncio.create_task(journal.append(item)) for item in one_each(3)]
        await asyncio.sleep(0)
    results = await asyncio.gather(*waiting, return_exceptions=True)
    assert [type(item) for item in results] == [JournalFailed] * 3
    other.execute("ROLLBACK")
    other.close()
    assert tuple(sorted(journal._machines)) == ()


async def test_timed_out_record_is_not_written_later(journal, monkeypatch):
    monkeypatch.setattr(journal_module, "DEADLINE_S", 0.05)
    given_up, waited_for = one_each(2)
    with writing_held(journal), pytest.raises(JournalFailed):
        await journal.append(given_up)
    monkeypatch.undo()
    await journal.append(waited_for)
    assert tuple(sorted(journal._machines)) == ("c1",)


async def test_append_after_close_fails(tmp_path):
    journal = Journal(tmp_path)
    journal.close()
    with pytest.raises(JournalFailed):
        await keep(journal, Story().all_well())


def execute(journal, sql):
    other = sqlite3.connect(journal.path)
    other.execute(sql)
    other.commit()
    other.close()


async def test_machine_with_wrong_checksum_is_rejected(tmp_path):
    journal = Journal(tmp_path)
    await keep(journal, Story().all_well())
    journal.close()
    execute(journal, "UPDATE machines SET machine = replace(machine, 'pg1', 'pg2')")
    with pytest.raises(
        JournalCorrupt, match=r"the checksum of the stored state of cluster main is wrong.*by hand"
    ):
        Journal(tmp_path)


async def test_machine_of_newer_version_is_rejected(tmp_path):
    journal = Journal(tmp_path)
    await keep(journal, Story().all_well())
    journal.close()
    execute(journal, "UPDATE machines SET version = 99")
    again = Journal(tmp_path)
    with pytest.raises(JournalCorrupt, match="newer version"):
        again.latest("main")
    again.close()


def test_file_that_is_not_a_database_is_reported_as_corrupt(tmp_path):
    (tmp_path / "journal.sqlite3").write_bytes(b"this is not a database" * 100)
    with pytest.raises(JournalCorrupt, match=r"journal\.sqlite3 is corrupt"):
        Journal(tmp_path)


def test_file_of_newer_version_is_rejected_and_left_unchanged(tmp_path):
    Journal(tmp_path).close()
    other = sqlite3.connect(tmp_path / "journal.sqlite3")
    other.execute("PRAGMA user_version = 99")
    other.close()
    with pytest.raises(JournalFailed, match=r"newer version of failoverd \(journal schema 99\)"):
        Journal(tmp_path)
    other = sqlite3.connect(tmp_path / "journal.sqlite3")
    assert other.execute("PRAGMA user_version").fetchone() == (99,)
    other.close()


def test_unusable_state_directory_is_reported(tmp_path):
    (tmp_path / "file").write_text("")
    with pytest.raises(JournalFailed, match="cannot be used"):
        Journal(tmp_path / "file" / "state")
