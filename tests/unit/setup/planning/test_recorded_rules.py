"""Setup keeps the pg_hba.conf rules of a node that it has skipped."""

import pytest

from failoverd.setup.planning.plan import with_recorded_rules
from failoverd.setup.steps import steps
from tests.support.inspected_hosts import pair


@pytest.mark.parametrize(
    ("needed", "written"),
    [(["pg2"], ["pg1", "pg2"]), (["pg2", "pg3"], ["pg2", "pg3", "pg1"])],
    ids=["nothing new", "a new rule"],
)
def test_recorded_rules_are_kept_and_reordered_only_for_a_new_one(needed, written):
    step = steps.access_rules(pair()[0], needed, "block")
    step = with_recorded_rules(step, {"block": {"rules": "pg1\npg2"}})
    assert step.arguments["rules"].splitlines() == written
