"""A node is judged as it would be in the other role, and after a reboot."""

from dataclasses import replace

import pytest

from failoverd.core.readiness.rehearsal_results import RoleFacts
from failoverd.core.readiness.survey import Verdict
from tests.support.readiness import checks_of, healthy, policy, rehearsed
from tests.support.scripted_failover import PG1, PG2

STANDBY = ("standby.signal",)


def result_of(survey, node):
    (check,) = [check for check in checks_of(survey, "other_role") if check.node == node]
    return check


@pytest.mark.parametrize(
    ("node", "role", "verdict", "text"),
    [
        (PG1, RoleFacts({"recovery_target_time": "2020-01-01"}), "warn", "as a standby this node"),
        (PG1, RoleFacts({"recovery_min_apply_delay": "1h"}), "warn", "replay WAL late"),
        (PG1, RoleFacts({"hot_standby": "True", "recovery_min_apply_delay": "0s"}), "pass", ""),
        (PG1, RoleFacts({}, ("recovery.signal",)), "warn", "would go into recovery"),
        (PG1, RoleFacts({}, (), ("pg_notify",)), "warn", "a restart could fail"),
        (PG2, RoleFacts({}, STANDBY, ("pg_wal",)), "fail", "a promotion or a restart"),
        (PG2, RoleFacts({"recovery_target_timeline": "1"}, STANDBY), "warn", "after a restart"),
        (PG2, RoleFacts({"recovery_min_apply_delay": "1h"}, STANDBY), "pass", ""),
        (PG2, None, "unknown", "has not completed"),
    ],
)
def test_settings_and_files_are_judged_for_the_other_role(node, role, verdict, text):
    check = result_of(rehearsed(node, role=role)(healthy()), node)
    assert check.verdict == verdict
    assert text in check.sentence


def test_recovery_target_is_intended_on_a_node_that_is_never_promoted():
    survey = rehearsed(PG2, role=RoleFacts({"recovery_target_name": "x"}, STANDBY))(healthy())
    assert result_of(survey, PG2).verdict is Verdict.WARN
    never = replace(survey.policy.nodes[PG2], never=True)
    survey = policy(nodes={**survey.policy.nodes, PG2: never})(survey)
    assert result_of(survey, PG2).verdict is Verdict.PASS


def test_node_promoted_during_its_rehearsal_is_not_told_to_create_standby_signal():
    assert result_of(rehearsed(PG1, in_recovery=True)(healthy()), PG1).verdict is Verdict.PASS
