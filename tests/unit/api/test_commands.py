"""Commands over TCP require a token, which is only accepted over TLS."""

import asyncio
import contextlib
import socket
import ssl

import pytest

from failoverd.api import server as listening
from tests.support.api_server import (
    TLS,
    TOKEN,
    WITH_TOKEN,
    authority,
    configured,
    daemon,
)
from tests.support.certificates import issue, written
from tests.support.config_errors import told
from tests.support.waiting import until

__all__ = ["authority"]  # fixtures
RELOAD = "/api/v1/reload"
PAUSE = "/api/v1/clusters/main/pause"


async def test_command_with_token_is_accepted_and_audited(tmp_path, authority):
    async with daemon(configured(tmp_path, TLS, WITH_TOKEN)) as port:
        _, answer = await port.post(RELOAD, port.trust(), TOKEN)
        # The token is accepted; the reload fails because the nodes' key files are missing.
        assert "409" in answer.split("\r\n", 1)[0]
        await until(port.kept, "a thread has written it")
    (line,) = port.kept()
    assert (line["act"], line["by"]) == ("reload", "automation from 127.0.0.1")
    assert TOKEN not in (tmp_path / "audit.log").read_text()


@pytest.mark.parametrize("token", [None, "", "wrong", TOKEN[:-1], TOKEN + "0", "é" * 40])
@pytest.mark.parametrize("path", [RELOAD, PAUSE])
@pytest.mark.long
async def test_command_without_valid_token_is_rejected(tmp_path, authority, token, path):
    async with daemon(configured(tmp_path, TLS, WITH_TOKEN)) as port:
        status, answer = await port.post(path, port.trust(), token)
    assert status == 401
    assert "WWW-Authenticate: Bearer" in answer
    assert port.kept() == []


async def test_token_file_is_reread_and_rejected_if_readable_by_others(tmp_path, authority):
    file = tmp_path / "automation"
    async with daemon(configured(tmp_path, TLS, WITH_TOKEN)) as port:
        file.write_text(TOKEN[::-1])
        assert (await port.post(RELOAD, port.trust(), TOKEN))[0] == 401
        assert (await port.post(RELOAD, port.trust(), TOKEN[::-1]))[0] == 409
        file.chmod(0o640)
        status, answer = await port.post(RELOAD, port.trust(), TOKEN[::-1])
    assert status == 503
    assert str(tmp_path) not in answer


@pytest.mark.parametrize("lines", [(), (TLS,)], ids=["plain TCP", "TLS without a token"])
async def test_commands_are_not_served_without_configured_token(tmp_path, authority, lines):
    async with daemon(configured(tmp_path, *lines)) as port:
        tls = port.trust() if lines else None
        for path in (RELOAD, PAUSE):
            status, _ = await port.post(path, tls, TOKEN)
            assert status in (404, 405)
    assert port.kept() == []


async def test_tls_port_does_not_answer_plain_http(tmp_path, authority):
    async with daemon(configured(tmp_path, TLS, WITH_TOKEN)) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port.port)
        writer.write(b"POST /api/v1/reload HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n")
        with contextlib.suppress(ConnectionError):
            async with asyncio.timeout(60):
                assert b"HTTP" not in await reader.read()
        writer.close()


async def test_client_rejects_certificate_of_untrusted_authority(tmp_path, authority):
    written(tmp_path, "another", issue("another authority"))
    async with daemon(configured(tmp_path, TLS, WITH_TOKEN)) as port:
        with pytest.raises(ssl.SSLCertVerificationError):
            await port.post(RELOAD, port.trust("another"), TOKEN)


async def test_client_ca_requires_client_certificate_as_well_as_token(tmp_path, authority):
    mine = written(tmp_path, "mine", issue("mine", authority))
    foreign = written(tmp_path, "foreign", issue("foreign", issue("another authority")))
    more = f", client_ca_file: {tmp_path}/authority.crt"
    async with daemon(configured(tmp_path, TLS, WITH_TOKEN, more=more)) as port:
        for client in (None, foreign):
            # TLS 1.3 rejects a client after the handshake, so it sees an error or no reply.
            with pytest.raises((ssl.SSLError, ConnectionError, IndexError)):
                await port.post(RELOAD, port.trust(client=client), TOKEN)
        assert port.kept() == []
        assert (await port.post(RELOAD, port.trust(client=mine), TOKEN))[0] == 409


def test_token_without_tls_is_a_configuration_error(tmp_path, authority):
    (error,) = told(configured(tmp_path, WITH_TOKEN), check_files=False)
    assert "token_file" in error
    assert "would be sent unencrypted" in error
    assert "write tls: {cert_file: ..., key_file: ...}" in error


def daemon_errors(file):
    return [error for error in told(file) if "daemon" in error]


@pytest.mark.parametrize("name", ["automation", "failoverd.pem"])
def test_token_or_key_readable_by_others_is_a_configuration_error(tmp_path, authority, name):
    (tmp_path / name).chmod(0o640)
    (error,) = daemon_errors(configured(tmp_path, TLS, WITH_TOKEN))
    assert f"run: chmod 600 {tmp_path}/{name}" in error


@pytest.mark.parametrize("token", ["hunter2hunter2", "hunter2 " * 10, "\n" + TOKEN, "hunter2é" * 9])
def test_weak_or_malformed_token_is_a_configuration_error(tmp_path, authority, token):
    (tmp_path / "automation").write_text(token)
    (error,) = daemon_errors(configured(tmp_path, TLS, WITH_TOKEN))
    assert f"openssl rand -hex 32 > {tmp_path}/automation" in error
    assert "hunter2" not in error


def test_key_that_does_not_match_certificate_is_a_configuration_error(tmp_path, authority):
    other = issue("failoverd", authority)
    certificate = (tmp_path / "failoverd.crt").read_bytes()
    written(tmp_path, "failoverd", other).chmod(0o600)
    (tmp_path / "failoverd.crt").write_bytes(certificate)
    (error,) = daemon_errors(configured(tmp_path, TLS, WITH_TOKEN))
    assert "write the paths of matching files" in error


async def wait_for_close(port, *chunks):
    """Send the chunks one at a time, then wait until the server closes the connection."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with contextlib.suppress(ConnectionError):
        async with asyncio.timeout(60):
            reading = asyncio.ensure_future(reader.read())
            for piece in chunks:
                writer.write(piece)
                await asyncio.wait([reading], timeout=0.05)
            await reading
    writer.close()


@pytest.mark.parametrize("lines", [(), (TLS,)], ids=["HTTP", "HTTPS"])
@pytest.mark.long
async def test_silent_or_endless_request_is_disconnected(tmp_path, authority, monkeypatch, lines):
    monkeypatch.setattr(listening, "SILENT_S", 0.5)
    monkeypatch.setattr(listening, "HANDSHAKE_S", 0.5)
    async with daemon(configured(tmp_path, *lines)) as port:
        await wait_for_close(port.port)
        if not lines:
            head = [b"GET /healthz HTTP/1.1\r\n", *[b"X-More: and more\r\n"] * 100]
            await wait_for_close(port.port, *head)


@pytest.mark.parametrize("lines", [(), (TLS,)], ids=["HTTP", "HTTPS"])
async def test_idle_connections_count_against_the_connection_limit(
    tmp_path, authority, monkeypatch, lines
):
    monkeypatch.setattr(listening, "CONNECTIONS", 2)
    async with daemon(configured(tmp_path, *lines)) as port:
        tls = port.trust() if lines else None
        silent = [socket.create_connection(("127.0.0.1", port.port), 60) for _ in range(2)]
        await wait_for_close(port.port)
        for connection in silent:
            connection.close()
        async with asyncio.timeout(60):
            while True:
                with contextlib.suppress(OSError, IndexError):
                    if (await port.post(RELOAD, tls))[0] in (404, 405):
                        break
                await asyncio.sleep(0.01)
