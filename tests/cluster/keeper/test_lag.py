"""A keeper that has fallen behind fetches only the WAL that no standby has."""

import pytest

from failoverd.core.facts.keeper import KeeperState
from failoverd.core.facts.values import Lsn
from failoverd.demo.postgres import sql
from tests.cluster.harness.keeper import MB, flushed, message, source_of, write_wal
from tests.cluster.harness.link import link_to

pytestmark = pytest.mark.long

SLOW_BYTES_PER_S = MB // 2
BULK_BYTES = 60 * MB
"""So much takes longer over the slow link than a test waits."""


async def outrun(keeper, primary, link):
    """Write more WAL than the streaming keeper can fetch, and return the keeper's name."""
    keeper.send(source=source_of(primary, port=link.port), keep_from=flushed(primary))
    name = await keeper.catch_up(primary)
    sql(primary, message(BULK_BYTES))
    return name


@pytest.mark.campaign
async def test_streaming_keeper_skips_what_the_standby_has_and_keeps_the_rest(primary, keeper):
    with link_to(primary.port, SLOW_BYTES_PER_S) as link:
        name = await outrun(keeper, primary, link)
        standby_end = flushed(primary)
        write_wal(primary, MB)

        keeper.send(keep_from=standby_end)

        assert (await keeper.assert_holds(primary, standby_end)).name == name


@pytest.mark.campaign
async def test_skip_keeps_the_start_of_a_record_that_the_standby_has_in_part(primary, keeper):
    """After a restart, a standby reports only the end of its last complete record."""
    with link_to(primary.port, SLOW_BYTES_PER_S) as link:
        await outrun(keeper, primary, link)
        boundary = write_wal(primary, MB) // MB * MB

        keeper.send(keep_from=boundary)

        assert (await keeper.assert_holds(primary, boundary)).start == Lsn(boundary - MB)


async def test_skip_is_no_gap_if_the_primary_has_only_the_standbys_segment(primary, keeper):
    name = await keeper.follow(primary, keep_from=flushed(primary))
    await keeper.detach()
    sql(primary, "alter system set wal_keep_size = 0; select pg_reload_conf();")
    sql(primary, f"{message(4 * MB)} select pg_switch_wal(); checkpoint; checkpoint;")
    standby_end = flushed(primary)

    assert await keeper.follow(primary, keep_from=standby_end) == name

    assert (await keeper.assert_holds(primary, standby_end)).start == Lsn(standby_end // MB * MB)


async def test_position_beyond_the_primarys_wal_causes_no_further_logins(primary, keeper):
    await keeper.follow(primary, keep_from=flushed(primary) + 100 * MB)
    sender = sql(primary, "select pid from pg_stat_replication")

    write_wal(primary, 100)
    await keeper.catch_up(primary)

    await keeper.reaches(KeeperState.STREAMING)
    assert sql(primary, "select pid from pg_stat_replication") == sender
