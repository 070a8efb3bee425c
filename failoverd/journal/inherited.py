"""Remembers the clusters that were monitored by a release whose logins verified no server.

Such a cluster keeps its logins until setup has converted it (config/encryption.py). Only the schema
of the journal shows that release, so the daemon takes note of the clusters before it migrates that.
"""

import contextlib
import os
import sqlite3
from collections.abc import Collection
from pathlib import Path

from failoverd.durable_file import write_file
from failoverd.journal.database_file import clusters_in
from failoverd.journal.errors import JournalFailed
from failoverd.journal.reader import FILE_NAME

FIRST_VERIFYING_SCHEMA = 10
_TEXT = "An earlier release monitored this cluster. Setup must convert its logins.\n"


def _note_file(directory: Path, cluster: str) -> Path:
    return directory / f"{cluster}.inherited"


def is_noted(directory: Path, cluster: str) -> bool:
    return os.path.lexists(_note_file(directory, cluster))


def is_inherited(directory: Path, cluster: str, *, is_shared: bool) -> bool:
    """Return whether an earlier release has monitored the cluster, even before the migration.

    With `is_shared`, the journal need not name it, because another daemon may always have led.
    """
    if is_noted(directory, cluster):
        return True
    uri = f"{(directory / FILE_NAME).absolute().as_uri()}?mode=ro"
    with (
        contextlib.suppress(sqlite3.Error),
        contextlib.closing(sqlite3.connect(uri, uri=True)) as db,
    ):
        (version,) = db.execute("PRAGMA user_version").fetchone()
        is_earlier = 0 < version < FIRST_VERIFYING_SCHEMA
        return is_earlier and (is_shared or cluster in clusters_in(db, version))
    return False


def note_inherited(directory: Path, clusters: Collection[str], *, is_shared: bool) -> None:
    """Take note of those clusters that are inherited. Raises JournalFailed."""
    for cluster in clusters:
        file = _note_file(directory, cluster)
        if not is_noted(directory, cluster) and is_inherited(
            directory, cluster, is_shared=is_shared
        ):
            try:
                write_file(file, _TEXT)
            except OSError as error:
                raise JournalFailed(f"{file} cannot be written: {error}") from error
