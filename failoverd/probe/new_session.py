"""Test a new SQL connection, and find out whether a timeout is the server's or the network's."""

from __future__ import annotations

import asyncio
from dataclasses import replace

from failoverd.core.diagnosis.overload import UNANSWERED
from failoverd.core.facts.cluster import Look, Outcome
from failoverd.transport.postgres import Monotonic, SqlAddress, SqlSession, connect


async def open_session(
    address: SqlAddress,
    monotonic: Monotonic,
    timeout_s: float,
    like: SqlSession | None = None,
    *,
    logs_in: bool = True,
) -> tuple[Look, SqlSession | None]:
    """Connect like `connect`, and mark a timeout as UNANSWERED if the host accepts connections.

    That is tested during the second half of the timeout, so it adds no delay.
    """
    accepted = asyncio.create_task(_is_accepted(address, timeout_s / 2))
    try:
        look, session = await connect(address, monotonic, timeout_s, like, logs_in=logs_in)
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
