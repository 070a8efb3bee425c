"""A caching proxy that makes a few real servers answer at thousands of addresses.

Polling a thousand clusters every second would cost the servers two and a half cores, but the
benchmark is about the daemon. Clients log in to the proxy with SCRAM, as they would to a server.
The proxy forwards each distinct request at most once per second and shares the response. The daemon
therefore has separate sessions and sees only real responses, except to `AWAIT_WAITER`.

    python -m bench.front FILE    # JSON: [{"port", "socket", "user", "password", "addresses"}]
"""

import asyncio
import base64
import contextlib
import gc
import hashlib
import hmac
import json
import resource
import secrets
import struct
import sys
import zlib
from pathlib import Path
from typing import Any

from failoverd.config.grants import ITERATIONS, verifier
from failoverd.probe.commit_wait import AWAIT_WAITER

CACHE_TTL_S = 1.0
SSL_REQUEST, CANCEL_REQUEST = 80877103, 80877102
READY = b"Z\x00\x00\x00\x05I"
CLOSED = b"3\x00\x00\x00\x04"

WAITER_SEEN = b"select true as is_waiting from (select $1::int, $2::float8) as arguments"
"""The replacement for `AWAIT_WAITER`, which a real server passes at once.

The proxy's only session cannot see its own commit wait. The daemon would repeat the trial for ever,
and each one would delay the polls of all clusters.
"""


def message(kind: bytes, body: bytes) -> bytes:
    return kind + struct.pack("!I", len(body) + 4) + body


SYNC = message(b"S", b"")


class Upstream:
    """The single session with a real server, which must allow it without a password."""

    def __init__(self, socket: str, port: int, user: str) -> None:
        self._socket_path, self._user = f"{socket}/.s.PGSQL.{port}", user
        self._lock = asyncio.Lock()
        self._cache: dict[bytes, tuple[float, asyncio.Future[bytes]]] = {}
        self.greeting = b""

    async def open(self) -> None:
        self._reader, self._writer = await asyncio.open_unix_connection(self._socket_path)
        parameters = f"user\0{self._user}\0database\0postgres\0application_name\0failoverd\0\0"
        body = struct.pack("!I", 196608) + parameters.encode()
        self._writer.write(struct.pack("!I", len(body) + 4) + body)
        self.greeting = await self._until_ready()

    async def _until_ready(self) -> bytes:
        messages = []
        while True:
            head = await self._reader.readexactly(5)
            body = await self._reader.readexactly(struct.unpack("!I", head[1:])[0] - 4)
            messages.append(head + body)
            if head[:1] == b"Z":
                return b"".join(messages)

    async def ask(self, batch: bytes) -> bytes:
        """Return the response, cached for a second or, for Parse and Describe, indefinitely."""
        now = asyncio.get_running_loop().time()
        cached_at, response = self._cache.get(batch, (0.0, None))
        if response is None or (now >= cached_at + CACHE_TTL_S and batch[:1] not in b"PD"):
            response = asyncio.ensure_future(self._ask(batch))
            self._cache[batch] = (now, response)
        return await asyncio.shield(response)

    async def _ask(self, batch: bytes) -> bytes:
        async with self._lock:
            self._writer.write(batch)
            return await self._until_ready()


class Client(asyncio.Protocol):
    """One session of the daemon."""

    def __init__(self, upstream: Upstream, password: str) -> None:
        self._upstream, self._password = upstream, password
        self._buffer = bytearray()
        self._step = self._start
        self._batch: list[tuple[bytes, bytes]] = []
        self._statement_names: dict[bytes, bytes] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        while (received := self._next_message()) is not None:
            self._step(*received)

    def _next_message(self) -> tuple[bytes, bytes] | None:
        """Return the next complete message's type and body. The startup message has no type."""
        skipped = 0 if self._step == self._start else 1
        if len(self._buffer) < skipped + 4:
            return None
        (length,) = struct.unpack_from("!I", self._buffer, skipped)
        if len(self._buffer) < skipped + length:
            return None
        kind = bytes(self._buffer[:skipped])
        body = bytes(self._buffer[skipped + 4 : skipped + length])
        del self._buffer[: skipped + length]
        return kind, body

    def _start(self, _: bytes, body: bytes) -> None:
        code = struct.unpack_from("!I", body)[0]
        if code == SSL_REQUEST:
            self._transport.write(b"N")
        elif code == CANCEL_REQUEST:
            self._transport.close()
        else:
            self._transport.write(message(b"R", struct.pack("!I", 10) + b"SCRAM-SHA-256\0\0"))
            self._step = self._scram_first

    # Source: RFC 5802, section 3; PostgreSQL documentation, "SASL Authentication".

    def _scram_first(self, _: bytes, body: bytes) -> None:
        _, _, rest = body.partition(b"\0")
        bare = rest[4:].split(b",", 2)[2]
        nonce = bare.partition(b"r=")[2] + base64.b64encode(secrets.token_bytes(18))
        _, _, salt_and_keys = VERIFIERS[self._password].partition(":")
        salt, _, keys = salt_and_keys.partition("$")
        self._server_key = base64.b64decode(keys.partition(":")[2])
        first = b"r=%s,s=%s,i=%d" % (nonce, salt.encode(), ITERATIONS)
        self._auth_prefix = bare + b"," + first
        self._transport.write(message(b"R", struct.pack("!I", 11) + first))
        self._step = self._scram_final

    def _scram_final(self, _: bytes, body: bytes) -> None:
        auth_message = self._auth_prefix + b"," + body.rpartition(b",p=")[0]
        signature = hmac.digest(self._server_key, auth_message, hashlib.sha256)
        last = b"v=" + base64.b64encode(signature)
        self._transport.write(message(b"R", struct.pack("!I", 12) + last) + self._upstream.greeting)
        self._step = self._on_request

    def _on_request(self, kind: bytes, body: bytes) -> None:
        if kind == b"X":
            self._transport.close()
            return
        self._batch.append((kind, body))
        if kind in b"HSQ":
            batch, self._batch = self._batch, []
            task = asyncio.get_running_loop().create_task(self._answer(batch))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _answer(self, batch: list[tuple[bytes, bytes]]) -> None:
        """Respond to a batch. ReadyForQuery is omitted if the batch ends with Flush."""
        responses, requests = [], []
        for kind, body in batch:
            renamed = self._renamed(kind, body)
            if kind == b"P":
                responses.append((await self._upstream.ask(renamed + SYNC)).removesuffix(READY))
            elif kind == b"C":
                responses.append(CLOSED)
            else:
                requests.append(renamed)
        responses.append(
            READY if requests == [SYNC] else await self._upstream.ask(b"".join(requests))
        )
        flushed = batch[-1][0] == b"H"
        self._transport.write(b"".join(responses).removesuffix(READY if flushed else b""))

    def _renamed(self, kind: bytes, body: bytes) -> bytes:
        """Rename prepared statements by a hash of their text, so that sessions can share them."""
        if kind == b"P":
            name, _, rest = body.replace(AWAIT_WAITER.encode(), WAITER_SEEN).partition(b"\0")
            self._statement_names[name] = b"q%08x" % zlib.crc32(rest)
            return message(kind, self._statement_names[name] + b"\0" + rest)
        if kind == b"B":
            portal, name, rest = body.split(b"\0", 2)
            return message(kind, b"\0".join((portal, self._statement_names[name], rest)))
        if kind == b"D" and body[:1] == b"S":
            return message(kind, b"S" + self._statement_names[body[1:-1]] + b"\0")
        return SYNC if kind == b"H" else message(kind, body)


VERIFIERS: dict[str, str] = {}
"""The SCRAM verifier of each password, computed once, as a real server stores it."""


async def serve(servers: list[dict[str, Any]]) -> None:
    loop = asyncio.get_running_loop()
    for server in servers:
        VERIFIERS[server["password"]] = verifier(server["password"])
        upstream = Upstream(server["socket"], server["port"], server["user"])
        await upstream.open()

        def client(upstream: Upstream = upstream, password: str = server["password"]) -> Client:
            return Client(upstream, password)

        for address in server["addresses"]:
            await loop.create_server(client, address, server["port"], backlog=1000)
    print("ready", flush=True)
    gc.freeze()
    await asyncio.get_running_loop().create_future()


if __name__ == "__main__":
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(serve(json.loads(Path(sys.argv[1]).read_text())))
