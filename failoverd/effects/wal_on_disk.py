"""The WAL on a node's disk, as its host reports it."""

import base64
import binascii
from dataclasses import dataclass, field

from failoverd.core.facts.evidence import WalEnd
from failoverd.core.facts.values import Epoch, Lsn, Timeline
from failoverd.transport.host import HostAnswer

INLINE_BYTES = 1024 * 1024
"""The most WAL, in bytes, that a host includes in its reply when it stops the old primary."""


@dataclass(frozen=True, slots=True)
class WalOnDisk:
    """Where the WAL on one node's disk ends. A fenced or detached server writes no more WAL."""

    epoch: Epoch
    end: WalEnd
    segment_bytes: int
    block_bytes: int
    pages_from: Lsn = field(default_factory=lambda: Lsn(0))
    pages: bytes = field(default=b"", repr=False)
    packers: tuple[str, ...] = ()
    """The compression programs available on the host, fastest first."""
    unarchived: int = 0
    """The number of WAL files that a stopped server had not archived."""

    def page_of(self, position: Lsn) -> int:
        """Return the byte offset of the start of the page that contains `position`."""
        return position.bytes // self.block_bytes * self.block_bytes

    @property
    def stop(self) -> int:
        """The byte offset of the end of the last WAL page on the node's disk."""
        return -(-self.end.end.bytes // self.block_bytes) * self.block_bytes

    def held(self, begin: int) -> bytes | None:
        """Return the node's WAL from byte offset `begin` to its end, if the daemon already has it.

        The host includes its last WAL pages in its reply to a fence. Return None if those pages do
        not cover the whole range.
        """
        skip = begin - self.pages_from.bytes
        reaches_end = self.pages_from.bytes + len(self.pages) == self.stop
        return self.pages[skip:] if self.pages and reaches_end and skip >= 0 else None


def wal_on_disk(answer: HostAnswer, epoch: Epoch) -> WalOnDisk | None:
    """Parse the end of WAL from a host's reply. Return None if it is missing or malformed."""
    if not answer.done or not answer.field("wal_end"):
        return None
    try:
        end = WalEnd(
            Timeline(int(answer.field("wal_timeline"))),
            Lsn.parse(answer.field("last_record")),
            Lsn.parse(answer.field("wal_end")),
        )
        segment, block = int(answer.field("wal_segment")), int(answer.field("wal_block"))
        pages_from = Lsn.parse(answer.field("pages_from") or "0/0")
        pages = base64.b64decode(answer.field("pages_b64"), validate=True)
    except ValueError, binascii.Error:
        return None
    packers = tuple(answer.field("packers").split())
    unarchived = answer.number("unarchived") or 0
    wal = WalOnDisk(epoch, end, segment, block, pages_from, pages, packers, unarchived)
    return wal if block else None
