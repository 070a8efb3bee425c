"""Prints the timeline of a run, and shrinks a failing run to its fewest faults."""

import dataclasses
import re
from dataclasses import replace

from tests.sim.faults.catalog import shorter
from tests.sim.model.plan import Plan
from tests.sim.simulation import Outcome, run_plan


def shrink(plan: Plan, tries: int = 200) -> Plan:
    """Return the plan with the fewest and shortest faults that violates the same invariant."""
    rule = _rule(run_plan(plan).broken)
    while True:
        for fewer in shorter(plan.faults):
            tries -= 1
            smaller = replace(plan, faults=fewer)
            if _rule(run_plan(smaller).broken) == rule:
                plan = smaller
                break
            if tries <= 0:
                return plan
        else:
            return plan


def _rule(broken: str) -> str:
    """Return the violation's message without node names and numbers."""
    return " ".join(w for w in broken.split() if w.isalpha())[:60]


def kind_of(broken: str) -> str:
    """Return what the violations of one kind have in common."""
    kind = re.sub(r"\bpg\d\b", "NODE", broken.split(" -- ", maxsplit=1)[0])
    return re.sub(r"\[.*?\]|\b[\d./A-F]*\d[\d./A-F]*\b|(?<=\bd)\d", "N", kind)[:140]


def format_run(outcome: Outcome, plan: Plan) -> str:
    """Format a run as its plan followed by one line for each event."""
    cluster = ", ".join(
        f"{f.name}={getattr(plan, f.name)}"
        for f in dataclasses.fields(plan)
        if f.name not in ("faults", "policy", "seed", "losses")
    )
    lines = [f"seed {plan.seed}: {outcome.broken or 'nothing was broken'}", cluster]
    lines += [f"  {fault}" for fault in (*plan.faults, *plan.losses)]
    lines += [f"{at:8.3f}  {who:<10} {what}" for at, who, what in outcome.story]
    return "\n".join(lines)
