"""Planned work in the simulator keeps unlogged rows, and every wait has a way out (rule 39)."""

import pytest

from tests.sim.scenarios.catalog import plan
from tests.sim.scenarios.planned_work import planned_work_scenarios
from tests.sim.simulation import Simulation

pytestmark = pytest.mark.long

SCENARIOS = dict(planned_work_scenarios(plan))


@pytest.mark.parametrize("name", SCENARIOS)
@pytest.mark.campaign
def test_rows_are_kept_unless_their_loss_is_unplanned_or_accepted(name):
    simulation = Simulation(SCENARIOS[name])
    outcome = simulation.run()
    assert outcome.broken == ""
    assert simulation.world.has_unlogged_table
    if not outcome.failovers:
        assert simulation.world.servers()[0].has_unlogged_rows
