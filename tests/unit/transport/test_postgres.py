"""TLS for SQL connections: a server with a wrong certificate never receives credentials."""

import asyncio
import gc
import ssl
import struct
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from failoverd.clock import monotonic
from failoverd.config.files import SecretMissing
from failoverd.core.facts.cluster import Outcome
from failoverd.transport.postgres import SqlAddress, SqlSession, certificate_end, connect
from tests.support.certificates import issue, written

SSL_REQUEST = 8
"""The length of the request. Source: PostgreSQL documentation, "Message Formats"."""


class Server:
    """Negotiates TLS as PostgreSQL does, and records what the client sends afterwards."""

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
        except ssl.SSLError, OSError, asyncio.IncompleteReadError:
            pass
        finally:
            writer.close()


async def attempt(chain, sslmode, root):
    """Try to connect, and return the probe result and the bytes that the server received."""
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
def authority():
    return issue("our authority")


async def test_valid_certificate_allows_startup_message(tmp_path, authority):
    root = written(tmp_path, "root", authority).with_suffix(".crt")
    chain = written(tmp_path, "server", issue("pg1", authority))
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
async def test_wrong_certificate_is_misconfiguration_and_nothing_is_sent(
    tmp_path, authority, wrong, sslmode
):
    root = written(tmp_path, "root", authority).with_suffix(".crt")
    chains = {
        "another authority": lambda: issue("pg1", issue("our authority")),
        "another name": lambda: issue("pg2", authority, address="192.0.2.1"),
        "expired": lambda: issue("pg1", authority, days_left=-1),
        "its own authority": lambda: issue("pg1"),
    }
    chain = written(tmp_path, "server", chains[wrong]()) if wrong in chains else None
    look, heard = await attempt(chain, sslmode, root)
    assert heard == b""
    assert look.outcome is Outcome.MISCONFIGURED
    assert "hunter2" not in look.detail


async def test_verify_ca_accepts_other_host_name(tmp_path, authority):
    root = written(tmp_path, "root", authority).with_suffix(".crt")
    chain = written(tmp_path, "server", issue("pg2", authority, address="192.0.2.1"))
    _, heard = await attempt(chain, "verify-ca", root)
    assert b"failoverd" in heard


# A missing local file is a fault on the daemon's side, never evidence against a server.


SSL_REQUEST_PACKET = struct.pack("!ii", 8, 80877103)


def gone() -> str:
    raise SecretMissing("/etc/failoverd/password cannot be read: No such file or directory")


@pytest.mark.parametrize(
    "address",
    [
        SqlAddress("127.0.0.1", 1, "failoverd", "postgres", gone),
        SqlAddress(
            "127.0.0.1", 1, "failoverd", "postgres", lambda: "x", "verify-full", Path("/no/ca.pem")
        ),
    ],
    ids=["password", "certificates"],
)
async def test_unreadable_local_file_is_local_fault(address):
    look, session = await connect(address, monotonic, 1.0)
    assert session is None
    assert look.outcome is Outcome.OUR_FAULT


async def test_connection_is_closed_when_server_announces_huge_message():
    """PostgreSQL sends `R` followed by the length of the message."""
    disconnected = asyncio.Event()

    async def announce(reader, writer):
        await reader.read(8)
        writer.write(b"R" + struct.pack("!i", 1 << 30) + bytes(1000))
        while await reader.read(1000):
            pass
        disconnected.set()
        writer.close()

    async with await asyncio.start_server(announce, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        address = SqlAddress("127.0.0.1", port, "failoverd", "postgres", lambda: "x", "disable")
        look, session = await connect(address, monotonic, 60.0)
        assert (session, look.ok) == (None, False)
        await asyncio.wait_for(disconnected.wait(), 20)


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize("sslmode", ["disable", "prefer"])
@pytest.mark.long
async def test_login_without_a_server_version_leaves_no_connection_open(sslmode):
    disconnected = asyncio.Event()

    async def admit(reader, writer):
        if await reader.read(1000) == SSL_REQUEST_PACKET:
            writer.write(b"N")
            await reader.read(1000)
        writer.write(b"R" + struct.pack("!ii", 8, 0) + b"Z" + struct.pack("!i", 5) + b"I")
        await reader.read()
        disconnected.set()
        writer.close()

    async with await asyncio.start_server(admit, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        address = SqlAddress("127.0.0.1", port, "failoverd", "postgres", lambda: "x", sslmode)
        look, session = await connect(address, monotonic, 60.0)
        assert (session, look.ok) == (None, False)
        await asyncio.wait_for(disconnected.wait(), 20)
    gc.collect()  # The destructor of asyncpg's unfinished connection raises an error.


REFUSED = b"SFATAL\0C28000\0Mno pg_hba.conf entry, no encryption\0\0"


async def connected(sslmode: str, timeout_s: float, *answers: bytes):
    """Connect to a server that sends one of these errors per connection and is then silent.

    The existing session has no TLS. Return the probe result and, for each connection, whether it
    requested TLS.
    """
    requests, handlers = [], []

    async def answer(reader, writer):
        handlers.append(asyncio.current_task())
        requests.append(await reader.read(8))
        for error in answers[len(requests) - 1 : len(requests)]:
            writer.write(b"E" + struct.pack("!i", len(error) + 4) + error)
        while await reader.read(1000):
            pass
        writer.close()

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        address = SqlAddress("127.0.0.1", port, "failoverd", "postgres", lambda: "x", sslmode)
        before = SqlSession(SimpleNamespace(), monotonic)
        look, session = await connect(address, monotonic, timeout_s, like=before)
        await asyncio.wait_for(asyncio.gather(*handlers), 20)
    assert session is None
    return look, [request == SSL_REQUEST_PACKET for request in requests]


@pytest.mark.long
async def test_rejection_is_kept_if_second_attempt_times_out():
    look, with_tls = await connected("prefer", 0.5, REFUSED)
    assert with_tls == [False, True]
    assert look.outcome is Outcome.MISCONFIGURED


@pytest.mark.long
async def test_sslmode_require_never_tries_plaintext():
    _, with_tls = await connected("require", 0.5)
    assert with_tls == [True]


def test_address_repr_hides_password():
    address = SqlAddress("127.0.0.1", 1, "failoverd", "postgres", lambda: "hunter2")
    assert "hunter2" not in repr(address)


# The expiry of the certificate that a server presents in a real TLS handshake.


ENDS = datetime(2031, 2, 3, 4, 5, 6, tzinfo=UTC)


def server_context(directory):
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "pg1")])
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(ENDS - timedelta(days=9000))
        .not_valid_after(ENDS)
        .sign(key, hashes.SHA256())
    )
    file = directory / "server.pem"
    file.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
        + certificate.public_bytes(serialization.Encoding.PEM)
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(file)
    return context


def client_after_handshake(context):
    """Return a client after a handshake without verification, as with `sslmode: require`."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    trusting.check_hostname = False
    trusting.verify_mode = ssl.CERT_NONE
    client = trusting.wrap_bio(to_client, to_server)
    server = context.wrap_bio(to_server, to_client, server_side=True)
    waiting = [client, server]
    for side in waiting * 8:
        try:
            side.do_handshake()
        except ssl.SSLWantReadError:
            continue
    return client


def test_certificate_expiry_is_read_without_verification(tmp_path):
    client = client_after_handshake(server_context(tmp_path))
    assert certificate_end(client) == ENDS.timestamp()


def test_no_certificate_expiry_without_tls():
    assert certificate_end(None) is None
