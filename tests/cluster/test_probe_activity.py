"""Which of a real server's transactions show that it can commit (rule 36)."""

import contextlib
import os
import signal

import pytest

from failoverd.clock import monotonic
from failoverd.core.facts.cluster import Outcome
from failoverd.demo import postgres
from failoverd.probe.server import SqlProbe
from tests.cluster.harness import servers
from tests.cluster.harness.waiting_commits import address_of, session, sql_probe

pytestmark = pytest.mark.long

TABLES = """
create table orders (id int unique); insert into orders values (0);
create unlogged table cache ();
"""
SLOW_FLUSHES = "set commit_delay = 100000; set commit_siblings = 0"
KEEP_COMMITTING = "do $$ begin loop insert into orders default values; commit; end loop; end $$"
WAITS_TO_FLUSH = "select count(*) > 0 from pg_stat_activity where wait_event = 'WALWrite'"


@pytest.fixture(params=servers.each_major())
def server(request, installations):
    with servers.cluster(installations(request.param), fsync="on") as cluster:
        postgres.sql(cluster.pg1, TABLES)
        yield cluster.pg1


@contextlib.contextmanager
def hung_wal_disk(server):
    """Suspend a backend in its `commit_delay`, during which it holds the lock for writing WAL."""
    with session(server, "select pg_backend_pid()", SLOW_FLUSHES, KEEP_COMMITTING) as client:
        pid = int(client.stdout.readline())
        has_begun = "select count(*) > 1 from orders"
        servers.wait_until(lambda: postgres.sql(server, has_begun) == "t", "the first commit")
        while True:
            os.kill(pid, signal.SIGSTOP)
            try:
                postgres.sql(server, "insert into orders default values", timeout_s=2)
            except postgres.PostgresFailed:
                break
            os.kill(pid, signal.SIGCONT)
        assert postgres.sql(server, WAITS_TO_FLUSH) == "t"
        yield


@pytest.mark.campaign
async def test_commits_that_need_no_disk_do_not_hide_a_hung_one(server):
    probe = SqlProbe(address_of(server), monotonic, lambda: None)
    traffic = (
        "notify jobs",
        "insert into cache default values",
        "set synchronous_commit = off; insert into orders default values",
    )
    rounds = []
    with hung_wal_disk(server):
        await probe.round(10, write_check=False, fresh_due=True)
        for statement in traffic:
            postgres.sql(server, statement)
            rounds.append(await probe.round(2, write_check=False, fresh_due=False, may_write=True))
    await probe.close()
    assert [result.server.activity.commits for result in rounds] == [0] * len(traffic)
    assert Outcome.TIMED_OUT in [result.write.outcome for result in rounds]


async def test_commits_count_only_if_they_have_logged_a_change(server):
    expected = {
        "notify jobs;": 0,
        "insert into cache default values;": 0,
        "insert into bare default values;": 5,
        "delete from bare where ctid = (select min(ctid) from bare);": 5,
    }
    postgres.sql(server, "create table bare (); insert into bare select from generate_series(1, 5)")
    servers.suspend_background_writers(server)
    is_flushed = "select pg_current_wal_flush_lsn() = pg_current_wal_insert_lsn()"
    activities = {}
    async with sql_probe(server) as poll:
        # The first statements may prune the catalogs, which writes WAL.
        for statement in (*expected, *expected):
            postgres.sql(server, statement * 5)
            servers.wait_until(lambda: postgres.sql(server, is_flushed) == "t", "the flush")
            activities[statement] = (await poll()).activity
    assert {statement: seen.commits for statement, seen in activities.items()} == expected


async def test_caught_errors_show_as_aborts_beside_their_commits(server):
    catch = "begin insert into orders values (0); exception when unique_violation then end;"
    async with sql_probe(server) as poll:
        await poll()
        postgres.sql(server, f"do $$ begin {catch * 3} end $$;" * 6 + "checkpoint")
        activity = (await poll()).activity
    assert (activity.commits, activity.aborts) == (6, 18)
