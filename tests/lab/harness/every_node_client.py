"""A client that commits 20 times a second on every node that accepts writes.

With one primary, it behaves like an application with a multi-host connection string. With two, it
writes to both. It logs `id time node` after each acknowledgement, and never reuses an id.

    python every_node_client.py LOG FIRST_ID NAME=ADDRESS...

It runs until standard input ends, and imports nothing from the tests or the product.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import sys
import time
from collections.abc import Iterator

import asyncpg

FAILURES = (asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError, OSError)
INTERVAL_S = 0.05
RECONNECT_S = 0.1
TIMEOUT_S = 2
CONNECT_TIMEOUT_S = 1


async def write_to(node: str, address: str, ids: Iterator[int], log: int) -> None:
    while True:
        connection = None
        try:
            connection = await asyncpg.connect(
                host=address, user="application", database="postgres", ssl="disable",
                timeout=CONNECT_TIMEOUT_S,
            )  # fmt: skip
            while await connection.fetchval("select pg_is_in_recovery()", timeout=TIMEOUT_S):  # noqa: ASYNC110
                await asyncio.sleep(INTERVAL_S)
            while True:
                due = time.monotonic() + INTERVAL_S
                number = next(ids)
                async with asyncio.timeout(TIMEOUT_S):
                    await connection.execute("insert into ledger values ($1)", number)
                os.write(log, f"{number} {time.time():.6f} {node}\n".encode())
                await asyncio.sleep(due - time.monotonic())
        except FAILURES:
            if connection is not None:
                connection.terminate()
            await asyncio.sleep(RECONNECT_S)


async def main() -> None:
    log = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
    ids = itertools.count(int(sys.argv[2]))
    nodes = dict(argument.split("=") for argument in sys.argv[3:])
    writers = [asyncio.create_task(write_to(*node, ids, log)) for node in nodes.items()]
    ended = asyncio.create_task(asyncio.to_thread(sys.stdin.read))
    finished, _ = await asyncio.wait([ended, *writers], return_when=asyncio.FIRST_COMPLETED)
    for task in finished - {ended}:
        sys.stderr.write(f"{task.exception()!r}\n")
    os._exit(0 if finished == {ended} else 1)


if __name__ == "__main__":
    asyncio.run(main())
