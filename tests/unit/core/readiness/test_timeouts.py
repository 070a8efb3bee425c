"""A check whose probe times out never passes, and shows its last result with that result's age."""

from dataclasses import replace

import pytest

from failoverd.cli.check import check_lines
from failoverd.core.readiness import steps
from failoverd.core.readiness.checks import NAMES, run_checks
from failoverd.core.readiness.end_to_end import Reach, RedirectProblem, Verification
from failoverd.core.readiness.survey import Verdict
from failoverd.core.readiness.timeouts import RECENT_S, with_kept_problems
from failoverd.observability.status_document import readiness_document, status_document
from tests.support.builders import watching
from tests.support.health import checked
from tests.support.readiness import as_client, checks_of, healthy, of_host
from tests.support.scripted_failover import PG1, PG2

STEPS = [
    steps.SERVER, steps.HOST, steps.SIZE, steps.DATABASES, steps.REHEARSAL, steps.COMPARISON,
    *steps.OF_HOST, *steps.OF_REHEARSAL, *steps.OF_COMPARISON,
]  # fmt: skip


def problems(survey):
    daemon = watching()
    health = checked(daemon, run_checks(survey))
    status = status_document("main", daemon.machine, daemon.now, daemon.policy, health=health)
    return [(item["level"], item["sentence"]) for item in status["verdict"]["problems"]]


@pytest.mark.parametrize("step", STEPS, ids=lambda step: step.name)
def test_kept_result_is_a_warning_with_its_age_and_leaves_the_verdict_alone(step):
    assert set(step.checks) <= set(NAMES)
    survey = replace(healthy(), timeouts={(PG2, step): 40.0})
    pairs = zip(run_checks(healthy()), run_checks(survey), strict=True)
    changed = [(before, after) for before, after in pairs if before != after]
    assert changed
    for before, after in changed:
        assert (after.verdict, after.node) == (Verdict.WARN, PG2)
        assert after.sentence.endswith(f"the last result is 40 s old: {before.sentence}")
    assert problems(survey) == []


@pytest.mark.parametrize("age_s", [None, RECENT_S + 1])
@pytest.mark.parametrize("step", [s for s in STEPS if s.is_vital], ids=lambda step: step.name)
def test_vital_step_without_a_recent_result_degrades_the_cluster(step, age_s):
    survey = replace(healthy(), timeouts={(PG2, step): age_s})
    assert problems(survey) == [("degraded", "Some checks time out: see `failoverd check`.")]


def test_check_prints_a_timeout_once_unless_it_lists_everything():
    survey = replace(healthy(), timeouts={(PG2, steps.HOST): 40.0})
    document = readiness_document(run_checks(survey), (), 0)
    (brief,), full = (
        [line for line in check_lines("main", document, everything=flag) if "timed out" in line]
        for flag in (False, True)
    )
    assert f" and {len(full) - 1} more: probing the host timed out" in brief


def test_kept_failure_stays_a_failure():
    survey = of_host(PG1, missing_extensions=("shop.postgis",))(healthy())
    survey = replace(survey, timeouts={(PG1, steps.DATABASES): 10 * RECENT_S})
    assert checks_of(survey, "extensions")[0].failed


def test_check_of_some_databases_says_how_many():
    survey = of_host(PG1, inspected_databases=200, database_count=250)(healthy())
    check = checks_of(survey, "extensions")[0]
    assert check.is_note and "200 of 250 databases" in check.sentence


def test_connection_test_that_times_out_does_not_pass():
    silent = Verification(Reach.UNVERIFIED, "no answer", timed_out=True)
    survey = as_client(targets={"haproxy": silent})(healthy())
    assert checks_of(survey, "end_to_end")[0].verdict is Verdict.WARN


def test_problem_of_a_redirect_target_outlasts_a_timeout():
    timeout = RedirectProblem("timed out", is_certain=False, timed_out=True)
    kept = with_kept_problems((timeout,), (RedirectProblem("sudo refuses"),), 40)
    assert kept == (timeout, RedirectProblem("the last result is 40 s old: sudo refuses"))
