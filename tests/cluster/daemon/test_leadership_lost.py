"""A daemon stops acting as soon as it loses the leadership, at any step of an effect."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import ControlState
from failoverd.core.facts.evidence import Evidence, FenceProof, ProofKind, SavedSettings
from failoverd.core.facts.values import Epoch, Lsn, NodeName
from failoverd.core.state.effects import Fence, Freeze, Promote, StopMode
from failoverd.core.state.results import EffectFailed, FrozenAt, Promoted
from failoverd.demo import postgres
from failoverd.effects.perform import perform
from failoverd.effects.promote import EXPIRES, GUARDED
from failoverd.transport.postgres import connect
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context
from tests.cluster.harness.servers import monotonic

pytestmark = pytest.mark.long

EPOCH, OWNER = Epoch(7), "test.9"
TIMEOUT_S = 20.0


class ExpiringLeadership:
    """A `may_act` callback that returns True only for the first `valid_checks` calls."""

    def __init__(self, valid_checks):
        self.valid_checks = valid_checks
        self.checks = 0

    def __call__(self):
        self.checks += 1
        return self.checks <= self.valid_checks


@pytest.fixture
def pair_of_servers(installations):
    """Provide a primary and its standby."""
    with servers.cluster(installations(servers.binaries_by_major()[0]), "pg2") as cluster:
        yield cluster.pg1, cluster["pg2"]


async def prepare_promotion(primary, standby, context):
    """Stop the primary, freeze the standby and return the effect that promotes it."""
    postgres.stop(primary)
    proof = FenceProof(
        ProofKind.STOPPED, NodeName(primary.name), EPOCH, monotonic(), ControlState.SHUT_DOWN,
        None, Evidence("stopped"),
    )  # fmt: skip
    frozen = await perform(Freeze(NodeName(standby.name), EPOCH, SavedSettings(())), context)
    assert isinstance(frozen, FrozenAt), frozen
    return Promote(NodeName(standby.name), proof, frozen.frozen.position, EPOCH)


async def test_promotion_stops_when_the_leadership_is_lost(pair_of_servers):
    primary, standby = pair_of_servers
    context = replace(effect_context(primary, standby), owner=OWNER)
    promote = await prepare_promotion(primary, standby, context)
    # Leadership is checked at the start and again just before the promoting statement.
    for lost_after in (0, 1):
        result = await perform(promote, replace(context, may_act=ExpiringLeadership(lost_after)))
        assert isinstance(result, EffectFailed)
        assert result.reason == "not_leading"
        assert postgres.sql(standby, "select pg_is_in_recovery();") == "t", lost_after
    held = ExpiringLeadership(10**6)
    assert isinstance(await perform(promote, replace(context, may_act=held)), Promoted)
    assert held.checks >= 2


async def test_fence_leaves_the_server_running_when_the_leadership_is_lost(pair_of_servers):
    primary, standby = pair_of_servers
    context = replace(effect_context(primary, standby), owner=OWNER)
    fence = Fence(NodeName(primary.name), StopMode.FAST, EPOCH)
    for lost_after in (0, 1):
        result = await perform(fence, replace(context, may_act=ExpiringLeadership(lost_after)))
        assert isinstance(result, EffectFailed)
        assert postgres.processes(primary)
        assert not (primary.data_dir / "standby.signal").exists()


async def test_delayed_promotion_statement_expires_by_the_server_clock(
    pair_of_servers,
):
    primary, standby = pair_of_servers
    context = replace(effect_context(primary, standby), owner=OWNER)
    promote = await prepare_promotion(primary, standby, context)
    _, session = await connect(context.nodes[promote.candidate].address, monotonic, TIMEOUT_S)
    assert session is not None
    parameters = (context.memory.system_identifier, str(Lsn(1)), "failoverd_frozen_7_9")
    expires = await session.row(EXPIRES, timeout_s=TIMEOUT_S)
    late = await session.row(GUARDED, *parameters, expires.row["at"] - 2.5, timeout_s=TIMEOUT_S)
    assert (late.row["in_recovery"], late.row["asked"], late.row["late"]) == (True, None, True)
    earlier = (*parameters[:2], "failoverd_frozen_7_8")  # the previous leader's term
    refused = await session.row(GUARDED, *earlier, expires.row["at"] + 60, timeout_s=TIMEOUT_S)
    assert refused.row["asked"] is None
    assert postgres.sql(standby, "select pg_is_in_recovery();") == "t"
    accepted = await session.row(GUARDED, *parameters, expires.row["at"] + 60, timeout_s=TIMEOUT_S)
    assert accepted.row["asked"] is not None
    await session.close()
