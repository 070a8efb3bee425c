"""Compatibility of stored data with every release, and of the interfaces with the previous one.

Code may be moved and renamed freely. These tests fail when that changes a name that operators,
programs or other versions of the daemon rely on.

- `stored_shape.json`, `every_class.jsonl`: classes, fields and values in journals and in etcd.
  `failoverd/journal/stored_names.py` gives the stored names of renamed ones.
- `later_classes.json`: the original fields of later classes. Add a class when it is released.
- `journal.sql.gz`, `etcd.json`: data written by a daemon of the first release.
- `outputs.json`: the previous release's metrics, keys of the HTTP documents, commands, log fields,
  variables for operators' programs, and host program protocol. It has no sentences.

Additions are allowed and removals are not, so only a release records `outputs.json` again.
"""

import gzip
import json
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from failoverd.journal.store import Journal

HERE = Path(__file__).parent


@pytest.fixture(scope="session")
def old_journal():
    """Return the SQL dump of a journal written by the first release."""
    return gzip.decompress((HERE / "journal.sql.gz").read_bytes()).decode()


@pytest.fixture(scope="session")
def journal(old_journal, tmp_path_factory):
    """Yield the first release's journal, opened by the current code."""
    directory = tmp_path_factory.mktemp("state")
    with closing(sqlite3.connect(directory / "journal.sqlite3")) as db:
        db.executescript(old_journal)
    opened = Journal(directory)
    yield opened
    opened.close()


@pytest.fixture(scope="session")
def still_there():
    """Return a function that asserts that `current` has everything recorded under `name`."""
    recorded = json.loads((HERE / "outputs.json").read_text())

    def check(name, current):
        assert list(_missing(recorded[name], json.loads(json.dumps(current)), name)) == []

    return check


def _missing(was, now, where):
    if isinstance(was, dict) and isinstance(now, dict):
        for key, value in was.items():
            if key in now:
                yield from _missing(value, now[key], f"{where}: {key}")
            else:
                yield f"{where}: {key}"
    elif isinstance(was, list) and isinstance(now, list):
        yield from (f"{where}: {item}" for item in was if item not in now)
    elif was != now and not (where.endswith(": required") and was):  # It may become optional.
        yield f"{where}: {was!r} is {now!r}"
