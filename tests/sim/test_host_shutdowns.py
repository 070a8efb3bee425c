"""The shutdown of a host in the simulator is short, planned and harmless (rule 34)."""

from itertools import pairwise

import pytest

from tests.sim.ending.terminal import read_status
from tests.sim.scenarios.catalog import plan
from tests.sim.scenarios.host_shutdowns import AT, OFF_S, shutdown_scenarios
from tests.sim.simulation import Simulation

SCENARIOS = {name.removeprefix("shutdown: "): each for name, each in shutdown_scenarios(plan, 1)}


@pytest.mark.parametrize("name", ["the primary", "a soft reboot of the primary"])
@pytest.mark.long
def test_shutdown_stops_writes_briefly_loses_nothing_and_the_host_rejoins_at_once(name):
    simulation = Simulation(SCENARIOS[name])
    world = simulation.world
    simulation.kernel.run_until(AT + OFF_S + 3.0)
    old, new = world.servers()
    assert world.streams(old, new)
    assert simulation.run().broken == ""
    assert max(later.at - commit.at for commit, later in pairwise(world.acknowledged)) < 1.5
    assert {commit.number for commit in world.acknowledged} <= set(new.wal)
    (loss,) = simulation.invariants.losses.stated
    assert (loss.nothing, loss.proven, bool(loss.unverified)) == (True, True, False)


@pytest.mark.parametrize("name", ["the primary", "a standby's shutdown", "2 nodes, strict, keeper"])
@pytest.mark.long
def test_reboot_pages_nobody(name):
    simulation, levels = Simulation(SCENARIOS[name]), set()
    for tenths in range(round(10 * AT), round(10 * (AT + OFF_S + 5.0)), 2):
        simulation.kernel.run_until(tenths / 10)
        verdict = read_status(simulation.daemons[0])["verdict"]
        levels.add((verdict["level"], verdict["needs_operator"]))
    simulation.close()
    assert levels <= {("well", False), ("pending", False), ("degraded", False)}


@pytest.mark.parametrize("name", ["cancelled after 0.2 s", "it hangs after a stop during a pause"])
@pytest.mark.long
def test_unfinished_shutdown_ends_with_every_node_streaming(name):
    assert Simulation(SCENARIOS[name]).run().broken == ""


@pytest.mark.long
def test_host_waits_for_a_slow_handover():
    assert Simulation(SCENARIOS["a slow primary"]).run().broken == ""


def test_aborted_handover_does_not_let_the_primary_outlive_its_standby():
    simulation = Simulation(SCENARIOS["the standby follows after 0.01 s"])
    simulation.kernel.run_until(AT + 5.5)
    is_running = [server.postmaster for server in simulation.world.servers()]
    simulation.close()
    assert is_running == [False, False]
