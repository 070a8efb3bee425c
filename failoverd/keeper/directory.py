"""The files in the keeper's directory, and the space that they take. store.py orders the steps."""

import contextlib
import fcntl
import os
import re
import secrets
import time
from collections.abc import Iterable
from pathlib import Path

from failoverd import clock
from failoverd.durable_file import create_directory, put_in_place, sync_path

SET_ASIDE, NEW_SEGMENT = "set-aside-", "segment.new"
SEGMENT_NAME = re.compile("[0-9A-F]{24}")

JOURNAL_RESERVE_BYTES = 256 << 20
"""The free space that the keeper leaves on a file system that it shares with the journal."""

OWN_RESERVE_BYTES = 1 << 20
ZEROS = memoryview(bytes(1 << 16))


class StoreError(Exception):
    """The directory cannot be used as it is, and must be opened again."""


class WalDirectory:
    """A directory that is locked against other keepers. The methods raise OSError."""

    def __init__(self, path: Path, journal_directory: Path) -> None:
        self.path = path
        self.segments: dict[str, int] = {}
        """The size of each segment file. Changes by others show only after `scan`."""
        self.set_aside: list[Path] = []
        self._set_aside_bytes = 0
        create_directory(path)
        self._descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        with contextlib.ExitStack() as on_error:
            on_error.callback(self.close)
            try:
                fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise StoreError("another keeper uses this directory") from None
            self.shares_disk = journal_directory.stat().st_dev == path.stat().st_dev
            self.scan()
            on_error.pop_all()

    def close(self) -> None:
        os.close(self._descriptor)

    def scan(self) -> None:
        """Read the list of files again."""
        if not os.path.samestat(os.fstat(self._descriptor), self.path.stat()):
            raise StoreError("the directory was replaced")
        sizes = _sizes_in(self.path)
        self.segments = {name: sizes[name] for name in sizes if SEGMENT_NAME.fullmatch(name)}
        self.set_aside = sorted(self.path / name for name in sizes if name.startswith(SET_ASIDE))
        self._set_aside_bytes = sum(sum(_sizes_in(path).values()) for path in self.set_aside)

    def used_bytes(self) -> int:
        return sum(self.segments.values()) + self._set_aside_bytes

    def free_bytes(self) -> int:
        """Return how much more of the disk the keeper may use. That can be negative."""
        disk = os.fstatvfs(self._descriptor)
        reserve = JOURNAL_RESERVE_BYTES if self.shares_disk else OWN_RESERVE_BYTES
        return disk.f_bavail * disk.f_frsize - reserve

    def sync(self) -> None:
        os.fsync(self._descriptor)

    def create(self, name: str, size_bytes: int, *, with_zeros: bool) -> None:
        """Add a segment, which appears with its full size or not at all."""
        path = self.path / NEW_SEGMENT
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        try:
            os.posix_fallocate(descriptor, 0, size_bytes)
            for offset in range(0, size_bytes if with_zeros else 0, len(ZEROS)):
                os.pwrite(descriptor, ZEROS[:size_bytes], offset)
            os.fsync(descriptor)
        except OSError:
            path.unlink()
            raise
        finally:
            os.close(descriptor)
        self.segments[NEW_SEGMENT] = size_bytes
        self.rename(NEW_SEGMENT, name)

    def extend(self, name: str, size_bytes: int) -> None:
        """Restore the size of a segment that was truncated."""
        with (self.path / name).open("r+b") as file:
            os.posix_fallocate(file.fileno(), 0, size_bytes)
            os.fsync(file.fileno())
        self.segments[name] = size_bytes

    def rename(self, old: str, new: str) -> None:
        put_in_place(self.path / old, self.path / new)
        self.segments[new] = self.segments.pop(old)

    def link(self, old: str, new: str) -> None:
        self.remove([new])
        os.link(self.path / old, self.path / new)
        self.segments[new] = self.segments[old]
        self.sync()

    def remove(self, names: Iterable[str]) -> None:
        for name in list(names):
            (self.path / name).unlink(missing_ok=True)
            self.segments.pop(name, None)

    def move_aside(self, names: Iterable[str]) -> None:
        """Move segments to a new subdirectory, newest first, so that a crash leaves no gap."""
        if not (newest_first := sorted(names, reverse=True)):
            return
        stamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(clock.wall()))
        target = self.path / f"{SET_ASIDE}{stamp}-{secrets.token_hex(2)}"
        target.mkdir(0o700)
        for name in newest_first:
            (self.path / name).rename(target / name)
        sync_path(target)
        self.sync()
        self.scan()


def _sizes_in(directory: Path) -> dict[str, int]:
    """Return the size of each entry. An operator may be deleting or archiving some of them."""
    sizes = {}
    with contextlib.suppress(FileNotFoundError, NotADirectoryError), os.scandir(directory) as files:
        for file in files:
            try:
                sizes[file.name] = file.stat().st_size
            except FileNotFoundError:
                continue
    return sizes
