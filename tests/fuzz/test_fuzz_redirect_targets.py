"""Redirect targets handle any reply from PgBouncer, HAProxy or a DNS server.

An unexpected exception would stop the daemon, and a call that never returns would stall it.
"""

import asyncio
import socket
import struct

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from failoverd.config import redirect_section as section
from failoverd.core.facts.values import Epoch, NodeName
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

pytestmark = [
    pytest.mark.long,
    pytest.mark.filterwarnings(
        # Raised by asyncpg for half-open connections.
        "ignore::pytest.PytestUnraisableExceptionWarning"
    ),
]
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


def exercise(target):
    """Probe, redirect and close the target, and assert timely results that can be journaled."""

    async def run():
        context = world(target)
        async with asyncio.timeout(LONGER_THAN_ANY_S):
            report = await look_at(WAY, context)
            done = [
                (effect, await act(effect, context))
                for effect, act in (
                    (Redirect(PG2, WAY, Epoch(3), 1), redirect),
                    (CloseTarget(PG1, WAY, Epoch(3)), close_target),
                )
            ]
        return report, done

    report, done = asyncio.run(run())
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
    """Accepts any login and answers every command with `says`."""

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


@settings(BOUNDED, max_examples=40)
@given(said=ODD)
@example(said=SHOWN)
@example(said=b"")
@example(said=b"T\x00\x00\x00\x00")  # The length is too short to cover itself.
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
@pytest.mark.campaign
def test_arbitrary_pgbouncer_reply_gives_a_result(console, said):
    console.says = said
    report = exercise(pooler(console.port))
    assert said == SHOWN or not report.points_at


def test_valid_pgbouncer_reply_is_parsed(console):
    console.says = SHOWN
    assert exercise(pooler(console.port, "5s")).points_at == {PG2}


# HAProxy.

FIELDS = st.sampled_from(["pg1", "pg2", "0", "2", "-1", "nan", "9" * 5000, "²", "-", "postgres"])
LINES = st.lists(FIELDS, max_size=26).map(" ".join)


@BOUNDED
@given(
    said=st.binary(max_size=80)
    | st.lists(LINES | st.just(COLUMNS), max_size=5).map(lambda lines: "\n".join(lines).encode())
)
@example(said=b"\xff" * 100)
@pytest.mark.campaign
def test_arbitrary_haproxy_reply_gives_a_result(server, said):
    server.says = said
    options = {"host": "127.0.0.1", "port": server.port, "backend": "postgres", "timeout": LIMIT}
    exercise(Haproxy(section.Haproxy(**options), PLACES))
    exercise(Haproxy(section.Haproxy(**options, server="pg1"), PLACES))


# DNS.


@BOUNDED
@given(body=st.binary(max_size=60), length=st.none() | st.integers(0, 65535))
@example(body=b"", length=None)
@example(body=b"\x00", length=40)
@example(body=bytes(12), length=None)
def test_arbitrary_dns_reply_gives_a_result(server, body, length):
    server.says = struct.pack("!H", len(body) if length is None else length) + body
    config = section.Dns(
        server="127.0.0.1", port=server.port, zone="example", record="db", timeout=LIMIT,
        key={"name": "key", "secret": {"env": "HOME"}},
    )  # fmt: skip
    target = DnsName(config, PLACES)
    report = exercise(target)
    assert not report.points_at
    assert NodeName("pg1") in target.addresses
