"""The service's keeper takes over from the daemon's child, and outlives the daemon."""

import asyncio
import os
import shutil
import signal
import subprocess
import sys
from dataclasses import replace

import pytest

from failoverd.core.facts.keeper import KeeperState
from failoverd.demo.postgres import sql
from failoverd.keeper.service import ServiceError, serve
from failoverd.keeper.standing_order import connect_to_keeper, is_feasible, write_order
from tests.cluster.harness import servers
from tests.cluster.harness.keeper import MB, flushed, running_keeper, source_of, write_wal
from tests.support.waiting import until

pytestmark = pytest.mark.long

SERVE = "import pathlib, sys, failoverd.keeper.service as s; s.serve(pathlib.Path(sys.argv[1]))"
SENDER = "select pid from pg_stat_replication where application_name like 'failoverd_keeper%'"


class Service:
    def __init__(self, work_dir):
        self.work_dir, self.file = work_dir, work_dir / "run" / "main.order"
        self.file.parent.mkdir()
        self.start()

    def start(self):
        self.process = subprocess.Popen([sys.executable, "-c", SERVE, self.file.parent])

    def stop(self):
        self.process.terminate()
        self.process.wait(30)

    def keeper_pid(self):
        if found := connect_to_keeper(self.file):
            found[0].close()
        return found and found[1]

    async def replaces(self, pid):
        return await until(lambda: (new := self.keeper_pid()) != pid and new, "a new keeper runs")

    async def takes_over(self, driver):
        await driver.until(lambda: driver.report.outlives_daemon, "the service has taken over")

    def daemon(self):
        return running_keeper(self.work_dir / "wal", self.work_dir, self.file)

    async def leave_following(self, server, **order):
        """Run a daemon until the service's keeper streams, and return its driver."""
        async with self.daemon() as driver:
            await driver.follow(server, **order)
            await self.takes_over(driver)
            await driver.reaches(KeeperState.STREAMING)
        return driver


@pytest.fixture
def service(work_dir):
    service = Service(work_dir)
    yield service
    service.stop()


@pytest.mark.campaign
async def test_keeper_keeps_its_connection_from_one_daemon_to_the_next(service, shared):
    begin = flushed(shared)
    first = await service.leave_following(shared, keep_from=begin)
    sender = sql(shared, SENDER)
    write_wal(shared, 1000)
    await first.catch_up(shared)

    async with service.daemon() as second:
        second.order = second.process.latest_order
        second.send()
        await second.reaches(KeeperState.STREAMING)

        assert sql(shared, SENDER) == sender
        await second.assert_holds(shared, begin)


@pytest.mark.campaign
async def test_replaced_keeper_continues_without_a_daemon_until_its_order_is_gone(service, shared):
    driver = await service.leave_following(shared, keep_from=flushed(shared))
    for replace_keeper in (
        lambda pid: os.kill(pid, signal.SIGKILL),
        lambda pid: service.process.send_signal(signal.SIGHUP),
        lambda pid: (service.stop(), service.start()),
    ):
        replace_keeper(pid := service.keeper_pid())
        await service.replaces(pid)
        write_wal(shared, 1000)
        assert await driver.catch_up(shared) == driver.report.name

    write_order(service.file, None)

    await until(lambda: not sql(shared, SENDER), "the keeper ends")


@pytest.mark.campaign
async def test_detachment_holds_when_the_service_missed_it(service, shared):
    await service.leave_following(shared)
    service.stop()
    async with service.daemon() as driver:
        await driver.follow(shared)
        wal = await driver.detach()
    write_wal(shared, 1000)

    service.start()
    await service.replaces(None)
    await asyncio.sleep(1.5)  # A keeper with the old order would have connected by now.

    async with service.daemon() as driver:
        assert await driver.detach() == wal


async def test_detach_replaces_a_stopped_keeper_of_the_service(service, shared):
    await service.leave_following(shared)
    async with service.daemon() as driver:
        name = await driver.follow(shared)
        await service.takes_over(driver)
        driver.signal(signal.SIGSTOP)

        assert (await driver.detach()).name == name


@pytest.mark.campaign
async def test_keeper_without_a_daemon_releases_only_what_a_standby_has(service, primary, copy_of):
    standby = copy_of(primary, "pg2")
    (standby.data_dir / "standby.signal").touch(0o644)
    servers.start(standby)
    begin = flushed(primary)
    # The primary has all WAL, but is no standby.
    group = source_of(primary, port=standby.port), source_of(primary)
    driver = await service.leave_following(
        primary, keep_from=begin, max_bytes=4 * MB, standbys=(group,)
    )
    oldest = driver.segments()[0]

    write_wal(primary, 10 * MB)
    await until(lambda: not sql(primary, SENDER), "the keeper is full")
    await asyncio.sleep(3)
    assert (driver.segments()[0], sql(primary, SENDER)) == (oldest, "")

    upstream = f"host=127.0.0.1 port={primary.port} user=postgres"
    sql(standby, f"alter system set primary_conninfo = '{upstream}'")
    sql(standby, "select pg_reload_conf()")
    assert await driver.catch_up(primary) == driver.report.name


@pytest.mark.campaign
async def test_keeper_without_a_daemon_does_not_return_to_an_order_to_drop(service, primary):
    begin = flushed(primary)
    async with service.daemon() as driver:
        await driver.follow(primary, keep_from=None, max_bytes=4 * MB)
        await service.takes_over(driver)
        await driver.reaches(KeeperState.STREAMING)
        driver.signal(signal.SIGSTOP)  # Only the file can now bring it the next order.
        driver.send(keep_from=begin)
        pid = driver.pid
    os.kill(pid, signal.SIGKILL)
    await service.replaces(pid)
    await until(lambda: sql(primary, SENDER), "the next keeper streams")

    write_wal(primary, 10 * MB)

    await until(lambda: len(driver.segments()) == 4 and not sql(primary, SENDER), "it is full")
    async with service.daemon() as driver:
        driver.order = driver.process.latest_order
        driver.send()
        assert (await driver.reaches(KeeperState.FULL)).wal.start.bytes <= begin


@pytest.mark.campaign
async def test_keeper_without_a_daemon_detaches_when_a_standby_is_promoted(
    service, primary, copy_of
):
    standby = copy_of(primary, "pg2")
    (standby.data_dir / "standby.signal").touch(0o644)
    servers.start(standby)
    await service.leave_following(primary, standbys=((source_of(primary, port=standby.port),),))
    assert sql(primary, SENDER)

    sql(standby, "select pg_promote()")

    await until(lambda: not sql(primary, SENDER), "the keeper has detached")
    assert service.keeper_pid()


@pytest.mark.campaign
async def test_service_leaves_an_order_whose_files_it_cannot_read_to_the_daemon(service, shared):
    driver = await service.leave_following(shared)
    unused = source_of(shared, sslrootcert=str(service.work_dir / "hidden.crt"))
    assert is_feasible(replace(driver.order, source=unused))

    async with service.daemon() as driver:
        driver.send(source=replace(unused, sslmode="verify-ca"))
        await driver.reaches(KeeperState.CONNECTING, "TLS")

        assert not service.keeper_pid()


@pytest.mark.parametrize("directory", ["wal", "copy"])
@pytest.mark.campaign
async def test_daemon_with_another_state_dir_ends_its_former_keeper(service, shared, directory):
    first, state_dir = await service.leave_following(shared), service.work_dir / "copy"
    former = sql(shared, SENDER)
    shutil.copytree(first.directory, state_dir)
    unrelated = service.file.with_stem("unrelated")
    write_order(unrelated, replace(first.order, directory=str(service.work_dir / "other")))

    file = service.file.with_stem("moved")
    async with running_keeper(service.work_dir / directory, state_dir, file) as second:
        second.send(source=source_of(shared))

        assert (await second.reaches(KeeperState.STREAMING)).name == first.report.name
        await until(lambda: former not in sql(shared, SENDER).split(), "the former keeper ends")
    assert unrelated.exists()


@pytest.mark.campaign
async def test_second_service_is_refused(service, shared):
    await service.leave_following(shared)
    with pytest.raises(ServiceError, match="already running"):
        serve(service.file.parent)
