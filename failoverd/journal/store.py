"""The journal: every decision is written to disk before the actions that it calls for start.

It is one SQLite file. One thread writes it, with one fsync for all pending records, and a second
connection reads it. If an append fails or is too slow, it raises and no action is taken.

Startup reads only the latest state of each cluster. After that, `keep_up` is called repeatedly to
validate the rest and keep the file within its limits, a few rows at a time. A damaged file is set
aside, and a new one is created from the cluster states in memory.
"""

import asyncio
import contextlib
import os
import sqlite3
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

from failoverd.core.facts.cluster import ClusterView
from failoverd.core.reporting.journal_entry import JournalEntry
from failoverd.core.state.machine import Machine
from failoverd.journal import database_file, inserts, schema, state_directory
from failoverd.journal.codec import RecordError
from failoverd.journal.errors import (
    JournalCorrupt,
    JournalError,
    JournalFailed,
    is_corrupt,
)
from failoverd.journal.pruning import Bounds, check_some, let_go, make_room
from failoverd.journal.queries import History
from failoverd.journal.reader import FILE_NAME, JournalReader
from failoverd.journal.records import ForeignEntry, Record

DEADLINE_S = 2.0

AT_ONCE = 100
"""The most appends that are written in one transaction.

Encoding more of them would delay the fsync of the first for too long.
"""

REPEATED_WITHIN = 8
"""How many of a cluster's latest records a new record is compared with.

If it is identical to one of them, that record's repeat count is increased instead of adding a row.
"""


class Journal(JournalReader):
    """One daemon's journal. It holds the lock on the state directory until `close`."""

    def __init__(
        self,
        directory: Path,
        bounds: Bounds | None = None,
        *,
        alert: Callable[[str], None] = lambda _: None,
    ) -> None:
        """Lock the state directory, create any missing files, and verify that they are writable.

        `alert` is called, from any thread, with a message that the operator must see.

        Raises StateDirectoryInUse, JournalCorrupt or JournalFailed.
        """
        database_file.require_supported_sqlite()
        path = directory / FILE_NAME
        self._alert = alert
        self._bounds = bounds or Bounds()
        with contextlib.ExitStack() as cleanup:
            self._lock = state_directory.lock_state_directory(directory)
            cleanup.callback(os.close, self._lock)
            self._writer, reader = database_file.open_database(path)
            super().__init__(History(path, reader))
            cleanup.callback(self._close_file)
            self.identity = state_directory.identity_in(directory)
            """A random ID by which hosts tell this daemon's actions from other daemons'."""
            rows = self._history.select("SELECT * FROM machines")
            self._machines = schema.machines_of(rows, self.path)
            ((last,),) = self._history.select("SELECT max(seq) FROM sqlite_sequence")
            self._last: int = last or 0
            cleanup.pop_all()
        self._to_prune = set(self._machines)
        """Clusters with new incident records that pruning has not examined yet."""
        self._checked: int | None = 0
        """The ID of the last validated record, or None once all are validated."""
        self._recent: dict[str, deque[tuple[int, int, JournalEntry]]] = {}
        self._waiting: deque[tuple[Sequence[Record], Future[None]]] = deque()
        self._write_thread = ThreadPoolExecutor(1, "journal")
        self._background = ThreadPoolExecutor(1, "reports")

    async def append(self, *records: Record) -> None:
        """Commit and fsync the records in one transaction, or raise JournalFailed.

        On a timeout, a write that has not started is dropped, but a write in progress may still be
        committed. The journal then has a record whose actions were not started. That is harmless,
        because every action first checks the actual state of the servers. Only an action without a
        record would be unsafe.
        """
        committed: Future[None] = Future()
        self._waiting.append((records, committed))

        def submitted() -> Future[None]:
            self._write_thread.submit(self._write_waiting)
            return committed

        await self._with_deadline(submitted)

    async def _with_deadline(self, begin: Callable[[], Future[None]]) -> None:
        try:
            async with asyncio.timeout(DEADLINE_S):
                await asyncio.wrap_future(begin())
        except TimeoutError:
            raise JournalFailed(
                f"{self.path}: the journal did not respond in {DEADLINE_S:g} s"
            ) from None
        except (sqlite3.Error, OSError, RecordError, RuntimeError) as error:
            raise JournalFailed(f"{self.path}: {error}") from error

    async def take_up(
        self, cluster: str, entries: Sequence[ForeignEntry], machine: Machine
    ) -> None:
        """Import another daemon's entries and cluster state for an incident that we take over.

        Entries that are already present are skipped. Raises JournalFailed as `append` does.
        """
        machine = replace(machine, view=ClusterView({}))
        records = [Record(cluster, item.at, item.epoch, item.entry, machine) for item in entries]
        encoded = [inserts.encoded(record) for record in records]

        def write() -> None:
            latest = inserts.insert_taken(self._writer, encoded)
            if latest is not None:
                self._machines[cluster] = latest

        await self._with_deadline(lambda: self._write_thread.submit(write))

    def _write_waiting(self) -> None:
        """Write all pending records with a single fsync, however many clusters they belong to."""
        batch: list[tuple[Sequence[inserts.Encoded], Future[None]]] = []
        while self._waiting and len(batch) < AT_ONCE:
            records, committed = self._waiting.popleft()
            if committed.set_running_or_notify_cancel():
                try:
                    batch.append(([inserts.encoded(record) for record in records], committed))
                except RecordError as error:
                    committed.set_exception(error)
        if not batch:
            return
        try:
            self._retry_if_damaged(lambda: self._write([row for rows, _ in batch for row in rows]))
        except BaseException as error:  # noqa: BLE001 - every error is passed to the waiters
            for _, committed in batch:
                committed.set_exception(error)
            return
        for _, committed in batch:
            committed.set_result(None)

    def _write(self, rows: Sequence[inserts.Encoded]) -> None:
        machines = {row.record.cluster: row.machine for row in rows}
        try:
            with schema.transaction(self._writer) as db:
                for row in rows:
                    self._insert_or_count(db, row)
                    inserts.count_outcome(db, row.record.cluster, row.record.entry)
                for machine in machines.values():
                    schema.put_machine(db, machine)
        except BaseException:
            self._recent.clear()  # The cached IDs may belong to records that were rolled back.
            raise
        self._machines |= machines
        self._to_prune |= {row.record.cluster for row in rows if row.record.epoch}

    def _insert_or_count(self, db: sqlite3.Connection, row: inserts.Encoded) -> None:
        """Insert a record, or increment the repeat count of an identical recent one."""
        record = row.record
        recent = self._recent.setdefault(record.cluster, deque(maxlen=REPEATED_WITHIN))
        summary = replace(record.entry, runs=(), observations=())
        for number, epoch, entry in recent if inserts.may_repeat(record) else ():
            same = (epoch, entry) == (record.epoch, summary)
            if same and inserts.count_again(db, number, record.at):
                return
        self._last = inserts.insert(db, row)
        recent.append((self._last, record.epoch, summary))

    # Pruning and validation.

    async def keep_up(self) -> bool:
        """Prune and validate a few journal records. Return False if there is no more to do."""
        busy = await asyncio.wrap_future(self._write_thread.submit(self._prune))
        return await asyncio.wrap_future(self._background.submit(self._check)) or busy

    def _prune(self) -> bool:
        """Do one small step of pruning the journal. Return False if there is no more to do.

        Errors such as a full disk are ignored here, because the next append reports them.
        """

        def step() -> bool:
            if self._to_prune:
                cluster = self._to_prune.pop()
                if let_go(self._writer, cluster):
                    self._to_prune.add(cluster)
            return make_room(self._writer, self.path, self._bounds) or bool(self._to_prune)

        try:
            return self._retry_if_damaged(step)
        except sqlite3.Error, OSError, JournalError:
            return False

    def _check(self) -> bool:
        if self._checked is None:
            return False
        try:
            with self._history.reading:
                self._checked = check_some(self._history.db, self._checked)
        except (sqlite3.Error, JournalCorrupt) as error:
            if isinstance(error, sqlite3.Error) and not is_corrupt(error):
                return False
            self._checked = None
            self._write_thread.submit(self._replace_damaged_file, str(error))
        return self._checked is not None

    def _retry_if_damaged[T](self, write: Callable[[], T]) -> T:
        """Run the write. If the file is damaged, replace it and try once more."""
        try:
            return write()
        except sqlite3.DatabaseError as error:
            # ProgrammingError means that no file is open, because the last replacement failed.
            if not is_corrupt(error) and not isinstance(error, sqlite3.ProgrammingError):
                raise
            self._replace_damaged_file(str(error))
            return write()

    def _replace_damaged_file(self, why: str) -> None:
        """Replace a damaged journal file with a new one built from the cluster states in memory.

        Raises JournalFailed if that fails.
        """
        counts: database_file.Counts = {}
        with contextlib.suppress(sqlite3.Error):
            counts = database_file.counted(self._writer)
        machines = list(self._machines.values())
        self._recent.clear()
        self._checked = None
        try:
            with self._history.reading:
                self._close_file()
                try:
                    aside = database_file.replace_file(
                        self.path, "damaged", machines, counts, self._last
                    )
                finally:
                    self._writer, self._history.db = database_file.open_database(self.path)
        except (sqlite3.Error, OSError, JournalError) as error:
            message = f"{self.path} is damaged ({why}) and could not be replaced: {error}"
            self._alert(message)
            raise JournalFailed(message) from error
        self._alert(
            f"the journal was damaged, so failoverd started a new file; the old one is {aside}"
        )

    # Reading.

    def latest(self, cluster: str) -> Machine | None:
        """Return the last journaled cluster state, without its probe results, or None."""
        return schema.decode_machine(self._machines.get(cluster), self.path)

    def age_of_latest_s(self, cluster: str, now: float) -> float | None:
        """Return the seconds since the cluster state was last journaled, or None if never."""
        row = self._machines.get(cluster)
        return now - row.at if row else None

    def transitions(self, cluster: str) -> Mapping[tuple[str, str, str], int]:
        """Return all-time transition counts by old state, new state and trigger.

        The counts are not affected by pruning.
        """
        return self._counted("transitions", cluster)

    def failovers(self, cluster: str) -> Mapping[tuple[str, str], int]:
        """Return all-time failover counts by trigger and outcome."""
        return self._counted("failovers", cluster)

    def _counted(self, table: str, cluster: str) -> dict[Any, int]:
        rows = self._history.select(f"SELECT * FROM {table} WHERE cluster = ?", (cluster,))
        return {tuple(key): count for _, *key, count in rows}

    def in_background[T](self, work: Callable[[], T]) -> Future[T]:
        """Run work that reads the journal or writes files in a background thread, in order."""
        return self._background.submit(work)

    def close(self) -> None:
        """Wait for pending writes, however long they take, and release the lock."""
        self._background.shutdown()
        self._write_thread.shutdown()
        with contextlib.suppress(sqlite3.Error):
            database_file.begin_log_anew(self._writer)
        # Close the reader last, so that SQLite leaves its log in place. If the disk is full at the
        # next start, that space is still available for writing.
        self._writer.close()
        self._history.db.close()
        os.close(self._lock)

    def _close_file(self) -> None:
        """Close the journal file and remove its SQLite write-ahead log."""
        self._writer.close()
        self._history.db.close()
        database_file.remove_log(self.path)
