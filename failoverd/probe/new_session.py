"""Test a new SQL connection, and find out whether a timeout is the server's or the network's."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from dataclasses import replace

from failoverd.core.diagnosis.overload import UNANSWERED
from failoverd.core.facts.cluster import Look, Outcome
from failoverd.transport.postgres import SqlAddress, SqlSession


async def with_timeout_cause(
    connecting: Awaitable[tuple[Look, SqlSession | None]], address: SqlAddress, timeout_s: float
) -> tuple[Look, SqlSession | None]:
    """Await a connection, and mark its timeout as UNANSWERED if the host accepts connections.

    That is tested during the second half of the timeout, so it adds no delay.
    """
    accepted = asyncio.create_task(_is_accepted(address, timeout_s / 2))
    try:
        look, session = await connecting
        if look.outcome is Outcome.TIMED_OUT and accepted.done() and accepted.result():
            look = replace(look, code=UNANSWERED)
    finally:
        accepted.cancel()
    return look, session


async def _is_accepted(address: SqlAddress, delay_s: float) -> bool:
    await asyncio.sleep(delay_s)
    loop = asyncio.get_running_loop()
    try:
        transport, _ = await loop.create_connection(asyncio.Protocol, address.host, address.port)
    except OSError:
        return False
    transport.close()
    return True
