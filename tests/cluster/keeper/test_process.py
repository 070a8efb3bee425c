"""The keeper's process lives exactly as long as the daemon wants it to."""

import asyncio
import contextlib
import signal
import socket
import subprocess
import sys

import pytest

from failoverd.core.facts.keeper import KeeperState
from failoverd.keeper.control import Source
from failoverd.transport import keeper as transport
from tests.cluster.harness.keeper import running_keeper
from tests.cluster.harness.servers import state_letter
from tests.support.waiting import until

pytestmark = pytest.mark.long

PARENT = """
import asyncio, sys
from failoverd.keeper.control import Order
from failoverd.transport.keeper import KeeperProcess

async def main():
    keeper = KeeperProcess()
    keeper.order(Order(sys.argv[1] + "/wal", 1 << 30, sys.argv[1]))
    task = asyncio.create_task(keeper.run())
    await keeper.detach(60)
    print(keeper.pid, flush=True)
    await task

asyncio.run(main())
"""


def has_ended(pid):
    try:
        return state_letter(pid) in "ZX"
    except FileNotFoundError, ProcessLookupError:
        return True


@pytest.fixture
async def idle(keeper):
    keeper.send()
    await keeper.reaches(KeeperState.DETACHED)
    return keeper


async def test_process_ends_when_its_parent_is_killed(work_dir):
    parent = await asyncio.create_subprocess_exec(
        sys.executable, "-c", PARENT, work_dir, stdout=subprocess.PIPE
    )
    pid = int(await parent.stdout.readline())

    parent.kill()

    await parent.wait()
    await until(lambda: has_ended(pid), "the keeper ends")


async def test_process_ignores_the_operator_signals_and_ends_without_an_order(idle):
    pid = idle.pid
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGUSR1, signal.SIGUSR2):
        idle.signal(number)
    await idle.detach()
    assert idle.pid == pid

    idle.process.order(None)

    await until(lambda: has_ended(pid), "the keeper ends")
    assert idle.process.report is None


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
async def test_killed_process_is_reported_and_restarted(idle, number):
    pid = idle.pid
    idle.signal(number)

    await idle.until(lambda: f"ended (status -{number})" in idle.report.detail, "it is reported")
    await idle.reaches(KeeperState.DETACHED)
    assert idle.pid != pid


async def test_hung_process_is_reported_and_replaced(idle, monkeypatch):
    monkeypatch.setattr(transport, "HUNG_S", 2 * transport.SILENT_S)
    pid = idle.pid
    idle.signal(signal.SIGSTOP)

    await idle.reaches(KeeperState.FAILING, "does not respond")
    await idle.reaches(KeeperState.DETACHED)
    assert has_ended(pid)


async def test_detach_replaces_a_stopped_process_without_the_restart_delay(idle, monkeypatch):
    monkeypatch.setattr(transport, "RESTART_DELAY_S", 100)
    monkeypatch.setattr(transport, "LONGEST_RESTART_DELAY_S", 0)
    pid = idle.pid
    idle.signal(signal.SIGSTOP)

    await idle.detach()

    assert has_ended(pid)


async def test_detach_interrupts_a_connection_to_a_dead_host(idle):
    with socket.create_server(("127.0.0.1", 0), backlog=0) as listener, contextlib.ExitStack() as s:
        # With a full backlog, the kernel ignores further attempts, like a host that is down.
        s.enter_context(socket.create_connection(listener.getsockname()))
        pid = idle.pid
        idle.send(source=Source(*listener.getsockname(), "user", None, "7", 1))
        await idle.reaches(KeeperState.CONNECTING)

        await idle.detach()

        assert idle.pid == pid


async def test_second_keeper_waits_until_the_directory_is_free(idle, work_dir):
    async with running_keeper(idle.directory, work_dir) as second:
        second.send()
        await second.reaches(KeeperState.FAILING, "another keeper uses this directory")
        assert (await second.process.detach(30)).state is KeeperState.FAILING

        idle.process.order(None)

        await second.reaches(KeeperState.DETACHED)
