"""The keeper's WAL is sent in the formats that the host verb `wal_receive` unpacks and verifies."""

import random
import shutil
import subprocess

import pytest

from failoverd.core.facts.evidence import WalEnd
from failoverd.core.facts.values import Epoch, Lsn, Timeline
from failoverd.effects.keeper import KeeperReader
from failoverd.keeper.wal_format import WalLayout

SEGMENT, PAGE = 1 << 20, 8192
LAYOUT = WalLayout("1", SEGMENT, PAGE, ((1, 0),))
WAL = random.Random(1).randbytes(SEGMENT).hex().encode() * 2
BEGIN, END, UNTIL = SEGMENT + PAGE, 4 * SEGMENT - 96, 4 * SEGMENT
PIECES = (
    WAL[BEGIN : 2 * SEGMENT],
    WAL[2 * SEGMENT : 3 * SEGMENT],
    WAL[3 * SEGMENT : END].ljust(SEGMENT, b"\0"),
)
needs_zstd = pytest.mark.skipif(not shutil.which("zstd"), reason="zstd is not installed")


@pytest.fixture
def reader(tmp_path):
    for at in range(0, len(WAL), SEGMENT):
        (tmp_path / LAYOUT.file_name(at)).write_bytes(WAL[at : at + SEGMENT])
    return KeeperReader(tmp_path, LAYOUT, WalEnd(Timeline(1), Lsn(END - 64), Lsn(END)))


async def sent(reader, packer):
    return b"".join([block async for block in reader.blocks(BEGIN, UNTIL, packer)])


def output(data, *command):
    return subprocess.run(command, input=data, capture_output=True, check=True).stdout


@pytest.mark.parametrize(
    ("packer", "checksum"),
    [
        pytest.param("zstd_crc", "cksum", marks=needs_zstd),
        pytest.param("zstd", "sha256sum", marks=needs_zstd),
        ("gzip", "sha256sum"),
    ],
)
@pytest.mark.long
async def test_each_piece_is_followed_by_its_checksum(reader, packer, checksum):
    assert packer in reader.wal_on_disk(Epoch(1)).packers
    unpacked = output(await sent(reader, packer), packer.removesuffix("_crc"), "-dc")
    expected = b"".join(piece + output(piece, checksum).split()[0].rjust(64) for piece in PIECES)
    is_equal = unpacked == expected
    assert is_equal


@needs_zstd
async def test_segment_that_is_larger_than_one_read_has_one_checksum(reader, monkeypatch):
    in_one_read = output(await sent(reader, "zstd_crc"), "zstd", "-dc")
    monkeypatch.setattr("failoverd.effects.keeper.ZSTD_READ_BYTES", SEGMENT // 3)
    is_equal = output(await sent(reader, "zstd_crc"), "zstd", "-dc") == in_one_read
    assert is_equal


@pytest.mark.parametrize("packer", ["zstd_crc", "gzip", ""])
async def test_truncated_segment_is_an_error(reader, tmp_path, packer):
    (tmp_path / LAYOUT.file_name(2 * SEGMENT)).write_bytes(WAL[:PAGE])
    with pytest.raises(OSError, match="is missing or short"):
        await sent(reader, packer)
