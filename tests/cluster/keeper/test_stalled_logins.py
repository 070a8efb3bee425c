"""While logins wait for a lock, each of the keeper's clients leaves only one on the server."""

import asyncio
import contextlib
import subprocess
import sys

import pytest

from failoverd.config.models import Replication
from failoverd.core.facts.keeper import KeeperState
from failoverd.demo.postgres import sql
from failoverd.effects.context import Node
from failoverd.keeper.control import Order
from failoverd.keeper.standing_order import write_order
from failoverd.survey.keeper_login import try_keeper_login
from failoverd.transport.postgres import SqlAddress
from tests.cluster.harness import servers
from tests.cluster.harness.keeper import MB, source_of
from tests.cluster.harness.stalls import locked, most_waiting_logins, waiting_logins
from tests.support.builders import PG1
from tests.support.waiting import until, wait_until

pytestmark = pytest.mark.long


@pytest.mark.parametrize("has_tls", [False, True], ids=["plain", "TLS"])
@pytest.mark.campaign
async def test_changing_orders_leave_one_login_and_streaming_resumes(primary, keeper, has_tls):
    if has_tls:
        servers.install_certificate(primary)
        sql(primary, "alter system set ssl = on; select pg_reload_conf()")
        wait_until(lambda: sql(primary, "show ssl") == "on", 30, "TLS is on")
    source = source_of(primary)
    with locked(primary, "pg_authid"):
        for _ in range(4):
            keeper.send(source=source)
            await until(lambda: waiting_logins(primary), "a login waits")
            await asyncio.sleep(0.1)
            await keeper.detach()
        keeper.send(source=source)
        assert waiting_logins(primary) == 1
    await keeper.reaches(KeeperState.STREAMING)


@pytest.mark.campaign
def test_receiver_lease_and_relay_each_leave_one_login(primary, work_dir):
    sql(primary, "create role receiver login replication; create role relay login replication;")
    sql(primary, "create role lease login")
    order = Order(
        str(work_dir / "wal"), 256 * MB, str(work_dir), source_of(primary, user="receiver"),
        standbys=((source_of(primary, user="relay"),),),
        lease="lease", lease_login=source_of(primary, user="lease", database="postgres"),
    )  # fmt: skip
    (work_dir / "wal").mkdir(mode=0o700)
    write_order(work_dir / "main.order", order)
    command = [sys.executable, "-m", "failoverd.keeper", work_dir / "main.order"]
    with contextlib.ExitStack() as cleanup:
        with locked(primary, "pg_authid"):
            cleanup.callback(cleanup.enter_context(subprocess.Popen(command)).kill)
            most_waiting_logins(primary, 14)
            counts = [waiting_logins(primary, role) for role in ("receiver", "relay", "lease")]
        assert counts == [1, 1, 1]
        streams = (
            "select 1 from pg_stat_replication where usename = 'receiver' and flush_lsn > '0/0'"
        )
        wait_until(lambda: sql(primary, streams), 5, "the keeper streams")


async def test_repeated_and_concurrent_trials_leave_one_login(primary):
    address = SqlAddress("127.0.0.1", primary.port, "postgres", "postgres", lambda: None, "disable")
    host, role = servers.host_client(primary).host, Replication(user="postgres", sslmode="prefer")
    node = Node(PG1, host, address, {}, replication=role)
    with locked(primary, "pg_authid"):
        for _ in range(2):
            trials = (try_keeper_login(node, 0.3) for _ in range(3))
            assert await asyncio.gather(*trials) == [None] * 3
        assert waiting_logins(primary) == 1
    assert await try_keeper_login(node, 10) == ""
