"""The HTTP port cannot use up the file descriptors that monitoring needs."""

import asyncio

from aiohttp import web

from failoverd.api import server as listening
from tests.support.waiting import until

HELLO = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"


async def hello(_):
    return web.Response(text="hello")


async def answered(port):
    """Connect and return the status line (empty if the server hung up) and the writer."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    async with asyncio.timeout(20):
        try:
            writer.write(HELLO)
            return await reader.readline(), writer
        except ConnectionError:
            return b"", writer


async def test_connection_over_limit_is_closed_until_another_ends(monkeypatch):
    monkeypatch.setattr(listening, "CONNECTIONS", 2)
    app = web.Application()
    app.router.add_get("/", hello)
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    server = await listening.listen(runner, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    try:
        first, first_writer = await answered(port)
        second, second_writer = await answered(port)
        assert first == second == b"HTTP/1.1 200 OK\r\n"
        third, third_writer = await answered(port)
        assert third == b""
        first_writer.close()
        await first_writer.wait_closed()
        await until(lambda: len(runner.server.connections) <= 1, "the server has seen its end")
        fourth, fourth_writer = await answered(port)
        assert fourth == first
        for writer in (second_writer, third_writer, fourth_writer):
            writer.close()
    finally:
        server.close()
        await runner.cleanup()
