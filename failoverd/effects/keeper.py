"""Detach the keeper for an election, and read its WAL in the format of the verb `wal_send`."""

from __future__ import annotations

import asyncio
import hashlib
import zlib
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

from failoverd.core.facts.cluster import Epoch, Evidence, WalEnd
from failoverd.core.facts.keeper import KeeperState
from failoverd.core.state.effects import FreezeKeeper
from failoverd.core.state.results import KeeperFrozen
from failoverd.effects.context import Attempt, EffectContext, WalOnDisk
from failoverd.keeper.store import read_identity, read_wal
from failoverd.keeper.wal_format import WalLayout

GZIP_FORMAT = 31


async def freeze_keeper(effect: FreezeKeeper, context: EffectContext) -> KeeperFrozen:
    """Detach the keeper from the old primary, and return the WAL that is on its disk."""
    attempt = Attempt(context, effect.node, "not_frozen", effect.epoch)
    report = (
        None if context.keeper is None else await context.keeper.detach(context.limits.freeze_s)
    )
    if report is None or report.state is not KeeperState.DETACHED:
        raise attempt.not_done("it does not respond" if report is None else report.detail)
    if report.wal is None:
        raise attempt.not_done("its directory is empty")
    damage = "" if report.wal.name else ", but has lost later WAL"
    return KeeperFrozen(report.wal, Evidence(f"The keeper has WAL up to {report.wal.end}{damage}"))


class KeeperReader:
    """Reads the WAL of a detached keeper. The methods raise OSError."""

    def __init__(self, directory: Path, layout: WalLayout, end: WalEnd) -> None:
        self._directory, self._layout, self._end = directory, layout, end

    @classmethod
    async def open(cls, directory: Path | None, end: WalEnd) -> KeeperReader:
        identity = None if directory is None else await asyncio.to_thread(read_identity, directory)
        if directory is None or not identity or identity[1].timeline != end.timeline:
            raise FileNotFoundError("the keeper's directory has changed")
        return cls(directory, identity[1], end)

    def wal_on_disk(self, epoch: Epoch) -> WalOnDisk:
        layout = self._layout
        return WalOnDisk(
            epoch, self._end, layout.segment_bytes, layout.block_bytes, packers=("gzip",)
        )

    async def blocks(self, begin: int, until: int, packer: str) -> AsyncIterator[bytes]:
        """Yield what the host verb `wal_send` would print for this range, with its checksums."""
        blocks = self._packed(begin, until) if packer else self._plain(begin, until)
        while block := await asyncio.to_thread(next, blocks, b""):
            yield block

    def _plain(self, begin: int, until: int) -> Iterator[bytes]:
        checksum = hashlib.sha256()
        for position in range(begin, until, READ_BYTES):
            data = self._read(position, min(until, position + READ_BYTES))
            checksum.update(data)
            yield data
        yield checksum.hexdigest().encode()

    def _packed(self, begin: int, until: int) -> Iterator[bytes]:
        # Only the framing of gzip is used. Its compression would be slower than the network.
        stream = zlib.compressobj(0, wbits=GZIP_FORMAT)
        while begin < until:
            stop = min(until, self._layout.segment_of(begin) + self._layout.segment_bytes)
            yield from filter(None, map(stream.compress, self._plain(begin, stop)))
            begin = stop
        yield stream.flush()

    def _read(self, begin: int, until: int) -> bytes:
        """Return the WAL in a range, with zeros after the last complete record."""
        data = b""
        while (position := begin + len(data)) < min(until, self._end.end.bytes):
            length = min(until, self._end.end.bytes) - position
            piece = read_wal(self._directory, self._layout, position, length)
            if not piece:
                raise FileNotFoundError(f"{self._layout.file_name(position)} is missing or short")
            data += piece
        return data.ljust(until - begin, b"\0")


READ_BYTES = 1 << 20
