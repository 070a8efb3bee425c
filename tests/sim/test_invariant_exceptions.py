"""An invariant that has an exception still detects a defect just outside that exception."""

# ruff: noqa: PLC0415 - the simulator must be imported after the defect is planted

import pytest

from tests.sim.mutations.catalog import MUTATIONS
from tests.sim.mutations.defect import Mutation
from tests.sim.mutations.mutate import forked
from tests.sim.mutations.planting import plant

LIMIT_S = 120.0
CATALOG = {mutation.name: mutation for mutation in MUTATIONS}
REJOINED_NODE_FORGOTTEN = Mutation(
    "rejoined-node-forgotten",
    "*rebuilt, *left_behind}\n",
    "*rebuilt, *left_behind, *(n for n in policy.nodes if not machine.view.report(n).heard)}\n",
    "A full keeper drops the WAL that a former primary needs, although that node had caught up.",
)
SECOND_PROBE_AT_ONCE = Mutation(
    "second-probe-at-once",
    "TWO_LOOKS_APART_S = 0.15",
    "TWO_LOOKS_APART_S = 0.01",
    "A crash counts after the threshold's number of rounds, although no time has passed.",
)
LOSS_NOT_REPORTED = Mutation(
    "loss-not-reported",
    "return exact_loss(loss, end, confirmed.switch_point)",
    "return replace(exact_loss(loss, end, confirmed.switch_point), lost_bytes=0)",
    "The report omits the loss of commits that did not wait for a standby.",
)


def rejoined_node_leaves_again():
    from tests.sim.scenarios.catalog import Fault, plan
    from tests.sim.scenarios.keeper import keeper_plan

    leaves = Fault(22.0, "power loss", "a standby", 15.0)
    return keeper_plan(
        plan, Fault(8.0, "crash", "writer"), leaves, keeper_records=24, trouble_ends=40.0
    )


def freeze_by_a_daemon_that_dies():
    from tests.sim.mutations.mutate import known
    from tests.sim.scenarios.catalog import scenarios

    return dict(scenarios())[known()["beside-another-daemon"].seed]


def crash_with_a_threshold_of_two_rounds():
    from tests.sim.scenarios.catalog import Fault, plan, policy

    return plan(Fault(5.5, "crash", "writer"), policy=policy(failures=2))


def loss_of_commits_that_did_not_wait():
    from tests.sim.model.plan import plan_of

    return plan_of(5236)


def violation(scenario, defect=None):
    assert defect is None or plant(defect)
    from tests.sim.simulation import run_plan

    return run_plan(scenario()).broken


@pytest.mark.long
@pytest.mark.timeout(LIMIT_S + 60)
@pytest.mark.parametrize(
    ("scenario", "defect", "message"),
    [
        (rejoined_node_leaves_again, REJOINED_NODE_FORGOTTEN, "beyond every standby's"),
        (freeze_by_a_daemon_that_dies, CATALOG["beside-another-daemon"], "frozen by others"),
        (crash_with_a_threshold_of_two_rounds, SECOND_PROBE_AT_ONCE, "after one look"),
        (loss_of_commits_that_did_not_wait, LOSS_NOT_REPORTED, "is proven, and commits"),
    ],
)
@pytest.mark.campaign
def test_scenario_violates_the_invariant_only_with_the_defect(scenario, defect, message):
    assert violation(scenario) == ""
    assert message in forked(lambda: violation(scenario, defect), LIMIT_S)
