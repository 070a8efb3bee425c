"""A new primary retains WAL for a lost one, but only within a limit that fits its disk."""

from dataclasses import replace

import pytest

from failoverd.config.models import Replication
from failoverd.core.diagnosis.consumer_slots import FOR_REJOIN
from failoverd.core.facts.cluster import Slot
from failoverd.core.facts.values import Epoch
from failoverd.core.state.effects import PreparePrimary
from failoverd.core.state.results import PrimaryPrepared
from failoverd.demo.postgres import sql
from failoverd.effects.perform import perform
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context
from tests.support.builders import PG1, PG2

pytestmark = pytest.mark.long

RETAINING = "select slot_name from pg_replication_slots where restart_lsn is not null"


@pytest.mark.parametrize(
    ("settings", "why_not"),
    [
        ({}, ""),
        ({"max_slot_wal_keep_size": "16MB"}, ""),
        ({"max_slot_wal_keep_size": "-1"}, "would let it fill the disk"),
        ({"max_slot_wal_keep_size": "999TB"}, "would let it fill the disk"),
        ({"max_replication_slots": "0"}, "max_replication_slots"),
    ],
    ids=["own-limit", "small-limit", "unlimited", "oversized", "no-slots"],
)
@pytest.mark.campaign
async def test_lost_primary_gets_a_slot_only_if_that_is_harmless(
    installation, work_dir, running, settings, why_not
):
    new = running(servers.start_primary(installation, work_dir, "pg2", **settings))
    context = effect_context(new, installation.server("pg1", work_dir))
    nodes = {
        n: replace(node, replication=Replication(user="r", sslmode="prefer"))
        for n, node in context.nodes.items()
    }
    effect = PreparePrimary(PG2, Epoch(1), (Slot(PG1, True, FOR_REJOIN, None),))

    result = await perform(effect, replace(context, nodes=nodes))

    assert isinstance(result, PrimaryPrepared), result
    assert "checkpoint done" in result.evidence.sentence
    assert why_not in result.evidence.sentence
    assert sql(new, RETAINING) == ("" if why_not else "pg1")
    assert why_not or sql(new, "show max_slot_wal_keep_size") != "-1"
