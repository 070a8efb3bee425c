"""A keeper that has lost WAL takes a new name and fetches it again. Otherwise it keeps its name."""

import os
import shutil
import signal

import pytest

from tests.cluster.harness.keeper import MB, assert_waldump_agrees, flushed, write_wal


def overwrite(file, offset, data):
    with file.open("r+b") as stream:
        stream.seek(offset)
        stream.write(data)


def replace_text(file, old, new):
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new))


def empty(directory):
    for file in list(directory.iterdir()):
        file.unlink()


LOSSES = {
    "directory-removed": lambda k: shutil.rmtree(k.directory),
    "directory-emptied": lambda k: empty(k.directory),
    "first-segment-removed": lambda k: k.segments()[0].unlink(),
    "middle-segment-removed": lambda k: k.segments()[1].unlink(),
    "middle-segment-truncated": lambda k: os.truncate(k.segments()[1], 100_000),
    "last-segment-removed": lambda k: k.segments()[-1].unlink(),
    "last-segment-truncated": lambda k: os.truncate(k.segments()[-1], 10),
    "identity-garbled": lambda k: overwrite(k.directory / "identity", 0, b"\xff"),
    "identity-altered": lambda k: replace_text(k.directory / "identity", str(MB), "0"),
    "position-garbled": lambda k: overwrite(k.directory / "position", 0, b"\xff" * 200),
    "position-removed": lambda k: (k.directory / "position").unlink(),
}


def position_has(keeper, name):
    return (keeper.directory / "position").read_bytes().startswith(name.encode())


async def filled(keeper, server):
    begin = flushed(server)
    write_wal(server, 4 * MB)
    return begin, await keeper.follow(server, keep_from=begin)


@pytest.mark.parametrize(
    "loss",
    [pytest.param(n, marks=() if n == "directory-removed" else pytest.mark.long) for n in LOSSES],
)
@pytest.mark.campaign
async def test_loss_while_streaming_is_repaired_under_a_new_name(shared, keeper, loss):
    begin, name = await filled(keeper, shared)

    def damage():
        keeper.signal(signal.SIGSTOP)
        LOSSES[loss](keeper)
        keeper.signal(signal.SIGCONT)

    def has_new_name():
        if loss == "position-garbled" and position_has(keeper, name):
            damage()  # WAL arrived before the keeper's next check, and its flush rewrote the file.
        return keeper.report.name not in ("", name)

    damage()

    await keeper.until(has_new_name, "it takes a new name")
    assert (await keeper.assert_holds(shared, begin)).name != name
    assert not keeper.set_aside()


@pytest.mark.long
async def test_detached_keeper_with_a_torn_end_offers_the_rest_without_its_name(shared, keeper):
    begin, name = await filled(keeper, shared)
    before = await keeper.detach()
    page = (before.end.bytes - 1) // 8192 * 8192

    overwrite(keeper.segments()[-1], page % MB, bytes(8192))

    wal = await keeper.detach()
    assert (wal.name, wal.start) == ("", before.start)
    assert page - 30_000 < wal.end.bytes <= page
    assert await keeper.follow(shared) != name
    await keeper.assert_holds(shared, begin)


@pytest.mark.campaign
async def test_segment_truncated_after_its_wal_keeps_the_name(shared, keeper):
    while not 0 < (begin := write_wal(shared, 100_000)) % MB < MB // 2:
        pass
    name = await keeper.follow(shared, keep_from=begin)
    await keeper.detach()

    os.truncate(keeper.segments()[-1], MB * 3 // 4)
    write_wal(shared, 2 * MB)

    assert await keeper.follow(shared) == name
    await keeper.assert_holds(shared, begin)


@pytest.mark.parametrize("is_torn", [False, pytest.param(True, marks=pytest.mark.long)])
@pytest.mark.campaign
async def test_after_a_power_cut_the_end_is_where_pg_waldump_finds_it(shared, keeper, is_torn):
    begin, name = await filled(keeper, shared)
    await keeper.detach()
    stale = (keeper.directory / "position").read_bytes()
    write_wal(shared, MB // 2)
    await keeper.follow(shared)
    end = (await keeper.detach()).end.bytes
    keeper.process.order(None)

    (keeper.directory / "position").write_bytes(stale)
    if is_torn:
        sector = (end - 100_000) // 8192 * 8192 + 4096
        overwrite(keeper.segments()[sector // MB - begin // MB], sector % MB, bytes(512))

    wal = await keeper.detach()
    assert wal.name == name
    assert_waldump_agrees(shared, keeper.directory, begin, wal)
    assert (wal.end.bytes < end) == is_torn
    assert await keeper.follow(shared) == name
    await keeper.assert_holds(shared, begin)
