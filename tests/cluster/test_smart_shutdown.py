"""The sessions that failoverd keeps open, and a smart shutdown of a real server."""

import asyncio
import contextlib
from dataclasses import replace

import pytest

from failoverd.clock import monotonic
from failoverd.core.facts.cluster import Outcome
from failoverd.demo import postgres
from failoverd.keeper import lease
from failoverd.keeper.control import Order
from failoverd.probe.server import SqlProbe
from failoverd.transport.postgres import SqlAddress, connect
from tests.cluster.harness import servers
from tests.cluster.harness.keeper import source_of
from tests.cluster.harness.lease import LIMIT_S, gated_primary, uptime_cs
from tests.support.waiting import until

pytestmark = pytest.mark.long

OUR_SESSIONS = "select count(*) from pg_stat_activity where application_name = 'failoverd'"


@pytest.fixture(params=servers.each_major())
def pair(request, installations, work_dir, running):
    installation = installations(request.param)
    primary = running(servers.start_primary(installation, work_dir))
    return primary, running(servers.start_standby(installation, work_dir, primary))


def address_of(server):
    return SqlAddress("127.0.0.1", server.port, "postgres", "postgres", lambda: None, "disable")


async def application_on(server):
    address = replace(address_of(server), application_name="app")
    return (await connect(address, monotonic, LIMIT_S))[1]


async def begin_smart_shutdown(server):
    postgres.pg_ctl(server, "stop", "-m", "smart", "-W")
    pid_file = server.data_dir / "postmaster.pid"
    await until(lambda: "stopping" in pid_file.read_text(), "the shutdown has begun")


async def poll_until_stopped(probe, server):
    """Poll without any scheduled test of a new connection."""
    async with asyncio.timeout(LIMIT_S):
        while postgres.processes(server):
            await probe.round(LIMIT_S, write_check=False, fresh_due=False, is_routine=True)
            await asyncio.sleep(0.1)


@pytest.mark.parametrize("index", [0, 1], ids=["primary", "standby"])
@pytest.mark.sampled(4)
async def test_sessions_of_two_daemons_end_after_the_last_application(pair, index):
    server = pair[index]
    application = await application_on(server)
    informed, unaware = (SqlProbe(address_of(server), monotonic, lambda: None) for _ in range(2))
    for probe in (informed, unaware):
        await probe.round(LIMIT_S, write_check=False, fresh_due=True)
    await begin_smart_shutdown(server)
    for _ in range(2):
        result = await informed.round(LIMIT_S, write_check=False, fresh_due=True)
        assert (result.held.ok, result.fresh.outcome) == (True, Outcome.SHUTTING_DOWN)
    assert result.server.application_sessions == 1

    await application.close()
    await asyncio.gather(*(poll_until_stopped(probe, server) for probe in (informed, unaware)))


class EndOfTestError(Exception):
    pass


@pytest.mark.campaign
async def test_watcher_and_keeper_leave_after_the_last_application_and_stay_armed(pair, work_dir):
    primary, standby = pair
    async with gated_primary(primary) as gated:
        name = (await gated.arm(standby, ttl="6000")).field("arming")
        login = source_of(primary, user="postgres", database="postgres")
        orders = [Order("", 0, str(work_dir), lease=name, lease_login=login)]

        def order():
            if not orders:
                raise EndOfTestError
            return orders[0]

        keeper = asyncio.create_task(asyncio.to_thread(lease.extend_leases, order))
        try:
            await until(lambda: postgres.sql(primary, OUR_SESSIONS) == "1", "the keeper logs in")
            application = await application_on(primary)
            await begin_smart_shutdown(primary)
            gated.wait_for_beat(uptime_cs() + 200)
            names = "select count(*) from pg_stat_activity where application_name ~ '^failoverd'"
            assert (await application.row(names, timeout_s=LIMIT_S)).row["count"] == 2

            await application.close()
            await until(lambda: not postgres.processes(primary), "the server has stopped")
        finally:
            orders.clear()
            with contextlib.suppress(EndOfTestError):
                await keeper
        assert "database system is shut down" in primary.log.read_text()
        assert await gated.switch_state() == "armed"
