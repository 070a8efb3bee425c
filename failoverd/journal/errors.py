"""The errors of the journal. Their messages are meant for the operator."""

import contextlib
import sqlite3
from collections.abc import Generator
from pathlib import Path

from failoverd.journal.codec import VERSION, RecordError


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


def is_corrupt(error: BaseException) -> bool:
    """Return whether an SQLite error means a damaged file (SQLITE_CORRUPT or SQLITE_NOTADB)."""
    return type(error) is sqlite3.DatabaseError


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
