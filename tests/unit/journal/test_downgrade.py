"""After an upgrade, the previous release can start again from the copy of its journal."""

import asyncio
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from failoverd.journal.store import Journal
from tests.support.journal_files import KEPT
from tests.support.journal_records import keep
from tests.support.releases import PREVIOUS, package_before
from tests.support.scripted_failover import failover

pytestmark = pytest.mark.long

READ_JOURNAL = """
import sys
from pathlib import Path
from failoverd.journal.schema import SCHEMA_VERSION
from failoverd.journal.store import Journal
journal = Journal(Path(sys.argv[1]))
machine = journal.latest("main")
state = type(machine.state).__name__
print(SCHEMA_VERSION, machine.memory.primary, state, journal.incidents("main"))
journal.close()
"""


def read_with_previous_release(directory):
    return subprocess.run(
        [sys.executable, "-c", READ_JOURNAL, str(directory)],
        env={"PYTHONPATH": str(package_before())}, cwd=directory, capture_output=True,
        text=True, check=False,
    )  # fmt: skip


@pytest.mark.campaign
def test_previous_release_refuses_the_new_journal_and_starts_from_its_copy(tmp_path):
    schema = PREVIOUS.journal_schema
    with closing(sqlite3.connect(tmp_path / "journal.sqlite3")) as db:
        db.executescript((KEPT / f"schema-{schema}.sql").read_text())
    journal = Journal(tmp_path)
    asyncio.run(keep(journal, failover()))
    (copy,) = journal.older_files()
    journal.close()
    assert "written by a newer version" in read_with_previous_release(tmp_path).stderr
    for file in tmp_path.glob("journal.sqlite3*"):
        file.unlink()
    copy.rename(tmp_path / "journal.sqlite3")
    result = read_with_previous_release(tmp_path)
    assert result.stdout == f"{schema} pg2 Watching (1,)\n", result.stderr
