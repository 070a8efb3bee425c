"""The keeper's directory: ordinary WAL segments, and two small files that describe them.

`identity` holds the keeper's name and the layout of its WAL. `position` holds where the WAL starts
and how far it was flushed. A commit waits only for the flush of its segment, so after a power cut
`position` is a lower bound, and the records themselves show the rest. If the segments end before
it, acknowledged WAL is missing, and the keeper gives up its name (rule 27).
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import re
import secrets
import struct
import time
import zlib
from dataclasses import asdict
from pathlib import Path

from failoverd import clock
from failoverd.core.facts.cluster import Lsn, SystemIdentifier, Timeline
from failoverd.core.facts.keeper import KEEPER_PREFIX, KeptWal
from failoverd.durable_file import write_file
from failoverd.keeper.wal_format import WalLayout, WalTail, find_tail
from failoverd.text import size

IDENTITY, POSITION, SET_ASIDE = "identity", "position", "set-aside-"
SEGMENT_NAME = re.compile("[0-9A-F]{24}")

SPARE_SEGMENTS = 8
"""How many old segments are kept for reuse. Overwriting a file is quicker than creating one."""

DELETIONS_AT_ONCE = 32
JOURNAL_RESERVE_BYTES = 256 << 20
"""The free space that the keeper leaves on a file system that it shares with the journal."""

OWN_RESERVE_BYTES = 1 << 20
_POSITION = struct.Struct("!QQ")
_ZEROS = memoryview(bytes(1 << 20))


class StoreError(Exception):
    """The directory cannot be used as it is, and must be opened again."""


class StoreFull(Exception):  # noqa: N818 - named after the state
    """There is no room for another segment."""


class Diverged(Exception):  # noqa: N818 - named after the state
    """The server's WAL differs from the stored WAL at the same position."""


def new_name() -> str:
    return KEEPER_PREFIX + secrets.token_hex(4)


def read_identity(directory: Path) -> tuple[str, WalLayout] | None:
    """Return the keeper's name and the layout of its WAL, or None if they are unreadable."""
    try:
        fields = json.loads((directory / IDENTITY).read_bytes())
        name, history = fields.pop("name"), tuple(map(tuple, fields.pop("history")))
        return name, WalLayout(**fields, history=history)
    except (FileNotFoundError, ValueError, LookupError, TypeError, AttributeError):
        return None


def read_wal(directory: Path, layout: WalLayout, position: int, length: int) -> bytes:
    """Read from one segment. The result is short if the file is short or missing."""
    try:
        with (directory / layout.file_name(position)).open("rb", buffering=0) as file:
            return os.pread(file.fileno(), length, position % layout.segment_bytes)
    except FileNotFoundError:
        return b""


class Store:
    """Holds the WAL from `start` to `end` without a gap. The methods raise OSError."""

    def __init__(self, directory: Path, max_bytes: int, journal_directory: Path) -> None:
        self.directory, self.max_bytes = directory, max_bytes
        self.name = ""
        self.layout: WalLayout | None = None
        self.start = self.end = self.flushed = 0
        self.verified_from = 0
        """A position before the last record. The next stream repeats the WAL from here."""
        self.may_drop_oldest = False
        self.flush_s = 0.0
        self._records = WalTail(0, 0, 0)
        self._segment: tuple[int, int] | None = None
        """The start position and the descriptor of the segment that is being written."""
        self._descriptors = contextlib.ExitStack()
        with contextlib.ExitStack() as on_error:
            on_error.callback(self.close)
            self._open_directory(journal_directory)
            self._recover()
            on_error.pop_all()

    def close(self) -> None:
        self._close_segment()
        self._descriptors.close()

    @property
    def wal(self) -> KeptWal | None:
        """Describe the flushed WAL. Until the first write, it ends with a complete record."""
        if self.layout is None:
            return None
        is_as_found = self.flushed == self._records.end
        last, end = self._records[:2] if is_as_found else (self.flushed, self.flushed)
        identifier = SystemIdentifier(self.layout.system_identifier)
        timeline = Timeline(self.layout.timeline)
        return KeptWal(self.name, identifier, timeline, Lsn(self.start), Lsn(end), Lsn(last))

    # Opening.

    def _open_directory(self, journal_directory: Path) -> None:
        if not self.directory.is_dir():
            self.directory.mkdir(0o700, parents=True)
            _sync_directory(self.directory.parent)
        self._directory = self._open(self.directory, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.flock(self._directory, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise StoreError("another keeper uses this directory") from None
        self._position = self._open(self.directory / POSITION, os.O_RDWR | os.O_CREAT)
        self.shares_disk = journal_directory.stat().st_dev == os.fstat(self._directory).st_dev

    def _open(self, path: Path, flags: int) -> int:
        descriptor = os.open(path, flags, 0o600)
        self._descriptors.callback(os.close, descriptor)
        return descriptor

    def _recover(self) -> None:
        identity, noted = read_identity(self.directory), os.pread(self._position, 64, 0)
        positions = noted[: _POSITION.size]
        if identity is None or len(positions) < _POSITION.size or noted != _with_crc(positions):
            return
        name, layout = identity
        self.layout, (self.start, flushed) = layout, _POSITION.unpack(positions)
        complete_until = self.start
        while _file_size(self._path(complete_until)) == layout.segment_bytes:
            complete_until += layout.segment_bytes
        readable_until = complete_until + _file_size(self._path(complete_until))

        def read(position: int, length: int) -> bytes:
            is_readable = position < readable_until
            return read_wal(self.directory, layout, position, length) if is_readable else b""

        self._records = find_tail(read, layout, self.start, min(flushed, readable_until))
        self.end = self.flushed = self._records.end
        self.verified_from = max(
            self.start, layout.page_of(min(flushed, self._records.last_record))
        )
        self.name = name if self.end >= flushed else ""
        # A keeper that was killed may have left WAL that is only in the page cache.
        for position in range(layout.segment_of(flushed), self.end, layout.segment_bytes):
            with self._path(position).open("rb") as file:
                os.fdatasync(file.fileno())

    def verify(self) -> None:
        """Raise StoreError if a file was removed while the store was open."""
        if not os.path.samestat(os.fstat(self._directory), self.directory.stat()):
            raise StoreError("the directory was replaced")
        needed = {IDENTITY, POSITION, *self._held()} if self.layout is not None else set()
        if missing := needed.difference(self._file_names()):
            raise StoreError(f"{min(missing)} was removed")

    # Choosing where to continue.

    def begin(self, name: str, layout: WalLayout, position: int) -> None:
        """Start an empty store at the segment that contains `position`."""
        self._move_aside(self._segment_files())
        # The old name must not survive a crash between the next two writes.
        self.discard()
        os.fsync(self._directory)
        self.layout, self.name = layout, name
        self._truncate(layout.segment_of(position), layout.segment_of(position))
        self._write_identity()

    def rename(self, name: str) -> None:
        """Continue under a new name, after the end of the WAL was found damaged."""
        self.name = name
        self._write_identity()
        if self.layout is not None and self.end % self.layout.segment_bytes:
            os.truncate(self._path(self.end), self.layout.segment_bytes)
        self._note_position(is_durable=True)

    def abandon(self) -> None:
        """Set the stored WAL aside and give up the name, because the primary lacks that WAL."""
        self._move_aside(set(self._held()))
        self.discard()

    def discard(self) -> None:
        """Delete the stored WAL and give up the name, because nothing can be appended to it."""
        self._close_segment()
        for name in self._segment_files():
            (self.directory / name).unlink()
        (self.directory / IDENTITY).unlink(missing_ok=True)
        self.layout, self.name = None, ""

    def follow_timeline(self, layout: WalLayout, fork: int) -> None:
        """Continue on a descendant timeline that leaves the stored one at `fork`."""
        self._close_segment()
        if self.end > fork:
            end = layout.segment_of(fork)
            beyond = self._held(end)
            if self._records.records_end > fork:
                self._move_aside(set(beyond))
            self._truncate(self.start, end)
        old_names, self.layout = self._held(), layout
        for old, new in zip(old_names, self._held(), strict=True):
            (self.directory / old).rename(self.directory / new)
        self._write_identity()

    def skip_to(self, position: int) -> None:
        """Drop all WAL, and continue at the later segment that contains `position`."""
        assert self.layout is not None
        self._truncate(self.layout.segment_of(position), self.layout.segment_of(position))

    def remove_later_segments(self) -> None:
        """Remove the files beyond the end, whose records could be mistaken for new ones."""
        assert self.layout is not None
        held, first = self._held(), self.layout.file_name(self.start)
        for name in self._segment_files().difference(held):
            if name[8:] >= first[8:]:
                (self.directory / name).unlink()

    def _truncate(self, start: int, end: int) -> None:
        self._close_segment()
        self.start = start
        self.end = self.flushed = self.verified_from = end
        self._records = WalTail(end, end, end)
        self._note_position(is_durable=True)

    def _move_aside(self, names: set[str]) -> None:
        if not names:
            return
        stamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(clock.wall()))
        target = self.directory / f"{SET_ASIDE}{stamp}-{secrets.token_hex(2)}"
        target.mkdir(0o700)
        for name in names:
            (self.directory / name).rename(target / name)
        _sync_directory(target)
        os.fsync(self._directory)

    def _write_identity(self) -> None:
        assert self.layout is not None
        write_file(self.directory / IDENTITY, json.dumps({"name": self.name} | asdict(self.layout)))
        os.fsync(self._directory)

    def _note_position(self, *, is_durable: bool = False) -> None:
        os.pwrite(self._position, _with_crc(_POSITION.pack(self.start, self.flushed)), 0)
        if is_durable:
            os.fdatasync(self._position)

    # Writing.

    def write(self, position: int, data: memoryview, server_end: int) -> None:
        """Write WAL at or before the end. What overlaps the stored WAL must be equal to it."""
        layout = self.layout
        assert layout is not None
        while data:
            offset = position % layout.segment_bytes
            piece, data = (
                data[: layout.segment_bytes - offset],
                data[layout.segment_bytes - offset :],
            )
            descriptor = self._segment_at(position - offset, server_end)
            if position < self.end:
                known = piece[: self.end - position]
                if os.pread(descriptor, len(known), offset) != known:
                    raise Diverged
            position += len(piece)
            # Clear the rest of the last page, which may hold records of a recycled segment.
            padding = _ZEROS[: -position % layout.block_bytes if position >= self.end else 0]
            if os.pwritev(descriptor, (piece, padding), offset) < len(piece) + len(padding):
                raise StoreError("a write to a segment was incomplete")
            self.end = max(self.end, position)

    def flush(self) -> None:
        """Make all WAL that was written durable."""
        if self._segment is None or self.layout is None:
            return
        descriptor, began = self._segment[1], clock.monotonic()
        os.fdatasync(descriptor)
        took_s = clock.monotonic() - began
        self.flush_s += (took_s - self.flush_s) / 16 if self.flush_s else took_s
        status = os.fstat(descriptor)
        if not status.st_nlink or status.st_size != self.layout.segment_bytes:
            raise StoreError("the current segment was removed or truncated")
        self.flushed = self.end
        self._note_position()

    def _segment_at(self, begins: int, server_end: int) -> int:
        if self._segment is None or self._segment[0] != begins:
            self.flush()
            self._close_segment()
            if begins >= self.end:
                self._create_segment(begins, server_end)
            self._segment = begins, os.open(self._path(begins), os.O_RDWR)
        return self._segment[1]

    def _create_segment(self, begins: int, server_end: int) -> None:
        assert self.layout is not None
        self.require_room()
        os.fdatasync(self._position)  # This bounds the search for the end after a power cut.
        if spares := self._spares():
            source = self.directory / spares[0]
        else:
            source = self.directory / "segment.new"
            # Flushes are quicker on blocks that were written before. That is not worth a second
            # write of the segment if the server already has all of it.
            is_backlog = server_end >= begins + self.layout.segment_bytes
            _allocate(source, self.layout.segment_bytes, with_zeros=not is_backlog)
        source.rename(self._path(begins))
        os.fsync(self._directory)

    def _close_segment(self) -> None:
        segment, self._segment = self._segment, None
        if segment is not None:
            os.close(segment[1])

    # Space.

    def require_room(self) -> None:
        """Raise StoreFull unless the next byte can be written."""
        if self.layout is None or self.end % self.layout.segment_bytes or self._spares():
            return
        segment_bytes = self.layout.segment_bytes
        if self.room_bytes() >= segment_bytes:
            return
        if self.may_drop_oldest and self.start + segment_bytes < self.end:
            self.trim(self.start + segment_bytes)
        elif self.used_bytes() + segment_bytes > self.max_bytes:
            raise StoreFull(f"it has reached keeper.max_size ({size(self.max_bytes)})")
        else:
            raise StoreFull(f"the disk of {self.directory} is nearly full")

    def trim(self, keep_from: int) -> None:
        """Release the segments that end at or before `keep_from`."""
        if self.layout is None:
            return
        start = self.layout.segment_of(min(keep_from, self.flushed))
        if start > self.start:
            self.start, self.verified_from = start, max(start, self.verified_from)
            self._note_position(is_durable=True)
        kept = SPARE_SEGMENTS if self.used_bytes() <= self.max_bytes else 0
        for name in self._spares()[kept:][:DELETIONS_AT_ONCE]:
            (self.directory / name).unlink()

    def used_bytes(self) -> int:
        segment_bytes = 0 if self.layout is None else self.layout.segment_bytes
        aside = (file for directory in self.set_aside() for file in directory.iterdir())
        return len(self._segment_files()) * segment_bytes + sum(map(_file_size, aside))

    def room_bytes(self) -> int:
        """Return how much more WAL fits, counting the segments that can be reused."""
        disk = os.fstatvfs(self._directory)
        reserve = JOURNAL_RESERVE_BYTES if self.shares_disk else OWN_RESERVE_BYTES
        free = min(self.max_bytes - self.used_bytes(), disk.f_bavail * disk.f_frsize - reserve)
        reusable = 0 if self.layout is None else len(self._spares()) * self.layout.segment_bytes
        return max(0, free) + reusable

    def set_aside(self) -> list[Path]:
        return sorted(path for path in self.directory.glob(f"{SET_ASIDE}*") if path.is_dir())

    def _spares(self) -> list[str]:
        """Return the complete files before the start, oldest first."""
        assert self.layout is not None
        first, segment_bytes = self.layout.file_name(self.start), self.layout.segment_bytes
        older = sorted(name for name in self._segment_files() if name[8:] < first[8:])
        return [name for name in older if _file_size(self.directory / name) == segment_bytes]

    def _segment_files(self) -> set[str]:
        return set(filter(SEGMENT_NAME.fullmatch, self._file_names()))

    def _file_names(self) -> list[str]:
        return [path.name for path in self.directory.iterdir()]

    def _held(self, begins: int | None = None) -> list[str]:
        """Return the names of the files that hold the WAL from the start, or from `begins` on."""
        if self.layout is None:
            return []
        first = self.start if begins is None else begins
        return list(map(self.layout.file_name, range(first, self.end, self.layout.segment_bytes)))

    def _path(self, position: int) -> Path:
        assert self.layout is not None
        return self.directory / self.layout.file_name(position)


def _allocate(path: Path, size_bytes: int, *, with_zeros: bool) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    try:
        os.posix_fallocate(descriptor, 0, size_bytes)
        for offset in range(0, size_bytes if with_zeros else 0, len(_ZEROS)):
            os.pwrite(descriptor, _ZEROS, offset)
        os.fsync(descriptor)
    except OSError:
        path.unlink()
        raise
    finally:
        os.close(descriptor)


def _sync_directory(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _file_size(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def _with_crc(data: bytes) -> bytes:
    return data + zlib.crc32(data).to_bytes(4)
