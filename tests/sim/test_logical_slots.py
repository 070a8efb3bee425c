"""A logical slot survives the failovers that it should, and never has a gap (rule 28)."""

import pytest

from tests.sim.faults.catalog import Fault
from tests.sim.scenarios.catalog import plan
from tests.sim.scenarios.logical_slots import CRASH, HOST_LOSS, slot_plan, slot_scenarios
from tests.sim.simulation import Simulation, run_plan


def outcomes(version, *faults):
    simulation = Simulation(slot_plan(plan, version, *faults, failovers=1))
    assert simulation.run().broken == ""
    return simulation.invariants.slots.outcomes


@pytest.mark.parametrize("fault", [CRASH, HOST_LOSS])
@pytest.mark.long
def test_synchronized_slot_is_kept(fault):
    assert outcomes(170005, fault) == ["kept"]


@pytest.mark.parametrize(("fault", "outcome"), [(CRASH, "kept"), (HOST_LOSS, "lost")])
@pytest.mark.campaign
def test_slot_is_salvaged_if_the_disk_can_be_read(fault, outcome):
    assert outcomes(160004, fault) == [outcome]


@pytest.mark.parametrize(
    "after_s", [1.0, *(pytest.param(n / 10, marks=pytest.mark.campaign) for n in range(1, 40, 2))]
)
@pytest.mark.long
def test_daemon_killed_during_the_copy_still_promotes_with_the_slot(after_s):
    kill = Fault(CRASH.at + after_s, "daemon dies", "writer", 0.1)
    assert outcomes(160004, CRASH, kill) == ["kept"]


@pytest.mark.long
def test_slot_is_dropped_if_its_consumer_got_ahead_of_a_released_standby():
    faults = Fault(8.0, "cut from standbys", "writer", 37.0), Fault(44.9, "host lost", "writer")
    simulation = Simulation(slot_plan(plan, 170005, *faults, failovers=1, agent="honest"))
    assert simulation.run().broken == ""
    assert simulation.invariants.slots.outcomes == ["lost"]
    assert simulation.world.logical.has_gap(simulation.world.servers()[1])


@pytest.mark.campaign
@pytest.mark.timeout(900)
def test_fault_at_any_step_violates_no_invariant():
    results = {name: run_plan(each).broken for name, each in slot_scenarios(plan, 1)}
    assert {name: broken for name, broken in results.items() if broken} == {}
