"""The simulated host program answers the table of requests that the real one must answer too."""

import pytest

from tests.sim.model import host_program
from tests.sim.model.host_request import parse_request
from tests.sim.scenarios.catalog import PG1, PG2, plan
from tests.sim.simulation import Simulation
from tests.support.fencing_requests import CASES, STANDBY, Event, play

STEP_S = 1.0
"""The simulated time after which a step has ended."""


class ModelledHost:
    def __init__(self, world, name):
        self._world, self._host = world, world.hosts[name]
        self.saved_settings = {
            "primary_conninfo": f"host={world.address(PG1)}",
            "primary_slot_name": "",
        }

    async def facts(self):
        self._world.kernel.run_until(self._world.now + STEP_S)
        return host_program.facts(self._world, self._host, self._world.now)

    def replication_settings(self):
        return self._host.server.slot, self._host.server.conninfo is not None

    async def run(self, verb, arguments):
        world, request = self._world, parse_request(verb, arguments)
        process = world.kernel.spawn(host_program.perform(world, self._host, request))
        world.kernel.run_until(world.now + STEP_S)
        return process.value.status

    def cause(self, event):
        match event:
            case Event.CRASH:
                self._world.die(self._host.server)
            case Event.HANG:
                self._host.server.stopped = True
            case Event.START:
                self._world.start(self._host.name, by="its operator")


@pytest.fixture
def host(case):
    simulation = Simulation(plan(daemons=0, gates=("none",) * 3))
    simulation.world.checks.clear()  # The invariants expect every request to come from a daemon.
    yield ModelledHost(simulation.world, PG2 if CASES[case][0] == STANDBY else PG1)
    simulation.close()


@pytest.mark.parametrize("case", CASES)
async def test_model_follows_the_table(case, host):
    await play(case, host)
