"""What the status tells an operator about a node that is out of service."""

from failoverd.core.facts.values import Now, WallTime
from failoverd.core.reporting.advice import why_node_is_out
from failoverd.core.reporting.way_back import way_back


def advice_for(machine, node, policy) -> str:
    """Return the node's notes, and then a line for each of its commands."""
    now = Now(machine.view.report(node).began_at, WallTime(0.0))
    steps = (step for step in way_back(machine, now, policy).steps if step.node == node)
    lines = [f"{step.summary[:-1]}: {step.command}" for step in steps if step.command]
    return "\n".join(filter(None, [why_node_is_out(machine, node, policy), *lines]))
