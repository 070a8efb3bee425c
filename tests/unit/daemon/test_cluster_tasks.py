"""A daemon starts its clusters at staggered times and stops each one independently."""

import asyncio
import contextlib
import functools

import pytest

from failoverd.api.haproxy_agent import serve_agent_checks
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.values import Instant, NodeName
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked, BlockReason, Starting, Watching
from failoverd.daemon.cluster_tasks import (
    ALL_WITHIN_S,
    APART_S,
    ARRIVING,
    ClusterTasks,
    start_times,
)
from failoverd.daemon.configuration_changes import why_not_removed
from failoverd.demo.postgres import free_ports
from tests.support.haproxy_agent import word

PG1 = NodeName("pg1")


class Watched:
    def __init__(self):
        self.begun = asyncio.Event()
        self.stop = asyncio.Event()

    async def run(self):
        self.begun.set()
        await self.stop.wait()


async def idle():
    """Stand in for a cluster's background task, which runs until it is cancelled."""
    await asyncio.Event().wait()


@contextlib.asynccontextmanager
async def running(ended):
    async with asyncio.TaskGroup() as group, asyncio.timeout(60):
        clusters = ClusterTasks(ended.append)
        clusters.group = group
        yield clusters


async def test_hurry_starts_a_cluster_before_its_scheduled_time():
    ended, first, second = [], Watched(), Watched()
    async with running(ended) as clusters:
        clusters.begin("first", first.run, idle, idle, 0.0)
        clusters.begin("second", second.run, idle, idle, 3600.0)
        await first.begun.wait()
        assert not clusters.has_begun("second")
        clusters.hurry("second")
        await second.begun.wait()
        first.stop.set()
        await clusters.until_gone(["first"], 10)
        await asyncio.sleep(0)
        assert ended == ["first"]
        assert clusters.has_begun("second")
        second.stop.set()
        await clusters.until_all_are_over()
    assert ended == ["first", "second"]


async def test_number_of_clusters_starting_at_once_is_limited(monkeypatch):
    monkeypatch.setattr("failoverd.daemon.cluster_tasks.ARRIVES_WITHIN_S", 60.0)
    watched = [Watched() for _ in range(ARRIVING + 2)]
    async with running([]) as clusters:
        for number, cluster in enumerate(watched):
            clusters.begin(f"c{number}", cluster.run, idle, idle, 0.001)
        for cluster in watched[:ARRIVING]:
            await cluster.begun.wait()
        await asyncio.sleep(0.05)
        assert not any(cluster.begun.is_set() for cluster in watched[ARRIVING:])
        clusters.arrived("c3")
        clusters.arrived("c3")
        await watched[ARRIVING].begun.wait()
        assert not watched[ARRIVING + 1].begun.is_set()
        clusters.hurry(f"c{ARRIVING + 1}")
        await watched[ARRIVING + 1].begun.wait()
        for cluster in watched:
            cluster.stop.set()
        await clusters.until_all_are_over()


async def test_unreachable_cluster_delays_the_next_start_only_until_timeout(monkeypatch):
    monkeypatch.setattr("failoverd.daemon.cluster_tasks.ARRIVES_WITHIN_S", 0.1)
    watched = [Watched() for _ in range(ARRIVING + 1)]
    async with running([]) as clusters:
        for number, cluster in enumerate(watched):
            clusters.begin(f"c{number}", cluster.run, idle, idle, 0.001)
        await watched[ARRIVING].begun.wait()
        for cluster in watched:
            cluster.stop.set()
        await clusters.until_all_are_over()


async def test_replaced_agent_checks_rebind_the_port_promptly():
    (number,) = free_ports(1)
    watched, machine = Watched(), Machine(Watching(), memory=Memory(PG1))
    ports = (("127.0.0.1", number, PG1),)
    answering = functools.partial(serve_agent_checks, ports, lambda: machine)
    async with running([]) as clusters:
        clusters.begin("main", watched.run, idle, answering, 0.0)
        assert await word(number) == b"up\n"
        began = asyncio.get_running_loop().time()
        await clusters.replace_agent_checks("main", answering)
        assert await word(number) == b"up\n"
        assert asyncio.get_running_loop().time() - began < 4, "the port was not taken"
        watched.stop.set()
        await clusters.until_all_are_over()


def test_interrupted_cluster_starts_first_and_all_start_within_limit():
    names = [f"c{n:04}" for n in range(5000)]
    start_at = dict(start_times(names, frozenset({"c4999"})))
    assert start_at["c4999"] == 0.0
    assert set(start_at) == set(names)
    assert max(start_at.values()) <= ALL_WITHIN_S
    assert dict(start_times(["only"])) == {"only": 0.0}


def test_start_times_are_spread_evenly_over_the_second():
    parts = [0] * 10
    for _, at in start_times([f"c{n}" for n in range(900)]):
        parts[int(at % 1.0 * 10)] += 1
    assert APART_S * 900 < ALL_WITHIN_S
    assert max(parts) - min(parts) <= 20


@pytest.mark.parametrize(
    ("machine", "stays"),
    [
        (Machine(Watching()), False),
        (Machine(Starting()), False),
        (Machine(Starting(resuming=True)), True),
        (Machine(Blocked(BlockReason.NO_FENCE_PROOF, "no", Instant(0), Instant(1))), False),
    ],
)
def test_cluster_cannot_be_removed_during_failover(machine, stays):
    refused = why_not_removed(("main",), {"main": machine, "other": Machine()})
    assert (refused is not None) is stays
    assert refused is None or "clusters.main cannot be removed during a failover" in refused
