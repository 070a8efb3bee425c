"""The fence probes the primary once more before stopping it, in case it has recovered."""

from dataclasses import replace

import pytest

from failoverd.core.facts.evidence import ProofKind
from failoverd.core.facts.values import Epoch, NodeName
from failoverd.core.state.effects import Fence, StopMode
from failoverd.demo import postgres
from failoverd.effects.attempt import Attempt
from failoverd.effects.fence import Alive, NoProof, stop
from failoverd.transport.postgres import connect
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context
from tests.cluster.harness.servers import monotonic


@pytest.mark.long
async def test_primary_that_answers_the_final_probe_is_not_stopped(installations):
    with servers.cluster(installations(servers.binaries_by_major()[0]), "pg2") as cluster:
        primary = cluster.pg1
        context, name = effect_context(primary, cluster["pg2"]), NodeName(primary.name)
        fence = Fence(name, StopMode.IMMEDIATE, Epoch(7))
        with pytest.raises(Alive):
            await stop(fence, Attempt(context, name, "no_proof", fence.epoch))
        assert postgres.processes(primary)
        assert not (primary.data_dir / "standby.signal").exists()


@pytest.mark.long
async def test_primary_refusing_connections_is_seen_alive_through_the_open_session(installations):
    """A primary whose connection slots are all taken is still serving those applications."""
    with servers.cluster(installations(servers.binaries_by_major()[0]), "pg2") as cluster:
        primary = cluster.pg1
        postgres.sql(primary, "create role watcher login connection limit 1")
        _ = postgres.sql(primary, "alter role watcher password 'x'")
        context, name = effect_context(primary, cluster["pg2"]), NodeName(primary.name)
        node = context.nodes[name]
        narrow = replace(node.address, user="watcher", password=lambda: "x")
        _, held = await connect(narrow, monotonic, 5.0)
        assert held is not None
        narrowed = replace(context, nodes={**context.nodes, name: replace(node, address=narrow)})
        assert not await Attempt(narrowed, name, "").answers_as_primary()
        watched = replace(narrowed, held=lambda _: held)
        for _ in range(2):  # the second pass shows that the session stays open
            assert await Attempt(watched, name, "").answers_as_primary()
        await held.close()


@pytest.mark.long
async def test_stop_that_arrives_too_late_is_repeated_once(installation, monkeypatch):
    of_an_act, delays = Attempt.of_an_act, iter([{"expires": "1"}] * 3)
    monkeypatch.setattr(Attempt, "of_an_act", lambda *args: of_an_act(*args) | next(delays, {}))
    monkeypatch.setattr("failoverd.effects.fence._check_same_server", lambda *_: None)
    with servers.cluster(installation, "pg2") as cluster:
        context, name = effect_context(cluster.pg1, cluster["pg2"]), NodeName("pg1")
        fence = Fence(name, StopMode.FAST, Epoch(7))
        with pytest.raises(NoProof, match="too late"):
            await stop(fence, Attempt(context, name, "no_proof", fence.epoch))
        assert postgres.processes(cluster.pg1)
        proof = await stop(fence, Attempt(context, name, "no_proof", fence.epoch))
        assert (proof.kind, postgres.processes(cluster.pg1)) == (ProofKind.STOPPED, ())
