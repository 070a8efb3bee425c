"""Journals of every version can be read. Damage and lack of space are reported clearly."""

import itertools
import random
import shutil
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from failoverd.core.facts.values import Instant, Now, WallTime
from failoverd.core.state.daemon_restart import restore_machine
from failoverd.core.state.events import OperatorSwitchover, Replied
from failoverd.core.state.results import EffectFailed
from failoverd.core.state.states import Promoting, StateName, name_of
from failoverd.core.wanted_effects import effects_of_state
from failoverd.journal.database_file import OLDEST_SQLITE, require_supported_sqlite
from failoverd.journal.errors import JournalCorrupt, JournalError, JournalFailed
from failoverd.journal.records import Basis
from failoverd.journal.schema import SCHEMA_VERSION
from failoverd.journal.store import Journal
from tests.support.journal_files import CHECKOUT, KEPT, in_a_file_system
from tests.support.journal_records import all_records, keep, records_of, without_view
from tests.support.scripted_failover import POLICY, WALL, Story, evidence, failover
from tests.support.scripted_fallback import fallback
from tests.support.scripted_overload import overloaded


def switchover() -> Story:
    story = Story(policy=replace(POLICY, can_rejoin=True)).all_well()
    story.happens(OperatorSwitchover("ann"))
    return story.answers(limit=1)


def blocked() -> Story:
    story = Story().all_well().primary_dies()
    failed = EffectFailed("no_proof", evidence("its host cannot be reached"))
    story.happens(
        Replied(story.machine.visit, effects_of_state(story.machine, story.policy)[0], failed)
    )
    return story


def killed_during_promotion() -> Story:
    story = Story().all_well().primary_dies()
    while not isinstance(story.machine.state, Promoting):
        story.answers(limit=1)
    return story


STORIES = {
    "main": failover,
    "planned": switchover,
    "stuck": blocked,
    "killed": killed_during_promotion,
}


async def write_of_this_version() -> Path:
    """Write the journal fixture that later versions must read. Run this before a schema change.

    python -c 'import asyncio; from tests.unit.journal.test_schema import *
    asyncio.run(write_of_this_version())'
    """
    directory = KEPT / "made"
    journal = Journal(directory)
    for cluster, story in {**STORIES, "slow": overloaded, "lagging": fallback}.items():
        await keep_with_basis(journal, story(), cluster)
        journal.decided(cluster, 1)
    journal.close()
    with closing(sqlite3.connect(directory / "journal.sqlite3")) as db:
        lines = [*db.iterdump(), f"PRAGMA user_version = {SCHEMA_VERSION};"]
    for file in directory.iterdir():
        file.unlink()
    directory.rmdir()
    file = KEPT / f"schema-{SCHEMA_VERSION}.sql"
    file.write_text("\n".join([*lines, ""]))
    return file


async def keep_with_basis(journal, story, cluster):
    """Append the story's records, each with the inputs of its decision."""
    steps = [step for step in story.steps if step[3] is not None]
    for record, (before, event, _, _, now) in zip(records_of(story, cluster), steps, strict=True):
        basis = Basis(before, event, now, story.policy)
        await journal.append(replace(record, basis=basis))


def opened_from(kept: Path, directory: Path) -> Journal:
    directory.mkdir(mode=0o700)
    with closing(sqlite3.connect(directory / "journal.sqlite3")) as db:
        db.executescript(kept.read_text())
    return Journal(directory)


@pytest.mark.parametrize("kept", sorted(KEPT.glob("*.sql")), ids=lambda path: path.stem)
@pytest.mark.long
async def test_journal_of_each_version_is_read_and_upgraded(kept, tmp_path):
    journal = opened_from(kept, tmp_path / "state")
    machine = journal.latest("main")
    assert machine is not None
    assert (machine.memory.primary, name_of(machine.state)) == ("pg2", StateName.WATCHING)
    assert journal.incidents("main") == (1,)
    entries = journal.entries("main", 1)
    assert entries[-1].entry.to_state is StateName.WATCHING
    assert "pg2 is the primary" in entries[-1].entry.sentence
    assert journal.transitions("main")["confirming", "settling", "automatic"] == 1
    assert len(all_records(journal._history)) > len(entries) - 1
    await keep(journal, failover())
    journal.close()
    with closing(sqlite3.connect(tmp_path / "state/journal.sqlite3")) as db:
        assert db.execute("PRAGMA user_version").fetchone() == (SCHEMA_VERSION,)


MIGRATE = """
import pathlib, sys
from failoverd.journal.database_file import open_database
open_database(pathlib.Path(sys.argv[1]))
"""


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("strace"), reason="strace is not installed")
def test_migration_that_was_killed_before_any_commit_is_finished_at_the_next_start(tmp_path):
    """Outside WAL mode, SQLite commits by removing a file."""
    for number in itertools.count(1):
        file = tmp_path / str(number) / "journal.sqlite3"
        file.parent.mkdir()
        with closing(sqlite3.connect(file)) as db:
            db.executescript((KEPT / f"schema-{SCHEMA_VERSION - 1}.sql").read_text())
            db.execute("PRAGMA journal_mode = WAL")
        kill = f"inject=/^unlink:signal=KILL:when={number}"
        command = ["strace", "-qq", "-e", "/^unlink", "-e", kill, sys.executable, "-c", MIGRATE]
        run = subprocess.run([*command, file], cwd=CHECKOUT, capture_output=True, check=False)
        with closing(Journal(file.parent)) as journal:
            assert journal.latest("main").memory.primary == "pg2"
            assert journal.older_files()
        if run.returncode != -signal.SIGKILL:
            break
    assert (run.returncode, number > 3) == (0, True), run.stderr


def test_every_schema_version_has_a_fixture():
    kept = {int(path.stem.removeprefix("schema-")) for path in KEPT.glob("*.sql")}
    assert set(range(2, SCHEMA_VERSION + 1)) <= kept


@pytest.mark.parametrize("kept", sorted(KEPT.glob("*.sql")), ids=lambda path: path.stem)
@pytest.mark.long
def test_machine_is_restored_from_journal_of_each_version(kept, tmp_path):
    journal = opened_from(kept, tmp_path / "state")
    left = {cluster: journal.latest(cluster) for cluster in STORIES}
    names = {cluster: name_of(machine.state).value for cluster, machine in left.items()}
    assert names == {
        "main": "watching", "planned": "fencing", "stuck": "blocked", "killed": "promoting",
    }  # fmt: skip
    again = Now(Instant(5.0), WallTime(WALL + 200))
    killed = restore_machine(left["killed"], again)
    assert (name_of(killed.state), killed.promotion_requested) == (StateName.STARTING, {"pg2"})
    assert restore_machine(left["main"], again).memory.primary == "pg2"
    assert journal.failovers("main") == {("automatic", "succeeded"): 1}
    for cluster in STORIES:
        steps = journal.decided(cluster, 1)
        assert len(steps) > 0
        assert all(step.basis is not None for step in steps)
    journal.close()


@pytest.fixture
async def written(tmp_path):
    """Return the bytes of a closed journal and the last machine in it."""
    journal = Journal(tmp_path / "whole")
    story = failover()
    await keep(journal, story)
    journal.close()
    return (tmp_path / "whole/journal.sqlite3").read_bytes(), without_view(story.machine)


def cut_off(data, rng):
    return data[: rng.randrange(1, len(data))]


def with_a_block_of_noise(data, rng):
    at = rng.randrange(0, len(data), 512)
    return data[:at] + rng.randbytes(512) + data[at + 512 :]


def with_a_page_of_nothing(data, rng):
    at = rng.randrange(0, len(data), 4096)
    return data[:at] + bytes(4096) + data[at + 4096 :]


@pytest.mark.parametrize("damage", [cut_off, with_a_block_of_noise, with_a_page_of_nothing])
@pytest.mark.campaign
async def test_damaged_journal_returns_correct_machine_or_raises(written, tmp_path, damage):
    """It must never return a wrong machine, because the daemon would act on it."""
    whole, last = written
    refused = 0
    for seed in range(40):
        directory = tmp_path / f"{seed}"
        directory.mkdir(mode=0o700)
        (directory / "journal.sqlite3").write_bytes(damage(whole, random.Random(seed)))
        try:
            journal = Journal(directory)
        except JournalError as error:
            assert "journal.sqlite3" in str(error)
            refused += 1
            continue
        try:
            assert journal.latest("main") == last
            all_records(journal._history)
        except JournalCorrupt as error:
            assert "move the file aside" in str(error)
            refused += 1
        finally:
            journal.close()
    assert refused > 0


async def test_moving_damaged_journal_aside_allows_a_fresh_start(written, tmp_path):
    whole, _ = written
    directory = tmp_path / "state"
    directory.mkdir(mode=0o700)
    file = directory / "journal.sqlite3"
    file.write_bytes(whole[: len(whole) // 2])
    with pytest.raises(JournalCorrupt, match="move the file aside and start failoverd again"):
        Journal(directory)
    file.rename(directory / "journal.damaged")
    journal = Journal(directory)
    assert journal.latest("main") is None
    journal.close()


FILL = """
import asyncio, sys
from pathlib import Path
from failoverd.core.state.states import StateName
from failoverd.core.state.states import name_of
from failoverd.journal.store import Journal
from failoverd.journal.errors import JournalFailed
from tests.support.scripted_failover import failover
from tests.support.journal_records import records_of, all_records

async def fill():
    journal = Journal(Path(sys.argv[1]) / "state")
    kept = 0
    try:
        for _ in range(1000):
            for record in records_of(failover()):
                await journal.append(record)
                kept += 1
    except JournalFailed as error:
        print(f"refused after {kept}: {error}")
    assert len(all_records(journal._history)) == kept
    (Path(sys.argv[1]) / "ballast").unlink()
    await journal.append(record)
    print("goes on")
    journal.close()

asyncio.run(fill())
"""
OPEN = """
import sys
from pathlib import Path
from failoverd.core.state.states import StateName
from failoverd.core.state.states import name_of
from failoverd.journal.store import Journal
from failoverd.journal.errors import JournalFailed
try:
    Journal(Path(sys.argv[1]) / "state")
except JournalFailed as error:
    print(error)
"""
READ_WHEN_FULL = """
import contextlib, sys
from pathlib import Path
from failoverd.journal.errors import JournalError
from failoverd.journal.reader import read_only
from failoverd.journal.store import Journal
state = Path(sys.argv[1]) / "state"
Journal(state).close()
(state / "journal.sqlite3-shm").unlink(missing_ok=True)
with contextlib.suppress(OSError):
    (state.parent / "ballast").write_bytes(bytes(4 << 20))
try:
    with read_only(state) as journal:
        journal.incidents("main")
except JournalError as error:
    print(error)
"""


@pytest.mark.long
def test_append_fails_on_full_disk_and_succeeds_once_space_is_freed(tmp_path):
    output = in_a_file_system(
        'mount -t tmpfs -o size=2m tmpfs "$2" && head -c 1m /dev/zero >"$2/ballast"', FILL, tmp_path
    )
    assert "refused after" in output
    assert "journal.sqlite3: database or disk is full" in output
    assert output.endswith("goes on\n")


@pytest.mark.long
def test_journal_that_a_full_disk_keeps_from_being_read_is_not_called_corrupt(tmp_path):
    output = in_a_file_system('mount -t tmpfs -o size=2m tmpfs "$2"', READ_WHEN_FULL, tmp_path)
    assert "cannot be read" in output
    assert "aside" not in output


@pytest.mark.long
def test_read_only_state_directory_is_reported_at_startup(tmp_path):
    (tmp_path / "state").mkdir()
    output = in_a_file_system(
        'mount --bind "$2" "$2" && mount -o remount,bind,ro "$2"', OPEN, tmp_path
    )
    assert "the state directory cannot be used" in output
    assert "Read-only file system" in output


def test_too_old_sqlite_is_rejected_before_anything_is_written(tmp_path, monkeypatch):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 7, 17))
    monkeypatch.setattr(sqlite3, "sqlite_version", "3.7.17")
    with pytest.raises(JournalFailed, match=r"needs SQLite [\d.]+ or later.* 3\.7\.17\. Upgrade"):
        Journal(tmp_path)
    assert list(tmp_path.iterdir()) == []


def test_oldest_supported_sqlite_is_accepted(monkeypatch):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", OLDEST_SQLITE)
    require_supported_sqlite()
