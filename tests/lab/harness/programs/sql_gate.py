"""A proxy for the daemon's SQL connections that holds the statement a test is waiting for.

It runs in the monitor's network namespace, whose packet filter redirects the daemon's connections
to it. It uses only the standard library. See faults/call_gates.py for the files of a gate.
"""

import asyncio
import contextlib
import socket
import struct
import sys
from dataclasses import dataclass, field
from pathlib import Path

SO_ORIGINAL_DST = 80
POLL_S = 0.005


@dataclass(slots=True)
class Connection:
    """The state of one proxied connection."""

    host: str
    statements: dict[bytes, str] = field(default_factory=dict)
    answer_awaited: bool = False


class Gate:
    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._log = (folder / "log").open("a", buffering=1)

    def passing(self, host: str, statement: str) -> str:
        """Log the statement, and return the moment at which to hold it, or an empty string."""
        self._log.write(f"{host} {statement}\n")
        armed = self._folder / "armed"
        try:
            moment, wanted_host, wanted = armed.read_text().rstrip("\n").split(" ", 2)
        except FileNotFoundError, ValueError:
            return ""
        if host != wanted_host or wanted not in statement:
            return ""
        armed.rename(self._folder / "taken")
        return moment

    async def hold(self) -> str:
        """Wait until the test releases the call, and return `deliver` or `drop`."""
        (self._folder / "held").touch()
        go = self._folder / "go"
        while not (go.exists() and go.read_text()):  # noqa: ASYNC110 - a file, not a task
            await asyncio.sleep(POLL_S)
        return go.read_text().strip()


async def requests(
    gate: Gate, connection: Connection, source: asyncio.StreamReader, sink: asyncio.StreamWriter
) -> None:
    """Forward client messages one by one. Source: PostgreSQL manual, "Message Formats"."""
    (length,) = struct.unpack("!I", head := await source.readexactly(4))
    sink.write(head + await source.readexactly(length - 4))
    while True:
        head = await source.readexactly(5)
        kind, length = struct.unpack("!cI", head)
        body = await source.readexactly(length - 4)
        moment = (
            gate.passing(connection.host, sql) if (sql := statement(connection, kind, body)) else ""
        )
        if moment == "answer":
            connection.answer_awaited = True
        elif moment and await gate.hold() != "deliver":
            return
        sink.write(head + body)
        await sink.drain()


def statement(connection: Connection, kind: bytes, body: bytes) -> str:
    """Return the statement that this message executes, or an empty string."""
    match kind:
        case b"P":
            name, text, _ = body.split(b"\0", 2)
            connection.statements[name] = " ".join(text.decode().split())
            return ""
        case b"B":
            _, name, _ = body.split(b"\0", 2)
            return connection.statements.get(name, "")
        case b"Q":
            return " ".join(body.rstrip(b"\0").decode().split())
        case _:
            return ""


async def answers(
    gate: Gate, connection: Connection, source: asyncio.StreamReader, sink: asyncio.StreamWriter
) -> None:
    while data := await source.read(65536):
        if connection.answer_awaited:
            connection.answer_awaited = False
            await gate.hold()
        sink.write(data)
        await sink.drain()


async def serve(gate: Gate, client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
    client_socket: socket.socket = to_client.get_extra_info("socket")
    packed = client_socket.getsockopt(socket.SOL_IP, SO_ORIGINAL_DST, 16)
    port, address = struct.unpack("!2xH4s8x", packed)
    host = socket.inet_ntoa(address)
    try:
        server, to_server = await asyncio.open_connection(host, port)
    except OSError:
        client_socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        to_client.close()
        return
    connection = Connection(host)
    upstream = asyncio.create_task(requests(gate, connection, client, to_server))
    downstream = asyncio.create_task(answers(gate, connection, server, to_client))
    await asyncio.wait([upstream, downstream], return_when=asyncio.FIRST_COMPLETED)
    for task, writer in ((upstream, to_server), (downstream, to_client)):
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError, OSError, EOFError):
            await task
        writer.close()


async def main(folder: str, port: str) -> None:
    gate = Gate(Path(folder))
    server = await asyncio.start_server(lambda r, w: serve(gate, r, w), "0.0.0.0", int(port))
    sys.stdout.write("ready\n")
    sys.stdout.flush()
    async with server:
        await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
