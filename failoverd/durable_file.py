"""Writes files and directories so that a power cut leaves each one whole, old or new.

Every function raises OSError. host_program/common/utilities.sh does the same for shell code.
"""

import os
import stat
from pathlib import Path


def exists(path: Path) -> bool:
    """Return whether the path exists, and raise if that is unknown.

    Since Python 3.14, `Path.exists` takes a refused access or a disk error for a missing file,
    which the caller might then replace.
    """
    try:
        path.stat()
    except FileNotFoundError, NotADirectoryError:
        return False
    return True


def write_file(file: Path, content: str | bytes, *, like: os.stat_result | None = None) -> None:
    """Replace the file atomically and durably. It gets mode 0600, or the owner and mode `like`."""
    draft = file.with_name(f"{file.name}.new")
    data = content.encode(errors="backslashreplace") if isinstance(content, str) else content
    descriptor = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    with os.fdopen(descriptor, "wb") as stream:
        stream.write(data)
        stream.flush()
        if like is not None:
            os.fchmod(descriptor, stat.S_IMODE(like.st_mode))
            os.fchown(descriptor, like.st_uid, like.st_gid)
        os.fsync(descriptor)
    put_in_place(draft, file)


def put_in_place(draft: Path, file: Path) -> None:
    """Durably rename a file whose content is already on disk, within its directory."""
    draft.replace(file)
    sync_path(file.parent)


def create_directory(path: Path) -> None:
    """Durably create a private directory and its missing parents, unless it exists."""
    missing = [directory for directory in (path, *path.parents) if not directory.is_dir()]
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    for directory in missing:
        sync_path(directory.parent)


def sync_path(path: Path) -> None:
    """Write a file, or the entries of a directory, to disk."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
