"""Checks that applications reach the primary now, and could reach any node that replaces it."""

from functools import partial

from failoverd.core.facts.values import NodeName, TargetName
from failoverd.core.readiness import decisions
from failoverd.core.readiness.concerns import Concern
from failoverd.core.readiness.end_to_end import Reach, RedirectProblem
from failoverd.core.readiness.fixes import here
from failoverd.core.readiness.survey import (
    Check,
    OfCluster,
    OfNode,
    Row,
    Survey,
    fails,
    not_known,
    passes,
    warns,
)

TARGET_FIX = here(
    "correct this entry of the `redirect` section, or its `endpoint`"
    " (docs/redirect.md#verification)"
)


def _problems(survey: Survey, node: NodeName | None) -> list[tuple[TargetName, RedirectProblem]]:
    return [
        (name, problem)
        for name, problems in sorted(survey.end_to_end.problems.items())
        for problem in problems
        if problem.node == node
    ]


def _judge(concern: Concern, problems: list[tuple[TargetName, RedirectProblem]]) -> Check:
    is_certain = any(problem.is_certain for _, problem in problems)
    concern = next((problem.hazard for _, problem in problems if problem.hazard), concern)
    verdict = fails if is_certain else partial(warns, concern)
    fixes = dict.fromkeys(fix for _, problem in problems for fix in problem.fixes)
    return verdict("; ".join(f"{name}: {problem.sentence}" for name, problem in problems), *fixes)


def end_to_end(survey: Survey) -> Check | None:
    """A test connection through each proxy, virtual IP or DNS name reaches the primary.

    failoverd must also be allowed to change them.
    """
    results = sorted(survey.end_to_end.targets.items())
    problems = [
        (name, RedirectProblem(result.detail, (TARGET_FIX,)))
        for name, result in results
        if result.reach is Reach.FAILED
    ] + _problems(survey, None)
    if problems:
        return _judge(decisions.UNCERTAIN_ROUTE, problems)
    summary = "; ".join(f"{name} is {result.sentence}" for name, result in results)
    if any(result.timed_out for _, result in results):
        return warns(decisions.UNCERTAIN_ROUTE, summary, TARGET_FIX)
    return passes(summary) if summary else None


def redirect_to_node(survey: Survey, node: NodeName) -> Check | None:
    """Each proxy, virtual IP or DNS name could be pointed at this node after a failover."""
    if not survey.end_to_end.problems or survey.policy.nodes[node].never:
        return None
    problems = _problems(survey, node)
    return (
        _judge(decisions.UNCERTAIN_REDIRECT, problems)
        if problems
        else passes("no problem was found that would prevent routing clients to this node")
    )


def application(survey: Survey) -> Check | None:
    """The configured `application` can connect to the primary and run its test query."""
    result = survey.end_to_end.application
    if result is None:
        return None
    if result.reach is Reach.FAILED:
        return fails(
            result.detail,
            here(
                "correct the `application` section, or give its role access"
                " (docs/redirect.md#the-application)"
            ),
        )
    return (passes if result.reach is Reach.VERIFIED else not_known)(result.detail)


def application_login(survey: Survey, node: NodeName) -> Check | None:
    """The login and query in the `application` section work on every standby, as on the primary."""
    errors, primary = survey.end_to_end.login_errors, survey.primary
    if node not in errors or primary is None or node == primary:
        return None
    if not errors[node]:
        return passes("the application's login and query work")
    if errors.get(primary):
        return warns(
            decisions.UNTESTED_APPLICATION,
            f"the application cannot be tested on {node} ({errors[node]}), because it also fails"
            f" directly on the primary {primary}",
            here("allow the application's role to log in from failoverd's host, in pg_hba.conf"),
        )
    return fails(
        f"the application works on {primary}, but not on {node}: {errors[node]}",
        here(f"give {node} the pg_hba.conf rules, certificate and extensions of {primary}"),
    )


ROWS: tuple[Row, ...] = (
    OfCluster(end_to_end),
    OfNode(redirect_to_node),
    OfCluster(application),
    OfNode(application_login),
)
