"""Only a cluster that an earlier release has monitored keeps its unverified logins."""

import sqlite3
from contextlib import closing

import pytest

from failoverd.journal.inherited import FIRST_VERIFYING_SCHEMA, is_inherited, note_inherited
from failoverd.journal.store import Journal
from tests.support.journal_files import KEPT


def restore(directory, schema):
    with closing(sqlite3.connect(directory / "journal.sqlite3")) as db:
        db.executescript((KEPT / f"schema-{schema}.sql").read_text())


def inherited(directory, *, is_shared=False):
    return [
        name for name in ("main", "added") if is_inherited(directory, name, is_shared=is_shared)
    ]


@pytest.mark.parametrize("schema", [2, 9, 10])
def test_cluster_of_an_earlier_journal_stays_inherited_after_the_migration(tmp_path, schema):
    restore(tmp_path, schema)
    expected = ["main"] if schema < FIRST_VERIFYING_SCHEMA else []
    assert inherited(tmp_path) == expected
    note_inherited(tmp_path, ["main", "added"], is_shared=False)
    Journal(tmp_path).close()
    assert inherited(tmp_path) == inherited(tmp_path, is_shared=True) == expected


def test_daemon_that_never_led_inherits_every_configured_cluster(tmp_path):
    restore(tmp_path, 9)
    assert inherited(tmp_path, is_shared=True) == ["main", "added"]


@pytest.mark.parametrize("content", [None, b"", b"not a database" * 100])
def test_missing_or_damaged_journal_makes_no_cluster_inherited(tmp_path, content):
    if content is not None:
        (tmp_path / "journal.sqlite3").write_bytes(content)
    assert inherited(tmp_path, is_shared=True) == []
