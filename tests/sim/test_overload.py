"""The daemon keeps to its budget on a struggling server, and does not replace it (rule 35)."""

import pytest

from tests.sim.model.plan import OVERLOAD_SEEDS, plan_of
from tests.sim.scenarios.catalog import plan
from tests.sim.scenarios.overload import overload_scenarios
from tests.sim.simulation import run_plan

SCENARIOS = dict(overload_scenarios(plan))
QUICK = ("overload: a brief lock", "overload: the primary has 2% of a core")


@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=() if name in QUICK else pytest.mark.long) for name in SCENARIOS],
)
@pytest.mark.sampled(4)
def test_overload_violates_no_invariant(name):
    assert run_plan(SCENARIOS[name]).broken == ""


@pytest.mark.long
@pytest.mark.parametrize("seed", range(OVERLOAD_SEEDS, OVERLOAD_SEEDS + 3))
@pytest.mark.sampled(3)
def test_seed_with_real_probes_is_always_the_same_run(seed):
    first, second = run_plan(plan_of(seed)), run_plan(plan_of(seed))
    assert first.broken == ""
    assert (first.story, first.turns) == (second.story, second.turns)
