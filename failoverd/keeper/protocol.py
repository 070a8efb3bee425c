"""Encode and parse the messages of PostgreSQL's replication protocol. This module does no I/O.

Source: PostgreSQL documentation, "Message Formats", "Streaming Replication Protocol".
"""

import re
import struct
from collections.abc import Mapping
from typing import NamedTuple

from failoverd.core.facts.values import Lsn

LONGEST_MESSAGE = (1 << 20) + 1024
"""A WAL sender sends at most 16 pages of at most 64 kB in one message."""

BUFFER_BYTES = LONGEST_MESSAGE + (128 << 10)
"""The most that is read at once. Some room is left even beside the longest incomplete message."""

SSL_REQUEST = struct.pack("!ii", 8, 80877103)
PROTOCOL_VERSION = 3 << 16
POSTGRES_EPOCH = 946_684_800
CANNOT_CONNECT_NOW = "57P03"

_HEAD = struct.Struct("!ci")
_WAL_MESSAGE = struct.Struct("!cicQQ8x")
_KEEPALIVE = struct.Struct("!cQq?")
_STATUS = struct.Struct("!cicQQQq?")


class ProtocolError(Exception):
    """The server sent something that the protocol does not allow."""


class InvalidLength(ProtocolError):  # noqa: N818 - named after the fault
    def __init__(self, kind: bytes, length: int) -> None:
        super().__init__(f"a message has the invalid length {length}")
        self.kind = kind


class ServerError(Exception):
    """The server sent an ErrorResponse."""

    def __init__(self, sqlstate: str, message: str) -> None:
        super().__init__(message)
        self.sqlstate = sqlstate


def fork_failure() -> ServerError:
    """Return the error that a postmaster sends, without a length, before it reads any request.

    Its text is not shown, because the server is not authenticated yet. Source:
    report_fork_failure_to_client in src/backend/postmaster/postmaster.c.
    """
    return ServerError(CANNOT_CONNECT_NOW, "the server cannot start a process for the connection")


class Message(NamedTuple):
    kind: bytes
    body: memoryview


WalData = tuple[int, int, memoryview]
"""The position of some WAL, the end of the server's WAL, and the bytes."""


class Keepalive(NamedTuple):
    server_end: int
    wants_reply: bool


class MessageReader:
    """Splits a byte stream into messages without copying them.

    The caller reads into `space`, calls `commit`, and takes all messages before it reads again,
    because that overwrites their bodies.
    """

    def __init__(self) -> None:
        self._buffer = memoryview(bytearray(BUFFER_BYTES))
        self._begin = self._end = 0

    def space(self) -> memoryview:
        if self._begin == self._end:
            self._begin = self._end = 0
            return self._buffer
        if self._begin:
            rest = self._end - self._begin
            self._buffer[:rest] = self._buffer[self._begin : self._end]
            self._begin, self._end = 0, rest
        return self._buffer[self._end :]

    def commit(self, count: int) -> None:
        self._end += count

    def next_wal(self) -> WalData | None:
        """Take the next message if it is complete and holds WAL. Every commit takes this path."""
        begin = self._begin
        if self._end - begin < _WAL_MESSAGE.size:
            return None
        kind, length, subkind, position, server_end = _WAL_MESSAGE.unpack_from(self._buffer, begin)
        first, end = begin + _WAL_MESSAGE.size, begin + 1 + length
        if kind != b"d" or subkind != b"w" or not first <= end <= self._end:
            return None
        self._begin = end
        return position, server_end, self._buffer[first:end]

    def next_message(self) -> Message | None:
        """Return the next complete message, or None if more bytes are needed."""
        begin = self._begin
        if self._end - begin < _HEAD.size:
            return None
        kind, length = _HEAD.unpack_from(self._buffer, begin)
        if not _HEAD.size - 1 <= length <= LONGEST_MESSAGE:
            raise InvalidLength(kind, length)
        if self._end - begin <= length:
            return None
        self._begin = begin + 1 + length
        return Message(kind, self._buffer[begin + _HEAD.size : self._begin])


def encode(kind: bytes, body: bytes = b"") -> bytes:
    return kind + struct.pack("!i", len(body) + 4) + body


def startup_message(parameters: Mapping[str, str]) -> bytes:
    pairs = b"".join(f"{name}\0{value}\0".encode() for name, value in parameters.items())
    return encode(b"", struct.pack("!i", PROTOCOL_VERSION) + pairs + b"\0")


def status_update(flushed: int, unix_time: float, *, wants_reply: bool = False) -> bytes:
    """Return a message that acknowledges WAL as written and flushed, but not as applied."""
    microseconds = int((unix_time - POSTGRES_EPOCH) * 1e6)
    return _STATUS.pack(
        b"d", _STATUS.size - 1, b"r", flushed, flushed, 0, microseconds, wants_reply
    )


def parse_keepalive(body: memoryview) -> Keepalive:
    if bytes(body[:1]) == b"k" and len(body) == _KEEPALIVE.size:
        _, server_end, _, wants_reply = _KEEPALIVE.unpack(body)
        return Keepalive(server_end, wants_reply)
    raise ProtocolError("a replication message is neither WAL nor a keepalive")


def parse_error(body: bytes) -> ServerError:
    fields = {field[:1]: field[1:].decode(errors="replace") for field in body.split(b"\0")}
    return ServerError(fields.get(b"C", ""), fields.get(b"M", "the server reported an error"))


def parse_row(body: bytes) -> tuple[str, ...]:
    """Return the columns of a DataRow as text. A null becomes the empty string."""
    columns: list[str] = []
    try:
        at = 2
        for _ in range(struct.unpack_from("!H", body)[0]):
            length = max(0, struct.unpack_from("!i", body, at)[0])
            at += 4 + length
            columns.append(body[at - length : at].decode(errors="replace"))
    except struct.error:
        at = -1
    if at != len(body):
        raise ProtocolError("a row does not match its length")
    return tuple(columns)


def parse_number(text: str) -> int:
    if re.fullmatch("[0-9]{1,20}", text) is None:
        raise ProtocolError(f"{text[:40]!r} is not a number")
    return int(text)


def parse_position(text: str) -> int:
    if re.fullmatch("[0-9A-Fa-f]{1,8}/[0-9A-Fa-f]{1,8}", text) is None:
        raise ProtocolError(f"{text[:40]!r} is not a WAL position")
    return Lsn.parse(text).bytes


_UNITS = {"": 0, "B": 0, "kB": 10, "MB": 20, "GB": 30}


def parse_size(text: str, least: int, most: int) -> int:
    """Parse the size of a WAL page or segment as SHOW prints it. It must be a power of two."""
    match = re.fullmatch("([0-9]{1,10})(|B|kB|MB|GB)", text)
    size = 0 if match is None else int(match[1]) << _UNITS[match[2]]
    if not least <= size <= most or size & (size - 1):
        raise ProtocolError(f"{text[:40]!r} is not a valid size of a WAL page or segment")
    return size


def parse_history(text: str, timeline: int) -> tuple[tuple[int, int], ...]:
    """Parse a history file into each timeline and the position where it begins, oldest first."""
    timelines: list[int] = []
    beginnings = [0]
    for line in text.split("\n"):
        words = line.split()
        if words and not words[0].startswith("#"):
            timelines.append(parse_number(words[0]))
            beginnings.append(parse_position("".join(words[1:2])))
    timelines.append(timeline)
    if timelines != sorted(set(timelines)) or timeline >= 1 << 32:
        raise ProtocolError(f"the history of timeline {timeline} is not in order")
    return tuple(zip(timelines, beginnings, strict=True))
