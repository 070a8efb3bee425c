"""Refreshes and WAL retention reach their goal, and neither hinder nor endanger a failover."""

from dataclasses import replace

import pytest

from failoverd.core.diagnosis.consumer_slots import RETAINING_SLOT
from tests.sim.faults.catalog import Fault
from tests.sim.model.plan import (
    KEEPER_SEEDS,
    NAMES,
    RECOVERY_SEEDS,
    SHUTDOWN_SEEDS,
    plan_of,
    setup_policy,
)
from tests.sim.model.upkeep_verbs import BACKUP_SLOT
from tests.sim.scenarios.catalog import plan
from tests.sim.scenarios.effects import at_step
from tests.sim.simulation import Simulation, run_plan

DRIFT, BACKUP = Fault(6.0, "derived values drift"), Fault(6.0, "backup server")
LATER = Fault(70.0, "derived values drift")
"""A run ends soon after its last fault, but hosts are probed for drift only twice a minute."""


def after(*faults, failovers):
    gated = {"policy": setup_policy(NAMES), "gates": ("attached",) * 3, "trouble_ends": 90.0}
    simulation = Simulation(plan(*faults, failovers=failovers, **gated))
    assert simulation.run().broken == ""
    return simulation.world


@pytest.mark.long
def test_idle_cluster_is_refreshed_and_its_standbys_retain_wal():
    world = after(DRIFT, BACKUP, replace(BACKUP, at=70.0), failovers=0)
    assert [host.outdated for host in world.hosts.values()] == [frozenset()] * 3
    slots = [server.backup_slots for server in world.servers()]
    assert slots == [{BACKUP_SLOT}, {RETAINING_SLOT}, {RETAINING_SLOT}]


@pytest.mark.parametrize("step", ["refresh_limit", "refresh_passfile", "retain_wal"])
@pytest.mark.parametrize("kind", ["crash", "power loss"])
@pytest.mark.campaign
def test_primary_that_fails_during_upkeep_is_replaced_and_its_slot_inherited(step, kind):
    fault = at_step(step, kind, "the first node", 20.0)
    world = after(DRIFT, BACKUP, fault, LATER, failovers=1)
    (primary,) = (server for server in world.servers() if not server.recovery)
    assert primary.backup_slots == {BACKUP_SLOT}
    assert all(RETAINING_SLOT in s.backup_slots for s in world.servers() if s is not primary)


@pytest.mark.campaign
@pytest.mark.timeout(900)
@pytest.mark.parametrize("first", [1, RECOVERY_SEEDS, KEEPER_SEEDS, SHUTDOWN_SEEDS])
def test_upkeep_among_random_faults_violates_no_invariant(first):
    upkeep = (replace(BACKUP, at=1.0), *(replace(DRIFT, at=at) for at in range(0, 40, 4)))
    plans = map(plan_of, range(first, first + 20))
    broken = {p.seed: run_plan(replace(p, faults=(*upkeep, *p.faults))).broken for p in plans}
    assert {seed: why for seed, why in broken.items() if why} == {}
