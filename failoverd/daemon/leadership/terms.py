"""Keeps the number of each cluster's latest period of leadership, its term, on disk.

A rebuilt etcd restarts its revisions, and a term must never be used twice.
"""

import json
from pathlib import Path

from failoverd.core.leadership import Term
from failoverd.daemon.leadership.etcd_records import TermRecord
from failoverd.durable_file import exists, write_file
from failoverd.journal.errors import JournalFailed


class Terms:
    """Stores the number of each cluster's latest leadership term in `state_dir/terms.json`."""

    def __init__(self, directory: Path) -> None:
        self._file = directory / "terms.json"

    def of(self, cluster: str) -> TermRecord | None:
        """Return the number of the cluster's latest leadership term, or None if there is none.

        Raises JournalFailed if the file cannot be read.
        """
        stored = self._read().get(cluster)
        return None if stored is None else TermRecord(stored[0], Term(stored[1]))

    def keep(self, cluster: str, held: TermRecord) -> None:
        """Write the number of the leadership term to disk durably. Raises JournalFailed."""
        terms = self._read()
        if terms.get(cluster) == (held.group, held.term):
            return
        everything = {**terms, cluster: (held.group, held.term)}
        try:
            write_file(self._file, json.dumps(everything))
        except OSError as error:
            raise JournalFailed(f"{self._file} cannot be written: {error}") from error

    def _read(self) -> dict[str, tuple[str, int]]:
        try:
            if not exists(self._file):
                return {}
            terms = json.loads(self._file.read_text(encoding="ascii"))
            return {str(name): (str(group), int(term)) for name, (group, term) in terms.items()}
        except (OSError, ValueError, TypeError, AttributeError) as error:
            raise JournalFailed(f"{self._file} cannot be used: {error}") from error
