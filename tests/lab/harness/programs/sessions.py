"""A program that keeps many sessions on the primary, like the pools of an application.

Its arguments are the role, the number of sessions, the number of databases and the servers'
addresses. Each session updates a row every ten seconds, and reconnects then if it has to. The
program runs until standard input is closed, and imports nothing from the tests or the product.
"""

import asyncio
import sys
import time

import asyncpg

FAILURES = (asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError, OSError)
INTERVAL_S = 10
CONNECT_TIMEOUT_S, WRITE_TIMEOUT_S = 3, 10
CONNECTING = asyncio.Lock()
"""Sessions connect one at a time, or a busy server would spend its time on abandoned logins."""


async def keep_session(login: dict[str, str], table: str, hosts: list[str], due: float) -> None:
    """Write for ever. All sessions share `hosts`, whose first entry is the presumed primary."""
    connection, host = None, hosts[0]
    while True:
        await asyncio.sleep((due - time.monotonic()) % INTERVAL_S)
        for _ in range(len(hosts) + 1):
            try:
                if connection is None:
                    async with CONNECTING, asyncio.timeout(CONNECT_TIMEOUT_S):
                        host = hosts[0]
                        connection = await asyncpg.connect(host=host, ssl="disable", **login)
                async with asyncio.timeout(WRITE_TIMEOUT_S):
                    await connection.execute(f"update {table} set version = version + 1")
                break
            except FAILURES:
                if connection is not None:
                    connection.terminate()
                connection = None
                if host == hosts[0]:
                    hosts.append(hosts.pop(0))


async def main(role: str, sessions: int, databases: int, hosts: list[str]) -> None:
    async with asyncio.TaskGroup() as group:
        tasks = []
        for number in range(sessions):
            table, database = divmod(number, databases)
            login = {"user": role, "database": f"tenant_{database}"}
            due = INTERVAL_S * number / sessions
            tasks.append(group.create_task(keep_session(login, f"table_{table}", hosts, due)))
        await asyncio.to_thread(sys.stdin.read)
        for task in tasks:
            task.cancel()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), sys.argv[4:]))
