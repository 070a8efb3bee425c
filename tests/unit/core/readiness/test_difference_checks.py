"""The readiness checks report differences by consequence, except those that are accepted."""

from dataclasses import replace

from failoverd.core.facts.cluster import Outcome
from failoverd.core.policy import NodePolicy
from failoverd.core.readiness.checks import failing, run_checks
from failoverd.core.readiness.comparison.compare import compare
from failoverd.core.readiness.comparison.description import Setting
from failoverd.core.readiness.comparison.difference import Comparison
from failoverd.core.readiness.survey import Verdict
from tests.support.descriptions import pair_of
from tests.support.readiness import (
    PG3,
    checks_of,
    differs,
    finds,
    healthy,
    no_server,
    policy,
    sees,
    setting,
)
from tests.support.scripted_failover import PG1, PG2

OTHER_ZONE = differs("timezone", "UTC", "CET")


def test_accepted_difference_is_not_reported():
    survey = sees(PG2, limits=(("max_connections", 200),))(OTHER_ZONE(healthy()))
    accepting = replace(survey, accepted_differences=("TimeZone", "max_*"))
    assert failing(run_checks(survey)) == {"breaking_differences"}
    assert {check.verdict for check in run_checks(accepting)} == {Verdict.PASS}


def test_standby_that_is_never_promoted_is_not_reported():
    survey = OTHER_ZONE(healthy())
    never = policy(nodes={**survey.policy.nodes, PG2: NodePolicy("192.0.2.12", never=True)})
    assert checks_of(never(survey), "breaking_differences") == []


def test_breaking_difference_fails_even_if_another_standby_could_take_over():
    survey = OTHER_ZONE(healthy())
    survey = policy(nodes={**survey.policy.nodes, PG3: NodePolicy("192.0.2.13")})(survey)
    assert not [check for check in run_checks(survey) if check.failed and check.node == PG3]
    assert "breaking_differences" in failing(run_checks(survey))


def test_outdated_or_partial_comparison_is_not_a_pass():
    for comparison in (Comparison(PG3), Comparison(PG1, is_partial=True)):
        survey = finds(comparisons={PG2: comparison})(healthy())
        assert checks_of(survey, "breaking_differences")[0].verdict is Verdict.UNKNOWN


def test_recovery_end_command_is_not_shown():
    survey = setting(PG2, "recovery_end_command", "curl -u a:hunter2")(healthy())
    assert "recovery_end_command is set" in checks_of(survey, "settings")[1].sentence
    assert "hunter2" not in repr(run_checks(survey))


def test_rejoining_node_keeps_its_checks():
    streaming = replace(healthy(), fenced=frozenset({PG2}))
    assert len(run_checks(streaming)) == len(run_checks(healthy()))
    assert checks_of(streaming, "streaming")[0].verdict is Verdict.PASS
    stopped = sees(PG2, receiver=None)(no_server(PG2, Outcome.REFUSED)(streaming))
    assert checks_of(stopped, "streaming")[0].verdict is Verdict.UNKNOWN


def test_missed_set_is_reported_with_one_command_that_repeats_it():
    def altered(value, **more):
        return Setting(value, value, is_altered=True, **more)

    on_primary = {
        "app.key": altered("hash", is_secret=True),
        "jit": Setting("off", "off"),
        "max_connections": Setting("100", "150", needs_restart=True, is_altered=True),
        "recovery_min_apply_delay": altered("1"),
        "work_mem": altered("9216", unit="kB"),
    }
    on_standby = {name: Setting("100", "100") for name in on_primary}
    comparison = compare(pair_of("settings", on_primary, on_standby))
    survey = finds(comparisons={PG2: comparison})(healthy())
    command = "failoverd set max_connections=150 --secret app.key work_mem=9MB"
    assert checks_of(survey, "breaking_differences")[0].fixes[0].command == command
    assert checks_of(survey, "other_differences")[0].sentence.endswith(command)
