"""Failover to a standby that refuses new connections."""

import asyncio
import contextlib
import functools
import json

import asyncpg
import pytest

from failoverd.demo import narration as watched
from failoverd.demo import postgres
from failoverd.demo.pair import Pair
from failoverd.demo.postgres import SUPERUSER, wait_for
from tests.cluster.harness.demo_pair import demo_pair

RESERVED = 3
"""The value of superuser_reserved_connections."""
SLOTS = 50


@contextlib.asynccontextmanager
async def fill_connection_slots(pair: Pair):
    """Hold every connection slot of the standby, as applications leaving the primary would."""
    server = pair.standby
    async with contextlib.AsyncExitStack() as stack:
        # The daemon keeps one. A count on the server could include its brief sessions.
        for _ in range(SLOTS - RESERVED - 1):
            connection = await asyncpg.connect(
                host=str(server.socket_dir), port=server.port, user=SUPERUSER, database="postgres"
            )
            stack.push_async_callback(connection.close)
        yield


@contextlib.asynccontextmanager
async def change_password(pair: Pair):
    """Change the monitoring role's password without updating the daemon's password file."""
    postgres.sql(pair.primary, "alter role failoverd password 'another'")
    yield


@pytest.mark.long
@pytest.mark.timeout(120)
@pytest.mark.parametrize(
    ("shut", "why"),
    [(fill_connection_slots, "too_many_connections"), (change_password, "misconfigured")],
)
@pytest.mark.campaign
async def test_standby_refusing_connections_is_promoted_through_the_open_session(shut, why):
    with demo_pair() as (place, pair, config, port):
        log = place / "daemon.log"
        daemon = watched.start(config, port, log)

        def has_taken_over() -> bool:
            status = daemon.status()
            return status["primary"] == "pg2" and status["state"] == "watching"

        try:
            wait_for(lambda: daemon.get("/readyz") is not None, f"it is ready: {log.read_text()}")
            wait_for(lambda: not daemon.status()["outlook"]["obstacles"], "a failover would work")
            async with shut(pair):
                refuses_connections = functools.partial(standby_reports, daemon, why)
                await within(refuses_connections, "no new session gets in")
                postgres.kill(pair.primary)
                await within(has_taken_over, "pg2 is the primary")
                incidents = json.loads(daemon.get("/api/v1/clusters/demo/incidents"))["incidents"]
                assert [incident["outcome"] for incident in incidents] == ["succeeded"]
        finally:
            daemon.stop()


async def within(condition, what: str) -> None:
    await asyncio.to_thread(wait_for, condition, what, timeout_s=45)


def standby_reports(daemon: watched.Daemon, outcome: str) -> bool:
    return outcome in str(daemon.status()["nodes"]["pg2"])
