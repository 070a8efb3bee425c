"""A large journal opens quickly, stays within its size limit, and survives damage."""

import asyncio
import sqlite3
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from failoverd.core.state.events import Replied
from failoverd.core.state.results import EffectFailed
from failoverd.core.state.states import Blocked, Fencing
from failoverd.core.wanted_effects import effects_of_state
from failoverd.journal.errors import JournalFailed
from failoverd.journal.pruning import LOG_BYTES, ROOM_BYTES, Bounds
from failoverd.journal.records import Basis, Record, replay
from failoverd.journal.schema import EACH_END, KEPT_INCIDENTS
from failoverd.journal.store import Journal
from failoverd.observability.history import Incidents
from tests.support.journal_files import KEPT, in_a_file_system
from tests.support.journal_records import all_upkeep, keep, records_of, without_view
from tests.support.large_journal import MANY, fill
from tests.support.scripted_failover import Story, evidence, failover

pytestmark = pytest.mark.long

MB = 1 << 20


@contextmanager
def reads_at_most(size):
    """Assert that the block reads less than `size` bytes, cached or not (rchar in proc(5))."""

    def read():
        return int(Path("/proc/self/io").read_text().split()[1])

    before = read()
    yield
    assert read() - before < size


@pytest.fixture
def old(tmp_path):
    """Return a directory with a large journal of the first release whose last record is recent."""
    with closing(sqlite3.connect(tmp_path / "journal.sqlite3")) as db:
        db.executescript((KEPT / "schema-2.sql").read_text())
        (last,) = db.execute("SELECT max(id) FROM records").fetchone()
    fill(tmp_path / "journal.sqlite3", epoch=5, each=1)
    with closing(sqlite3.connect(tmp_path / "journal.sqlite3")) as db, db:
        latest = (
            "SELECT id FROM records WHERE cluster = 'main' AND id <= ? ORDER BY id DESC LIMIT 1"
        )
        values = "cluster, at, epoch, incident, version, entry, machine, view"
        db.execute(
            f"INSERT INTO records ({values}) SELECT {values} FROM records WHERE id = ({latest})",
            (last,),
        )
    return tmp_path


def test_old_journal_is_upgraded_without_reading_its_history(old):
    before = (old / "journal.sqlite3").stat().st_size
    assert before > 40 * MB
    with reads_at_most(4 * MB):
        journal = Journal(old)
        assert journal.latest("main").memory.primary == "pg2"
    assert journal.path.stat().st_size < 4 * MB
    assert len(journal.incidents("main")) == 100
    assert journal.entries("main", 1)[-1].entry.sentence.endswith("primary on timeline 2")
    assert journal.failovers("main") == {("automatic", "succeeded"): 1}
    (kept,) = journal.older_files()
    assert kept.stat().st_size == before
    kept.unlink()
    assert len(journal.incidents("main")) == KEPT_INCIDENTS
    assert journal.entries("main", 1) == ()
    journal.close()


@pytest.mark.campaign
async def test_startup_does_not_read_history(tmp_path):
    journal = Journal(tmp_path)
    story = failover()
    await keep(journal, story)
    journal.close()
    fill(journal.path)
    with reads_at_most(2 * MB):
        again = Journal(tmp_path)
        assert again.latest("main") == without_view(story.machine)
        assert Incidents(again).latest("main")["outcome"] == "succeeded"
    again.close()


@pytest.mark.campaign
async def test_oldest_records_are_pruned_in_small_steps_down_to_size_limit(tmp_path):
    journal = Journal(tmp_path)
    await keep(journal, failover())
    journal.close()
    fill(journal.path)
    again = Journal(tmp_path, Bounds(32 * MB))
    assert again.path.stat().st_size > 40 * MB
    steps = 0
    while await bounded_step(again):
        steps += 1
    assert steps > 100
    again.close()
    assert 24 * MB < again.path.stat().st_size <= 32 * MB
    with closing(sqlite3.connect(again.path)) as db:
        (free,) = db.execute("PRAGMA freelist_count").fetchone()
        (oldest,) = db.execute("SELECT min(id) FROM records WHERE epoch = 0").fetchone()
        (left,) = db.execute("SELECT count(*) FROM records WHERE epoch = 0").fetchone()
    assert ROOM_BYTES <= free * 4096 < 2 * ROOM_BYTES
    assert left > MANY / 4
    assert oldest > MANY / 10
    after = Journal(tmp_path)
    assert len(after.entries("main", 1)) > 5
    after.close()


async def bounded_step(journal):
    """Run one pruning step and assert that its work is bounded, however large the journal is."""
    before = journal._writer.total_changes
    with reads_at_most(8 * MB):
        more = await journal.keep_up()
    assert journal._writer.total_changes - before < 100
    return more


async def test_latest_incidents_are_kept_regardless_of_size_limit(tmp_path):
    journal = Journal(tmp_path, Bounds(1))
    await keep(journal, failover())
    record = next(item for item in records_of(failover()) if item.epoch)
    for number in range(2, 40):
        await journal.append(replace(record, epoch=number))
    await all_upkeep(journal)
    assert journal.incidents("main") == tuple(range(39, 39 - KEPT_INCIDENTS, -1))
    journal.close()


@pytest.mark.campaign
async def test_very_long_incident_keeps_its_first_and_last_records(tmp_path):
    """The journal also stays within its size limit throughout."""
    journal = Journal(tmp_path, Bounds(16 * MB))
    records = [item for item in records_of(failover()) if item.epoch]
    for record in records[:3]:
        await journal.append(record)
    for tens in range(150):
        tried = [replace(records[3].entry, sentence=f"tried {tens} {n} " * 500) for n in range(10)]
        await asyncio.gather(*(journal.append(replace(records[3], entry=item)) for item in tried))
        await all_upkeep(journal)
        assert journal.path.stat().st_size <= 16 * MB
    for record in records[4:]:
        await journal.append(record)
    for _ in range(2):
        entries = journal.entries("main", 1)
        assert len(entries) == 2 * EACH_END + 1
        assert entries[0].entry == records[0].entry
        assert entries[-1].entry == records[-1].entry
        assert "steps are omitted here" in entries[EACH_END].entry.sentence
        assert Incidents(journal).document("main", 1)["outcome"] == "succeeded"
        await all_upkeep(journal)
    journal.close()


@pytest.mark.campaign
async def test_repeated_steps_of_blocked_cluster_are_collapsed_into_a_count(tmp_path):
    journal = Journal(tmp_path)
    story = Story().all_well().primary_dies()
    for _ in range(100):
        assert isinstance(story.machine.state, Fencing)
        failed = EffectFailed("no_proof", evidence("its host cannot be reached"))
        story.happens(
            Replied(story.machine.visit, effects_of_state(story.machine, story.policy)[0], failed)
        )
        assert isinstance(story.machine.state, Blocked)
        story.primary_dies()
        while isinstance(story.machine.state, Blocked):
            story.at += 30
            story.primary_dies()
    for before, event, after, entry, now in story.steps:
        if entry is not None:
            epoch = after.incident.epoch if after.incident else 0
            basis = Basis(before, event, now, story.policy)
            record = Record("main", now.wall, epoch, entry, after, basis)
            await journal.append(record)
    entries = [item.entry for item in journal.entries("main", 1)]
    assert len(entries) < 10
    assert max(item.repeated for item in entries) >= 98
    assert journal.latest("main") == without_view(record.machine)
    assert journal.transitions("main")["fencing", "blocked", "automatic"] == 100
    assert not any(replay(record).differs for record in journal.decided("main", 1))
    incidents = Incidents(journal)
    assert "more times, until +" in incidents.text("main", 1, "full")
    assert incidents.listed("main")[0]["duration_s"] > 2900
    journal.close()


def zero_pages(path, text):
    """Overwrite every database page that contains the text with zeros."""
    data = bytearray(path.read_bytes())
    offset = data.find(text)
    while offset >= 0:
        page = offset // 4096 * 4096
        data[page : page + 4096] = bytes(4096)
        offset = data.find(text, page + 4096)
    path.write_bytes(data)


async def test_damaged_history_raises_alert_and_journal_continues_in_new_file(tmp_path):
    journal = Journal(tmp_path)
    story = failover()
    await keep(journal, story)
    journal.close()
    fill(journal.path, machine='"spoilt"' + " " * 5000, many=100)
    zero_pages(journal.path, b'"spoilt"')
    alerts = []
    again = Journal(tmp_path, alert=alerts.append)
    assert again.latest("main") == without_view(story.machine)
    await all_upkeep(again)
    (aside,) = again.older_files()
    assert alerts == [
        f"the journal was damaged, so failoverd started a new file; the old one is {aside}"
    ]
    assert aside.name == "journal-damaged-1.sqlite3"
    await keep(again, Story().all_well(), "other")
    again.close()
    after = Journal(tmp_path)
    assert after.latest("main") == without_view(story.machine)
    assert sorted(after._machines) == ["main", "other"]
    assert len(after.entries("main", 1)) > 5  # Read from the damaged file.
    assert after.failovers("main") == {("automatic", "succeeded"): 1}
    after.close()


async def test_failed_file_replacement_is_retried_on_next_append(tmp_path):
    alerts = []
    journal = Journal(tmp_path, alert=alerts.append)
    first, second, *_ = records_of(failover())
    await journal.append(first)
    journal._writer.close()
    in_the_way = tmp_path / "journal.new"
    in_the_way.mkdir()
    with pytest.raises(JournalFailed, match="could not be replaced"):
        await journal.append(second)
    assert len(alerts) == 1
    in_the_way.rmdir()
    journal._writer.close()
    await journal.append(second)
    assert journal.latest("main") == without_view(second.machine)
    assert len(journal.older_files()) == 1
    journal.close()


async def test_append_to_damaged_file_is_written_to_a_new_file(tmp_path):
    journal = Journal(tmp_path)
    await keep(journal, failover())
    (page,) = journal._writer.execute(
        "SELECT rootpage FROM sqlite_master WHERE name = 'records'"
    ).fetchone()
    journal.close()
    data = bytearray(journal.path.read_bytes())
    data[(page - 1) * 4096 : page * 4096] = bytes(4096)
    journal.path.write_bytes(data)
    again = Journal(tmp_path)
    *_, last = records_of(Story().all_well())
    await again.append(last)
    assert again.latest("main") == without_view(last.machine)
    assert len(again.older_files()) == 1
    again.close()


FULL = """
import asyncio, sys
from dataclasses import replace
from pathlib import Path
from failoverd.journal import pruning
from failoverd.journal.store import Journal
from tests.support.scripted_failover import failover
from tests.support.journal_records import all_upkeep, keep, records_of

async def go_on():
    pruning.LEFT_ON_DISK_BYTES = 8 << 20
    journal = Journal(Path(sys.argv[1]) / "state")
    await keep(journal, failover())
    await all_upkeep(journal)
    with (Path(sys.argv[1]) / "ballast").open("wb", buffering=0) as ballast:
        try:
            while ballast.write(bytes(4096)):
                pass
        except OSError as error:
            print(error)
    records = [one for one in records_of(failover()) if one.epoch]
    for epoch in range(2, 300):
        for record in records:
            await journal.append(replace(record, epoch=epoch))
        if epoch % 3 == 0:
            await all_upkeep(journal)
    print("goes on")
    journal.close()

asyncio.run(go_on())
"""


@pytest.mark.campaign
def test_reserved_space_lets_failovers_be_journaled_on_full_disk(tmp_path):
    output = in_a_file_system('mount -t tmpfs -o size=24m tmpfs "$2"', FULL, tmp_path)
    assert "No space left on device" in output
    assert output.endswith("goes on\n")


async def test_failovers_after_restart_need_no_new_disk_space(tmp_path):
    """The disk may be full by then, so SQLite's log keeps its size and is overwritten."""
    journal = Journal(tmp_path)
    await keep(journal, failover())
    await all_upkeep(journal)
    files = {file: file.stat().st_size for file in tmp_path.glob("journal.sqlite3*")}
    assert files[tmp_path / "journal.sqlite3-wal"] >= LOG_BYTES
    for epoch in (2, 3, 4):
        journal.close()
        journal = Journal(tmp_path)
        for record in records_of(failover()):
            await journal.append(replace(record, epoch=epoch))
    journal.close()
    assert {file: file.stat().st_size for file in files} == files
