"""In the simulator, an unfit standby takes over only if nothing else can (rule 38)."""

import pytest

from tests.sim.model.plan import UNFIT_SEEDS
from tests.sim.scenarios.catalog import plan
from tests.sim.scenarios.unfit_standbys import unfit_standby_scenarios
from tests.sim.simulation import Simulation, run

pytestmark = pytest.mark.long

SCENARIOS = dict(unfit_standby_scenarios(plan))


@pytest.mark.parametrize("name", SCENARIOS)
@pytest.mark.sampled(4)
def test_unfit_standby_serves_only_after_the_loss_of_the_only_other_host(name):
    simulation = Simulation(SCENARIOS[name])

    outcome = simulation.run()

    assert outcome.broken == ""
    expected = "pg3" if "three nodes" in name else "pg2" if "lost host" in name else "pg1"
    assert simulation.oracle.writer().name == expected


@pytest.mark.parametrize("seed", range(UNFIT_SEEDS, UNFIT_SEEDS + 3))
@pytest.mark.sampled(3)
def test_seed_with_an_unfit_standby_breaks_no_rule(seed):
    assert run(seed).broken == ""
