"""The keeper stores a primary's WAL, acknowledges what it has flushed, and stays bounded."""

import asyncio
import random
import re
import shutil
import signal
import subprocess
import time
from pathlib import Path

import pytest

from failoverd.core.facts.keeper import KeeperState
from failoverd.core.facts.values import Lsn
from failoverd.demo import postgres
from failoverd.demo.postgres import sql
from failoverd.keeper.store import POSITION, SPARE_SEGMENTS
from tests.cluster.harness import servers
from tests.cluster.harness.keeper import (
    MB,
    assert_waldump_agrees,
    flushed,
    message,
    small_disk,
    source_of,
    wait_for_keeper,
    write_wal,
)

pytestmark = pytest.mark.long


async def test_stored_wal_equals_the_primarys_from_keep_from_on(shared, keeper):
    begin = flushed(shared)
    write_wal(shared, 3 * MB)
    name = await keeper.follow(shared, keep_from=begin)
    sql(shared, f"{message(20_000)} select pg_switch_wal(); {message(3 * MB)} {message(1)}")

    wal = await keeper.assert_holds(shared, begin)

    assert (wal.name, wal.start.bytes) == (name, begin - begin % MB)
    assert_waldump_agrees(shared, keeper.directory, begin, wal)
    assert {file.stat().st_mode & 0o077 for file in keeper.directory.iterdir()} == {0}


async def test_wal_that_ends_with_a_segment_switch_is_continued(shared, keeper):
    begin = write_wal(shared, 1)
    name = await keeper.follow(shared, keep_from=begin)
    sql(shared, "select pg_switch_wal()")
    assert (await keeper.assert_holds(shared, begin)).end.bytes > begin - begin % MB + MB - 1

    write_wal(shared, 1)

    assert await keeper.follow(shared) == name
    await keeper.assert_holds(shared, begin)


async def test_segments_before_keep_from_are_recycled(shared, keeper):
    name = await keeper.follow(shared, keep_from=flushed(shared))
    end = write_wal(shared, 20 * MB)
    await keeper.catch_up(shared)

    keeper.send(keep_from=end - 1 + MB // 16)
    await keeper.until(lambda: len(keeper.segments()) == SPARE_SEGMENTS + 1, "it trims")
    inodes = {file.stat().st_ino for file in keeper.segments()}
    write_wal(shared, 3 * MB)

    wal = await keeper.assert_holds(shared, end)
    assert (wal.name, wal.start.bytes) == (name, (end - 1) // MB * MB)
    assert {file.stat().st_ino for file in keeper.segments()} == inodes
    assert_waldump_agrees(shared, keeper.directory, end, wal)


async def test_without_keep_from_the_oldest_wal_makes_room(shared, keeper):
    name = await keeper.follow(shared, max_bytes=4 * MB)
    end = write_wal(shared, 10 * MB)

    assert (await keeper.assert_holds(shared, end - 2 * MB)).name == name
    assert len(keeper.segments()) == 4


async def test_keeper_at_max_size_resumes_when_the_standby_catches_up(shared, keeper):
    begin = flushed(shared)
    name = await keeper.follow(shared, keep_from=begin, max_bytes=4 * MB)
    end = write_wal(shared, 8 * MB)

    await keeper.reaches(KeeperState.FULL, "keeper.max_size")
    await keeper.until(lambda: not sql(shared, "table pg_stat_replication"), "it disconnects")
    assert keeper.segments()[0].name.endswith(f"{begin // MB:08X}")
    assert len(keeper.segments()) == 4

    keeper.send(keep_from=end - MB)
    assert (await keeper.assert_holds(shared, end - MB)).name == name


@pytest.mark.parametrize("is_new", [False, True], ids=["while-streaming", "from-the-start"])
async def test_keeper_on_a_full_disk_resumes_when_space_is_freed(shared, keeper, work_dir, is_new):
    with small_disk(work_dir / "disk") as disk:
        begin = flushed(shared)
        keeper.send(directory=str(disk / "wal"), keep_from=begin)
        name = None if is_new else await keeper.follow(shared)
        with pytest.raises(OSError, match="No space"):
            (disk / "other").write_bytes(bytes(9 * MB))
        keeper.send(source=source_of(shared))
        write_wal(shared, 3 * MB)
        await keeper.reaches(KeeperState.FULL, "the disk of")

        (disk / "other").unlink()

        assert name in (None, (await keeper.assert_holds(shared, begin)).name)


async def attach_strace(pid, trace, expression):
    if not shutil.which("strace"):
        pytest.skip("strace is not installed")
    tracer = await asyncio.create_subprocess_exec(
        "strace", "-y", "-o", trace, "-e", expression, "-p", str(pid), stderr=subprocess.PIPE
    )
    if b"attached" not in await tracer.stderr.readline():
        await tracer.communicate()
        pytest.skip("this machine does not allow tracing")
    return tracer


async def test_sigterm_during_a_flush_leaves_no_wal_to_verify(primary, keeper, work_dir):
    await keeper.follow(primary)
    trace = work_dir / "trace"
    tracer = await attach_strace(keeper.pid, trace, "inject=fdatasync:signal=SIGTERM:when=1")

    sql(primary, message(100))

    await asyncio.wait_for(tracer.communicate(), 30)
    after_signal = trace.read_text().partition("--- SIGTERM")[2]
    assert re.search(rf"pwrite64\(\d+<\S+/{POSITION}>", after_signal)
    assert "killed by SIGTERM" in after_signal


async def test_wal_is_flushed_before_it_is_acknowledged(primary, keeper, work_dir):
    wait_for_keeper(primary, await keeper.follow(primary))
    trace = work_dir / "trace"
    tracer = await attach_strace(keeper.pid, trace, "/pwrite,fsync,fdatasync,sendto")
    sql(primary, message(100) * 20 + message(3 * MB))
    tracer.terminate()
    await tracer.communicate()

    unflushed, acknowledgments, writes = set(), 0, 0
    for call, file in re.findall(r"^(\w+)\(\d+<([^>]*)>", trace.read_text(), re.MULTILINE):
        if call == "sendto":
            assert not unflushed
            acknowledgments += 1
        elif call.endswith("sync"):
            unflushed.discard(file)
        elif Path(file).name != POSITION:
            unflushed.add(file)
            writes += Path(file).name.startswith("0")
    assert acknowledgments >= 20
    assert writes >= 20


@pytest.mark.campaign
async def test_kills_at_random_moments_lose_no_acknowledged_position(primary, keeper, work_dir):
    chance, begin = random.Random(44), flushed(primary)
    name = await keeper.follow(primary, keep_from=begin)
    script = work_dir / "script"
    script.write_text(f"\\set n random(1, 12000)\n{message(':n')}")
    command = [primary.binaries.directory / "pgbench", "-n", "-R100", "-T110", "-f", script]
    command += ["-h", primary.socket_dir, "-p", str(primary.port), "-U", "postgres", "postgres"]
    load = await asyncio.create_subprocess_exec(*command, stdout=subprocess.DEVNULL)
    try:
        for _ in range(6):
            await keeper.follow(primary)
            await asyncio.sleep(chance.uniform(0, 0.1))
            keeper.signal(signal.SIGSTOP)
            query = "select max(flush_lsn) from pg_stat_replication"
            acknowledged = Lsn.parse(sql(primary, query))
            keeper.signal(signal.SIGKILL)

            wal = await keeper.detach()

            assert wal.name == name
            assert_waldump_agrees(primary, keeper.directory, begin, wal)
            # The acknowledged WAL may end inside a record, which is no commit.
            assert wal.end >= acknowledged or acknowledged.bytes % 8192 == 0
            begin = wal.last_record.bytes
            keeper.send(keep_from=begin)
    finally:
        load.kill()
        await load.wait()
    await keeper.follow(primary)
    await keeper.assert_holds(primary, begin)


async def test_clean_shutdown_of_the_primary_is_not_delayed(primary, keeper):
    begin = flushed(primary)
    name = await keeper.follow(primary, keep_from=begin)
    wait_for_keeper(primary, name)

    began = time.monotonic()
    postgres.stop(primary)

    assert time.monotonic() - began < 8  # A WAL sender would give up after 10 s.
    control = postgres.run([primary.binaries.directory / "pg_controldata", primary.data_dir])
    checkpoint = Lsn.parse(re.search(r"Latest checkpoint location: *(\S+)", control)[1])
    assert (await keeper.detach()).last_record == checkpoint
    servers.start(primary)
    assert await keeper.follow(primary) == name
    sql(primary, message(1))


async def test_memory_stays_small_on_a_large_backlog(primary, keeper):
    begin = flushed(primary)
    write_wal(primary, 150 * MB)

    await keeper.follow(primary, keep_from=begin)
    assert (await keeper.detach()).end.bytes - begin > 100 * MB

    status = Path(f"/proc/{keeper.pid}/status").read_text()  # noqa: ASYNC240
    assert int(re.search(r"VmHWM:\s*(\d+) kB", status)[1]) < 50_000


@pytest.mark.parametrize("binaries", servers.each_major())
@pytest.mark.sampled(2)
async def test_each_major_version_streams_across_a_promotion(
    binaries, installations, work_dir, running, keeper
):
    installation = installations(binaries)
    old = running(servers.start_primary(installation, work_dir, wal_keep_size="256MB"))
    new = running(servers.start_standby(installation, work_dir, old, wal_keep_size="256MB"))
    begin = flushed(old)
    name = await keeper.follow(old, keep_from=begin)
    sql(old, f"{message(20_000)} select pg_switch_wal(); {message(MB)}")
    assert_waldump_agrees(old, keeper.directory, begin, await keeper.assert_holds(old, begin))
    keeper.send(source=source_of(old, port=new.port))
    await keeper.reaches(KeeperState.CONNECTING, "the server is a standby")
    postgres.stop(old)

    sql(new, "select pg_promote()")

    wait_for_keeper(new, await keeper.catch_up(new))
    sql(new, message(1))
    wal = await keeper.assert_holds(new, begin)
    assert (wal.name, wal.timeline) == (name, 2)


async def test_start_of_a_record_that_the_standby_has_in_part_is_kept(shared, keeper):
    """After a restart, a standby reports only the end of its last complete record."""
    await keeper.follow(shared, keep_from=flushed(shared))
    boundary = write_wal(shared, 4 * MB) // MB * MB
    await keeper.catch_up(shared)

    keeper.send(keep_from=boundary)

    def start():
        return 0 if keeper.report.wal is None else keeper.report.wal.start.bytes

    await keeper.until(lambda: start() >= boundary - MB, "it trims")
    assert start() == boundary - MB
