"""The keeper drops its oldest WAL exactly while its order has no `keep_from`, and says so."""

import asyncio
import contextlib
import signal

import pytest

from failoverd.core.facts.keeper import KeeperState
from failoverd.demo.postgres import sql
from tests.cluster.harness.keeper import (
    MB,
    flushed,
    message,
    small_disk,
    source_of,
    wait_for_keeper,
    write_wal,
)
from tests.cluster.harness.link import link_to

pytestmark = pytest.mark.long

WAITING = "select count(*) from pg_stat_activity where wait_event = 'SyncRep'"


@pytest.mark.parametrize("limit", ["max-size", "disk", "disk-with-one-segment"])
@pytest.mark.campaign
async def test_full_keeper_acknowledges_again_once_it_may_drop(primary, keeper, work_dir, limit):
    with contextlib.ExitStack() as cleanup:
        disk = (
            work_dir
            if limit == "max-size"
            else cleanup.enter_context(small_disk(work_dir / "disk"))
        )
        keeper.send(directory=str(disk / "wal"), max_bytes=(4 if disk is work_dir else 256) * MB)
        sql(primary, f"select pg_switch_wal(); {message(1)}")
        name = await keeper.follow(primary, keep_from=flushed(primary))
        wait_for_keeper(primary, name)
        if limit == "disk-with-one-segment":
            with pytest.raises(OSError, match="No space"):
                (disk / "other").write_bytes(bytes(9 * MB))
        commit = asyncio.create_task(asyncio.to_thread(sql, primary, message(12 * MB)))
        await keeper.reaches(KeeperState.FULL)
        await keeper.until(lambda: sql(primary, WAITING) == "1", "the commit waits")

        keeper.send(keep_from=None)

        await commit
        report = await keeper.reaches(KeeperState.STREAMING)
        assert (report.name, report.may_drop_oldest) == (name, True)
        await asyncio.to_thread(write_wal, primary, 3 * MB)


@pytest.mark.campaign
async def test_keeper_that_may_drop_does_not_fetch_a_backlog_that_would_not_fit(primary, keeper):
    with link_to(primary.port, MB // 2) as link:
        source = source_of(primary, port=link.port)
        keeper.send(source=source, keep_from=flushed(primary), max_bytes=2 * MB)
        name = await keeper.catch_up(primary)
        sql(primary, message(60 * MB))  # This would take longer than the test waits.
        await keeper.reaches(KeeperState.FULL)

        keeper.send(keep_from=None)

        assert await keeper.catch_up(primary) == name


async def test_position_ends_the_dropping_at_once_and_its_answer_has_the_true_start(
    primary, keeper
):
    await keeper.follow(primary, max_bytes=4 * MB)
    write_wal(primary, 10 * MB)
    await keeper.catch_up(primary)
    await keeper.reaches(KeeperState.STREAMING)
    oldest = keeper.segments()[0]
    start = int(oldest.name[16:], 16) * MB

    keeper.send(keep_from=start)
    assert keeper.report.may_drop_oldest
    write_wal(primary, 3 * MB)

    report = await keeper.reaches(KeeperState.FULL)
    assert (report.wal.start.bytes, report.may_drop_oldest) == (start, False)
    assert keeper.segments()[0] == oldest
    keeper.send(keep_from=None)
    assert keeper.report.may_drop_oldest


async def test_dropped_wal_is_reported_before_the_commit_that_displaced_it(primary, keeper):
    wait_for_keeper(primary, await keeper.follow(primary, max_bytes=2 * MB))
    await keeper.reaches(KeeperState.STREAMING)
    for _ in range(4):
        sql(primary, message(MB))
        keeper.signal(signal.SIGSTOP)
        start = int(keeper.segments()[0].name[16:], 16) * MB

        await keeper.until(lambda at=start: keeper.report.wal.start.bytes >= at, "it has reported")

        keeper.signal(signal.SIGCONT)
