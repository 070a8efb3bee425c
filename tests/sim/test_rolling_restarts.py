"""Rolling restarts in the simulator finish, and no fault during one violates an invariant."""

import pytest

from failoverd.core.state.rolling_restart import RollingStep
from tests.sim.faults.catalog import Fault
from tests.sim.scenarios.catalog import plan
from tests.sim.scenarios.rolling_restarts import rolling_restart_plan, rolling_restart_scenarios
from tests.sim.simulation import Simulation, run_plan


@pytest.mark.parametrize(
    ("order", "switchovers"), [("restart", 1), ("restart in place", 0), ("reboot", 1)]
)
@pytest.mark.long
def test_undisturbed_rolling_restart_restarts_every_node(order, switchovers):
    simulation = Simulation(rolling_restart_plan(plan, order, nodes=3, failovers=switchovers))
    assert simulation.run().broken == ""
    restart = simulation.daemons[0].machine.rolling_restart
    assert (restart.step, sorted(restart.done)) == (RollingStep.FINISHED, ["pg1", "pg2", "pg3"])


@pytest.mark.parametrize(("large", "elected"), [(False, "pg2"), (True, "pg3")])
@pytest.mark.long
def test_crash_after_one_standby_was_raised_promotes_the_one_that_it_can_follow(large, elected):
    simulation = Simulation(plan(Fault(5.0, "crash", "writer"), large=large, failovers=1))
    assert simulation.run().broken == ""
    assert simulation.daemons[0].machine.memory.primary == elected


@pytest.mark.campaign
def test_fault_at_any_step_violates_no_invariant():
    results = {name: run_plan(each).broken for name, each in rolling_restart_scenarios(plan, 1)}
    assert {name: broken for name, broken in results.items() if broken} == {}
