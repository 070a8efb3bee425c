"""A large or slow metrics scrape does not block the daemon."""

import asyncio
import contextlib

import pytest
from aiohttp.test_utils import TestClient, TestServer

from failoverd.api import routes as http
from failoverd.api.routes import application
from failoverd.core.facts.values import WallTime
from failoverd.core.state.events import OperatorMaintains
from tests.support.builders import HERE, cut_off, healthy, streaming, watching
from tests.support.metrics import MetricsPage
from tests.support.reported import reported
from tests.support.scripted_failover import PG2, POLICY, failover
from tests.support.status_source import Source

PARTS = 50


@pytest.fixture
def source():
    return Source()


@pytest.fixture
async def client(source):
    async with TestClient(TestServer(application(source))) as test_client:
        yield test_client


async def test_scrape_yields_to_event_loop_between_chunks(source, client, monkeypatch):
    monkeypatch.setattr(http, "TURN_S", 0.0)
    order: list[str] = []

    def parts(_):
        for number in range(PARTS):
            asyncio.get_running_loop().call_soon(order.append, "another")
            order.append("part")
            yield f"one {number}\n".encode()

    source.metrics = parts
    answer = await client.get("/metrics")
    assert (await answer.text()).split("\n")[-2] == f"one {PARTS - 1}"
    assert order == ["part", "another"] * PARTS


async def test_metrics_can_be_filtered_by_name(source, client):
    metrics = MetricsPage()
    metrics.add("main", POLICY)
    source.metrics = metrics.chunks

    async def families(*names: str) -> set[str]:
        answer = await client.get("/metrics", params=[("name[]", name) for name in names])
        lines = (await answer.text()).splitlines()
        return {line.split()[2] for line in lines if line.startswith("# TYPE")}

    late, lag = "failoverd_round_late_seconds", "failoverd_event_loop_lag_seconds"
    assert await families(f"{late}_bucket") == {late}
    steps = "failoverd_step_duration_seconds"
    assert await families(f"{steps}_sum", "failoverd_state") == {steps, "failoverd_state"}
    assert await families(late, lag, "process_cpu_seconds_total") == {
        late,
        lag,
        "process_cpu_seconds_total",
    }
    assert await families("no_such") == set()
    assert {late, lag, "process_cpu_seconds_total"} < await families()


async def test_slow_scraper_is_disconnected(source, client, monkeypatch):
    monkeypatch.setattr(http, "TAKEN_WITHIN_S", 0.2)
    ended = asyncio.Event()

    def without_end(_):
        try:
            while True:
                yield b"x" * 1_000_000
        finally:
            ended.set()

    source.metrics = without_end
    reader, writer = await asyncio.open_connection(client.host, client.port, limit=1)
    writer.write(b"GET /metrics HTTP/1.1\r\nHost: here\r\n\r\n")
    async with asyncio.timeout(10):
        await ended.wait()
        with contextlib.suppress(ConnectionError):
            while await reader.read(1_000_000):
                pass
    writer.close()


@pytest.mark.long
async def test_role_routes_answer_like_the_health_ports(source, client):
    async def passing():
        paths = [f"/{role}/{node}" for role in ("primary", "replica") for node in ("pg1", "pg2")]
        return [path for path in paths if (await client.get(path)).status == 200]

    assert await passing() == ["/primary/pg1", "/replica/pg2"]
    source.story.happens(OperatorMaintains("ann", PG2, WallTime(source.story.now.wall + 60)))
    assert await passing() == ["/primary/pg1"]
    source.story = failover()
    assert await passing() == ["/primary/pg2"]
    source.story = watching().sees(healthy(), cut_off())
    assert await passing() == ["/primary/pg1"], "only the routes demand a stream"
    source.story = reported()
    source.status = lambda _: source.story.status()
    for second in range(1, 8):
        source.story.sees(healthy(HERE + second), streaming())
    assert await passing() == ["/primary/pg1"], "its receiver has not timed out yet"
