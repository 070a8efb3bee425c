"""Looking for signs of life from a node that is reported to be powered off."""

from __future__ import annotations

from dataclasses import replace

from failoverd.core.facts.cluster import NodeName
from failoverd.demo import postgres
from failoverd.effects.context import Attempt
from failoverd.effects.fence import sign_of_life
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context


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
