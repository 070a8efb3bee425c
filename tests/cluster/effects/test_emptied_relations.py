"""A new primary that cannot name its emptied relations leaves a possible loss."""

from dataclasses import replace

import pytest

from failoverd.core.facts.losses import Commits, Loss
from failoverd.core.facts.unreplicated import Inventory, Unreplicated, UnreplicatedKind
from failoverd.core.facts.values import Epoch
from failoverd.core.reconcile.losses import with_emptied
from failoverd.core.state.effects import PreparePrimary
from failoverd.demo import postgres
from failoverd.effects.perform import perform
from tests.cluster.harness.effect_context import effect_context
from tests.support.builders import PG1, PG2

pytestmark = pytest.mark.long

ROWS = Inventory((Unreplicated(UnreplicatedKind.UNLOGGED_TABLE, "public.staging", "shop"),))


async def loss_after_lookup(context, known):
    loss = Loss(PG2, PG1, known, Commits.KEPT, awaits_names=True)
    context = replace(context, memory=replace(context.memory, losses=(loss,)))
    prepared = await perform(PreparePrimary(PG1, Epoch(7), ()), context)
    return with_emptied(known, prepared.emptied)


async def test_failed_lookup_is_a_possible_loss_if_there_are_unlogged_files(primary):
    postgres.sql(primary, "create database shop")
    context = effect_context(primary)
    # Only the host program logs in through the socket.
    rules = primary.data_dir / "pg_hba.conf"
    rules.write_text(f"local postgres all reject\n{rules.read_text()}")
    postgres.sql(primary, "select pg_reload_conf()", database="shop")
    assert not (await loss_after_lookup(context, Inventory())).objects

    postgres.sql(primary, "create unlogged table staging (n int)", database="shop")
    possible = await loss_after_lookup(context, Inventory())
    assert possible.objects
    assert not possible.is_verified
    assert ROWS.objects[0] in (await loss_after_lookup(context, ROWS)).objects


async def test_known_rows_stay_lost_if_their_database_cannot_be_inspected(primary):
    postgres.sql(primary, "create database shop")
    postgres.sql(primary, "create unlogged table staging (n int)", database="shop")
    postgres.sql(primary, "alter database shop allow_connections false")
    assert ROWS.objects[0] in (await loss_after_lookup(effect_context(primary), ROWS)).objects
