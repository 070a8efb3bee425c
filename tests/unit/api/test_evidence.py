"""What a command took or printed is served only to callers who may also send commands."""

from types import SimpleNamespace

import aiohttp
import pytest
from aiohttp.test_utils import TestClient, TestServer

from failoverd.api.commands import control_application, require_token, serve_control
from failoverd.api.events import EventStream
from failoverd.core.facts.evidence import CommandRun, Evidence
from failoverd.core.facts.values import WallTime
from failoverd.observability.history import Incidents
from tests.support.api_server import TOKEN
from tests.support.builders import PG1, cut_off, dead
from tests.support.reported import reported

INCIDENT = "/api/v1/clusters/main/incidents/1"
PATHS = [INCIDENT, f"{INCIDENT}?format=markdown&full=1", "/?cluster=main&incident=1"]


@pytest.fixture
async def daemon(tmp_path):
    cluster, run = reported(), CommandRun(PG1, "/bin/off s3cret", "s3cret", 0.1, 0)
    cluster.sees(dead(), cut_off()).sees(dead(), cut_off())
    journal = await cluster.promotes_pg2(evidence=Evidence("off", (run,))).written_to(tmp_path)
    live = EventStream(WallTime(0.0))
    yield SimpleNamespace(clusters=lambda: ["main"], incidents=Incidents(journal), live=live)
    journal.close()


@pytest.mark.long
async def test_evidence_over_tcp_needs_the_token(daemon, tmp_path):
    (file := tmp_path / "token").write_text(TOKEN)
    file.chmod(0o600)
    async with TestClient(TestServer(control_application(daemon, require_token(file)))) as client:
        for path in [*PATHS, f"{INCIDENT}?format=svg", f"{INCIDENT}/explanation"]:
            answer = await client.get(path)
            assert answer.status == 200 and "s3cret" not in await answer.text(), path
        for token, is_shown in ((TOKEN, True), ("wrong", False)):
            answer = await client.get(PATHS[1], headers={"Authorization": f"Bearer {token}"})
            assert ("s3cret" in await answer.text()) == is_shown


async def test_evidence_is_served_on_the_control_socket(daemon, tmp_path):
    runner = await serve_control(daemon, tmp_path / "control.sock")
    connector = aiohttp.UnixConnector(str(tmp_path / "control.sock"))
    async with aiohttp.ClientSession("http://daemon", connector=connector) as session:
        for path in PATHS:
            assert "s3cret" in await (await session.get(path)).text(), path
    await runner.cleanup()
