"""Reads incidents from the current journal file and from older ones. It writes nothing."""

import contextlib
from collections.abc import Callable, Generator, Iterator
from pathlib import Path

from failoverd.core.state.machine import Machine
from failoverd.journal import database_file, schema
from failoverd.journal.errors import JournalCorrupt
from failoverd.journal.queries import History
from failoverd.journal.records import FalseAlarm, Record, TimedEntry

FILE_NAME = "journal.sqlite3"


class JournalReader:
    def __init__(self, history: History) -> None:
        self.path = history.path
        self.directory = history.path.parent
        self._history = history

    def latest(self, cluster: str) -> Machine | None:
        """Return the last journaled cluster state, without its probe results, or None."""
        rows = self._history.select("SELECT * FROM machines")
        return schema.decode_machine(schema.machines_of(rows, self.path).get(cluster), self.path)

    def entries(self, cluster: str, epoch: int) -> tuple[TimedEntry, ...]:
        """Return an incident's entries from the newest journal file that has the incident."""
        return next(
            filter(None, self._in_each_file(lambda history: history.entries(cluster, epoch))), ()
        )

    def decided(self, cluster: str, number: int | str) -> tuple[Record, ...]:
        """Return an incident's decisions with their inputs, from the newest file that has it."""
        return next(
            filter(None, self._in_each_file(lambda history: history.decided(cluster, number))), ()
        )

    def incidents(self, cluster: str, limit: int = 100) -> tuple[int, ...]:
        """Return the incident numbers (epochs) from all files, newest first."""
        numbers: set[int] = set()
        for epochs in self._in_each_file(lambda history: history.incidents(cluster, limit)):
            numbers.update(epochs)
            if len(numbers) >= limit:
                break
        return tuple(sorted(numbers, reverse=True)[:limit])

    def doubts(self, cluster: str, limit: int = 2000) -> tuple[FalseAlarm, ...]:
        """Return the suspected failures that did not lead to a failover, oldest first.

        They include false alarms, refused failovers, and failures that failoverd reported without
        failing over.
        """
        per_file = self._in_each_file(lambda history: history.doubts(cluster, limit))
        by_number = {doubt.number: doubt for doubts in per_file for doubt in doubts}
        return tuple(by_number[number] for number in sorted(by_number))

    def fallbacks(self, cluster: str) -> dict[str, list[TimedEntry]]:
        """Return the entries of each fallback, by its ID, such as `f41`."""
        per_file = list(self._in_each_file(lambda history: history.fallbacks(cluster)))
        return {f"f{n}": told for periods in reversed(per_file) for n, told in periods.items()}

    def older_files(self) -> list[Path]:
        """Return the earlier journal files that have been replaced.

        Files that were set aside as damaged come first, because they are the newer ones.
        """
        return sorted(self.directory.glob(f"{self.path.stem}-*{self.path.suffix}"), reverse=True)

    def _in_each_file[T](self, read: Callable[[History], T]) -> Iterator[T]:
        """Call the function `read` on each journal file, newest first, and yield its results.

        Older files that cannot be read are skipped.
        """
        yield read(self._history)
        for path in self.older_files():
            with contextlib.suppress(JournalCorrupt):
                with database_file.older_file(path) as history:
                    result = read(history)
                yield result


@contextlib.contextmanager
def read_only(directory: Path) -> Generator[JournalReader]:
    """Open the journal without locking the state directory. Raises JournalError."""
    with database_file.older_file(directory / FILE_NAME, immutable=False) as history:
        yield JournalReader(history)
