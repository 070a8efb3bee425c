"""The journal's SQLite file: its lock, its tables, and the mapping between records and rows.

Each cluster's state has its own checksummed row, so startup needs to read nothing else. Each
decision is stored with its inputs (its basis), for `failoverd explain`. A file from an older
version, or a damaged one, is never repaired in place: a new file replaces it, and the old one is
kept under another name.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import itertools
import os
import secrets
import sqlite3
import threading
import time
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, TypeVar, cast

from failoverd.core.facts.cluster import ClusterView, Epoch, Now, WallTime
from failoverd.core.policy import Policy
from failoverd.core.reporting.journal_entry import ADOPTED, EntryKind, IncidentOutcome, JournalEntry
from failoverd.core.state.events import Event
from failoverd.core.state.machine import Machine
from failoverd.core.state.results import ANSWERS, Rejoined
from failoverd.core.state.states import StateName
from failoverd.durable_file import create_directory, put_in_place, write_file
from failoverd.journal.codec import VERSION, RecordError, dumps, loads
from failoverd.journal.records import (
    Basis,
    FalseAlarm,
    Record,
    TimedEntry,
    commits_resumed,
    false_alarms,
)

DAMAGED = "journal-damaged-*.sqlite3"
"""The file name pattern of damaged journal files, which are kept when they are replaced."""

OLDEST_SQLITE = (3, 26)
"""The oldest supported SQLite version, which is the one in RHEL 8.

Every statement must work on it. For example, an upsert must name its key columns.
"""

SCHEMA_VERSION = 8
"""The version of the journal's format.

Versions 4 to 8 have the same tables as version 3. The number was raised because their records may
hold data that earlier releases cannot read.
"""

_FIRST_WITH_MACHINES = 3
"""The first schema that has the table `machines`."""

SCHEMA = """
CREATE TABLE machines (
    cluster TEXT PRIMARY KEY, at REAL NOT NULL, version INTEGER NOT NULL, machine TEXT NOT NULL,
    checksum TEXT NOT NULL);
CREATE TABLE records (
    id INTEGER PRIMARY KEY AUTOINCREMENT, cluster TEXT NOT NULL, at REAL NOT NULL,
    epoch INTEGER NOT NULL, incident INTEGER NOT NULL, version INTEGER NOT NULL,
    entry TEXT NOT NULL, machine TEXT NOT NULL, view TEXT);
CREATE INDEX records_cluster ON records (cluster, id);
CREATE INDEX records_epoch ON records (cluster, epoch, id);
CREATE INDEX records_kept ON records (cluster, epoch, id) WHERE incident = 1;
CREATE INDEX records_passing ON records (id) WHERE incident = 0;
CREATE TABLE policies (digest TEXT PRIMARY KEY, policy TEXT NOT NULL);
CREATE TABLE bases (
    record INTEGER PRIMARY KEY, version INTEGER NOT NULL, before TEXT NOT NULL,
    event TEXT NOT NULL, now TEXT NOT NULL, policy TEXT NOT NULL);
CREATE INDEX bases_policy ON bases (policy);
CREATE TRIGGER record_gone AFTER DELETE ON records BEGIN
    DELETE FROM bases WHERE record = OLD.id; END;
CREATE TRIGGER basis_gone AFTER DELETE ON bases BEGIN
    DELETE FROM policies WHERE digest = OLD.policy
    AND NOT EXISTS (SELECT 1 FROM bases WHERE policy = OLD.policy); END;
CREATE TABLE transitions (
    cluster TEXT NOT NULL, from_state TEXT NOT NULL, to_state TEXT NOT NULL,
    trigger TEXT NOT NULL, count INTEGER NOT NULL,
    PRIMARY KEY (cluster, from_state, to_state, trigger));
CREATE TABLE failovers (
    cluster TEXT NOT NULL, trigger TEXT NOT NULL, outcome TEXT NOT NULL, count INTEGER NOT NULL,
    PRIMARY KEY (cluster, trigger, outcome));
CREATE TABLE room (filler BLOB NOT NULL);
"""
"""The statements that create the journal's tables.

The column `incident` is 1 for records that are exempt from pruning (`pruning.py`), and otherwise 0.
"""

ENABLE_SHRINKING = "PRAGMA auto_vacuum = INCREMENTAL"
"""The pragma that lets the journal file shrink. It must run before any table is created."""

KEPT_INCIDENTS = 10
"""Number of incidents kept per cluster, regardless of the journal's size and age limits."""

EACH_END = 200
"""How many records are kept at the start of an incident, and how many at its end.

The records in between are left out of reports, and may be pruned.
"""

MIGRATED_HISTORY_BYTES = 8 << 20
"""Roughly how many bytes of history are copied when an old journal file is migrated.

The limit keeps the migration from delaying the start of monitoring.
"""


class JournalError(Exception):
    """Base class of journal errors. The message is meant for the operator."""


class StateDirectoryInUse(JournalError):  # noqa: N818  # The name states a fact.
    """Another daemon holds the state directory."""


class JournalCorrupt(JournalError):  # noqa: N818
    """Raised when the journal file is damaged, so that its content cannot be trusted."""


class JournalFailed(JournalError):  # noqa: N818
    """Raised when a record may not have reached the disk. No action that depends on it may run."""


def corrupt(path: Path, why: str) -> JournalCorrupt:
    return JournalCorrupt(
        f"{path} is corrupt: {why}. Nothing was done. Check by hand that exactly one node accepts"
        " writes and that no standby is left detached (primary_conninfo = ''). Then move the file"
        " aside and start failoverd again. It reads the number of the last failover from the hosts"
    )


def require_supported_sqlite() -> None:
    """Raise JournalFailed if Python's SQLite library cannot run the journal's statements."""
    if sqlite3.sqlite_version_info < OLDEST_SQLITE:
        oldest = ".".join(map(str, OLDEST_SQLITE))
        raise JournalFailed(
            f"the journal needs SQLite {oldest} or later, but this Python uses SQLite"
            f" {sqlite3.sqlite_version}. Upgrade the SQLite library, or use another Python"
        )
    try:  # The JSON functions are a build option before SQLite 3.38.
        with contextlib.closing(sqlite3.connect(":memory:")) as db:
            db.execute("SELECT json_valid('0')")
    except sqlite3.OperationalError as error:
        raise JournalFailed(
            f"the journal needs SQLite's JSON functions, but SQLite {sqlite3.sqlite_version} was"
            " built without them. Install a build with JSON1, or use another Python"
        ) from error


# The lock.
def lock_state_directory(directory: Path) -> int:
    """Lock the state directory, write our PID to the lock file, and return its descriptor."""
    try:
        create_directory(directory)
        descriptor = os.open(directory / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as error:
        raise JournalFailed(f"the state directory cannot be used: {error}") from error
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            time.sleep(0.2)  # The keeper takes the lock for an instant, to see whether it is free.
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        holder = os.pread(descriptor, 32, 0).decode(errors="replace").strip() or "unknown"
        os.close(descriptor)
        raise StateDirectoryInUse(
            f"{directory} is in use by another failoverd, process {holder}"
        ) from error
    os.ftruncate(descriptor, 0)
    os.pwrite(descriptor, f"{os.getpid()}\n".encode(), 0)
    return descriptor


def identity_in(directory: Path) -> str:
    """Return the daemon's random identity, creating it on the first start."""
    file = directory / "identity"
    try:
        if file.exists():
            return file.read_text(encoding="ascii").strip()
        identity = secrets.token_hex(8)
        write_file(file, f"{identity}\n")
    except (OSError, UnicodeDecodeError) as error:
        raise JournalFailed(f"{file} cannot be used: {error}") from error
    return identity


# The machines.
@dataclass(frozen=True, slots=True)
class MachineRow:
    """The serialized state of one cluster, from which a restarted daemon resumes."""

    cluster: str
    at: float
    version: int
    machine: str

    @property
    def checksum(self) -> str:
        content = f"{self.cluster}\n{self.at!r}\n{self.version}\n{self.machine}"
        return hashlib.sha256(content.encode()).hexdigest()


def put_machine(db: sqlite3.Connection, row: MachineRow) -> None:
    db.execute(
        "INSERT OR REPLACE INTO machines VALUES (?, ?, ?, ?, ?)",
        (row.cluster, row.at, row.version, row.machine, row.checksum),
    )


def machines_of(rows: Sequence[tuple[Any, ...]], path: Path) -> dict[str, MachineRow]:
    """Return the saved state of each cluster. Raises JournalCorrupt on a checksum mismatch."""
    machines: dict[str, MachineRow] = {}
    for cluster, at, version, machine, checksum in rows:
        row = machines[cluster] = MachineRow(cluster, at, version, machine)
        if row.checksum != checksum and version <= VERSION:
            why = f"the checksum of the stored state of cluster {cluster} is wrong"
            raise corrupt(path, why)
    return machines


# The file.
def open_database(path: Path) -> tuple[sqlite3.Connection, sqlite3.Connection]:
    """Return a write connection and a read connection. An older file is migrated first."""
    opened: list[sqlite3.Connection] = []
    try:
        # Create the file ourselves, so that it never has wider permissions. SQLite gives the -wal
        # and -shm files the same ones.
        os.close(os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600))
        path.chmod(0o600)
        _migrate(path)
        opened.append(writer := _connect(path))
        opened.append(reader := _connect(path, "ro"))
        _write_schema_version(writer)  # Fail now if the file is not writable.
    except (sqlite3.Error, OSError) as error:
        for db in opened:
            db.close()
        if is_corrupt(error):
            raise corrupt(path, str(error)) from error
        raise JournalFailed(f"{path} cannot be written: {error}") from error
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


def is_corrupt(error: BaseException) -> bool:
    """Return whether an SQLite error means a damaged file (SQLITE_CORRUPT or SQLITE_NOTADB)."""
    return type(error) is sqlite3.DatabaseError


def _connect(path: Path, mode: str = "rw") -> sqlite3.Connection:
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


def _migrate(path: Path) -> None:
    with contextlib.closing(_open(path, "ro")) as db:  # Read-only leaves SQLite's log untouched.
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
    if path.with_name(f"{path.name}-wal").exists():
        raise JournalFailed(f"{path} is open in another program, or its disk is failing")
    places = (path.with_name(f"{path.stem}-{why}-{n}{path.suffix}") for n in itertools.count(1))
    aside = next(place for place in places if not place.exists())
    os.link(path, aside)
    put_in_place(new, path)
    return aside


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


def latest_epochs(
    db: sqlite3.Connection, cluster: str, limit: int, schema: str = ""
) -> tuple[int, ...]:
    """Return the numbers of a cluster's incidents, newest first, with one index lookup each."""
    epochs: list[int] = []
    newest = f"SELECT max(epoch) FROM {schema}records WHERE cluster = ? AND epoch BETWEEN 1 AND ?"
    below = 2**62
    while len(epochs) < limit:
        (epoch,) = db.execute(newest, (cluster, below)).fetchone()
        if epoch is None:
            break
        epochs.append(epoch)
        below = epoch - 1
    return tuple(epochs)


def ends_of_incident(schema: str = "") -> str:
    """Return a query for the IDs of the first and last records of an incident."""
    source = f"FROM {schema}records WHERE cluster = :cluster AND epoch = :epoch AND :epoch > 0"
    return (
        f"SELECT id FROM (SELECT id {source} ORDER BY id LIMIT {EACH_END}) UNION"
        f" SELECT id FROM (SELECT id {source} ORDER BY id DESC LIMIT {EACH_END})"
    )


@contextlib.contextmanager
def transaction(db: sqlite3.Connection) -> Iterator[sqlite3.Connection]:
    db.execute("BEGIN IMMEDIATE")
    try:
        yield db
        db.execute("COMMIT")
    except BaseException:
        if db.in_transaction:
            db.execute("ROLLBACK")
        raise


BASIS = """
SELECT bases.version, before, event, now, policies.policy
FROM bases JOIN policies ON policies.digest = bases.policy WHERE record = ?
"""


def read_basis(row: tuple[int, str, str, str, str]) -> Basis:
    """Decode the recorded inputs of a decision from a database row. Raises RecordError."""
    _, before, event, now, policy = row
    return Basis(
        loads(Machine, before),
        loads(cast("type[Event]", Event), event),
        loads(Now, now),
        loads(Policy, policy),
    )


_INSERT_RECORD = """
INSERT INTO records (cluster, at, epoch, incident, version, entry, machine, view)
VALUES (?, ?, ?, ?, ?, ?, ?, ?)
"""

_RECORD_EXISTS = "SELECT 1 FROM records WHERE cluster = ? AND at = ? AND epoch = ? AND entry = ?"


@dataclass(frozen=True, slots=True)
class Encoded:
    """A journal record that is already serialized, and so is ready to be written."""

    record: Record
    row: tuple[Any, ...]
    """The values to insert into `records`."""
    machine: MachineRow
    basis: tuple[str, str, str, str] | None
    """The decision's inputs as JSON (cluster state, event, time, settings), or None if not kept."""


def encoded(record: Record) -> Encoded:
    """Serialize a record. Raises RecordError if it could not be read back.

    The decision's inputs are omitted if they cannot be serialized. Probe results account for most
    of the size, so they are stored only for a state transition, a new diagnosis or an incident.
    """
    cluster, at, epoch, entry = record.cluster, record.at, record.epoch, record.entry
    empty_view = ClusterView({})
    keeps_view = epoch > 0 or entry.kind in (EntryKind.TRANSITION, EntryKind.DIAGNOSIS)
    keeps_view = keeps_view and record.machine.view != empty_view
    view = dumps(record.machine.view) if keeps_view else None
    machine = dumps(replace(record.machine, view=empty_view))
    basis, texts = record.basis, None
    if basis is not None and (epoch > 0 or _is_suspicion(entry)):
        with contextlib.suppress(RecordError):
            texts = dumps(basis.before), dumps(basis.event), dumps(basis.now), dumps(basis.policy)
    row = (cluster, at, epoch, int(epoch > 0), VERSION, dumps(entry), machine, view)
    return Encoded(record, row, MachineRow(cluster, at, VERSION, machine), texts)


def insert(db: sqlite3.Connection, item: Encoded) -> int:
    """Insert a record with the inputs of its decision, and return the record's ID.

    Settings that several records share are stored only once.
    """
    number = db.execute(_INSERT_RECORD, item.row).lastrowid
    assert number is not None
    if item.basis is not None:
        *texts, policy = item.basis
        digest = hashlib.sha256(policy.encode()).hexdigest()
        db.execute("INSERT OR IGNORE INTO policies VALUES (?, ?)", (digest, policy))
        values = (number, VERSION, *texts, digest)
        db.execute("INSERT OR IGNORE INTO bases VALUES (?, ?, ?, ?, ?, ?)", values)
    return number


def count_again(db: sqlite3.Connection, number: int, at: float) -> bool:
    """Increment a record's repeat count. Return False if the record has been pruned."""
    return db.execute(_COUNT_REPEAT, (at, number)).rowcount == 1


_COUNT_REPEAT = """
UPDATE records SET entry = json_set(entry, '$.repeated',
    coalesce(json_extract(entry, '$.repeated'), 0) + 1, '$.repeated_until', ?) WHERE id = ?
"""


def count_outcome(db: sqlite3.Connection, cluster: str, entry: JournalEntry) -> None:
    if entry.kind is EntryKind.TRANSITION and entry.from_state != entry.to_state:
        db.execute(
            "INSERT INTO transitions VALUES (?, ?, ?, ?, 1)"
            " ON CONFLICT (cluster, from_state, to_state, trigger) DO UPDATE SET count = count + 1",
            (cluster, entry.from_state, entry.to_state, entry.trigger),
        )
    if entry.outcome is not None:
        db.execute(
            "INSERT INTO failovers VALUES (?, ?, ?, 1)"
            " ON CONFLICT (cluster, trigger, outcome) DO UPDATE SET count = count + 1",
            (cluster, entry.trigger, entry.outcome),
        )


def insert_taken(db: sqlite3.Connection, items: Sequence[Encoded]) -> MachineRow | None:
    """Insert another daemon's entries in order, skipping duplicates.

    Return the cluster state to resume from, or None if no entry was new.
    """
    latest = None
    with transaction(db):
        for item in items:
            cluster, at, epoch, _, _, entry, _, _ = item.row
            if db.execute(_RECORD_EXISTS, (cluster, at, epoch, entry)).fetchone() is None:
                db.execute(_INSERT_RECORD, item.row)
                latest = item.machine
        if latest is not None:
            put_machine(db, latest)
    return latest


def _is_suspicion(entry: JournalEntry) -> bool:
    """Return whether an entry is about a suspected failure, a refused failover or a restart."""
    is_result = entry.outcome is not None or bool(entry.restarts or entry.adopted)
    return is_result or StateName.SUSPECT in (entry.from_state, entry.to_state)


def may_repeat(record: Record) -> bool:
    """Return whether identical copies of this record may be stored as one row with a count.

    False alarms and refused failovers always get a row each, as does a startup, which may end one.
    """
    entry = record.entry
    ends_startup = entry.from_state is StateName.STARTING and entry.to_state != entry.from_state
    return record.epoch > 0 or not (ends_startup or _is_suspicion(entry))


SUSPICION_SEARCH_RECORDS = 20
"""How many records before an incident are searched for when the failure was first suspected."""

ALARM_SEARCH_RECORDS = 20_000
"""How many of the newest records are searched for false alarms and refused failovers."""

T = TypeVar("T")


class History:
    """Reads one journal file. Its methods raise JournalCorrupt for unreadable data."""

    def __init__(self, path: Path, db: sqlite3.Connection) -> None:
        self.path = path
        self.db = db
        self.reading = threading.Lock()
        """A lock that is held while the journal file is being read or replaced."""

    def entries(self, cluster: str, epoch: int) -> tuple[TimedEntry, ...]:
        """Return an incident's entries, oldest first, from when the failure was first suspected.

        The middle of a long incident may be replaced by a placeholder entry. If commits hung after
        the promotion, an entry is added for the time at which they resumed. The result is empty if
        there is no such incident.
        """
        rows = self._of_incident(_SELECT_ENTRIES, cluster, epoch)
        if not rows:
            return ()
        earlier = self.select(
            f"{_SELECT_ENTRIES} AND id < :first ORDER BY id DESC LIMIT :limit",
            {"cluster": cluster, "first": rows[0][0], "limit": SUSPICION_SEARCH_RECORDS},
        )
        suspicion = records_leading_to(
            [self._timed_entry(cluster, row) for row in reversed(earlier)]
        )
        entries = [self._timed_entry(cluster, row) for row in rows]
        hanging = (
            row[0]
            for row, (_, entry) in zip(rows, entries, strict=True)
            if entry.commits_hang and entry.outcome is IncidentOutcome.SUCCEEDED
        )
        confirmed = next(hanging, None)
        if len(entries) == 2 * EACH_END:
            entries.insert(EACH_END, _omission_entry(entries[EACH_END - 1]))
        resumed = None if confirmed is None else self._commits_resumed(cluster, confirmed)
        if resumed is not None:
            entries.insert(sum(timed.at <= resumed.at for timed in entries), resumed)
        return (*suspicion, *entries)

    def _commits_resumed(self, cluster: str, confirmed: int) -> TimedEntry | None:
        """Return an entry for the time at which commits stopped hanging after a promotion, or None.

        `confirmed` is the ID of the record that confirmed the promotion.
        """
        rows = self.select(
            f"{_SELECT_ENTRIES} AND id > :after AND json_extract(entry, '$.diagnosis') = 'healthy'"
            " AND json_extract(entry, '$.commits_hang') IS NULL ORDER BY id LIMIT 1",
            {"cluster": cluster, "after": confirmed},
        )
        return commits_resumed(self._timed_entry(cluster, rows[0])) if rows else None

    def decided(self, cluster: str, number: int | str) -> tuple[Record, ...]:
        """Return the records of one incident or false alarm, oldest first.

        The records include the inputs from which each decision was made. A false alarm is
        identified by a name such as `s41`.
        """
        if isinstance(number, int):
            rows = self._of_incident(READ, cluster, number)
            return tuple(self._record(cluster, row) for row in rows)
        for alarm in self.doubts(cluster):
            if f"s{alarm.number}" == number:
                query = f"{READ} AND id >= :first AND {_IS_SUSPICION} ORDER BY id LIMIT :many"
                ends = (count for count, (_, entry) in enumerate(alarm.told, 1) if entry.adopted)
                many = next(ends, len(alarm.told))
                parameters = {"cluster": cluster, "first": alarm.number, "many": many}
                return tuple(self._record(cluster, row) for row in self.select(query, parameters))
        return ()

    def incidents(self, cluster: str, limit: int) -> tuple[int, ...]:
        """Return the incident numbers (epochs), newest first."""
        return self.read(lambda db: latest_epochs(db, cluster, limit))

    def doubts(self, cluster: str, limit: int = 2000) -> tuple[FalseAlarm, ...]:
        """Return the false alarms and refused failovers, oldest first."""
        rows = self.select(
            f"{_SELECT_ENTRIES} AND id > (SELECT max(id) FROM records) - {ALARM_SEARCH_RECORDS}"
            f" AND {_IS_SUSPICION} ORDER BY id DESC LIMIT :limit",
            {"cluster": cluster, "limit": limit},
        )
        alarms = false_alarms(
            (row[0], row[3] > 0, self._timed_entry(cluster, row)) for row in reversed(rows)
        )
        return tuple(self._with_sequel(cluster, alarm) for alarm in alarms)

    def _with_sequel(self, cluster: str, alarm: FalseAlarm) -> FalseAlarm:
        if not alarm.told[-1].entry.adopted:
            return alarm
        return replace(alarm, told=(*alarm.told, *self._sequel(cluster, alarm.number).values()))

    def _sequel(self, cluster: str, first: int) -> dict[int, TimedEntry]:
        """Return the divergence and the rejoin of a primary that was replaced by hand, by ID.

        Such a promotion has no epoch, so these records carry the previous incident's. The search
        for the promotion begins at the record `first`.
        """
        rows = self.select(
            f"{_SELECT_ENTRIES} AND id BETWEEN :first AND :first + {ALARM_SEARCH_RECORDS}"
            f" AND {_MAY_BE_SEQUEL} ORDER BY id LIMIT {EACH_END}",
            {"cluster": cluster, "first": first},
        )
        sequel: dict[int, TimedEntry] = {}
        old: str | None = None
        for row in rows:
            _, entry = timed = self._timed_entry(cluster, row)
            if not old:
                old = entry.old_primary if entry.adopted else None
            elif entry.adopted or entry.split or entry.to_state is StateName.FENCING:
                break
            elif entry.divergence is not None:
                if entry.divergence.node == old:
                    sequel[row[0]] = timed
            elif entry.runs and entry.runs[-1].node == old:
                return {**sequel, row[0]: timed}
        return sequel

    def select(self, sql: str, parameters: Any = ()) -> list[Any]:
        return self.read(lambda db: db.execute(sql, parameters).fetchall())

    def read(self, read: Callable[[sqlite3.Connection], T]) -> T:
        try:
            with self.reading:
                return read(self.db)
        except sqlite3.Error as error:
            raise corrupt(self.path, str(error)) from error

    def _of_incident(self, sql: str, cluster: str, epoch: int) -> list[Any]:
        """Run a query on an incident's first and last records. Return the rows oldest first."""
        parameters = {"cluster": cluster, "epoch": epoch}
        rows = self.select(f"{sql} AND id IN ({ends_of_incident()}) ORDER BY id", parameters)
        if not rows:
            return rows
        promotions = self.select(
            f"{_SELECT_ENTRIES} AND epoch = 0 AND id BETWEEN :first AND :last AND {_IS_ADOPTION}",
            {"cluster": cluster, "first": rows[0][0], "last": rows[-1][0]},
        )
        unrelated = {number for row in promotions for number in self._sequel(cluster, row[0])}
        return [row for row in rows if row[0] not in unrelated]

    def _record(self, cluster: str, row: tuple[Any, ...]) -> Record:
        number, version, at, epoch, entry, machine, view = row
        bases = self.select(BASIS, (number,))
        with decoding(self.path, f"record {number} of cluster {cluster}", version):
            decoded_view = ClusterView({}) if view is None else loads(ClusterView, view)
            after = replace(loads(Machine, machine), view=decoded_view)
            basis = read_basis(bases[0]) if bases else None
            decoded_entry = loads(JournalEntry, entry)
            return Record(cluster, WallTime(at), Epoch(epoch), decoded_entry, after, basis)

    def _timed_entry(self, cluster: str, row: tuple[Any, ...]) -> TimedEntry:
        number, version, at, _, entry = row
        with decoding(self.path, f"record {number} of cluster {cluster}", version):
            return TimedEntry(WallTime(at), loads(JournalEntry, entry))


@contextlib.contextmanager
def decoding(path: Path, where: str, version: int) -> Generator[None]:
    """Raise JournalCorrupt for a record from a newer version or one that fails to decode."""
    if version > VERSION:
        why = f"{where} was written by a newer version of failoverd (record format {version})"
        raise JournalCorrupt(
            f"{path}: {why}. Start that version, or restore this file from a pre-upgrade backup"
        )
    try:
        yield
    except (RecordError, ValueError) as error:
        raise corrupt(path, f"{where}: {error}") from error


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
        yield History(path, db)


def _omission_entry(before: TimedEntry) -> TimedEntry:
    entry = before.entry
    sentence = f"steps are omitted here: only the first and last {EACH_END} are shown"
    blank = JournalEntry(
        EntryKind.KNOWLEDGE, entry.to_state, entry.to_state, entry.trigger, sentence
    )
    return TimedEntry(before.at, blank)


def records_leading_to(earlier: Sequence[TimedEntry]) -> Sequence[TimedEntry]:
    """Return the entries from the time when the failure was suspected until the incident began."""
    first = len(earlier)
    while first and earlier[first - 1].entry.to_state is StateName.SUSPECT:
        first -= 1
    return earlier[first:]


READ = "SELECT id, version, at, epoch, entry, machine, view FROM records WHERE cluster = :cluster"

_SELECT_ENTRIES = "SELECT id, version, at, epoch, entry FROM records WHERE cluster = :cluster"

_IS_ADOPTION = f"json_extract(entry, '$.answer') = '{ADOPTED}'"

_MAY_BE_SEQUEL = (
    f"({_IS_ADOPTION} OR json_extract(entry, '$.answer') = '{ANSWERS[Rejoined]}'"
    " OR json_extract(entry, '$.divergence') IS NOT NULL"
    " OR json_extract(entry, '$.to_state') = 'fencing')"
)

_ENDS_STARTUP = (
    "(json_extract(entry, '$.from_state') = 'starting'"
    " AND json_extract(entry, '$.to_state') != 'starting')"
)
"""If the daemon was restarted during a suspicion, no entry leaves the state `suspect`."""

_IS_SUSPICION = (
    "(json_extract(entry, '$.from_state') = 'suspect' OR json_extract(entry, '$.to_state') ="
    " 'suspect' OR (epoch = 0 AND coalesce(json_extract(entry, '$.outcome'),"
    " json_extract(entry, '$.restarts'), json_extract(entry, '$.last_failed_s_ago')) IS NOT NULL)"
    f" OR {_IS_ADOPTION} OR {_ENDS_STARTUP})"
)
