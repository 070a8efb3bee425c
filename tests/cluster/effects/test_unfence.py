"""Unfence fails quickly if the old primary cannot accept writes, without awaiting promotion."""

import os
import signal
import time

import pytest

from failoverd.core.facts.values import Epoch, NodeName
from failoverd.core.state.effects import Unfence
from failoverd.core.state.results import EffectFailed
from failoverd.demo import postgres
from failoverd.effects.perform import perform
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context

pytestmark = pytest.mark.long

UNFENCE = Unfence(NodeName("pg1"), Epoch(7))


async def test_unfence_fails_quickly_if_only_orphaned_backends_remain(primary, standby):
    context = effect_context(primary, standby)
    client = servers.start_committing(primary)
    try:
        os.kill(postgres.postmaster_pid(primary), signal.SIGKILL)
        servers.wait_until(lambda: len(postgres.processes(primary)) == 1, "one orphan alone")
        began = time.monotonic()
        answer = await perform(UNFENCE, context)
        elapsed_s = time.monotonic() - began
    finally:
        client.kill()
        client.communicate()
    assert isinstance(answer, EffectFailed)
    assert answer.reason == "not_started"
    assert "processes from an earlier run remain" in answer.evidence.sentence
    assert elapsed_s < context.limits.promote_s / 2


@pytest.mark.campaign
async def test_unfence_fails_quickly_if_the_postmaster_is_suspended(primary, standby):
    context = effect_context(primary, standby)
    postmaster = postgres.postmaster_pid(primary)
    os.kill(postmaster, signal.SIGSTOP)
    try:
        began = time.monotonic()
        answer = await perform(UNFENCE, context)
        elapsed_s = time.monotonic() - began
    finally:
        os.kill(postmaster, signal.SIGCONT)
    assert isinstance(answer, EffectFailed)
    assert answer.evidence.sentence.endswith(f"kill -CONT {postmaster}")
    assert elapsed_s < context.limits.promote_s / 2


async def test_unfence_claims_no_restart_of_a_primary_that_never_stopped(primary, standby):
    answer = await perform(UNFENCE, effect_context(primary, standby))
    assert answer.evidence.sentence == "pg1 is running as the primary"
