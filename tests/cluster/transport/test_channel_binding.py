"""The daemon and the keeper log in only where the server proves that it knows the password."""

import asyncio
import contextlib
import select
import ssl
import subprocess

import pytest

from failoverd import clock
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.encryption import CHANNEL_BINDING
from failoverd.demo.postgres import sql
from failoverd.keeper import connection
from failoverd.keeper.control import Source
from failoverd.keeper.protocol import SSL_REQUEST, ServerError
from failoverd.transport.application_connection import ClientLogin, visit
from failoverd.transport.postgres import SqlAddress, connect
from tests.cluster.harness import servers
from tests.support.certificates import issue, written

pytestmark = pytest.mark.long

PASSWORD = "pä\u00a0ss word"
RULES = """local all all trust
host all,replication proven 127.0.0.1/32 scram-sha-256
host all,replication clear 127.0.0.1/32 password
host all,replication hashed 127.0.0.1/32 md5
host all,replication trusted 127.0.0.1/32 trust
"""
KEYS = {
    "RSA": ["rsa:2048"],
    "P-384": ["ec", "-pkeyopt", "ec_paramgen_curve:P-384", "-sha384"],
    "RSA-PSS": ["rsa:2048", "-sigopt", "rsa_padding_mode:pss", "-sha512"],
}


def renew_certificate(server, *key_options):
    key, certificate = server.data_dir / "server.key", server.data_dir / "server.crt"
    command = ["openssl", "req", "-x509", "-nodes", "-subj", "/CN=x", "-newkey", *key_options]
    subprocess.run([*command, "-keyout", key, "-out", certificate], check=True, capture_output=True)
    if server.become:
        servers.chown_to_server_user(key)
    reload(server, "alter system set ssl = on")


def reload(server, statement):
    loaded = sql(server, "select pg_conf_load_time()")
    sql(server, f"{statement}; select pg_reload_conf()")
    servers.wait_until(lambda: sql(server, "select pg_conf_load_time()") != loaded, "it reloads")


@pytest.fixture(params=servers.each_major())
def server(request, installations, work_dir, running):
    primary = running(servers.start_primary(installations(request.param), work_dir))
    (primary.data_dir / "pg_hba.conf").write_text(RULES)
    for role in ("proven", "clear", "hashed", "trusted"):
        method = "md5" if role == "hashed" else "scram-sha-256"
        sql(
            primary,
            f"set client_encoding = 'UTF8'; set password_encryption = '{method}';"
            f" create role {role} login replication password '{PASSWORD}'",
        )
    renew_certificate(primary, *KEYS["RSA"])
    return primary


def wait(descriptor, events, deadline):
    poll = select.poll()
    poll.register(descriptor, events)
    return bool(poll.poll(max(0, deadline - clock.monotonic()) * 1000))


async def logs_in(port, user="proven", password=PASSWORD, sslmode=CHANNEL_BINDING, **more):
    """Return whether all of failoverd's clients get in. A refusal must not look like a failure."""
    address = SqlAddress("127.0.0.1", port, user, "postgres", lambda: password, sslmode, **more)
    look, session = await connect(address, clock.monotonic, 10)
    if session is not None:
        await session.close()
    assert look.outcome in (Outcome.OK, Outcome.MISCONFIGURED), look
    login = ClientLogin(user, "postgres", lambda: password, "pg1", sslmode, **more)
    assert (await visit(("127.0.0.1", port), login, 10)).outcome is look.outcome
    source, is_keeper_in = Source("127.0.0.1", port, user, password, "", 1, sslmode, **more), False
    with contextlib.suppress(connection.LoginError, ServerError):
        (await asyncio.to_thread(connection.connect, source, "keeper", wait, {})).close()
        is_keeper_in = True
    assert is_keeper_in == look.ok
    return look.ok


@pytest.mark.campaign
async def test_login_survives_renewals_but_no_weaker_answer_is_accepted(server):
    for name, options in KEYS.items():
        renew_certificate(server, *options)
        assert await logs_in(server.port), name
    assert not await logs_in(server.port, password="another")
    assert not await logs_in(server.port, password=None)
    for role in ("clear", "hashed", "trusted"):
        assert not await logs_in(server.port, role), role
        assert await logs_in(server.port, role, sslmode="prefer"), role
        is_in = await logs_in(server.port, role, sslmode="prefer", allows_clear_text=False)
        assert is_in == (role != "clear"), role
    renew_certificate(server, "ed25519")
    assert not await logs_in(server.port)
    assert await logs_in(server.port, sslmode="require")
    reload(server, "alter system set ssl = off")
    assert not await logs_in(server.port)


async def test_login_through_a_proxy_with_another_certificate_is_refused(server, tmp_path):
    outer, inner = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.create_default_context()
    outer.load_cert_chain(written(tmp_path, "proxy", issue("proxy")))
    inner.check_hostname, inner.verify_mode = False, ssl.CERT_NONE

    async def copy(reader, writer):
        with contextlib.suppress(OSError):
            while data := await reader.read(4096):
                writer.write(data)
        writer.transport.abort()

    async def relay(from_client, to_client):
        from_server, to_server = await asyncio.open_connection("127.0.0.1", server.port)
        to_server.write(await from_client.readexactly(len(SSL_REQUEST)))
        answer = await from_server.readexactly(1)
        await to_server.start_tls(inner)
        to_client.write(answer)
        await to_client.start_tls(outer)
        await asyncio.gather(copy(from_client, to_server), copy(from_server, to_client))

    async with await asyncio.start_server(relay, "127.0.0.1", 0) as proxy:
        port = proxy.sockets[0].getsockname()[1]
        assert await logs_in(port, sslmode="require")
        assert not await logs_in(port)
