"""Detach the keeper for an election, and read its WAL in the format of the verb `wal_send`."""

import asyncio
import hashlib
import zlib
from collections.abc import AsyncIterator, Iterator, Mapping
from compression import zstd
from pathlib import Path

from failoverd.core.facts.evidence import Evidence, WalEnd
from failoverd.core.facts.keeper import KeeperState
from failoverd.core.facts.values import Epoch
from failoverd.core.state.effects import FreezeKeeper
from failoverd.core.state.results import KeeperFrozen
from failoverd.effects.attempt import Attempt
from failoverd.effects.context import EffectContext
from failoverd.effects.wal_on_disk import WalOnDisk
from failoverd.keeper.store import read_identity, read_wal
from failoverd.keeper.wal_format import WalLayout
from failoverd.transport.host_streams import BLOCK

READ_BYTES = 1 << 20
GZIP_FORMAT = 31
ZSTD_OPTIONS: Mapping[int, int] = {
    zstd.CompressionParameter.compression_level: 1,
    zstd.CompressionParameter.hash_log: 12,
    zstd.CompressionParameter.window_log: 17,
}
ZSTD_READ_BYTES = 16 << 20
"""Large reads need few calls, after each of which the thread waits for a busy daemon's GIL."""

REVERSED_BITS = bytes(int(f"{byte:08b}"[::-1], 2) for byte in range(256))

CHECKSUM_LENGTH = 64
CHECKSUM_FRAME = bytes.fromhex("28b52ffd 2040 010200")
"""The start of a zstd frame that holds 64 uncompressed bytes. Source: RFC 8878, section 3.1.1."""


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
        layout, packers = self._layout, ("zstd_crc", "zstd", "gzip")
        return WalOnDisk(
            epoch, self._end, layout.segment_bytes, layout.block_bytes, packers=packers
        )

    async def blocks(self, begin: int, until: int, packer: str) -> AsyncIterator[bytes]:
        """Yield what the host verb `wal_send` would print for this range, with its checksums."""
        if packer.startswith("zstd"):
            blocks = self._zstd(begin, until, uses_crc=packer == "zstd_crc")
        else:
            blocks = self._gzip(begin, until) if packer else self._plain(begin, until)
        while block := await asyncio.to_thread(next, blocks, b""):
            yield block

    def _plain(self, begin: int, until: int) -> Iterator[bytes]:
        checksum = hashlib.sha256()
        for position in range(begin, until, READ_BYTES):
            data = self._read(position, min(until, position + READ_BYTES))
            checksum.update(data)
            yield data
        yield checksum.hexdigest().encode()

    def _gzip(self, begin: int, until: int) -> Iterator[bytes]:
        # Only the framing of gzip is used. Its compression would be slower than the network.
        stream = zlib.compressobj(0, wbits=GZIP_FORMAT)
        for piece in self._pieces(begin, until):
            yield from filter(None, map(stream.compress, self._plain(*piece)))
        yield stream.flush()

    def _zstd(self, begin: int, until: int, *, uses_crc: bool) -> Iterator[bytes]:
        for start, stop in self._pieces(begin, until):
            checksum = _Cksum() if uses_crc else hashlib.sha256()
            for position in range(start, stop, ZSTD_READ_BYTES):
                data = self._read(position, min(stop, position + ZSTD_READ_BYTES))
                checksum.update(data)
                frame = zstd.compress(data, options=ZSTD_OPTIONS)
                yield from (frame[at : at + BLOCK] for at in range(0, len(frame), BLOCK))
            text = str(checksum) if isinstance(checksum, _Cksum) else checksum.hexdigest()
            yield CHECKSUM_FRAME + text.encode().rjust(CHECKSUM_LENGTH)

    def _pieces(self, begin: int, until: int) -> Iterator[tuple[int, int]]:
        """Split a range at the segment boundaries."""
        while begin < until:
            stop = min(until, self._layout.segment_of(begin) + self._layout.segment_bytes)
            yield begin, stop
            begin = stop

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


class _Cksum:
    """The CRC that `cksum` prints. It is zlib's with the bits reversed, and includes the length."""

    def __init__(self) -> None:
        self._crc, self._length = 0xFFFFFFFF, 0

    def update(self, data: bytes) -> None:
        self._crc = zlib.crc32(data.translate(REVERSED_BITS), self._crc)
        self._length += len(data)

    def __str__(self) -> str:
        length = self._length.to_bytes(8, "little").rstrip(b"\0")
        crc = zlib.crc32(length.translate(REVERSED_BITS), self._crc)
        return str(int.from_bytes(crc.to_bytes(4, "little").translate(REVERSED_BITS)))
