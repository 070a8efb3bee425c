"""Creates, opens and migrates the journal's SQLite file.

A file from an older version, or a damaged one, is never repaired in place: a new file replaces it,
and the old one is kept under another name.
"""

import contextlib
import os
import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from failoverd.durable_file import exists, put_in_place
from failoverd.journal.errors import JournalFailed, corrupt, is_corrupt
from failoverd.journal.queries import History, ends_of_incident, latest_epochs
from failoverd.journal.schema import (
    ENABLE_SHRINKING,
    KEPT_INCIDENTS,
    SCHEMA,
    SCHEMA_VERSION,
    MachineRow,
    machines_of,
    put_machine,
    transaction,
)

DAMAGED = "journal-damaged-*.sqlite3"
"""The file name pattern of damaged journal files, which are kept when they are replaced."""

OLDEST_SQLITE = (3, 38)
"""The first version in which the JSON functions are built in by default."""

_FIRST_WITH_MACHINES = 3
"""The first schema that has the table `machines`."""

MIGRATED_HISTORY_BYTES = 8 << 20
"""Roughly how many bytes of history are copied when an old journal file is migrated.

The limit keeps the migration from delaying the start of monitoring.
"""


def require_supported_sqlite() -> None:
    """Raise JournalFailed if Python's SQLite library cannot run the journal's statements."""
    if sqlite3.sqlite_version_info < OLDEST_SQLITE:
        oldest = ".".join(map(str, OLDEST_SQLITE))
        raise JournalFailed(
            f"the journal needs SQLite {oldest} or later, but this Python uses SQLite"
            f" {sqlite3.sqlite_version}. Upgrade the SQLite library, or use another Python"
        )


_INDEX_IN_MEMORY = "&vfs=unix-excl"
"""The option that keeps the index of SQLite's log in memory, and locks other processes out.

SQLite otherwise truncates and regrows its -shm file at each start, which fails on a full disk.
"""


def open_database(path: Path) -> tuple[sqlite3.Connection, sqlite3.Connection]:
    """Return a write connection and a read connection. An older file is migrated first."""
    try:
        # Create the file ourselves, so that it never has wider permissions. SQLite gives the -wal
        # and -shm files the same ones.
        os.close(os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600))
        path.chmod(0o600)
        try:
            return _open_both(path, "")
        except sqlite3.OperationalError as error:
            if not error.sqlite_errorname.startswith("SQLITE_IOERR_SHM"):
                raise
            return _open_both(path, _INDEX_IN_MEMORY)
    except (sqlite3.Error, OSError) as error:
        if is_corrupt(error):
            raise corrupt(path, str(error)) from error
        raise JournalFailed(f"{path} cannot be written: {error}") from error


def _open_both(path: Path, options: str) -> tuple[sqlite3.Connection, sqlite3.Connection]:
    _migrate(path, options)
    with contextlib.ExitStack() as cleanup:
        writer = cleanup.enter_context(contextlib.closing(_connect(path, f"rw{options}")))
        reader = cleanup.enter_context(contextlib.closing(_connect(path, f"ro{options}")))
        _write_schema_version(writer)  # Fail now if the file is not writable.
        cleanup.pop_all()
    return writer, reader


def begin_log_anew(db: sqlite3.Connection) -> None:
    """Checkpoint and restart SQLite's write-ahead log, keeping its disk space for reuse."""
    db.execute("PRAGMA wal_checkpoint(RESTART)").fetchall()
    _write_schema_version(db)


def remove_log(path: Path) -> None:
    """Remove the write-ahead log of a closed SQLite file.

    SQLite removes it only when the last connection to close is a writer.
    """
    with contextlib.suppress(sqlite3.Error), contextlib.closing(_open(path)) as db:
        db.execute("PRAGMA user_version").fetchone()


def _write_schema_version(db: sqlite3.Connection) -> None:
    with transaction(db):
        db.execute(f"PRAGMA user_version = {SCHEMA_VERSION}")


def _connect(path: Path, mode: str) -> sqlite3.Connection:
    db = _open(path, mode)
    try:
        db.execute("PRAGMA journal_mode = WAL")
        db.execute("PRAGMA synchronous = FULL")
    except sqlite3.Error:
        db.close()
        raise
    return db


def _open(path: Path, mode: str = "rw") -> sqlite3.Connection:
    where = f"{path.absolute().as_uri()}?mode={mode}"
    return sqlite3.connect(
        where, isolation_level=None, check_same_thread=False, timeout=1.0, uri=True
    )


def _migrate(path: Path, options: str) -> None:
    # Read-only leaves SQLite's log untouched, but cannot roll back an interrupted transaction. The
    # file is outside WAL mode while it is being created or migrated.
    needs_rollback = exists(path.with_name(f"{path.name}-journal"))
    with contextlib.ExitStack() as cleanup:
        mode = "rw" if needs_rollback else "ro"
        db = cleanup.enter_context(contextlib.closing(_open(path, mode + options)))
        if options:
            # Only a writer takes the lock. It closes first, so that SQLite keeps the log's space.
            writer = cleanup.enter_context(contextlib.closing(_open(path, f"rw{options}")))
            writer.execute("PRAGMA user_version").fetchone()
        (version,) = db.execute("PRAGMA user_version").fetchone()
    if version > SCHEMA_VERSION:
        raise JournalFailed(
            f"{path} was written by a newer version of failoverd (journal schema {version})"
        )
    if version == SCHEMA_VERSION:
        return
    with contextlib.closing(_open(path)) as db:
        if not version:
            db.execute(ENABLE_SHRINKING)
            with transaction(db):
                _create(db)
            return
        if version >= _FIRST_WITH_MACHINES:
            machines = [
                *machines_of(db.execute("SELECT * FROM machines").fetchall(), path).values()
            ]
        else:
            machines = [
                MachineRow(*row)
                for name in _clusters(db)
                for row in db.execute(_LAST_MACHINE, (name,))
            ]
        (last,) = db.execute("SELECT max(id) FROM records").fetchone()
        counts = counted(db)
        db.execute("PRAGMA journal_mode = DELETE")  # Merge the log into the main file.
    replace_file(path, "before", machines, counts, last or 0, with_incidents=True)


def _create(db: sqlite3.Connection) -> None:
    """Create the tables. Call it in a transaction, after `PRAGMA auto_vacuum`."""
    statement = ""
    for line in SCHEMA.splitlines(keepends=True):
        statement += line
        if sqlite3.complete_statement(statement):
            db.execute(statement)
            statement = ""
    db.execute(f"PRAGMA user_version = {SCHEMA_VERSION}")


def clusters_in(db: sqlite3.Connection, version: int) -> list[str]:
    """Return the clusters whose state a file with this schema holds."""
    if version < _FIRST_WITH_MACHINES:
        return [*_clusters(db)]
    return [name for (name,) in db.execute("SELECT cluster FROM machines")]


def _clusters(db: sqlite3.Connection) -> Iterator[str]:
    """Yield the cluster names with one index lookup each, however many records there are."""
    cluster = ""
    while (
        row := db.execute(
            "SELECT min(cluster) FROM records WHERE cluster > ?", (cluster,)
        ).fetchone()
    )[0] is not None:
        yield (cluster := row[0])


_LAST_MACHINE = (
    "SELECT cluster, at, version, machine FROM records WHERE cluster = ? ORDER BY id DESC LIMIT 1"
)

Counts = Mapping[str, Sequence[tuple[Any, ...]]]
"""The rows of the journal's counter tables, `transitions` and `failovers`, by table name."""


def counted(db: sqlite3.Connection) -> Counts:
    return {
        table: db.execute(f"SELECT * FROM {table}").fetchall()
        for table in ("transitions", "failovers")
    }


def replace_file(
    path: Path,
    why: str,
    machines: Sequence[MachineRow],
    counts: Counts,
    last: int,
    *,
    with_incidents: bool = False,
) -> Path:
    """Replace the journal with a new file that holds the given cluster states.

    New records get IDs above the one given as `last`.

    The old file must not be open anywhere. It is kept under another name, which is returned.
    """
    new = path.with_suffix(".new")
    new.unlink(missing_ok=True)
    os.close(os.open(new, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600))
    with contextlib.closing(sqlite3.connect(new, isolation_level=None)) as db:
        db.execute(ENABLE_SHRINKING)
        if with_incidents:
            db.execute("ATTACH ? AS old", (str(path),))
        with transaction(db):
            _create(db)
            for row in machines:
                put_machine(db, row)
            for table, rows in counts.items():
                for values in rows:
                    db.execute(
                        f"INSERT INTO {table} VALUES ({', '.join('?' * len(values))})", values
                    )
            if with_incidents:
                _copy_incidents(db, [row.cluster for row in machines])
            db.execute("DELETE FROM sqlite_sequence")
            db.execute("INSERT INTO sqlite_sequence VALUES ('records', ?)", (last,))
    if exists(path.with_name(f"{path.name}-wal")):
        raise JournalFailed(f"{path} is open in another program, or its disk is failing")
    aside = _next_name(path, why)
    os.link(path, aside)
    put_in_place(new, path)
    return aside


def _next_name(path: Path, why: str) -> Path:
    """Return a name for a replaced file. The newest has the highest number, even after a gap."""
    prefix = f"{path.stem}-{why}-"
    numbers = (file.stem.removeprefix(prefix) for file in path.parent.glob(f"{prefix}*"))
    highest = max((int(number) for number in numbers if number.isdecimal()), default=0)
    return path.with_name(f"{prefix}{highest + 1}{path.suffix}")


def _copy_incidents(db: sqlite3.Connection, clusters: Sequence[str]) -> None:
    """Copy each cluster's latest incidents from the old file, up to a size limit."""
    room = MIGRATED_HISTORY_BYTES
    epochs = {cluster: latest_epochs(db, cluster, KEPT_INCIDENTS, "old.") for cluster in clusters}
    for nth in range(KEPT_INCIDENTS):
        for cluster, latest in epochs.items():
            if nth < len(latest) and room > 0:
                room -= _copy_incident(db, cluster, latest[nth])
    db.execute(
        "INSERT INTO policies SELECT * FROM old.policies WHERE digest IN (SELECT policy FROM bases)"
    )


def _copy_incident(db: sqlite3.Connection, cluster: str, epoch: int) -> int:
    """Copy one incident's records from the old journal file, and return their size in bytes."""
    parameters = {"cluster": cluster, "epoch": epoch}
    numbers = [number for (number,) in db.execute(ends_of_incident("old."), parameters)]
    numbers += [number for (number,) in db.execute(_BEFORE_INCIDENT, (cluster, min(numbers)))]
    for number in numbers:
        for table, key in (("records", "id"), ("bases", "record")):
            query = f"SELECT * FROM old.{table} WHERE {key} = ?"
            db.execute(f"INSERT OR IGNORE INTO {table} {query}", (number,))
    return sum(db.execute(_SIZE, (number,)).fetchone()[0] for number in numbers)


_BEFORE_INCIDENT = """
SELECT id FROM (
    SELECT id, epoch FROM old.records WHERE cluster = ? AND id < ? ORDER BY id DESC LIMIT 2)
WHERE epoch = 0
"""
"""A query for the records just before an incident, in which the failure was first suspected."""

_SIZE = """
SELECT length(entry) + length(machine) + coalesce(length(view), 0)
    + coalesce((SELECT length(before) + length(event) FROM bases WHERE record = id), 0)
FROM records WHERE id = ?
"""


@contextlib.contextmanager
def older_file(path: Path, *, immutable: bool = True) -> Iterator[History]:
    """Open a journal file for reading, and close it again so that deleting it frees its space.

    Pass `immutable=False` for the current file, whose last records may be only in SQLite's
    write-ahead log.
    """
    try:
        db = _open(path, "ro&immutable=1" if immutable else "ro")
    except sqlite3.Error as error:
        raise corrupt(path, str(error)) from error
    with contextlib.closing(db):
        if not immutable:
            _require_readable(db, path)
        yield History(path, db)


def _require_readable(db: sqlite3.Connection, path: Path) -> None:
    """Raise JournalFailed if SQLite cannot begin to read, as when its -shm file cannot grow."""
    try:
        db.execute("PRAGMA user_version").fetchone()
    except sqlite3.Error as error:
        if is_corrupt(error):
            raise corrupt(path, str(error)) from error
        raise JournalFailed(
            f"{path} cannot be read: {error}. If its disk is full, free some space or start the"
            " daemon: systemctl start failoverd"
        ) from error
