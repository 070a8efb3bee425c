"""The host program keeps one login in flight on a server whose logins hang (rule 35)."""

import asyncio
import os

import pytest

from failoverd.demo import postgres
from tests.cluster.harness.servers import host_client
from tests.cluster.harness.stalls import locked, waiting_logins
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long


async def reach(client, seconds="0.2", **more):
    return (await client.call("reach", seconds=seconds, **more)).field("answer")


async def test_probes_share_one_login_and_get_its_late_answer(primary):
    client = host_client(primary)
    with locked(primary, "pg_authid"):
        assert [await reach(client) for _ in range(4)] == ["no_response"] * 4
        assert waiting_logins(primary) == 1
        patient = asyncio.create_task(reach(client, "10"))
        await asyncio.wait({patient}, timeout=0.3)
    assert await patient == "accepting"


async def test_probe_from_another_host_outlasts_its_network_timeout(primary):
    client = host_client(primary)
    with locked(primary, "pg_authid"):
        answers = [await reach(client, "0.4", host="127.0.0.1") for _ in range(4)]
        assert (answers, waiting_logins(primary)) == (["no_response"] * 4, 1)


async def test_probe_from_another_host_asks_for_no_handshake(primary):
    requests = asyncio.Queue()

    async def serve(reader, writer):
        requests.put_nowait(await reader.readexactly(8))
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1") as server:
        port = str(server.sockets[0].getsockname()[1])
        await reach(host_client(primary), "5", host="127.0.0.1", port=port)
    assert (await requests.get())[4:6] == b"\0\3", "the first message is no startup message"


async def test_queries_add_no_login_while_one_is_unanswered(primary):
    """The first `status` of a server asks it for its start time."""
    client = host_client(primary)
    with locked(primary, "pg_authid"):
        for _ in range(4):
            assert (await client.facts()).processes
        wait_until(lambda: waiting_logins(primary) >= 2, 5, "the probe has followed the query")
        assert waiting_logins(primary) == 2


async def test_server_that_has_stopped_during_a_shared_probe_is_reported_as_absent(primary):
    client = host_client(primary)
    with locked(primary, "pg_authid"):
        assert await reach(client) == "no_response"
        postgres.kill(primary)
        assert await reach(client, "5") == "nobody"


async def test_host_reports_new_wal_of_a_server_that_accepts_no_login(primary):
    client = host_client(primary)
    for file in (primary.data_dir / "pg_wal").glob("0*"):
        os.utime(file, (1, 1))
    with locked(primary, "pg_authid"):
        await reach(client)
        answer = await client.call("status", explain_silence="yes")
    assert answer.field("logins_wait") == "yes"
    assert answer.number("wal_written") > 1
