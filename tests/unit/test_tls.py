"""A server whose certificate is not the right one never gets to see who we are."""

from __future__ import annotations

import asyncio
import ssl
from pathlib import Path

import pytest

from failoverd.clock import monotonic
from failoverd.core.facts.cluster import Outcome
from failoverd.transport.postgres import SqlAddress, connect
from tests.support.certificates import issue, written

SSL_REQUEST = 8
"""Its length. Source: PostgreSQL documentation, "Message Formats"."""


class Server:
    """Speaks TLS as PostgreSQL does, and keeps what it was told inside."""

    def __init__(self, chain: Path | None) -> None:
        self.heard = b""
        self._context = None
        if chain is not None:
            self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            self._context.load_cert_chain(chain)

    async def serve(self, reader, writer):
        try:
            await reader.readexactly(SSL_REQUEST)
            writer.write(b"N" if self._context is None else b"S")
            await writer.drain()
            if self._context is not None:
                await writer.start_tls(self._context)
            self.heard = await reader.read(1000)
        except (ssl.SSLError, OSError, asyncio.IncompleteReadError):
            pass
        finally:
            writer.close()


async def attempt(chain, sslmode, root):
    """What a look came to, and what the server heard of it."""
    server = Server(chain)
    listening = await asyncio.start_server(server.serve, "127.0.0.1", 0)
    port = listening.sockets[0].getsockname()[1]
    address = SqlAddress(
        "127.0.0.1", port, "failoverd", "postgres", lambda: "hunter2", sslmode, root
    )
    look, session = await connect(address, monotonic, 10.0)
    assert session is None
    listening.close()
    await listening.wait_closed()
    return look, server.heard


@pytest.fixture
def ours():
    return issue("our authority")


async def test_the_right_certificate_lets_the_conversation_begin(tmp_path, ours):
    root = written(tmp_path, "root", ours).with_suffix(".crt")
    chain = written(tmp_path, "server", issue("pg1", ours))
    look, heard = await attempt(chain, "verify-full", root)
    assert b"failoverd" in heard
    assert look.outcome is not Outcome.MISCONFIGURED


@pytest.mark.parametrize(
    ("wrong", "sslmode"),
    [
        ("another authority", "verify-full"),
        ("another authority", "verify-ca"),
        ("another name", "verify-full"),
        ("expired", "verify-full"),
        ("expired", "verify-ca"),
        ("its own authority", "verify-full"),
        ("no TLS at all", "verify-full"),
        ("no TLS at all", "verify-ca"),
    ],
)
async def test_a_wrong_certificate_is_our_configuration_and_hears_nothing(
    tmp_path, ours, wrong, sslmode
):
    root = written(tmp_path, "root", ours).with_suffix(".crt")
    chains = {
        "another authority": lambda: issue("pg1", issue("our authority")),
        "another name": lambda: issue("pg2", ours, address="192.0.2.1"),
        "expired": lambda: issue("pg1", ours, days_left=-1),
        "its own authority": lambda: issue("pg1"),
    }
    chain = written(tmp_path, "server", chains[wrong]()) if wrong in chains else None
    look, heard = await attempt(chain, sslmode, root)
    assert heard == b""
    assert look.outcome is Outcome.MISCONFIGURED
    assert "hunter2" not in look.detail


async def test_verify_ca_takes_another_name(tmp_path, ours):
    root = written(tmp_path, "root", ours).with_suffix(".crt")
    chain = written(tmp_path, "server", issue("pg2", ours, address="192.0.2.1"))
    _, heard = await attempt(chain, "verify-ca", root)
    assert b"failoverd" in heard
