"""A postmaster that cannot fork is recognized, with and without TLS."""

import asyncio
from dataclasses import replace

import pytest

from failoverd import clock
from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import CANNOT_FORK, Outcome
from failoverd.transport.postgres import SqlAddress, connect
from tests.support.builders import healthy, streaming, watching

REPLY = b"Ecould not fork new process for connection: Resource temporarily unavailable\n\0"


async def connect_to_failing_postmaster(sslmode, split_at):
    errors, replied = [], asyncio.Event()
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))

    async def reply(reader, writer):
        await reader.read(1000)
        writer.write(REPLY[:split_at])
        await asyncio.sleep(0.01)
        writer.write(REPLY[split_at:])
        writer.close()
        replied.set()

    async with await asyncio.start_server(reply, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        address = SqlAddress("127.0.0.1", port, "failoverd", "postgres", lambda: "x", sslmode)
        look, _ = await connect(address, clock.monotonic, 10.0)
        await replied.wait()
    return look, errors


@pytest.mark.parametrize("split_at", [1, 20, len(REPLY)])
@pytest.mark.parametrize("sslmode", ["disable", "prefer", "require"])
def test_fork_failure_is_diagnosed_as_half_hung(sslmode, split_at):
    look, errors = asyncio.run(connect_to_failing_postmaster(sslmode, split_at))
    assert (look.outcome, look.code, errors) == (Outcome.FAILING, CANNOT_FORK, [])
    assert "fork" in look.detail

    def primary(name, at):
        return replace(healthy()(name, at), fresh=look)

    assert watching().sees(primary, streaming()).machine.diagnosis is Diagnosis.HALF_HUNG
