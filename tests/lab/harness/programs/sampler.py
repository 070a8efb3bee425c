"""Asks each server ten times a second which commits wait, and which hosts receive its WAL.

Its argument is a JSON object with `nodes`, `login` and the `monitor`'s address. It prints one JSON
line for each reply of a primary, until standard input is closed. It runs as a separate program and
imports nothing from the tests or the product.
"""

import asyncio
import contextlib
import json
import sys
from typing import Any

import asyncpg

INTERVAL_S = 0.1
TIMEOUT_S = 2
FAILURES = (asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError, OSError)
SAMPLE = """
select jsonb_build_object(
  'at', extract(epoch from now()),
  'node', $1::text,
  'waiting_since', (select extract(epoch from min(query_start)) from pg_stat_activity
                    where wait_event = 'SyncRep' and usename = current_user),
  'replies', (select coalesce(jsonb_object_agg(host(client_addr), extract(epoch from reply_time)
                                               order by reply_time), '{}')
              from pg_stat_replication
              where state = 'streaming' and reply_time is not null and client_addr is not null
                and application_name <> 'pg_basebackup'),
  'has_daemon', exists (select from pg_stat_activity
                        where backend_type = 'client backend' and host(client_addr) = $2))
where not pg_is_in_recovery()
"""


async def sample_for_ever(node: str, settings: dict[str, Any]) -> None:
    while True:
        with contextlib.suppress(*FAILURES), contextlib.ExitStack() as stack:
            connection = await asyncpg.connect(
                host=settings["nodes"][node], ssl="disable", timeout=TIMEOUT_S, **settings["login"]
            )
            stack.callback(connection.terminate)
            while True:
                async with asyncio.timeout(TIMEOUT_S):
                    if sample := await connection.fetchval(SAMPLE, node, settings["monitor"]):
                        sys.stdout.write(f"{sample}\n")
                await asyncio.sleep(INTERVAL_S)
        await asyncio.sleep(INTERVAL_S)


async def main() -> None:
    settings = json.loads(sys.argv[1])
    sys.stdout.reconfigure(line_buffering=True)
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(sample_for_ever(node, settings)) for node in settings["nodes"]]
        await asyncio.to_thread(sys.stdin.read)
        for task in tasks:
            task.cancel()


if __name__ == "__main__":
    asyncio.run(main())
