"""The keeper follows timeline switches, and sets aside WAL that the primary lacks."""

import os

import pytest

from failoverd.core.facts.keeper import KeeperState
from failoverd.core.facts.values import Lsn
from failoverd.demo import postgres
from failoverd.demo.postgres import sql
from tests.cluster.harness import servers
from tests.cluster.harness.keeper import MB, flushed, message, source_of, write_wal

pytestmark = pytest.mark.long


def promote(server):
    """Start a stopped server on a new timeline, which begins at the end of its WAL."""
    (server.data_dir / "standby.signal").touch(0o644)
    servers.start(server)
    sql(server, "select pg_promote()")
    return server


def cut_wal(server, position):
    """Remove a stopped server's WAL from a page boundary on."""
    for file in (server.data_dir / "pg_wal").glob("0" * 7 + "1" + "?" * 16):
        begins = int(file.name[16:], 16) * MB
        os.truncate(file, min(MB, max(0, position - begins)))
        os.truncate(file, MB)


@pytest.mark.parametrize("behind_bytes", [0, 1000, 3 * MB])
@pytest.mark.parametrize("switches", [1, 2])
@pytest.mark.campaign
async def test_keeper_at_or_behind_the_fork_keeps_its_name(primary, keeper, behind_bytes, switches):
    begin = flushed(primary)
    name = await keeper.follow(primary, keep_from=begin)
    if behind_bytes:
        await keeper.detach()
        write_wal(primary, behind_bytes)
    for _ in range(switches):
        postgres.stop(primary)
        await keeper.detach()
        write_wal(promote(primary), 1)

    assert await keeper.follow(primary) == name

    wal = await keeper.assert_holds(primary, begin)
    assert wal.timeline == 1 + switches
    history = (primary.data_dir / "pg_wal" / f"{wal.timeline:08X}.history").read_text()
    entries = [line.split()[:2] for line in history.splitlines() if line]
    assert wal.history == tuple((int(parent), Lsn.parse(fork)) for parent, fork in entries)
    assert not keeper.set_aside()


@pytest.mark.parametrize("is_trimmed", [False, True])
@pytest.mark.sampled(2)
async def test_part_of_a_record_beyond_the_fork_is_dropped(primary, keeper, is_trimmed):
    begin = write_wal(primary, 1)
    name = await keeper.follow(primary, keep_from=begin, max_bytes=3 * MB)
    sql(primary, message(5 * MB))
    await keeper.reaches(KeeperState.FULL)
    postgres.kill(primary)
    end = begin // MB * MB + 3 * MB
    if is_trimmed:  # The standby has the same part of the record.
        keeper.send(keep_from=end - 8192)
        await keeper.until(lambda: keeper.report.wal.start.bytes > begin, "it trims")
    await keeper.detach()
    cut_wal(primary, end)

    assert await keeper.follow(promote(primary), keep_from=begin) == name

    assert (await keeper.assert_holds(primary, begin)).timeline == 2
    assert not keeper.set_aside()


async def test_records_beyond_the_fork_are_set_aside_with_the_name(primary, keeper, copy_of):
    begin = flushed(primary)
    write_wal(primary, 2 * MB)
    lagging = copy_of(primary, "pg2")
    name = await keeper.follow(primary, keep_from=begin)
    sql(primary, "select pg_logical_emit_message(true, 'test', 'only on the old primary')")
    write_wal(primary, 2 * MB)
    await keeper.assert_holds(primary, begin)
    end = write_wal(promote(lagging), 5 * MB)

    assert await keeper.follow(lagging, keep_from=end) != name

    await keeper.assert_holds(lagging, end)
    assert any(b"only on the old primary" in file.read_bytes() for file in keeper.set_aside())
    assert keeper.report.set_aside == (str(keeper.set_aside()[0].parent),)


@pytest.mark.parametrize("written_bytes", [1, 4 * MB], ids=["shorter", "longer"])
@pytest.mark.sampled(2)
async def test_restored_primary_makes_the_keeper_start_again(
    primary, keeper, copy_of, written_bytes
):
    begin, restored = flushed(primary), copy_of(primary, "pg2")
    name = await keeper.follow(primary, keep_from=begin)
    write_wal(primary, 2 * MB)
    await keeper.assert_holds(primary, begin)
    stored = [file.read_bytes() for file in keeper.segments()]
    servers.start(restored)
    write_wal(restored, written_bytes)

    assert await keeper.follow(restored) != name

    await keeper.assert_holds(restored, begin)
    is_unchanged = [file.read_bytes() for file in keeper.set_aside()] == stored
    assert is_unchanged


async def test_removed_wal_is_a_gap_until_no_standby_needs_it(primary, keeper):
    begin = flushed(primary)
    name = await keeper.follow(primary, keep_from=begin)
    before = await keeper.detach()
    sql(primary, "alter system set wal_keep_size = 0; select pg_reload_conf();")
    write_wal(primary, 4 * MB)
    sql(primary, "checkpoint; checkpoint;")

    keeper.send(source=source_of(primary))
    await keeper.reaches(KeeperState.GAP, "has removed its WAL")
    assert await keeper.detach() == before

    end = flushed(primary)
    assert await keeper.follow(primary, keep_from=end) == name
    await keeper.detach()
    write_wal(primary, 4 * MB)
    sql(primary, "checkpoint; checkpoint;")
    assert await keeper.follow(primary, keep_from=None) == name


async def test_record_that_the_primary_lost_in_a_crash_is_skipped(primary, keeper):
    begin = write_wal(primary, 1)
    name = await keeper.follow(primary, keep_from=begin, max_bytes=3 * MB)
    sql(primary, message(5 * MB))
    await keeper.reaches(KeeperState.FULL)
    postgres.kill(primary)
    await keeper.detach()
    cut_wal(primary, begin // MB * MB + 3 * MB)
    servers.start(primary)

    assert await keeper.follow(primary, max_bytes=64 * MB) == name

    await keeper.assert_holds(primary, begin)


async def test_wal_of_another_cluster_is_set_aside(
    primary, keeper, installation, work_dir, running
):
    name = await keeper.follow(primary)
    successor = running(servers.start_primary(installation, work_dir, "pg2"))

    assert await keeper.follow(successor) != name

    assert keeper.set_aside()


@pytest.mark.parametrize("has_standby", [True, False], ids=["with-keep-from", "without"])
@pytest.mark.parametrize("pages", [0, 5])
@pytest.mark.sampled(4)
async def test_two_missed_promotions_in_one_segment_are_no_gap(primary, keeper, has_standby, pages):
    """With archiving, the second promotion renames the file that ends the first timeline."""
    sql(primary, "alter system set archive_mode = on")
    sql(primary, "alter system set archive_command = 'true'")
    sql(primary, f"select pg_switch_wal(); {message(pages * 8192)} {message(1)}")
    begin = flushed(primary)
    name = await keeper.follow(primary, keep_from=begin if has_standby else None)
    await keeper.detach()
    sql(primary, f"{message(2 * MB)} select pg_switch_wal(); {message(1)}")
    for _ in range(2):
        postgres.stop(primary, "immediate")  # A clean shutdown would switch to the next segment.
        sql(promote(primary), "checkpoint")
    partial = sorted(file.name[8:] for file in (primary.data_dir / "pg_wal").glob("*.partial"))
    assert partial == [partial[0]] * 2

    assert await keeper.follow(primary) == name

    assert (await keeper.assert_holds(primary, begin)).timeline == 3
