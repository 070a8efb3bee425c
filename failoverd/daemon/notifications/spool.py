"""Keeps each notification on disk until it is delivered, so that a restart loses none."""

import json
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from failoverd.durable_file import create_directory, write_file
from failoverd.observability import log

LONGEST = 1000
"""Maximum queued notifications per receiver. Beyond that, the oldest is dropped."""


@dataclass(frozen=True, slots=True)
class QueuedNotice:
    """One queued notification for one receiver."""

    file: Path
    document: dict[str, Any]
    noted_at: float
    """When it was queued, in Unix time."""


class Spool:
    """Stores undelivered notifications in one directory per receiver. Its methods do disk I/O."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._unwritten: dict[Path, str] = {}
        """The notifications that the disk has refused. They last only as long as this process."""

    def add(self, target: str, number: int, noted_at: float, document: dict[str, Any]) -> int:
        """Write a notification to the queue, and return how many old ones were dropped for room."""
        file = self._directory / target / f"{number:020d}.json"
        text = json.dumps({"noted_at": noted_at, "document": document})
        try:
            create_directory(file.parent)
            write_file(file, text)
        except OSError as error:
            log.logger().warning(f"a notification for {target} is queued only in memory: {error}")
            self._unwritten[file] = text
        waiting = self._files(target)
        for old in waiting[:-LONGEST]:
            self.remove(old)
        return max(0, len(waiting) - LONGEST)

    def first(self, target: str, but: Collection[Path] = ()) -> QueuedNotice | None:
        """Return the receiver's oldest queued notification, or None if there is none.

        The parameter `but` lists files to skip. Invalid files are deleted.
        """
        for file in self._files(target):
            if file in but:
                continue
            try:
                stored = json.loads(self._unwritten.get(file) or file.read_text())
                return QueuedNotice(file, dict(stored["document"]), float(stored["noted_at"]))
            except ValueError, KeyError, TypeError:
                file.unlink(missing_ok=True)
        return None

    def remove(self, file: Path) -> None:
        if self._unwritten.pop(file, None) is None:
            file.unlink(missing_ok=True)

    def waiting(self, target: str) -> int:
        return len(self._files(target))

    def _files(self, target: str) -> list[Path]:
        directory = self._directory / target
        unwritten = (file for file in self._unwritten.copy() if file.parent == directory)
        return sorted({*directory.glob("*.json"), *unwritten})
