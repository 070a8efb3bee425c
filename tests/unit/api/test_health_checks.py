"""The daemon's per-node health check ports, over real sockets."""

import asyncio
import contextlib

import pytest

from failoverd.api.health_checks import MAX_CONNECTIONS_PER_SOURCE, serve_health_checks
from failoverd.config.document import ConfigurationErrors
from failoverd.config.load import load
from failoverd.config.models import HealthChecks
from failoverd.demo.postgres import free_ports
from tests.support.builders import HERE, cut_off, healthy, streaming, watching
from tests.support.config_files import SHORT
from tests.support.health_checks import ask_port, connect, request, status_of


@pytest.fixture
async def cluster():
    daemon, (pg1, pg2) = watching(), free_ports(2)
    settings = HealthChecks(ports={"pg1": pg1, "pg2": pg2})
    serving = asyncio.create_task(serve_health_checks(settings, lambda: daemon.machine))
    yield daemon, pg1, pg2
    serving.cancel()
    await asyncio.gather(serving, return_exceptions=True)


@pytest.mark.parametrize("method", ["GET", "HEAD", "OPTIONS"])
async def test_each_port_answers_for_its_node(cluster, method):
    _, pg1, pg2 = cluster
    for path, expected in {
        "/": [200, 503], "/master": [200, 503], "/leader": [200, 503], "/read-write": [200, 503],
        "/primary?tag_a=b": [200, 503], "/replica": [503, 200], "/replica?tag_a=b": [503, 503],
        "/read-only": [200, 200], "/sync": [503, 503], "/async?lag=1MB": [503, 200],
        "/health": [200, 200], "/metrics": [404, 404], "/replica?lag=soon": [400, 400],
        "/primary/": [200, 503], "/read-only-synchronous": [200, 503],
        "/replica?replication_state=streaming": [503, 200],
        "/replica?replication_state=other": [400, 400],
    }.items():  # fmt: skip
        answers = [await ask_port(port, request(path, method)) for port in (pg1, pg2)]
        assert [status_of(answer) for answer in answers] == expected, path
        assert answers[0].endswith(b"}\n" if method == "GET" else b"\r\n\r\n")


async def test_standby_without_a_stream_fails_only_the_check_that_asks_for_one(cluster):
    daemon, _, pg2 = cluster
    daemon.sees(healthy(), cut_off())
    assert status_of(await ask_port(pg2, request("/replica"))) == 200
    assert b"not streaming" in await ask_port(pg2, request("/replica?replication_state=streaming"))


@pytest.mark.long
async def test_lag_in_time_follows_the_primarys_positions(cluster):
    daemon, _, pg2 = cluster
    assert status_of(await ask_port(pg2, request("/replica?lag=5s"))) == 200
    daemon.sees(healthy(HERE + 100), streaming()).sees(healthy(HERE + 100), streaming(), after=0)
    async with asyncio.timeout(20):
        while status_of(await ask_port(pg2, request("/replica?lag=99"))) == 200:  # noqa: ASYNC110
            await asyncio.sleep(0.02)
    assert status_of(await ask_port(pg2, request("/replica?lag=5s"))) == 200
    daemon.sees(healthy(HERE + 100), streaming(), after=6)
    assert b"replication lag is 6000 ms" in await ask_port(pg2, request("/replica?lag=5s"))


async def test_one_source_cannot_hold_all_connections(cluster):
    _, pg1, _ = cluster
    with contextlib.ExitStack() as idle:
        for _ in range(MAX_CONNECTIONS_PER_SOURCE):
            idle.callback((await connect(pg1))[1].close)
        assert await ask_port(pg1, b"") == b""
        assert status_of(await ask_port(pg1, request("/"), source="127.0.0.2")) == 200


@pytest.mark.parametrize(
    ("ports", "message"),
    [
        ("pg1: 8001, pg9: 8002", "pg9: this is not a node"),
        ("pg1: 8001, pg2: 8001", "port of main.pg1"),
    ],
)
def test_port_of_an_unknown_node_or_of_two_nodes_is_rejected(tmp_path, ports, message):
    file = tmp_path / "config.yaml"
    file.write_text(f"{SHORT}    health_checks: {{ports: {{{ports}}}}}\n")
    with pytest.raises(ConfigurationErrors, match=message):
        load(file, check_files=False)
