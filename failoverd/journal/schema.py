"""The journal's tables, and the version of their format.

Each cluster's state has its own checksummed row, so startup needs to read nothing else. Each
decision is stored with its inputs (its basis), for `failoverd explain`.
"""

import contextlib
import hashlib
import sqlite3
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from failoverd.core.state.machine import Machine
from failoverd.journal.codec import VERSION, loads
from failoverd.journal.errors import corrupt, decoding

SCHEMA_VERSION = 10
"""The version of the journal's format.

Versions 4 to 10 have the same tables as version 3. The number was raised because their records may
hold data that earlier releases cannot read.
"""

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


def decode_machine(row: MachineRow | None, path: Path) -> Machine | None:
    if row is None:
        return None
    with decoding(path, f"the state of cluster {row.cluster}", row.version):
        return loads(Machine, row.machine)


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
