"""A running HTTP API with tokens and TLS."""

import asyncio
import contextlib
import json
from dataclasses import dataclass
from pathlib import Path

import pytest

from failoverd.api.commands import tcp_application
from failoverd.api.server import limited, listen, runner_of
from failoverd.clock import monotonic
from failoverd.config.certificates import verifying_context
from failoverd.config.files import server_tls
from failoverd.config.load import load
from failoverd.daemon.clusters import Clusters
from failoverd.daemon.requests import Requests
from failoverd.journal.store import Journal
from tests.support.certificates import issue, written
from tests.support.config_files import SHORT

TOKEN = "0123456789abcdef" * 4
TLS = "  tls: {{cert_file: {0}/failoverd.crt, key_file: {0}/failoverd.pem{1}}}\n"
WITH_TOKEN = "  token_file: {0}/automation\n"


@pytest.fixture
def authority(tmp_path):
    """Write a daemon's TLS and token files, and return the CA that issued its certificate."""
    ca = issue("our authority")
    written(tmp_path, "authority", ca)
    written(tmp_path, "failoverd", issue("failoverd", ca)).chmod(0o600)
    token = tmp_path / "automation"
    token.write_text(f"{TOKEN}\n")
    token.chmod(0o600)
    return ca


def configured(folder, *lines, more=""):
    text = SHORT + "daemon:\n" + f"  state_dir: {folder}\n"
    text += "".join(line.format(folder, more) for line in lines)
    file = folder / "config.yaml"
    file.write_text(text)
    return file


@dataclass
class Listening:
    folder: Path
    port: int

    def trust(self, root="authority", client=None):
        context = verifying_context(self.folder / f"{root}.crt")
        if client is not None:
            context.load_cert_chain(client)
        return context

    async def post(self, path, tls, token=None):
        """Send a POST request, and return the status code and the raw response."""
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port, ssl=tls)
        head = f"POST {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 0\r\n"
        head += "" if token is None else f"Authorization: Bearer {token}\r\n"
        writer.write(f"{head}\r\n".encode())
        try:
            async with asyncio.timeout(60):
                answer = (await reader.read()).decode()
        finally:
            writer.close()
            with contextlib.suppress(OSError):
                await writer.wait_closed()
        return int(answer.split()[1]), answer

    def kept(self):
        file = self.folder / "audit.log"
        return [json.loads(line) for line in file.read_text().splitlines()] if file.exists() else []


@contextlib.asynccontextmanager
async def daemon(file):
    """Serve the API for this configuration file without starting to watch its clusters."""
    configuration = load(file, check_files=False)
    settings = configuration.daemon
    journal = Journal(settings.state_dir)
    clusters = Clusters(configuration, file, journal)
    runner = runner_of(tcp_application(Requests(clusters), settings, limited(monotonic)))
    await runner.setup()
    context = None if settings.tls is None else server_tls(settings.tls)
    server = await listen(runner, "127.0.0.1", 0, context)
    try:
        yield Listening(file.parent, server.sockets[0].getsockname()[1])
    finally:
        server.close()
        await runner.cleanup()
        journal.close()
