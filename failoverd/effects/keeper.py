"""Detach the keeper for an election, and read its WAL in the format of the verb `wal_send`."""

import asyncio
import contextlib
import hashlib
import io
import shutil
import subprocess
import threading
import zlib
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import IO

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
ZSTD = ("zstd", "-q", "-c", "-1", "--single-thread", "--zstd=hlog=12,wlog=17")
LARGEST_ZSTD_SEGMENT = 64 << 20
"""A partial segment is held in memory while it is compressed."""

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
        layout = self._layout
        has_zstd = layout.segment_bytes <= LARGEST_ZSTD_SEGMENT and shutil.which(ZSTD[0])
        packers = ("zstd_crc", "zstd", "gzip") if has_zstd else ("gzip",)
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
        """Let other programs read the files, so that only compressed WAL passes through Python."""
        for start, stop in self._pieces(begin, until):
            with self._open_piece(start, stop) as file:
                if uses_crc:
                    checksum = b"".join(_output(("cksum",), file)).partition(b" ")[0]
                else:
                    checksum = hashlib.file_digest(file, "sha256").hexdigest().encode()
                yield from _output(ZSTD, file)
            yield CHECKSUM_FRAME + checksum.rjust(CHECKSUM_LENGTH)

    def _pieces(self, begin: int, until: int) -> Iterator[tuple[int, int]]:
        """Split a range at the segment boundaries."""
        while begin < until:
            stop = min(until, self._layout.segment_of(begin) + self._layout.segment_bytes)
            yield begin, stop
            begin = stop

    @contextlib.contextmanager
    def _open_piece(self, begin: int, until: int) -> Iterator[io.FileIO | io.BytesIO]:
        """Open a file that holds exactly this range, which lies within one segment."""
        path, length = self._directory / self._layout.file_name(begin), until - begin
        is_whole = length == self._layout.segment_bytes and until <= self._end.end.bytes
        if is_whole and path.stat().st_size == length:
            with io.FileIO(path) as file:
                yield file
            return
        # A temporary file would need disk space, and some builds of Python lack os.memfd_create.
        yield io.BytesIO(self._read(begin, until))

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


def _feed(pipe: IO[bytes], data: bytes) -> None:
    """Write a program's whole input. If it ends early, its exit status reports the failure."""
    with contextlib.suppress(OSError, ValueError), pipe:
        pipe.write(data)


def _output(command: tuple[str, ...], file: io.FileIO | io.BytesIO) -> Iterator[bytes]:
    """Yield the output of a program that reads the whole file."""
    file.seek(0)
    stdin = file if isinstance(file, io.FileIO) else subprocess.PIPE
    with subprocess.Popen(  # noqa: S603 - a constant command
        command, stdin=stdin, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    ) as process:
        assert process.stdout is not None
        if process.stdin:
            # communicate() writes 4 kB at a time, and waits for a busy daemon's GIL after each.
            threading.Thread(target=_feed, args=(process.stdin, file.read()), daemon=True).start()
        while block := process.stdout.read(BLOCK):
            yield block
    if process.returncode:
        raise OSError(f"{command[0]} failed with status {process.returncode}")
