"""Whatever a pooler, a balancer or a name server answers: where it leads is told, or why it is not.

What nobody expected ends the daemon, and what never ends holds up all of it.
"""

from __future__ import annotations

import asyncio
import socket
import struct

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from failoverd.config import models as section
from failoverd.core.facts.cluster import Epoch, NodeName
from failoverd.core.state.effects import CloseTarget, Redirect
from failoverd.core.state.events import Replied
from failoverd.core.state.results import EffectFailed, Redirected, TargetClosed
from failoverd.effects.redirect.dns import DnsName
from failoverd.effects.redirect.haproxy import Haproxy
from failoverd.effects.redirect.pgbouncer import PgBouncer
from failoverd.effects.redirect.redirect import close_target, look_at, redirect
from failoverd.journal.codec import dumps
from tests.fuzz.odd_peers import LOGGED_IN, ODD, OddHost, OddServer, message
from tests.support.builders import PG1, PG2
from tests.support.fake_targets import COLUMNS, HOSTS, WAY, world

pytestmark = pytest.mark.filterwarnings(
    "ignore::pytest.PytestUnraisableExceptionWarning"  # asyncpg's, of connections half made
)
BOUNDED = settings(
    max_examples=120, deadline=None, suppress_health_check=list(HealthCheck), derandomize=True
)
PLACES = {name: (host, 5432) for name, host in HOSTS.items()}
LIMIT = "500ms"
LONGER_THAN_ANY_S = 15.0


@pytest.fixture(scope="module")
def server():
    odd = OddServer()
    yield odd
    odd.close()


def comes_to_an_end(way):
    """Each thing that is asked of a way, within a time, with a result that can be journaled."""

    async def asked():
        around = world(way)
        async with asyncio.timeout(LONGER_THAN_ANY_S):
            report = await look_at(WAY, around)
            done = [
                (one, await act(one, around))
                for one, act in (
                    (Redirect(PG2, WAY, Epoch(3), 1), redirect),
                    (CloseTarget(PG1, WAY, Epoch(3)), close_target),
                )
            ]
        return report, done

    report, done = asyncio.run(asked())
    assert report is not None
    assert report.sentence
    for effect, result in done:
        assert isinstance(result, EffectFailed | Redirected | TargetClosed)
        assert result.evidence.sentence
        assert dumps(Replied(1, effect, result))
    return report


# PgBouncer.


def row_description(*names: str) -> bytes:
    columns = b"".join(name.encode() + b"\0" + bytes(18) for name in names)
    return message(b"T", struct.pack("!h", len(names)) + columns)


def data_row(*values: str) -> bytes:
    cells = b"".join(struct.pack("!i", len(v.encode())) + v.encode() for v in values)
    return message(b"D", struct.pack("!h", len(values)) + cells)


READY = message(b"Z", b"I")
NAMES = ("name", "host", "port", "paused")
SHOWN = row_description(*NAMES) + data_row("app", HOSTS[PG2], "5432", "0") + READY


class OddConsole(OddServer):
    """Lets in whoever asks, and answers each command with the bytes that it was given."""

    def _answer(self, connection: socket.socket) -> None:
        connection.settimeout(5)
        connection.recv(4096)
        connection.sendall(LOGGED_IN)
        while connection.recv(4096):
            connection.sendall(self.says)
            if not self.says:
                return


@pytest.fixture(scope="module")
def console():
    odd = OddConsole()
    yield odd
    odd.close()


def pooler(port: int, limit: str = "100ms") -> PgBouncer:
    config = section.PgBouncer(
        host="127.0.0.1", port=port, sslmode="disable", file="/etc/pgbouncer/databases.ini",
        databases={"app": ""}, pause_timeout="50ms", timeout=limit,
    )  # fmt: skip
    return PgBouncer(config, PLACES, OddHost({}, 0))


@pytest.mark.long
@settings(BOUNDED, max_examples=40)
@given(said=ODD)
@example(said=SHOWN)
@example(said=b"")
@example(said=b"T\x00\x00\x00\x00")  # a length in which it does not find room itself
@example(said=b"T\xff\xff\xff\xff")
@example(said=b"D\x80\x00\x00\x00")
@example(said=b"T\x7f\xff\xff\xff" + bytes(2000))
@example(said=message(b"T", b""))
@example(said=message(b"T", b"\x00\x09name"))
@example(said=message(b"T", b"\x00\x01\xff\xff\x00" + bytes(18)))
@example(said=row_description("name") + data_row("app") + READY)
@example(said=row_description(*NAMES) + message(b"D", b"\x00\x02\x7f\xff\xff\xff") + READY)
@example(said=row_description(*NAMES) + message(b"D", b"") + READY)
@example(said=message(b"E", b"\xff\xff") + READY)
def test_a_pooler_that_answers_anything_is_told_of_in_words(console, said):
    console.says = said
    report = comes_to_an_end(pooler(console.port))
    assert said == SHOWN or not report.points_at


@pytest.mark.long
def test_a_pooler_that_answers_as_it_should_is_believed(console):
    console.says = SHOWN
    assert comes_to_an_end(pooler(console.port, "5s")).points_at == {PG2}


# HAProxy.

FIELDS = st.sampled_from(["pg1", "pg2", "0", "2", "-1", "nan", "9" * 5000, "²", "-", "postgres"])
LINES = st.lists(FIELDS, max_size=26).map(" ".join)


@BOUNDED
@given(
    said=st.binary(max_size=80)
    | st.lists(LINES | st.just(COLUMNS), max_size=5).map(lambda found: "\n".join(found).encode())
)
@example(said=b"\xff" * 100)
def test_a_balancer_that_answers_anything_is_told_of_in_words(server, said):
    server.says = said
    there = {"host": "127.0.0.1", "port": server.port, "backend": "postgres", "timeout": LIMIT}
    comes_to_an_end(Haproxy(section.Haproxy(**there), PLACES))
    comes_to_an_end(Haproxy(section.Haproxy(**there, server="pg1"), PLACES))


# A name server.


@BOUNDED
@given(body=st.binary(max_size=60), length=st.none() | st.integers(0, 65535))
@example(body=b"", length=None)
@example(body=b"\x00", length=40)
@example(body=bytes(12), length=None)
def test_a_name_server_that_answers_anything_is_told_of_in_words(server, body, length):
    server.says = struct.pack("!H", len(body) if length is None else length) + body
    config = section.Dns(
        server="127.0.0.1", port=server.port, zone="example", record="db", timeout=LIMIT,
        key={"name": "key", "secret": {"env": "HOME"}},
    )  # fmt: skip
    way = DnsName(config, PLACES)
    report = comes_to_an_end(way)
    assert not report.points_at
    assert NodeName("pg1") in way.addresses
