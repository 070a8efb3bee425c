"""Serializes records, and writes them and their counts to the journal's tables."""

import contextlib
import hashlib
import sqlite3
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import ClusterView
from failoverd.core.reporting.journal_entry import EntryKind, JournalEntry
from failoverd.core.state.states import StateName
from failoverd.journal.codec import VERSION, RecordError, dumps
from failoverd.journal.records import Record
from failoverd.journal.schema import MachineRow, put_machine, transaction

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
    """Return whether an entry is about something other than a failover that `history` lists."""
    if entry.fallback_cause or entry.ends_fallback:
        return True
    if entry.ends_outage or (entry.diagnosis == Diagnosis.READ_ONLY and entry.old_primary):
        return True
    is_result = entry.outcome is not None or bool(entry.restarts or entry.adopted)
    return is_result or StateName.SUSPECT in (entry.from_state, entry.to_state)


def may_repeat(record: Record) -> bool:
    """Return whether identical copies of this record may be stored as one row with a count.

    False alarms and refused failovers always get a row each, as does a startup, which may end one.
    """
    entry = record.entry
    ends_startup = entry.from_state is StateName.STARTING and entry.to_state != entry.from_state
    return record.epoch > 0 or not (ends_startup or _is_suspicion(entry))
