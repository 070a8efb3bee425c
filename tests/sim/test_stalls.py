"""A primary that cannot commit is replaced in time, and no other one is (rule 36)."""

import pytest

from tests.sim.scenarios.catalog import plan
from tests.sim.scenarios.stalls import stall_scenarios
from tests.sim.simulation import run, run_plan

SCENARIOS = dict(stall_scenarios(plan))
QUICK = ("stall: the disk hangs",)


@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=() if name in QUICK else pytest.mark.long) for name in SCENARIOS],
)
@pytest.mark.sampled(8)
def test_stall_violates_no_invariant(name):
    assert run_plan(SCENARIOS[name]).broken == ""


@pytest.mark.long
@pytest.mark.parametrize(
    "seed", [6000045, 6000047], ids=["the daemon restarts", "a locked standby crashes"]
)
@pytest.mark.campaign
def test_stall_beside_a_second_fault_violates_no_invariant(seed):
    assert run(seed).broken == ""
