"""A responder is asked at the address that reaches it, and only an HTTP response counts."""

import asyncio
import socket
from types import SimpleNamespace

import pytest

from failoverd.core.readiness.neighbors import Responder, ResponderReply
from failoverd.survey import neighbors


@pytest.fixture(autouse=True)
def _no_pause(monkeypatch):
    monkeypatch.setattr(neighbors, "AGAIN_S", 0)


@pytest.mark.parametrize(
    ("listens_on", "expected"),
    [
        ("", None),
        ("8008", Responder("", 8008)),
        ("0.0.0.0:8008", Responder("", 8008)),
        ("192.0.2.11:8009", Responder("192.0.2.11", 8009)),
        ("[2001:db8::1]:8008", Responder("2001:db8::1", 8008)),
        ("127.0.0.1:8008", None),
        ("/run/health.sock", None),
        ("99999", None),
    ],
)
def test_responder_is_asked_only_if_other_hosts_could_reach_it(listens_on, expected):
    answer = SimpleNamespace(field=lambda name: listens_on if name == "responder" else "")
    assert neighbors.parse_neighbors(answer).responder == expected


@pytest.mark.parametrize(
    ("listens_on", "own_addresses", "is_misplaced"),
    [
        ("192.0.2.11:8008", "127.0.0.1 192.0.2.11 ", False),
        ("192.0.2.11:8008", "127.0.0.1 192.0.2.111 ", True),
        ("192.0.2.11:8008", "", False),
        ("8008", "127.0.0.1 ", False),
    ],
)
def test_responder_is_misplaced_if_the_host_lacks_its_address(
    listens_on, own_addresses, is_misplaced
):
    fields = {"responder": listens_on, "own_addresses": own_addresses}
    answer = SimpleNamespace(field=lambda name: fields.get(name, ""))
    assert neighbors.parse_neighbors(answer).responder.is_misplaced is is_misplaced


@pytest.mark.parametrize(
    ("node_host", "response", "expected"),
    [
        ("127.0.0.1", b"HTTP/1.0 404 Not Found\r\n\r\n", ResponderReply.ANSWERED),
        ("127.0.0.2", b"HTTP/1.0 404 Not Found\r\n\r\n", ResponderReply.ANSWERED),
        ("127.0.0.1", b"SSH-2.0\r\n", ResponderReply.NO_ANSWER),
        ("127.0.0.1", b"", ResponderReply.NO_ANSWER),
    ],
)
async def test_only_an_http_response_is_an_answer(node_host, response, expected):
    async def serve(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(response)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1") as server:
        responder = Responder("127.0.0.1", server.sockets[0].getsockname()[1])
        assert await neighbors.ask_responder(node_host, responder) is expected


@pytest.mark.parametrize(
    ("passing", "expected"),
    [
        ((), ResponderReply.ANSWERED),
        (("/replica", "/sync"), ResponderReply.ANSWERED),
        (("/replica", "/async"), ResponderReply.ANSWERED),
        (("/replica",), ResponderReply.NO_UPSTREAM),
    ],
)
async def test_streaming_standby_must_be_synchronous_or_asynchronous(passing, expected):
    async def serve(reader, writer):
        path = (await reader.readuntil(b"\r\n\r\n")).decode().split()[1]
        writer.write(b"HTTP/1.0 %d\r\n\r\n" % (200 if path.startswith(passing) else 503))
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1") as server:
        responder = Responder("", server.sockets[0].getsockname()[1])
        assert await neighbors.ask_responder("127.0.0.1", responder) is expected


@pytest.mark.parametrize(
    ("listens", "expected"),
    [(False, ResponderReply.NO_CONNECTION), (True, ResponderReply.NO_ANSWER)],
)
@pytest.mark.long
async def test_closed_port_is_told_from_a_silent_responder(monkeypatch, listens, expected):
    monkeypatch.setattr(neighbors, "REPLY_S", 0.3)
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        if listens:
            silent.listen()
        responder = Responder("", silent.getsockname()[1])
        assert await neighbors.ask_responder("127.0.0.1", responder) is expected
