"""The probe reports that commits wait only once they do, on real servers."""

import asyncio
import os
import signal

import pytest

from failoverd.clock import monotonic
from failoverd.demo import postgres
from failoverd.probe.commit_wait import sees_commit_wait
from failoverd.probe.server import SqlProbe
from failoverd.transport.postgres import SqlAddress, connect
from tests.cluster.harness import servers

pytestmark = pytest.mark.long

TIMEOUT_S = 10.0
CHECKPOINTER = "select pid from pg_stat_activity where backend_type = 'checkpointer';"
WAITERS = "select count(*) from pg_stat_activity where wait_event = 'SyncRep';"


def address_of(server) -> SqlAddress:
    user = postgres.SUPERUSER
    return SqlAddress("127.0.0.1", server.port, user, "postgres", lambda: None, "disable")


def set_names(server, names: str) -> None:
    postgres.sql(
        server, f"alter system set synchronous_standby_names = '{names}'; select pg_reload_conf();"
    )


async def poll_until(probe: SqlProbe, condition):
    async with asyncio.timeout(30):
        while True:
            server = (await probe.round(TIMEOUT_S, write_check=False, fresh_due=True)).server
            if condition(server):
                return server


@pytest.mark.parametrize("binaries", servers.each_major())
@pytest.mark.campaign
async def test_commits_are_not_reported_to_wait_until_the_checkpointer_reloads(
    installations, binaries
):
    with servers.cluster(installations(binaries), "pg2") as cluster:
        postgres.sql(cluster.pg1, "drop extension plpgsql;")  # As on a hardened server.
        probe = SqlProbe(address_of(cluster.pg1), monotonic, lambda: None)
        checkpointer = int(postgres.sql(cluster.pg1, CHECKPOINTER))
        os.kill(checkpointer, signal.SIGSTOP)
        set_names(cluster.pg1, "pg2")
        await poll_until(probe, lambda server: server.senders[0].sync_state == "sync")
        for _ in range(3):
            assert (await poll_until(probe, bool)).may_skip_wait
        os.kill(checkpointer, signal.SIGCONT)
        first = await poll_until(probe, lambda server: not server.may_skip_wait)
        later = await poll_until(probe, bool)
        assert (later.may_skip_wait, later.session_since) == (False, first.session_since)
        await probe.close()
        assert (await poll_until(probe, bool)).session_since > first.session_since
        await probe.close()


@pytest.mark.parametrize("binaries", servers.each_major())
async def test_trial_that_no_standby_acknowledges_leaves_no_commit_waiting(installations, binaries):
    with servers.cluster(installations(binaries), synchronous_standby_names="absent") as cluster:
        _, observer = await connect(address_of(cluster.pg1), monotonic, TIMEOUT_S)
        async with asyncio.timeout(30):
            is_seen = False
            while not is_seen:
                _, writer = await connect(address_of(cluster.pg1), monotonic, TIMEOUT_S)
                is_seen = await sees_commit_wait(observer, writer, 1.0, TIMEOUT_S)
                writer.terminate()
        await observer.close()
        servers.wait_until(lambda: postgres.sql(cluster.pg1, WAITERS) == "0", "the wait has ended")
