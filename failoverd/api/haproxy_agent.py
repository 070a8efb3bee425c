"""Answers HAProxy's agent checks, on one port per node.

The answer is one word, or nothing if the node's state is unknown.

HAProxy marks a server down only on the words `down`, `fail` and `stopped`, never on a missing
answer. A daemon that is down or unsure therefore leaves every server as it is. Source: HAProxy,
"Configuration Manual", agent-check.
"""

import asyncio
import contextlib
import functools
from collections.abc import Callable, Iterable

from failoverd.config.models import Cluster
from failoverd.core.facts.values import NodeName
from failoverd.core.failover.redirection import agent_check_answer
from failoverd.core.state.machine import Machine
from failoverd.observability import log

LISTEN_AGAIN_S = 5.0
ANSWER_S = 2.0


Port = tuple[str, int, NodeName]
"""The address and port to listen on, and the node whose state is reported there."""


def ports_of(cluster: Cluster) -> tuple[Port, ...]:
    return tuple(
        (target.haproxy.agent.listen, port, NodeName(node))
        for target in cluster.redirect
        if target.haproxy is not None and target.haproxy.agent is not None
        for node, port in sorted(target.haproxy.agent.ports.items())
    )


async def serve_agent_checks(ports: Iterable[Port], machine: Callable[[], Machine]) -> None:
    """Answer HAProxy's agent checks on the given ports until cancelled.

    If a port is in use, the error is logged and the port is retried. The daemon keeps running.
    """
    async with asyncio.TaskGroup() as group:
        for port in ports:
            group.create_task(_serve(port, machine))


async def _serve(port: Port, machine: Callable[[], Machine]) -> None:
    host, number, node = port
    while True:
        try:
            answer = functools.partial(_answer, node, machine)
            server = await asyncio.start_server(answer, host, number)
        except OSError as error:
            log.logger().error(
                f"cannot listen on {host}:{number} for HAProxy's agent checks: {error}; trying"
                " again"
            )
            await asyncio.sleep(LISTEN_AGAIN_S)
            continue
        async with server:
            await server.serve_forever()


async def _answer(
    node: NodeName,
    machine: Callable[[], Machine],
    _: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
) -> None:
    word = agent_check_answer(machine(), node)
    with contextlib.suppress(OSError, TimeoutError):
        async with asyncio.timeout(ANSWER_S):
            if word:
                writer.write(f"{word}\n".encode())
                await writer.drain()
            writer.close()
            await writer.wait_closed()
