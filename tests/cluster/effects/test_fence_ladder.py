"""When the fence runs a custom command, and when it believes that command."""

from dataclasses import replace

import pytest

from failoverd.config.models import OwnCommand, Stop
from failoverd.core.facts.values import Epoch, SystemIdentifier
from failoverd.core.state.effects import Fence, StopMode
from failoverd.core.state.results import EffectFailed
from failoverd.demo import postgres
from failoverd.effects.perform import perform
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context
from tests.support.builders import PG1

pytestmark = pytest.mark.long

FENCE = Fence(PG1, StopMode.FAST, Epoch(7), attempt=1)
"""A first attempt would give a host that was never probed only half a second to answer."""


@pytest.fixture
def server(installation):
    with servers.cluster(installation) as cluster:
        yield cluster.pg1


def with_ladder(server, *rungs):
    context = effect_context(server)
    return replace(context, nodes={PG1: replace(context.nodes[PG1], rungs=rungs)})


def touching(file):
    return OwnCommand.model_validate({"argv": ["/bin/touch", str(file)]})


async def test_command_is_not_run_if_the_host_holds_another_cluster(server, tmp_path):
    context = with_ladder(server, Stop(), touching(tmp_path / "ran"))
    memory = replace(context.memory, system_identifier=SystemIdentifier("42"))
    result = await perform(FENCE, replace(context, memory=memory))
    assert isinstance(result, EffectFailed), result
    assert "another cluster" in result.evidence.sentence
    assert not (tmp_path / "ran").exists()
    assert postgres.processes(server)


async def test_successful_command_is_no_proof_while_the_primary_answers(server, tmp_path):
    result = await perform(FENCE, with_ladder(server, touching(tmp_path / "ran")))
    assert (tmp_path / "ran").exists()
    assert isinstance(result, EffectFailed), result
    assert "a primary is still responding" in result.evidence.sentence
