"""Name WAL segments, and find where the records in them end.

A segment file is allocated in full, so its size does not show how much of it is WAL. After a power
cut, the keeper therefore follows the chain of records from the last position that it had noted.
Source: src/include/access/xlog_internal.h, src/include/access/xlogrecord.h.
"""

import functools
import itertools
import struct
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

SHORT_PAGE_HEADER, LONG_PAGE_HEADER, RECORD_HEADER = 24, 40, 24
CRC_OFFSET = 20
PAGE_MAGIC_PREFIX = 0xD
"""The first digit of every version's magic number, which shows the byte order."""

CONTINUES_RECORD = 0x0001
LONGEST_RECORD = 1 << 30
XLOG_SWITCH = (0, 0x40)
"""The resource manager and type of the record that ends a segment early."""

MOST_UNFLUSHED_BYTES = 4 << 20
"""The most WAL that the keeper writes between two flushes. Only that much can be torn."""


@dataclass(frozen=True, slots=True)
class WalLayout:
    """Identifies a cluster's WAL, and maps its positions to files."""

    system_identifier: str
    segment_bytes: int
    block_bytes: int
    history: tuple[tuple[int, int], ...]
    """Each timeline and the position where it begins, oldest first."""

    @property
    def timeline(self) -> int:
        return self.history[-1][0]

    def segment_of(self, position: int) -> int:
        """Return where the segment that contains `position` begins."""
        return position - position % self.segment_bytes

    def page_of(self, position: int) -> int:
        return position - position % self.block_bytes

    def timeline_at(self, position: int) -> int:
        """Return the timeline whose file holds `position`.

        The segment in which a timeline begins belongs to it, and includes the parent's part.
        """
        return max(t for t, begins in self.history if self.segment_of(begins) <= position)

    def file_name(self, position: int) -> str:
        number = position % (1 << 32) // self.segment_bytes
        return f"{self.timeline_at(position):08X}{position >> 32:08X}{number:08X}"

    def position_of(self, file_name: str) -> int:
        return (int(file_name[8:16], 16) << 32) + int(file_name[16:], 16) * self.segment_bytes

    def fork_from(self, newer: WalLayout) -> int | None:
        """Return where `newer` leaves this history, 0 if it is unrelated, or None if equal."""
        if newer == self:
            return None
        ancestor = WalLayout(
            newer.system_identifier,
            newer.segment_bytes,
            newer.block_bytes,
            newer.history[: len(self.history)],
        )
        return newer.history[len(self.history)][1] if ancestor == self else 0


class WalTail(NamedTuple):
    """How the WAL on disk ends."""

    last_record: int
    records_end: int
    """Where the last complete record ends, or its segment if it is a segment switch."""
    end: int
    """Where the valid bytes end. That can be inside a record."""


class _Record(NamedTuple):
    begin: int
    end: int
    next_begin: int


class _Page(NamedTuple):
    data: bytes
    byte_order: str
    header_bytes: int
    continued_bytes: int
    """How much remains of a record that began on an earlier page."""


def find_tail(
    read: Callable[[int, int], bytes], layout: WalLayout, start: int, flushed: int
) -> WalTail:
    """Return how the WAL from `start` on ends, given that it was flushed at least up to `flushed`.

    `read` takes a position and a length. The result ends before `flushed` only if WAL is damaged.
    """
    reader = _RecordReader(read, layout)
    last = _Record(start, start, start)
    recent: deque[_Record] = deque()
    for record in reader.records(reader.walkable_page(start, flushed)):
        recent.append(record)
        while recent and recent[0].end <= max(flushed, record.end - MOST_UNFLUSHED_BYTES):
            last = recent.popleft()
    for last in itertools.takewhile(reader.is_intact, recent):  # noqa: B007 - keeps the last one
        pass
    end = max(last.end, min(flushed, reader.readable_until))
    return WalTail(last.begin, last.next_begin, end)


class _RecordReader:
    def __init__(self, read: Callable[[int, int], bytes], layout: WalLayout) -> None:
        self._read, self._layout = read, layout
        self._page = functools.lru_cache(4)(self._read_page)
        self.readable_until = 0
        """How far `records` got, including the pages of an unfinished record."""

    def walkable_page(self, start: int, flushed: int) -> int:
        """Return a late page from which a flushed record can be read, or else `start`."""
        block = self._layout.block_bytes
        for position in range(self._layout.page_of(flushed - 1), start, -block):
            page = self._page(position)
            if page is not None and page.continued_bytes < block:
                records = (record for record in self.records(position) if record.begin > position)
                if (first := next(records, None)) is not None and first.end <= flushed:
                    return position
        return start

    def records(self, at: int) -> Iterator[_Record]:
        """Yield the complete records from the page at `at` on, without verifying their checksums.

        The rest of a record that began earlier counts as a record that begins with the page.
        """
        self.readable_until, previous = at, None
        page = self._page(at)
        continued_bytes = 0 if page is None else page.continued_bytes
        while True:
            begin, length, is_switch = at, continued_bytes, False
            if not length:
                begin = self._skip_page_header(at)
                length, is_switch = self._read_header(begin, previous)
            end = self._end_of(begin, length) if length else None
            if end is not None:
                at = (
                    self._layout.segment_of(end - 1) + self._layout.segment_bytes
                    if is_switch
                    else end
                )
                self.readable_until, previous = at, None if continued_bytes else begin
                yield _Record(begin, end, at)
            elif self.readable_until > at and self._starts_afresh(self.readable_until):
                at = self.readable_until  # The primary crashed within that record, and skipped it.
            else:
                return
            continued_bytes = 0

    def is_intact(self, record: _Record) -> bool:
        """Verify a record's checksum. Only the end of a very long record could be torn."""
        page = self._page(self._layout.page_of(record.begin))
        is_partial = record.begin % self._layout.block_bytes == 0
        if page is None or is_partial or record.end - record.begin > 4 * MOST_UNFLUSHED_BYTES:
            return True
        length = struct.unpack(f"{page.byte_order}I", self._bytes(record.begin, 4))[0]
        data = self._bytes(record.begin, length)
        expected = struct.unpack_from(f"{page.byte_order}I", data, CRC_OFFSET)[0]
        return bool(crc32c(data[RECORD_HEADER:] + data[:CRC_OFFSET]) == expected)

    def _read_header(self, begin: int, previous: int | None) -> tuple[int, bool]:
        """Return a record's length, or 0 if none begins here, and whether it is a switch."""
        page, header = self._page(self._layout.page_of(begin)), self._bytes(begin, RECORD_HEADER)
        if page is None:
            return 0, False
        fields = struct.unpack_from(f"{page.byte_order}IIQBB", header.ljust(RECORD_HEADER, b"\0"))
        length, _, link, kind, manager = fields
        is_linked = len(header) < RECORD_HEADER or previous in (None, link)
        if not is_linked or not RECORD_HEADER <= length <= LONGEST_RECORD:
            return 0, False
        return length, (manager, kind & 0xF0) == XLOG_SWITCH

    def _end_of(self, begin: int, length: int) -> int | None:
        """Return where a record ends, or None if a page of it is missing."""
        at = begin
        for at, piece in self._pieces(begin, length):
            length -= len(piece)
            self.readable_until = at
        return None if length else at + -at % 8

    def _bytes(self, begin: int, length: int) -> bytes:
        return b"".join(piece for _, piece in self._pieces(begin, length))

    def _pieces(self, at: int, length: int) -> Iterator[tuple[int, bytes]]:
        """Yield a record's bytes page by page, each with the position after them."""
        while length:
            page, offset = self._page(self._layout.page_of(at)), at % self._layout.block_bytes
            if page is None or (not offset and page.continued_bytes < length):
                return
            skipped = 0 if offset else page.header_bytes
            piece = page.data[offset + skipped : offset + skipped + length]
            at, length = at + skipped + len(piece), length - len(piece)
            yield at, piece

    def _skip_page_header(self, at: int) -> int:
        page = None if at % self._layout.block_bytes else self._page(at)
        return at if page is None else at + page.header_bytes

    def _starts_afresh(self, at: int) -> bool:
        page = None if at % self._layout.block_bytes else self._page(at)
        return page is not None and not page.continued_bytes

    def _read_page(self, position: int) -> _Page | None:
        """Return a page, or None if it was never written or belongs to a recycled segment."""
        data = self._read(position, self._layout.block_bytes)
        if len(data) < self._layout.block_bytes:
            return None
        is_first = position % self._layout.segment_bytes == 0
        for byte_order in "<>":
            magic, flags, _, address, remaining = struct.unpack_from(f"{byte_order}HHIQI", data)
            if magic >> 12 == PAGE_MAGIC_PREFIX and address == position:
                header_bytes = LONG_PAGE_HEADER if is_first else SHORT_PAGE_HEADER
                return _Page(data, byte_order, header_bytes, flags & CONTINUES_RECORD and remaining)
        return None


@functools.cache
def _crc_table() -> tuple[int, ...]:
    def entry(value: int) -> int:
        for _ in range(8):
            value = value >> 1 ^ (0x82F63B78 if value & 1 else 0)
        return value

    return tuple(map(entry, range(256)))


def crc32c(data: bytes) -> int:
    table, crc = _crc_table(), 0xFFFFFFFF
    for byte in data:
        crc = table[(crc ^ byte) & 0xFF] ^ crc >> 8
    return crc ^ 0xFFFFFFFF
