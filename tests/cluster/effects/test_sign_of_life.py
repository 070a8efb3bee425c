"""Looking for signs of life from a node that is reported to be powered off."""

import asyncio
import contextlib
from dataclasses import replace

import pytest

from failoverd.core.facts.values import NodeName
from failoverd.demo import postgres
from failoverd.effects.attempt import LAST_LOOK_S, Attempt
from failoverd.effects.context import ACT_LIFETIME_S
from failoverd.effects.fence import sign_of_life
from failoverd.probe.node import Attention, NodeProbe
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context

pytestmark = pytest.mark.long


def make_unreachable(context, name):
    """Return a context in which the node's configured port is closed."""
    node = context.nodes[name]
    (closed_port,) = postgres.free_ports(1)
    node = replace(node, address=replace(node.address, port=closed_port))
    return replace(context, nodes={**context.nodes, name: node})


async def test_standby_streaming_via_another_address_is_a_sign_of_life(
    installation, work_dir, running
):
    primary = running(servers.start_primary(installation, work_dir))
    standby = running(servers.start_standby(installation, work_dir, primary))
    context = make_unreachable(effect_context(primary, standby), NodeName("pg1"))
    with servers.start_committing(primary) as client:
        sign = await sign_of_life(Attempt(context, NodeName("pg1"), "no_proof"), off=False)
        client.kill()
    assert sign == "WAL is still streaming from the node to pg2"


async def test_host_not_probed_after_leadership_loss_is_not_assumed_silent(primary):
    context = make_unreachable(effect_context(primary), NodeName("pg1"))
    context = replace(context, may_act=lambda: False)
    sign = await sign_of_life(Attempt(context, NodeName("pg1"), "no_proof"), off=True)
    assert sign is not None
    assert "could not be probed" in sign


@contextlib.asynccontextmanager
async def distant(port: int, one_way_s: float):
    """Yield a port that forwards to `port` with a delay in each direction."""

    async def forward(reader, writer):
        with contextlib.suppress(OSError), contextlib.closing(writer):
            while data := await reader.read(1 << 16):
                await asyncio.sleep(one_way_s)
                writer.write(data)

    async def serve(reader, writer):
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(forward(reader, far_writer), forward(far_reader, writer))

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as relay:
        yield relay.sockets[0].getsockname()[1]


async def test_distant_primary_is_a_sign_of_life_once_its_round_trip_is_known(primary):
    name, context = NodeName("pg1"), effect_context(primary)
    async with distant(primary.port, 0.13) as port:
        node = context.nodes[name]
        node = replace(node, address=replace(node.address, port=port))
        context = replace(context, nodes={name: node})
        assert not await Attempt(context, name, "no_proof").answers_as_primary()

        probe = NodeProbe(
            name, node.address, node.host, node.arguments, context.monotonic, lambda: None
        )
        attention = Attention(False, False, False, False, False, None, 30.0)
        for _ in range(2):
            await probe.round(attention, lambda: None, lambda _: 0.0)
        await probe.close()
        context = replace(context, round_trip_s=lambda _: probe.round_trip_s)
        assert await Attempt(context, name, "no_proof").answers_as_primary()


def test_final_probe_of_a_very_distant_node_ends_before_the_promote_request_expires(primary):
    context = replace(effect_context(primary), round_trip_s=lambda _: 0.4)
    allowance_s = context.distance_allowance_s(NodeName("pg1"))
    assert 2 * LAST_LOOK_S + allowance_s * 4 / 3 < ACT_LIFETIME_S


async def test_slow_host_that_refuses_connections_gets_more_time_to_answer(primary, monkeypatch):
    context = make_unreachable(effect_context(primary), NodeName("pg1"))
    node = context.nodes[NodeName("pg1")]
    call = node.host.call

    async def slow_call(verb, arguments, *, timeout_s):
        answer = await call(verb, arguments, timeout_s=timeout_s)
        delay_s = 1.2 if verb == "status" else 0.0
        await asyncio.sleep(delay_s)
        return replace(answer, run=replace(answer.run, duration_s=answer.run.duration_s + delay_s))

    monkeypatch.setattr(node.host, "call", slow_call)
    probe = NodeProbe(
        node.name, node.address, node.host, node.arguments, context.monotonic, lambda: None
    )
    attention = Attention(True, True, True, True, False, None, 1.0)
    reports = [await probe.round(attention, lambda: None, lambda _: 0.0) for _ in range(3)]
    await probe.close()
    assert [report.host.look.ok for report in reports] == [False, True, True]
