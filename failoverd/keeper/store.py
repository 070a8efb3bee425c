"""The keeper's WAL: ordinary segments, and two small files that describe them.

`identity` holds the keeper's name and the layout of its WAL. `position` holds the name too, where
the WAL starts, and how far it was flushed. A commit waits only for the flush of its segment, so
after a power cut `position` is a lower bound, and the records themselves show the rest.

The name is valid only if both files have it and the segments reach the noted position (rule 27).
One write to `position` can therefore give up the name, even on a full disk, and no crash can leave
the name with a position that hides a loss.
"""

import contextlib
import errno
import itertools
import json
import os
import secrets
import struct
import zlib
from dataclasses import asdict
from pathlib import Path

from failoverd import clock
from failoverd.core.facts.keeper import KEEPER_PREFIX, KeptWal
from failoverd.core.facts.values import Lsn, SystemIdentifier, Timeline
from failoverd.durable_file import exists, sync_path, write_file
from failoverd.keeper.directory import NEW_SEGMENT, ZEROS, StoreError, WalDirectory
from failoverd.keeper.wal_format import WalLayout, WalTail, find_tail
from failoverd.text import size

IDENTITY, POSITION = "identity", "position"
INCOMPLETE_WRITE = "a write to a segment was incomplete"
NO_SPACE = (errno.ENOSPC, errno.EDQUOT)

SPARE_SEGMENTS = 8
"""How many old segments are kept for reuse. Overwriting a file is quicker than creating one."""

DELETED_AT_ONCE_BYTES = 128 << 20
"""Commits wait while files are deleted, so a large backlog is released in steps."""

_POSITION = struct.Struct("!32sQQ")
_CRC_BYTES = 4


class StoreFull(StoreError):  # noqa: N818 - named after the state
    """There is no room for another segment."""


class Diverged(Exception):  # noqa: N818 - named after the state
    """The server's WAL differs from the stored WAL at the same position."""


def new_name() -> str:
    return KEEPER_PREFIX + secrets.token_hex(4)


def read_identity(directory: Path) -> tuple[str, WalLayout] | None:
    """Return the keeper's name and the layout of its WAL, or None if they are unreadable."""
    try:
        fields = json.loads((directory / IDENTITY).read_bytes())
        if fields.pop("crc") != _crc_of(fields):
            return None
        name, history = fields.pop("name"), tuple(map(tuple, fields.pop("history")))
        return name, WalLayout(**fields, history=history)
    except FileNotFoundError, ValueError, LookupError, TypeError, AttributeError:
        return None


def read_wal(directory: Path, layout: WalLayout, position: int, length: int) -> bytes:
    """Read from one segment. The result is short if the file is short or missing."""
    try:
        with (directory / layout.file_name(position)).open("rb", buffering=0) as file:
            return os.pread(file.fileno(), length, position % layout.segment_bytes)
    except FileNotFoundError:
        return b""


class Store:
    """Holds the WAL from `start` to `end` without a gap. The methods raise OSError and StoreError.

    Before the first `write`, the caller must call `begin` if `layout` is None, and then `resume`.
    """

    def __init__(self, directory: Path, max_bytes: int, journal_directory: Path) -> None:
        self.max_bytes = max_bytes
        self.name = ""
        self.layout: WalLayout | None = None
        self.start = self.end = self.flushed = 0
        self.repeat_from = 0
        """A position before the last record. The next stream repeats the WAL from here."""
        self.may_drop_oldest = False
        self.flush_s = 0.0
        self._records = WalTail(0, 0, 0)
        self._segment, self._segment_begins = -1, -1
        """The descriptor and the position of the segment that is being written."""
        self._segment_link = b""
        """The name of that descriptor in /proc/self/fd."""
        self._cleared_until = 0
        with contextlib.ExitStack() as opened:
            self.directory = WalDirectory(directory, journal_directory)
            opened.callback(self.directory.close)
            self._position = os.open(directory / POSITION, os.O_RDWR | os.O_CREAT, 0o600)
            opened.callback(os.close, self._position)
            self._links = os.open("/proc/self/fd", os.O_PATH)
            opened.callback(os.close, self._links)
            self._identity, self._noted = read_identity(directory), self._read_position()
            self._recover()
            opened.callback(self._close_segment)
            self.close = opened.pop_all().close

    @property
    def wal(self) -> KeptWal | None:
        """Describe the flushed WAL. Until the first write, it ends with a complete record."""
        if self.layout is None:
            return None
        is_as_found = self.flushed == self._records.end
        last, end = self._records[:2] if is_as_found else (self.flushed, self.flushed)
        identifier = SystemIdentifier(self.layout.system_identifier)
        timeline = Timeline(self.layout.timeline)
        switches = itertools.pairwise(self.layout.history)
        history = tuple((Timeline(parent), Lsn(fork)) for (parent, _), (_, fork) in switches)
        positions = Lsn(self.start), Lsn(end), Lsn(last)
        return KeptWal(self.name, identifier, timeline, *positions, history)

    # Reading what is on disk.

    def _recover(self) -> None:
        if self._identity is None or not self._noted:
            return
        name, layout = self._identity
        noted_name, self.start, flushed = _POSITION.unpack_from(self._noted)
        self.layout, complete_until = layout, self.start
        while self.directory.segments.get(layout.file_name(complete_until)) == layout.segment_bytes:
            complete_until += layout.segment_bytes

        def read(position: int, length: int) -> bytes:
            is_readable = position < complete_until + layout.segment_bytes
            return read_wal(self.directory.path, layout, position, length) if is_readable else b""

        # A truncated file can have a hole, so only its records show how much of it is left.
        self._records = find_tail(read, layout, self.start, min(flushed, complete_until))
        self.end = self.flushed = self._records.end
        self.repeat_from = max(self.start, layout.page_of(min(flushed, self._records.last_record)))
        if self.end >= flushed and noted_name.rstrip(b"\0") == name.encode():
            self.name = name
        if self.end > flushed:  # A keeper that was killed may have left WAL in the page cache.
            for file_name in self._held(layout.segment_of(flushed)):
                sync_path(self.directory.path / file_name)
            self._note_position()  # The next attempt need not verify these records again.

    def _read_position(self) -> bytes:
        """Return the contents of `position`, or nothing if they are damaged."""
        noted = os.pread(self._position, _POSITION.size + _CRC_BYTES, 0)
        is_whole = len(noted) > _POSITION.size and noted == _with_crc(noted[: _POSITION.size])
        return noted if is_whole else b""

    def verify(self) -> None:
        """Raise StoreError if a file was removed or damaged while the store was open."""
        before, path = self.directory.segments, self.directory.path
        self.directory.scan()
        for name in self._held():
            if self.directory.segments.get(name) != before.get(name):
                raise StoreError(f"{name} was removed or truncated")
        if read_identity(path) != self._identity:
            raise StoreError(f"the file {IDENTITY} was removed or damaged")
        is_in_place = os.fstat(self._position).st_nlink and exists(path / POSITION)
        if not is_in_place or self._read_position() != self._noted:
            raise StoreError(f"the file {POSITION} was removed or damaged")

    # Choosing where to continue.

    def begin(self, layout: WalLayout, position: int, server_end: int) -> None:
        """Start an empty store without a name, at the segment that contains `position`.

        A damaged store's segments are deleted if the server has written them, or else set aside.
        """
        if self._identity is not None or self._noted:
            self.directory.remove(self._on_history(layout, before=server_end))
        self.directory.move_aside(self.directory.segments)
        self._cut(layout.segment_of(position), layout.segment_of(position))
        self.layout = layout
        self._write_identity()

    def follow_timeline(self, layout: WalLayout, fork: int) -> None:
        """Continue on a descendant timeline that leaves the stored one at `fork`.

        Complete records beyond the fork are set aside, which costs the name. A part of a record
        holds no commit, and is dropped.
        """
        assert self.layout is not None
        segment = layout.segment_of(fork)
        if fork < self.start:
            # Released files beyond the fork could not be reused, and would leave no room to resume.
            self.directory.remove(self._spares())
        if self._records.records_end > max(fork, self.start):
            self._give_up_name()
            self.directory.move_aside(self._held(max(segment, self.start)))
            self._cut(min(segment, self.start), segment)
        elif fork < self.start:
            self._cut(segment, segment)
        elif fork < self.end:
            repeat_from = self.repeat_from
            self._cut(self.start, fork)
            self.repeat_from = min(repeat_from, fork)
        if self.end > segment:
            # The file has both names until `resume`, so it is found with either identity.
            self.directory.link(self.layout.file_name(segment), layout.file_name(segment))
        self.layout = layout
        self._write_identity()

    def ends_before_segment_of(self, position: int) -> bool:
        return self.layout is not None and self.layout.segment_of(position) > self.end

    def skip_to(self, position: int) -> None:
        """Drop all WAL, and continue at the later segment that contains `position`."""
        assert self.layout is not None
        self._cut(self.layout.segment_of(position), self.layout.segment_of(position))

    def resume(self, name: str) -> None:
        """Prepare to append under `name`, which must be new unless it is the current one."""
        assert self.layout is not None
        if name != self.name:
            self.name = name
            self._write_identity()
            self._note_position(is_durable=True)
        held = self._held()
        # The records in later files could be mistaken for new ones.
        unneeded = self.directory.segments.keys() - {*held, *self._spares()}
        self.directory.remove([*unneeded, NEW_SEGMENT])
        if held and self.directory.segments[held[-1]] < self.layout.segment_bytes:
            self.directory.extend(held[-1], self.layout.segment_bytes)
        self.directory.sync()

    def abandon(self) -> None:
        """Set the stored WAL aside and give up the name, because the primary lacks that WAL."""
        self._give_up_name()
        self.directory.move_aside(self._held())
        self.directory.remove([*self.directory.segments, IDENTITY])
        self.layout = self._identity = None

    def _give_up_name(self) -> None:
        self._close_segment()
        self.name = ""
        self._note_position(is_durable=True)

    def _cut(self, start: int, end: int) -> None:
        self.start = start
        self.end = self.flushed = self.repeat_from = end
        self._records = WalTail(end, end, end)
        self._note_position(is_durable=True)

    def _write_identity(self) -> None:
        assert self.layout is not None
        fields = {"name": self.name} | asdict(self.layout)
        write_file(self.directory.path / IDENTITY, json.dumps(fields | {"crc": _crc_of(fields)}))
        self._identity = self.name, self.layout

    def _note_position(self, *, is_durable: bool = False) -> None:
        self._noted = _with_crc(_POSITION.pack(self.name.encode(), self.start, self.flushed))
        os.pwrite(self._position, self._noted, 0)
        if is_durable:
            os.fdatasync(self._position)

    # Writing.

    def write(self, position: int, data: memoryview, server_end: int) -> None:
        """Write WAL at or before the end. Raises Diverged if it differs from the stored WAL."""
        end = position + len(data)
        if position == self.end and end < self._cleared_until:  # Most commits fit in the last page.
            if os.pwrite(self._segment, data, position - self._segment_begins) < len(data):
                raise StoreError(INCOMPLETE_WRITE)
            self.end = end
            return
        layout = self.layout
        assert layout is not None
        while data:
            offset = position % layout.segment_bytes
            if position - offset != self._segment_begins:
                self._open_segment(position - offset, server_end)
            piece = data[: layout.segment_bytes - offset]
            data = data[len(piece) :]
            if position < self.end:
                known = bytes(piece[: self.end - position])
                if os.pread(self._segment, len(known), offset) != known:
                    raise Diverged
            position += len(piece)
            padding = 0
            if position > self._cleared_until and position >= self.end:
                # Clear the rest of the page, which may hold records of a recycled segment.
                padding = -position % layout.block_bytes
                self._cleared_until = position + padding
            if os.pwritev(self._segment, (piece, ZEROS[:padding]), offset) < len(piece) + padding:
                raise StoreError(INCOMPLETE_WRITE)
            self.end = max(self.end, position)

    def flush(self) -> None:
        """Make all WAL that was written durable."""
        if self._segment < 0 or self.layout is None:
            return
        began = clock.monotonic()
        try:
            os.fdatasync(self._segment)
        except OSError:
            # The cached pages now count as clean, and would pass for flushed WAL at the next open.
            os.posix_fadvise(self._segment, 0, 0, os.POSIX_FADV_DONTNEED)
            raise
        took_s = clock.monotonic() - began
        self.flush_s += (took_s - self.flush_s) / 16 if self.flush_s else took_s
        # After `fstat`, Linux 6.13 and later give the next write a new timestamp, which can add a
        # write of the inode to every flush.
        is_removed = os.readlink(self._segment_link, dir_fd=self._links).endswith(b" (deleted)")
        if is_removed or os.lseek(self._segment, 0, os.SEEK_END) != self.layout.segment_bytes:
            raise StoreError("the current segment was removed or truncated")
        self.flushed = self.end
        self._note_position()

    def _open_segment(self, begins: int, server_end: int) -> None:
        assert self.layout is not None
        self.flush()
        self._close_segment()
        name = self.layout.file_name(begins)
        if begins >= self.end:
            self.require_room()
            os.fdatasync(self._position)  # This bounds the search for the end after a power cut.
            try:
                self._add_segment(begins, server_end)
            except OSError as error:
                # A quota does not show in the free space, and others may have just taken that.
                if error.errno not in NO_SPACE or not self._drop_oldest():
                    raise
                self._add_segment(begins, server_end)
        self._segment, self._segment_begins = os.open(self.directory.path / name, os.O_RDWR), begins
        self._segment_link = b"%d" % self._segment

    def _add_segment(self, begins: int, server_end: int) -> None:
        assert self.layout is not None
        name, segment_bytes = self.layout.file_name(begins), self.layout.segment_bytes
        if spares := self._spares():
            self.directory.rename(spares[0], name)
        else:
            # Flushes are quicker on blocks that were written before. That is not worth a second
            # write of the segment if the server already has all of it.
            is_backlog = server_end >= begins + segment_bytes
            self.directory.create(name, segment_bytes, with_zeros=not is_backlog)

    def _close_segment(self) -> None:
        descriptor, self._segment, self._segment_begins = self._segment, -1, -1
        self._cleared_until = 0
        if descriptor >= 0:
            os.close(descriptor)

    # Space.

    def require_room(self) -> None:
        """Raise StoreFull unless the next byte can be written."""
        if self.layout is None or self.end % self.layout.segment_bytes:
            return
        if self._unused_bytes() >= self.layout.segment_bytes or self._drop_oldest():
            return
        if self.is_at_max_size():
            raise StoreFull(f"it has reached keeper.max_size ({size(self.max_bytes)})")
        raise StoreFull(f"the disk of {self.directory.path} is nearly full")

    def is_at_max_size(self) -> bool:
        """Return whether another segment would exceed `max_bytes`."""
        segment_bytes = 0 if self.layout is None else self.layout.segment_bytes
        return self.directory.used_bytes() + segment_bytes > self.max_bytes

    def _drop_oldest(self) -> bool:
        """Release the oldest segment if that is allowed, and return whether there was one."""
        assert self.layout is not None
        start = self.start
        if self.may_drop_oldest:
            self.trim(start + self.layout.segment_bytes)
        return self.start > start

    def is_too_small_for(self, position: int) -> bool:
        """Return whether several segments up to `position` are missing, and do not fit."""
        assert self.layout is not None
        return position - self.end > max(self._unused_bytes(), 2 * self.layout.segment_bytes)

    def needed_from(self, standby_end: int) -> int:
        """Return from where a standby may need WAL, allowing for an unfinished record.

        A standby that has restarted reports only its last complete record, and a failover must be
        able to append to that.
        """
        assert self.layout is not None
        return max(0, standby_end - self.layout.segment_bytes // 16)

    def release(self, standby_end: int) -> None:
        """Release the WAL that the standbys no longer need."""
        if self.layout is None:
            return
        self.trim(self.needed_from(standby_end))
        # The primary need not have kept an earlier segment than the standbys'.
        retained_from = self.layout.segment_of(min(standby_end, self.flushed))
        self.repeat_from = max(self.repeat_from, retained_from)

    def trim(self, keep_from: int) -> None:
        """Release the segments that end at or before `keep_from`."""
        if self.layout is None:
            return
        start = self.layout.segment_of(min(keep_from, self.flushed))
        if start > self.start:
            self.start, self.repeat_from = start, max(start, self.repeat_from)
            self._note_position(is_durable=True)
        kept = SPARE_SEGMENTS if self.directory.used_bytes() <= self.max_bytes else 0
        at_once = max(1, DELETED_AT_ONCE_BYTES // self.layout.segment_bytes)
        self.directory.remove(self._spares()[kept:][:at_once])

    def room_bytes(self) -> int:
        """Return how much more WAL fits, counting the segments that may be dropped for it."""
        if self.layout is None or not self.may_drop_oldest:
            return self._unused_bytes()
        return self._unused_bytes() + max(0, self.layout.segment_of(self.end - 1) - self.start)

    def _unused_bytes(self) -> int:
        """Return the free space, counting the segments that can be reused."""
        free = min(self.max_bytes - self.directory.used_bytes(), self.directory.free_bytes())
        reusable = 0 if self.layout is None else len(self._spares()) * self.layout.segment_bytes
        return max(0, free) + reusable

    def _spares(self) -> list[str]:
        """Return the complete files before the start, oldest first."""
        assert self.layout is not None
        sizes, segment_bytes = self.directory.segments, self.layout.segment_bytes
        older = self._on_history(self.layout, before=self.start)
        return [name for name in older if sizes[name] == segment_bytes]

    def _on_history(self, layout: WalLayout, before: int) -> list[str]:
        """Return the files that belong to a history and begin before a position, oldest first."""
        limit = layout.file_name(before + -before % layout.segment_bytes)[8:]
        older = (name for name in self.directory.segments if name[8:] < limit)
        return sorted(name for name in older if name == layout.file_name(layout.position_of(name)))

    def _held(self, begins: int | None = None) -> list[str]:
        """Return the names of the files that hold the WAL from the start, or from `begins` on."""
        if self.layout is None:
            return []
        first = self.start if begins is None else begins
        return list(map(self.layout.file_name, range(first, self.end, self.layout.segment_bytes)))


def _crc_of(fields: object) -> int:
    return zlib.crc32(json.dumps(fields).encode())


def _with_crc(data: bytes) -> bytes:
    return data + zlib.crc32(data).to_bytes(_CRC_BYTES)
