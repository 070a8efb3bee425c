"""A fix names `failoverd setup` for what setup installed, and never edits a templated file."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import Outcome
from failoverd.core.readiness.checks import run_checks
from tests.support.readiness import healthy, no_server, of_host
from tests.support.scripted_failover import PG1, PG2

NO_RULE = no_server(
    PG1,
    Outcome.MISCONFIGURED,
    'no pg_hba.conf entry for host "192.0.2.1", user "failoverd", database "postgres"',
)


def commands(check, *faults, roles=("failoverd",), is_templated=False):
    survey = healthy()
    for fault in faults:
        survey = fault(survey)
    survey.found.own = replace(
        survey.found.own, setup_roles=frozenset(roles), has_templated_rules=is_templated
    )
    return next(
        [fix.command for fix in result.fixes]
        for result in run_checks(survey)
        if result.name == check and result.fixes
    )


@pytest.mark.parametrize("is_templated", [False, True])
def test_missing_rule_of_setup_leads_to_setup(is_templated):
    assert commands("sql", NO_RULE, is_templated=is_templated) == ["failoverd setup"]


def test_manual_setup_gets_the_rule_itself():
    (command,) = commands("sql", NO_RULE, roles=())
    assert command.startswith("sed -i")


def test_direct_fix_comes_first_while_a_server_is_down():
    first, second = commands("sql", NO_RULE, no_server(PG2, Outcome.REFUSED))
    assert (first.startswith("sed -i"), second) == (True, "failoverd setup")


def test_other_rule_goes_into_the_template():
    fault = of_host(PG2, local_sql="psql: no pg_hba.conf entry")
    assert commands("local_sql", fault, is_templated=True) == [
        "make the pg_hba.conf template of pg2 apply this rule: local all postgres peer"
    ]
