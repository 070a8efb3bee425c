"""The doubts about restored hosts (scenarios/images.py) leave ordinary failovers proven."""

import pytest

from tests.sim.faults.catalog import Fault
from tests.sim.scenarios.catalog import plan
from tests.sim.scenarios.images import HOST_LOST, STANDBY_CUT, image_plan
from tests.sim.simulation import Simulation

DAEMON_RESTARTS = Fault(7.0, "daemon dies", "writer", 1.0)
STANDBY_REBOOTS = Fault(6.0, "power loss", "a standby", 1.0)


@pytest.mark.parametrize(
    "earlier", [(), (DAEMON_RESTARTS,), (STANDBY_REBOOTS,)], ids=["plain", "daemon", "standby"]
)
@pytest.mark.long
def test_failover_with_the_keeper_proves_that_nothing_is_lost(earlier):
    run = Simulation(image_plan(plan, "keeper", *earlier, STANDBY_CUT, HOST_LOST, failovers=1))
    assert run.run().broken == ""
    assert [loss.nothing for loss in run.invariants.losses.stated] == [True]
