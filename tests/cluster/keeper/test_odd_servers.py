"""A server that breaks the protocol or falls silent costs the keeper no WAL, and no restart."""

import asyncio
import contextlib
import random
import struct
from dataclasses import dataclass, field

import pytest

from failoverd.core.facts.keeper import KeeperState
from failoverd.core.facts.values import Lsn
from failoverd.keeper.control import Source
from failoverd.keeper.protocol import encode
from tests.support.wal import PAGE, Wal

pytestmark = pytest.mark.long

WAL = Wal(random.Random(1)).add(*[100] * 20)
END = len(WAL.data)
READY = encode(b"Z", b"I")


def row(*columns):
    fields = b"".join(struct.pack("!i", len(text)) + text.encode() for text in columns)
    return encode(b"D", struct.pack("!H", len(columns)) + fields) + READY


def wal_message(begin, end, data=WAL.data):
    return encode(b"d", b"w" + struct.pack("!QQq", begin, end, 0) + data[begin:end])


KEEPALIVE = encode(b"d", b"k" + struct.pack("!Qq?", END, 0, True))
STREAM = encode(b"W", bytes(3))
ANSWERS = {
    "login": encode(b"R", bytes(4)) + READY,
    "SHOW transaction_read_only": row("off"),
    "IDENTIFY_SYSTEM": row("7", "1", str(Lsn(END))),
    "SHOW wal_segment_size": row("1MB"),
    "SHOW wal_block_size": row(str(PAGE)),
}


@dataclass
class ScriptedServer:
    answers: dict = field(default_factory=dict)
    """Replaces the usual answers, by the first word of the command."""
    acknowledged: list = field(default_factory=list)
    sessions: list = field(default_factory=list)
    source: Source | None = None

    async def serve(self, reader, writer):
        self.sessions.append(asyncio.current_task())
        with contextlib.closing(writer), contextlib.suppress(EOFError, ConnectionError):
            await reader.readexactly(int.from_bytes(await reader.readexactly(4)) - 4)
            writer.write(self.answer("login"))
            while True:
                kind, length = struct.unpack("!ci", await reader.readexactly(5))
                body = await reader.readexactly(length - 4)
                if kind == b"Q":
                    writer.write(self.answer(body[:-1].decode()))
                elif kind == b"d":
                    self.acknowledged.append(struct.unpack_from("!Q", body, 9)[0])

    def answer(self, command):
        words = command.split()
        if words[0] in self.answers:
            return self.answers[words[0]]
        return ANSWERS.get(command) or STREAM + wal_message(Lsn.parse(words[2]).bytes, END)


@pytest.fixture
async def server(keeper):
    """Provide a scripted server whose WAL the detached keeper has stored."""
    scripted = ScriptedServer()
    async with await asyncio.start_server(scripted.serve, "127.0.0.1", 0) as listener:
        port = listener.sockets[0].getsockname()[1]
        scripted.source = Source("127.0.0.1", port, "user", None, "7", 1, "disable")
        keeper.send(source=scripted.source, keep_from=0)
        await keeper.until(lambda: END in scripted.acknowledged, "it acknowledges the WAL")
        await keeper.detach()
        await asyncio.gather(*scripted.sessions)
        scripted.acknowledged.clear()
        yield scripted
        await keeper.detach()
        await asyncio.gather(*scripted.sessions)


MALFORMED = [
    ("login", b"HTTP/1.1 400 Bad Request\r\n", "invalid length"),
    ("login", READY, "skipped the authentication"),
    ("login", encode(b"R", struct.pack("!i", 7)), "must ask for a password"),
    ("login", encode(b"E", b"Mtwo\nlines\x1b\xff" + b"x" * 9999), "two lines "),
    ("IDENTIFY_SYSTEM", row("7"), "too few columns"),
    ("IDENTIFY_SYSTEM", row("7", "x", "0/0"), "not a number"),
    ("IDENTIFY_SYSTEM", encode(b"E", b"C58P01\0Mno such file\0"), "no such file"),
    ("START_REPLICATION", READY, "did not begin to stream"),
    ("START_REPLICATION", STREAM + b"d\x7f\xff\xff\xff", "invalid length"),
    ("START_REPLICATION", STREAM + encode(b"d", b"w123"), "neither WAL nor a keepalive"),
    ("START_REPLICATION", STREAM + encode(b"?"), "a message of type"),
    ("START_REPLICATION", STREAM + wal_message(END + 8, END + 8), "arrived at"),
    ("START_REPLICATION", STREAM + encode(b"c") + READY, "ended early"),
]


async def test_malformed_messages_are_reported_and_change_nothing(server, keeper):
    before, pid = keeper.report.wal, keeper.pid
    assert before.end.bytes == END
    for command, answer, detail in MALFORMED:
        server.answers = {command: answer}
        keeper.send(source=server.source)
        assert len((await keeper.reaches(KeeperState.CONNECTING, detail)).detail) <= 300
        assert await keeper.detach() == before
    assert keeper.pid == pid
    assert not any(server.acknowledged)


async def test_nothing_is_acknowledged_until_the_stored_wal_has_matched(server, keeper):
    server.answers = {"START_REPLICATION": STREAM + KEEPALIVE}

    keeper.send(source=server.source)

    await keeper.until(lambda: server.acknowledged, "it answers the keepalive")
    assert set(server.acknowledged) == {0}


@pytest.mark.parametrize("answers", [{"login": b""}, {}], ids=["login", "stream"])
@pytest.mark.campaign
async def test_silent_server_is_left_and_tried_again(server, keeper, answers):
    server.answers = answers
    keeper.send(source=server.source)
    await keeper.until(lambda: len(server.sessions) > 2, "it connects again")

    assert keeper.report.wal.end.bytes == END
    if answers:
        await keeper.reaches(KeeperState.CONNECTING, "the server does not answer")


async def test_detach_interrupts_a_login_that_gets_no_answer(server, keeper):
    server.answers, pid = {"login": b""}, keeper.pid
    keeper.send(source=server.source)
    await keeper.until(lambda: len(server.sessions) > 1, "it connects")

    assert (await keeper.detach()).end.bytes == END
    assert keeper.pid == pid
