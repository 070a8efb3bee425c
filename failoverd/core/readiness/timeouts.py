"""Give a timeout of a readiness probe its one meaning: nothing new is known.

The step's last completed result stays until the server stops, restarts or reloads, or the primary
changes. No check that depends on the step passes, and each states the age of that result. The
cluster's verdict changes only if a vital step has no recent result.
"""

from dataclasses import replace

from failoverd.core.readiness.end_to_end import RedirectProblem
from failoverd.core.readiness.fixes import here
from failoverd.core.readiness.steps import HOST, SERVER
from failoverd.core.readiness.survey import Check, OfHost, OfServer, Row, Survey, Verdict
from failoverd.text import span

RECENT_S = 7200.0
"""The age up to which a kept result is trusted. It is twice the longest interval of a probe."""

TIMEOUT_FIX = here(
    "failoverd check", "if the timeout persists, look for overload or a hung service"
)


def with_kept_problems(
    problems: tuple[RedirectProblem, ...], earlier: tuple[RedirectProblem, ...], age_s: float
) -> tuple[RedirectProblem, ...]:
    """Add the last completed result to that of a redirect target's rehearsal that timed out."""
    kept = (item for item in earlier if item not in problems)
    return *problems, *(replace(item, sentence=_aged(item.sentence, age_s)) for item in kept)


def _aged(sentence: str, age_s: float) -> str:
    return f"the last result is {span(age_s)} old: {sentence}"


def with_timeouts(check: Check, row: Row, survey: Survey) -> Check:
    """Return what a check reports, given the steps that have timed out."""
    source = HOST if isinstance(row, OfHost) else SERVER if isinstance(row, OfServer) else None
    late = [
        (step, age_s)
        for (node, step), age_s in survey.timeouts.items()
        if check.node in ("", node)
        if check.name in step.checks or step is source
    ]
    if not late:
        return check
    step, age_s = max(late, key=lambda item: (item[1] is None, item[1] or 0.0))
    opening = f"{step.activity} timed out"
    has_finding = check.verdict in (Verdict.WARN, Verdict.FAIL)
    if age_s is not None:
        sentence = f"{opening}; {_aged(check.sentence, age_s)}"
    elif has_finding or check.is_note:
        sentence = f"{opening}; {check.sentence}"
    else:
        sentence = f"{opening}, and there is no earlier result that still applies"
    is_overdue = any(item.is_vital and (age is None or age > RECENT_S) for item, age in late)
    if has_finding and (check.in_verdict or not is_overdue):
        return replace(check, sentence=sentence)
    fixes = check.fixes or (TIMEOUT_FIX,)
    warning = Check(Verdict.WARN, sentence, fixes, check.name, check.node)
    timed_out = "" if has_finding else step.activity
    return replace(warning, is_problem=is_overdue, is_overdue=is_overdue, timed_out=timed_out)
