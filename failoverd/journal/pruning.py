"""Keeps the journal within its size and age limits, a few rows at a time.

New records go into free pages inside the file, which works even on a full disk. Enough pages for a
failover are always kept free. Once the file may not grow, the oldest records are removed instead.

Each cluster's saved state, and the start and end of its latest incidents, are never removed.
"""

import os
import sqlite3
from dataclasses import dataclass
from pathlib import Path

from failoverd.journal.errors import JournalCorrupt
from failoverd.journal.schema import EACH_END, KEPT_INCIDENTS, transaction

ROOM_BYTES = 2 << 20
"""Free space to keep inside the file: enough for about six failovers."""

GROWTH_BYTES = 2 * ROOM_BYTES

LOG_BYTES = 6 << 20
"""Size to preallocate for SQLite's write-ahead log.

SQLite reuses its log from 4 MB on, so a log of this size needs no further disk space. Source:
"Write-Ahead Logging", sqlite.org.
"""

LEFT_ON_DISK_BYTES = 64 << 20
"""The journal does not grow its files if the disk has less free space than this."""

AT_ONCE = 8
"""The number of journal records that one maintenance step removes or checks."""

PAGES_AT_ONCE = 64
"""The number of SQLite pages that one maintenance step returns to the file system."""


@dataclass(frozen=True, slots=True)
class Bounds:
    """The journal's size and age limits."""

    size_bytes: int = 1 << 30
    age_s: float = 366 * 86400.0


def make_room(db: sqlite3.Connection, path: Path, bounds: Bounds) -> bool:
    """Do one small step to keep free space in the journal file and keep it within its limits.

    The step grows the file, shrinks it or removes old records. Return False if there was nothing to
    do.
    """
    (page_size,) = db.execute("PRAGMA page_size").fetchone()
    (pages,) = db.execute("PRAGMA page_count").fetchone()
    (free,) = db.execute("PRAGMA freelist_count").fetchone()
    size, room = pages * page_size, free * page_size
    if room < ROOM_BYTES:
        if size + GROWTH_BYTES <= bounds.size_bytes and _may_grow(path):
            _fill(db, GROWTH_BYTES)
            return True
    elif _log_bytes(path) < LOG_BYTES and _may_grow(path):
        _lengthen_log(db, path)
        return True
    shrinks = size > bounds.size_bytes and room > ROOM_BYTES
    if shrinks:
        # `execute` would free only one page.
        db.executescript(f"PRAGMA incremental_vacuum({PAGES_AT_ONCE})")
    needed = room < ROOM_BYTES or size - room + ROOM_BYTES > bounds.size_bytes
    with transaction(db):
        removed = db.execute(_REMOVE, {"needed": needed, "age_s": bounds.age_s}).rowcount
    return shrinks or removed > 0


def _fill(db: sqlite3.Connection, size: int) -> None:
    """Reserve disk space in the journal file by writing filler rows and deleting them again."""
    for statement in (f"INSERT INTO room VALUES (zeroblob({size}))", "DELETE FROM room"):
        with transaction(db):
            db.execute(statement)


def _log_bytes(path: Path) -> int:
    return path.with_name(f"{path.name}-wal").stat().st_size


def _lengthen_log(db: sqlite3.Connection, path: Path) -> None:
    """Reserve disk space for SQLite's write-ahead log by growing it and then restarting it."""
    (before,) = db.execute("PRAGMA wal_autocheckpoint").fetchone()
    db.execute("PRAGMA wal_autocheckpoint = 0")
    try:
        for _ in range(2 * LOG_BYTES // ROOM_BYTES):
            if _log_bytes(path) < LOG_BYTES:
                _fill(db, ROOM_BYTES * 3 // 4)
        db.execute("PRAGMA wal_checkpoint(RESTART)").fetchall()
    finally:
        db.execute(f"PRAGMA wal_autocheckpoint = {before}")


def _may_grow(path: Path) -> bool:
    disk = os.statvfs(path)
    return disk.f_bavail * disk.f_frsize >= LEFT_ON_DISK_BYTES


_REMOVE = f"""
DELETE FROM records WHERE id IN (
    SELECT id FROM (SELECT id, at FROM records WHERE incident = 0 ORDER BY id LIMIT {AT_ONCE})
    WHERE :needed OR at < (SELECT at FROM records ORDER BY id DESC LIMIT 1) - :age_s)
"""
"""A statement that deletes a few of the oldest journal records, if too old or space is needed.

Age is measured from the newest record, so it needs no clock.
"""


def let_go(db: sqlite3.Connection, cluster: str) -> bool:
    """Mark journal records as removable: older incidents, and the middle part of long ones.

    Return False if there was nothing to mark.
    """
    with transaction(db):
        return db.execute(_MARK_REMOVABLE, (cluster,)).rowcount > 0


_MARK_REMOVABLE = f"""
UPDATE records SET incident = 0 WHERE id IN (
    SELECT id FROM (
        SELECT id, dense_rank() OVER (ORDER BY epoch DESC) AS incident,
            row_number() OVER (PARTITION BY epoch ORDER BY id) AS after_begin,
            row_number() OVER (PARTITION BY epoch ORDER BY id DESC) AS before_end
        FROM records WHERE cluster = ? AND incident = 1)
    WHERE incident > {KEPT_INCIDENTS} OR min(after_begin, before_end) > {EACH_END}
    LIMIT {8 * AT_ONCE})
"""


def check_some(db: sqlite3.Connection, after: int) -> int | None:
    """Validate the next few records. Return the last one's ID, or None when all are checked.

    Raises JournalCorrupt or sqlite3.DatabaseError if a record is unreadable.
    """
    rows = db.execute(_CHECK, (after,)).fetchall()
    for number, is_valid in rows:
        if not is_valid:
            raise JournalCorrupt(f"journal record {number} is damaged")
    return rows[-1][0] if rows else None


_CHECK = f"""
SELECT id, json_valid(entry) AND json_valid(machine) AND json_valid(coalesce(view, 0))
    AND json_valid(coalesce(before, 0)) AND json_valid(coalesce(event, 0))
FROM records LEFT JOIN bases ON record = id WHERE id > ? ORDER BY id LIMIT {AT_ONCE}
"""
