"""Drive a real keeper process as the daemon does, and compare its WAL with a server's."""

import asyncio
import contextlib
import os
import re
import signal
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from failoverd.core.facts.keeper import KeeperReport, KeeperState, KeptWal
from failoverd.core.facts.values import Lsn
from failoverd.demo import postgres
from failoverd.demo.postgres import Server, sql
from failoverd.keeper.control import Order, Source
from failoverd.keeper.store import read_identity, read_wal
from failoverd.transport.keeper import KeeperProcess
from tests.cluster.harness import servers
from tests.support.waiting import until

MB = 1 << 20
"""The size of a WAL segment in the keeper's tests."""


class Driver:
    def __init__(self, directory: Path, journal_directory: Path, order_file: Path | None) -> None:
        self.process = KeeperProcess(order_file)
        self.order = Order(str(directory), 256 * MB, str(journal_directory))

    @property
    def directory(self) -> Path:
        return Path(self.order.directory)

    @property
    def report(self) -> KeeperReport:
        return self.process.report or KeeperReport(KeeperState.CONNECTING)

    @property
    def pid(self) -> int:
        return self.process.pid

    def send(self, **changes) -> None:
        self.order = replace(self.order, **changes)
        self.process.order(self.order)

    def signal(self, number: signal.Signals) -> None:
        os.kill(self.pid, number)

    def segments(self) -> list[Path]:
        return sorted(self.directory.glob("0*"))

    def set_aside(self) -> list[Path]:
        return sorted(self.directory.glob("set-aside-*/*"))

    async def until(self, predicate, what: str):
        return await until(predicate, what, evidence=lambda: repr(self.process.report))

    async def reaches(self, state: KeeperState, detail: str = "") -> KeeperReport:
        """Wait for a report on the latest order with this state, and this text in its detail."""

        def is_reached():
            is_current = self.process.report and self.process._done == self.process._last_number
            return is_current and self.report.state is state and detail in self.report.detail

        await self.until(is_reached, f"the keeper is {state} ({detail})")
        return self.report

    async def follow(self, server: Server, **changes) -> str:
        """Stream from `server` until all its WAL is acknowledged, and return the keeper's name."""
        self.send(source=source_of(server), **changes)
        return await self.catch_up(server)

    async def catch_up(self, server: Server) -> str:
        query = f"""select application_name from pg_stat_replication
            where application_name like 'failoverd%' and flush_lsn >= '{Lsn(flushed(server))}'"""
        return await self.until(lambda: sql(server, query), "the keeper acknowledges all WAL")

    async def detach(self) -> KeptWal | None:
        self.order = replace(self.order, source=None)
        self.process.order(self.order)
        report = await self.process.detach(30)
        assert report is not None
        assert report.state is KeeperState.DETACHED, report
        return report.wal

    async def assert_holds(self, server: Server, begin: int) -> KeptWal:
        """Catch up and detach, then compare the WAL from `begin` on with the server's files."""
        end = flushed(server)
        await self.catch_up(server)
        wal = await self.detach()
        assert wal.name
        assert wal.start.bytes <= begin
        assert wal.end.bytes >= end
        _, layout = read_identity(self.directory)
        for position in range(wal.start.bytes, wal.end.bytes, layout.segment_bytes):
            span = layout, position, min(layout.segment_bytes, wal.end.bytes - position)
            stored = read_wal(self.directory, *span)
            is_equal = stored == read_wal(server.data_dir / "pg_wal", *span)
            assert is_equal, layout.file_name(position)
            assert len(stored) == span[2]
        return wal


@contextlib.asynccontextmanager
async def running_keeper(directory: Path, journal_directory: Path, order_file: Path | None = None):
    driver = Driver(directory, journal_directory, order_file)
    task = asyncio.create_task(driver.process.run())
    try:
        yield driver
    finally:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task


def source_of(server: Server, **changes) -> Source:
    query = """select system_identifier, substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)
        from pg_control_system()"""
    identifier, timeline = sql(server, query).split("|")
    source = Source("127.0.0.1", server.port, "postgres", None, identifier, int(timeline, 16))
    return replace(source, **changes)


def flushed(server: Server) -> int:
    return Lsn.parse(sql(server, "select pg_current_wal_flush_lsn()")).bytes


def message(size_bytes: int) -> str:
    """Return SQL that commits one WAL record of about this size."""
    return f"select pg_logical_emit_message(true, 'test', repeat('x', {size_bytes}));"


def write_wal(server: Server, size_bytes: int) -> int:
    """Commit about this much WAL in records of several sizes, and return where it ends."""
    statement = f"""select count(pg_logical_emit_message(true, 'test', repeat(md5(random()::text),
        n % 5 * n % 625))) from generate_series(1, {size_bytes // 8000 + 1}) i, abs(i * 137) n;
        select pg_current_wal_flush_lsn();"""
    return Lsn.parse(sql(server, statement).split()[-1]).bytes


def assert_waldump_agrees(server: Server, directory: Path, begin: int, wal: KeptWal) -> None:
    """Verify that the records from `begin` on are valid, and that none follows the reported end."""
    waldump = [server.binaries.directory / "pg_waldump", "-p", directory]
    if begin < wal.last_record.bytes:
        postgres.run([*waldump, "-q", "-s", str(Lsn(begin)), "-e", str(wal.end)])
    command = [*waldump, "-s", str(wal.last_record), "-n", "2"]
    output = subprocess.run(command, capture_output=True, text=True, check=False).stdout
    assert [Lsn.parse(text) for text in re.findall(r"lsn: (\S+),", output)] == [wal.last_record]


def wait_for_keeper(server, name):
    sql(server, f"alter system set synchronous_standby_names = '{name}'; select pg_reload_conf();")
    servers.wait_until(
        lambda: sql(server, "select sync_state from pg_stat_replication") == "sync", "it is sync"
    )


@contextlib.contextmanager
def small_disk(place: Path):
    """Yield a file system of 8 MB, which is mounted in a namespace of its own."""
    place.mkdir()
    script = 'mount -t tmpfs -o size=8m tmpfs "$0" && echo mounted && exec cat'
    command = ["unshare", "--user", "--map-root-user", "--mount", "sh", "-c", script, place]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        if not holder.stdout.readline():
            pytest.skip("this machine does not allow user namespaces")
        yield Path(f"/proc/{holder.pid}/root{place}")
