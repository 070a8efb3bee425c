"""Every action has a harmless trial run (rehearsal). Failed logins are rated by consequence."""

from dataclasses import replace
from typing import get_args

import pytest

from failoverd.core.readiness import rehearsal_checks
from failoverd.core.readiness.checks import NAMES
from failoverd.core.readiness.rehearsal_results import LoginPurpose
from failoverd.core.readiness.survey import Verdict
from failoverd.core.state.effects import Effect
from failoverd.effects.perform import PERFORMED_BY
from tests.docs.rehearsals import REHEARSALS
from tests.support.readiness import (
    PG3,
    checks_of,
    finds,
    healthy,
    host,
    login_fails,
    policy,
    rehearsal,
    setting,
)
from tests.support.scripted_failover import PG1, PG2

OWN, ROLE = LoginPurpose.FOLLOW, LoginPurpose.STREAM_AS_ROLE


def test_every_effect_has_a_rehearsal():
    """If this fails, add a row to REHEARSALS with the readiness checks that try the new action."""
    assert set(REHEARSALS) == set(get_args(Effect)) | set(PERFORMED_BY)


def test_every_rehearsal_is_reported_by_existing_checks():
    for effect, row in REHEARSALS.items():
        assert row.how.endswith("."), effect
        assert row.checks, effect
        assert set(row.checks) <= set(NAMES), effect
    assert {name for row in REHEARSALS.values() for name in row.checks} >= rehearsal_checks.NAMES


def trio():
    survey = healthy()
    nodes = {**survey.policy.nodes, PG3: replace(survey.policy.nodes[PG2], host="192.0.2.13")}
    return finds(
        servers={**survey.found.servers, PG3: survey.found.servers[PG2]},
        hosts={**survey.found.hosts, PG3: host()},
        rehearsals={node: rehearsal(node, *(nodes.keys() - {node})) for node in nodes},
    )(policy(nodes=nodes)(survey))


def login_of_pg3(survey):
    (check,) = [check for check in checks_of(survey, "replication_login") if check.node == PG3]
    return check


@pytest.mark.long
def test_failed_login_is_a_failure_only_if_commits_would_hang():
    quorum = setting(PG2, "synchronous_standby_names", "ANY 1 (pg1, pg2, pg3)")
    assert login_of_pg3(quorum(trio())).verdict is Verdict.PASS
    with_fallback = login_of_pg3(login_fails(PG3, OWN)(quorum(trio())))
    assert with_fallback.verdict is Verdict.WARN
    assert "would make the standby log in as the `replication` role" in with_fallback.sentence
    asynchronous = login_of_pg3(login_fails(PG3, OWN, ROLE)(trio()))
    assert asynchronous.verdict is Verdict.WARN
    assert "could not follow" in asynchronous.sentence
    hanging = login_of_pg3(login_fails(PG3, OWN, ROLE)(quorum(trio())))
    assert hanging.verdict is Verdict.FAIL
    assert "commits on pg2 would then hang" in hanging.sentence


def test_login_to_a_node_that_is_down_or_never_promoted_is_not_reported():
    survey = login_fails(PG3, OWN)(trio())
    nodes = {**survey.policy.nodes, PG2: replace(survey.policy.nodes[PG2], never=True)}
    assert login_of_pg3(policy(nodes=nodes)(survey)).verdict is Verdict.PASS
    servers = {name: survey.found.servers[name] for name in (PG1, PG3)}
    assert login_of_pg3(finds(servers=servers)(survey)).sentence.startswith(
        "this node logged in to pg1 "
    )


@pytest.mark.long
def test_synchronous_standby_that_would_not_follow_fails_although_another_could_take_over():
    survey = setting(PG3, "recovery_target_timeline", "current")(trio())
    nodes = {**survey.view.nodes, PG3: replace(survey.view.report(PG2), name=PG3)}
    survey = replace(survey, view=replace(survey.view, nodes=nodes))

    def result(change):
        return next(c for c in checks_of(change(survey), "primary_conninfo") if c.node == PG3)

    assert not result(lambda unchanged: unchanged).endangers_cluster
    strict = policy(synchronous_managed=True, synchronous_strict=True)
    for change in (setting(PG2, "synchronous_standby_names", "pg3"), strict):
        assert result(change).failed and result(change).endangers_cluster
        assert "commits would hang after a failover to pg2" in result(change).sentence
