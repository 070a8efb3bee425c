"""Crowds of client sessions that take every connection slot or keep the CPU busy."""

import contextlib
import os
import signal
import subprocess

from tests.lab.harness import python_tree
from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.host import UNPRIVILEGED, Host
from tests.lab.harness.hosts.server import (
    APPLICATION_PASSWORD,
    APPLICATION_ROLE,
    BIN_DIR,
    DATABASE,
    SOCKET_DIR,
)
from tests.support.waiting import wait_until

GREEDY = """
import asyncio, sys, asyncpg
async def main():
    kept = []
    while True:
        try:
            kept.append(await asyncpg.connect(
                host=sys.argv[1], user=sys.argv[2], password=sys.argv[3], database=sys.argv[4]))
        except asyncpg.PostgresError:
            print("full", flush=True)
            await asyncio.sleep(0.02)
asyncio.run(main())
"""
WORKING = """
import asyncio, sys, asyncpg
async def work():
    while True:
        session = await asyncpg.connect(
            host=sys.argv[1], user=sys.argv[2], password=sys.argv[3], database=sys.argv[4])
        while True:
            await session.fetchval("select count(*) from generate_series(1, 3000000)")
async def main():
    await asyncio.gather(*(work() for _ in range(int(sys.argv[5]))))
asyncio.run(main())
"""
SLEEP = "select pg_sleep(600)"
SLEEPING = f"postgres: pg1: postgres {DATABASE} [local] SELECT"
ATTEMPTS = 5


class Crowd:
    """Runs a client program on the application's host between a condition's `begin` and `end`."""

    def __init__(self, program: str, *words: str, superusers: int = 0) -> None:
        self._program = program
        self._words = words
        self._superusers = superusers
        self._running: list[subprocess.Popen[str]] = []

    def begin(self, cluster: QuickCluster) -> None:
        where = [cluster.pg1.address, APPLICATION_ROLE, APPLICATION_PASSWORD, DATABASE]
        crowd = cluster.lab.app.spawn(
            [python_tree.PYTHON, "-c", self._program, *where, *self._words],
            user=UNPRIVILEGED,
            env=python_tree.ENVIRONMENT,
        )
        self._running = [crowd]
        if self._program is GREEDY:
            assert crowd.stdout is not None
            assert crowd.stdout.readline() == "full\n"
        for _ in range(self._superusers):
            # A slot can be occupied briefly by a client that is being refused, or for good by
            # the watcher of a protected primary.
            if not any(self._take_reserved_slot(cluster.pg1) for _ in range(ATTEMPTS)):
                break

    def _take_reserved_slot(self, server: Host) -> bool:
        """Open a sleeping superuser session. Return false if no slot is free."""

        def sleeping() -> int:
            return sum(process.command == SLEEPING for process in server.processes("postgres"))

        before = sleeping()
        psql = [f"{BIN_DIR}/psql", "-X", "-h", SOCKET_DIR, "-d", DATABASE, "-c", SLEEP]
        session = server.spawn(psql, user="postgres")
        wait_until(
            lambda: session.poll() is not None or sleeping() > before,
            10,
            "a superuser is admitted or refused",
        )
        if session.poll() is None:
            self._running.append(session)
            return True
        assert "too many clients" in session.communicate()[0]
        return False

    def end(self, cluster: QuickCluster) -> None:
        has_left_early = self._program is WORKING and self._running[0].poll() is not None
        # Kill the processes inside the hosts, because killing nsenter would leave them running.
        for host, words in ((cluster.lab.app, self._program.strip()), (cluster.pg1, SLEEP)):
            _signal(host, words, signal.SIGKILL)
        while self._running:
            self._running.pop().communicate(timeout=10)
        # A busy backend does not notice that its client has gone.
        _signal(cluster.pg1, f"postgres: pg1: {APPLICATION_ROLE} ", signal.SIGTERM)
        if self._superusers:
            _signal(cluster.pg1, SLEEPING, signal.SIGTERM)
        assert not has_left_early, "the clients did not keep the server busy"


def _signal(host: Host, words: str, number: signal.Signals) -> None:
    for process in host.processes():
        if words in process.command:
            with contextlib.suppress(ProcessLookupError):
                os.kill(process.outer_pid, number)
