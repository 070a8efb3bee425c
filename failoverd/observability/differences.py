"""Build the JSON document of `failoverd diff`."""

from failoverd.core.facts.values import NodeName
from failoverd.core.readiness.comparison.difference import Consequence, Difference
from failoverd.core.readiness.difference_checks import comparison_of, differences_of
from failoverd.core.readiness.steps import COMPARISON, OF_COMPARISON
from failoverd.core.readiness.survey import Survey
from failoverd.observability.documents import Differences, NodeDifference, StandbyDifferences
from failoverd.text import span


def differences_document(survey: Survey) -> Differences:
    """Return how each standby differs from the primary."""
    return {
        "primary": survey.primary,
        "standbys": {node: _standby(survey, node) for node in survey.standbys},
    }


def _standby(survey: Survey, node: NodeName) -> StandbyDifferences:
    is_candidate = not survey.policy.nodes[node].never
    if survey.awaiting_upgrade & {survey.primary, node}:
        gap = "everything (the major upgrade is not finished; run failoverd setup)"
        return {
            "candidate": is_candidate,
            "compared": False,
            "not_compared": [gap],
            "differences": [],
        }
    comparison = comparison_of(survey, node)
    gaps = [_why_not_compared(survey, node)] if comparison is None else comparison.not_compared
    timeouts = [
        f"the latest changes ({step.activity} timed out"
        + (")" if age_s is None else f"; the last result is {span(age_s)} old)")
        for (name, step), age_s in survey.timeouts.items()
        if name == node and step in (COMPARISON, *OF_COMPARISON)
    ]
    return {
        "candidate": is_candidate,
        "compared": comparison is not None and (node, COMPARISON) not in survey.timeouts,
        "not_compared": [*gaps, *timeouts],
        "differences": [_difference(survey, item) for item in differences_of(survey, node)],
    }


def _why_not_compared(survey: Survey, node: NodeName) -> str:
    if survey.primary is None:
        return "everything (the primary is not known)"
    for name in (survey.primary, node):
        if name not in survey.found.servers:
            return f"everything (PostgreSQL on {name} did not respond)"
    return "everything (the settings could not be read; run failoverd check)"


def _difference(survey: Survey, item: Difference) -> NodeDifference:
    is_harmful = item.consequence in (Consequence.FAILURE, Consequence.WARNING)
    return {
        "key": item.key,
        "consequence": item.consequence,
        "accepted": item.is_accepted(survey.accepted_differences),
        "after_restart": item.after_restart,
        "primary": item.primary,
        "standby": item.standby,
        "effect": item.effect,
        "fix": "\n".join(map(str, item.fixes)) if is_harmful else "",
    }
