"""Replies to HAProxy agent checks."""

import asyncio

from failoverd.api.haproxy_agent import serve_agent_checks
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Watching
from failoverd.demo.postgres import free_ports
from tests.support.builders import PG1, PG2
from tests.support.haproxy_agent import word


async def test_agent_check_replies_up_down_or_nothing_if_primary_is_unknown():
    machine = [Machine(state=Watching(), memory=Memory(primary=PG1))]
    (number,) = free_ports(1)
    serving = asyncio.create_task(
        serve_agent_checks([("127.0.0.1", number, PG1)], lambda: machine[0])
    )
    assert await word(number) == b"up\n"
    machine[0] = Machine(state=Watching(), memory=Memory(primary=PG2))
    assert await word(number) == b"down\n"
    machine[0] = Machine()
    assert await word(number) == b""
    serving.cancel()
    await asyncio.gather(serving, return_exceptions=True)
