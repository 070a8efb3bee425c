"""A load balancer's side of a health check."""

import asyncio
import contextlib


def request(path: str, method: str = "GET") -> bytes:
    return f"{method} {path} HTTP/1.0\r\n\r\n".encode()


def status_of(response: bytes) -> int:
    return int(response.split(b" ", 2)[1])


async def connect(
    port: int, source: str = "127.0.0.1"
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connect to a local port as soon as it is listening."""
    async with asyncio.timeout(20):
        while True:
            with contextlib.suppress(ConnectionRefusedError):
                return await asyncio.open_connection("127.0.0.1", port, local_addr=(source, 0))
            await asyncio.sleep(0.01)


async def ask_port(port: int, data: bytes, source: str = "127.0.0.1") -> bytes:
    reader, writer = await connect(port, source)
    with contextlib.closing(writer):
        writer.write(data)
        return await reader.read()
