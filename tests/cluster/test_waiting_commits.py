"""On real servers, polls identify the commits that wait, and a weaker setting releases them."""

import base64
import time

import pytest

from failoverd.core.facts.cluster import SyncBypass
from failoverd.demo import postgres
from tests.cluster.harness import servers
from tests.cluster.harness.link import link_to
from tests.cluster.harness.waiting_commits import await_waiters, require, session, sql_probe

pytestmark = pytest.mark.long

INSERT = "insert into orders default values"
NEVER_REPLIES_UNASKED = {"wal_receiver_status_interval": "1h", "wal_sender_timeout": "0"}
IS_FLUSHED = "select replay_lsn = pg_current_wal_lsn() from pg_stat_replication"


@pytest.fixture(params=servers.each_major())
def cluster(request, installations):
    settings = {"max_prepared_transactions": "2", **NEVER_REPLIES_UNASKED}
    with servers.cluster(installations(request.param), "pg2", **settings) as cluster:
        postgres.sql(cluster.pg1, "create table orders ()")
        yield cluster


@pytest.mark.campaign
async def test_wait_in_commit_prepared_is_identified(cluster):
    primary = cluster.pg1
    for name in "ab":
        postgres.sql(primary, f"begin; {INSERT}; prepare transaction '{name}'")
    require(primary, "absent")
    async with sql_probe(primary) as poll:
        with session(primary, "commit prepared 'a'", "commit prepared 'b'"):
            await_waiters(primary)
            first = (await poll()).waiting_xid
            assert first is not None
            with session(primary, INSERT):
                await_waiters(primary, 2)
                assert (await poll()).waiting_xid == first
                waiting = "from pg_stat_activity where wait_event = 'SyncRep'"
                postgres.sql(primary, f"select pg_cancel_backend(pid) {waiting}")
                next_commit = f"select query {waiting}"
                servers.wait_until(lambda: "'b'" in postgres.sql(primary, next_commit), "the next")
                assert (await poll()).waiting_xid not in (None, first)


@pytest.mark.campaign
async def test_age_of_a_wait_is_that_of_its_statement_and_not_of_its_transaction(cluster):
    require(cluster.pg1, "absent")
    async with sql_probe(cluster.pg1) as poll:
        assert (await poll()).waiting_s == 0
        began = time.monotonic()
        with session(cluster.pg1, "begin", INSERT, "select pg_sleep(1)", "commit"):
            await_waiters(cluster.pg1)
            assert 0 < (await poll()).waiting_s < time.monotonic() - began - 1


@pytest.mark.campaign
async def test_age_of_a_wait_omits_the_earlier_transactions_of_a_procedure(cluster):
    require(cluster.pg1, "absent")
    async with sql_probe(cluster.pg1) as poll:
        await poll()
        began = time.monotonic()
        with session(cluster.pg1, f"do $$ begin perform pg_sleep(1); commit; {INSERT}; end $$"):
            await_waiters(cluster.pg1)
            assert 0 < (await poll()).waiting_s < time.monotonic() - began - 1


@pytest.mark.parametrize("by", ["poll", "host"])
@pytest.mark.campaign
async def test_weaker_setting_releases_commits_although_the_standby_is_idle(cluster, by):
    primary, weaker = cluster.pg1, "ANY 1 (pg2, absent)"
    require(primary, "ANY 2 (pg2, absent)")
    servers.suspend_background_writers(primary)
    async with sql_probe(primary) as poll:
        await poll()
        with session(primary, INSERT):
            await_waiters(primary)
            servers.wait_until(lambda: postgres.sql(primary, IS_FLUSHED) == "t", "the last reply")
            if by == "host":
                names = base64.b64encode(weaker.encode()).decode()
                assert (await servers.host_client(primary).act("synchronous", names_b64=names)).done
            else:
                postgres.sql(primary, f"alter system set synchronous_standby_names = '{weaker}'")
                postgres.sql(primary, "select pg_reload_conf()")
                while (await poll()).synchronous_standby_names != weaker:
                    pass
            await_waiters(primary, 0, timeout_s=5)


async def test_remote_apply_of_a_role_or_database_is_reported_but_is_no_bypass(cluster):
    postgres.sql(
        cluster.pg1,
        "create role shop; alter role shop set synchronous_commit = remote_apply;"
        " alter database template1 set synchronous_commit = 'REMOTE_APPLY';"
        " create role loader; alter role loader set synchronous_commit = off",
    )
    require(cluster.pg1, "pg2")
    async with sql_probe(cluster.pg1) as poll:
        server = await poll()
    assert server.sync_bypasses == (SyncBypass("loader", "", "off"),)
    assert server.remote_apply_defaults == (
        SyncBypass("", "template1", "remote_apply"),
        SyncBypass("shop", "", "remote_apply"),
    )


@pytest.mark.campaign
@pytest.mark.parametrize("slot", ["", "own"])
async def test_only_a_slot_keeps_a_reconnected_standby_from_being_a_quorum_of_two(cluster, slot):
    primary, standby = cluster.pg1, cluster["pg2"]
    postgres.sql(primary, "select pg_create_physical_replication_slot('own', true)")
    earlier = postgres.sql(primary, "select pid from pg_stat_replication")
    require(primary, "ANY 2 (pg2, absent)")
    with link_to(primary.port) as link, session(primary, INSERT):
        await_waiters(primary)
        conninfo = f"host=127.0.0.1 port={link.port} user=postgres application_name=pg2"
        postgres.sql(
            standby,
            f"alter system set primary_conninfo = '{conninfo}';"
            f" alter system set primary_slot_name = '{slot}'; select pg_reload_conf()",
        )
        relayed = f"select bool_and(pid <> {earlier} and flush_lsn is not null)"
        relayed += " from pg_stat_replication"
        servers.wait_until(lambda: postgres.sql(primary, relayed) == "t", "it uses the link")

        link.strand_servers_side()

        if slot:
            servers.wait_until(lambda: "is active for PID" in primary.log.read_text(), "a refusal")
        await_waiters(primary, 1 if slot else 0)
