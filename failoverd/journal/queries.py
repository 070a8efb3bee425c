"""Reads incidents, false alarms and the inputs of decisions from one journal file."""

import sqlite3
import threading
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, cast

from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import ClusterView
from failoverd.core.facts.values import Epoch, Now, WallTime
from failoverd.core.policy import Policy
from failoverd.core.reporting.journal_entry import ADOPTED, EntryKind, IncidentOutcome, JournalEntry
from failoverd.core.state.events import Event
from failoverd.core.state.machine import Machine
from failoverd.core.state.results import ANSWERS, Rejoined
from failoverd.core.state.states import StateName
from failoverd.journal.codec import loads
from failoverd.journal.errors import corrupt, decoding
from failoverd.journal.records import (
    Basis,
    FalseAlarm,
    Record,
    TimedEntry,
    commits_resumed,
    fallbacks,
    false_alarms,
    side_kept,
)
from failoverd.journal.schema import EACH_END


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


SUSPICION_SEARCH_RECORDS = 20
"""How many records before an incident are searched for when the failure was first suspected."""

ALARM_SEARCH_RECORDS = 20_000
"""How many of the newest records are searched for false alarms and refused failovers."""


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
        return (*suspicion, *entries, *self._later_adoption(cluster, rows[-1][0], entries))

    def _later_adoption(
        self, cluster: str, last: int, entries: Sequence[TimedEntry]
    ) -> list[TimedEntry]:
        """Return an entry that says that a side of a split brain was kept after its end, if so.

        `last` is the ID of the incident's last record.
        """
        sides = [entry.divergence for _, entry in entries if entry.split and entry.divergence]
        if not sides:
            return []
        rows = self.select(
            f"{_SELECT_ENTRIES} AND id BETWEEN :last + 1 AND :last + {ALARM_SEARCH_RECORDS}"
            f" AND ({_IS_ADOPTION} OR json_extract(entry, '$.outcome') = 'succeeded')"
            " AND json_extract(machine, '$.memory.timeline') = :timeline ORDER BY id LIMIT 1",
            {"cluster": cluster, "last": last, "timeline": sides[-1].timeline},
        )
        timed = (self._timed_entry(cluster, row) for row in rows)
        return [side_kept(item) for item in timed if item.entry.adopted == sides[-1].node]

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
        identified by a name such as `s41`, and a fallback by one such as `f41`.
        """
        if isinstance(number, int):
            rows = self._of_incident(READ, cluster, number)
            return tuple(self._record(cluster, row) for row in rows)
        if number.startswith("f"):
            first = int(number[1:])
            query = f"{READ} AND id >= :first AND {_IS_OF_FALLBACK} ORDER BY id LIMIT :many"
            many = len(self.fallbacks(cluster).get(first, ()))
            rows = self.select(query, {"cluster": cluster, "first": first, "many": many})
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
            f"{_SELECT_ENTRIES} AND {_IS_RECENT} AND {_IS_SUSPICION} ORDER BY id DESC LIMIT :limit",
            {"cluster": cluster, "limit": limit},
        )
        alarms = false_alarms(
            (row[0], row[3] > 0, self._timed_entry(cluster, row)) for row in reversed(rows)
        )
        return tuple(self._with_sequel(cluster, alarm) for alarm in alarms)

    def fallbacks(self, cluster: str) -> dict[int, list[TimedEntry]]:
        """Return the entries of each fallback, by the ID of its first record."""
        rows = self.select(
            f"{_SELECT_ENTRIES} AND {_IS_RECENT} AND {_IS_OF_FALLBACK} ORDER BY id",
            {"cluster": cluster},
        )
        return fallbacks((row[0], self._timed_entry(cluster, row)) for row in rows)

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

    def read[T](self, read: Callable[[sqlite3.Connection], T]) -> T:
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

_IS_RECENT = f"id > (SELECT max(id) FROM records) - {ALARM_SEARCH_RECORDS}"

_IS_OF_FALLBACK = (
    "coalesce(json_extract(entry, '$.fallback_cause'), json_extract(entry, '$.ends_fallback'))"
    " IS NOT NULL"
)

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

_TURNS_READ_ONLY = (
    f"(json_extract(entry, '$.kind') = '{EntryKind.DIAGNOSIS}'"
    f" AND json_extract(entry, '$.diagnosis') = '{Diagnosis.READ_ONLY}')"
)

_IS_SUSPICION = (
    "(json_extract(entry, '$.from_state') = 'suspect' OR json_extract(entry, '$.to_state') ="
    " 'suspect' OR (epoch = 0 AND coalesce(json_extract(entry, '$.outcome'),"
    " json_extract(entry, '$.restarts'), json_extract(entry, '$.last_failed_s_ago')) IS NOT NULL)"
    f" OR {_IS_ADOPTION} OR {_ENDS_STARTUP} OR {_TURNS_READ_ONLY})"
)
