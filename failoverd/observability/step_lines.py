"""Render the next steps of a status document, for the terminal, the log and notifications."""

from collections.abc import Sequence

from failoverd.core.reporting.next_steps import Action, NextStep
from failoverd.observability.documents import NextStepStatus, Status

STEP_COLUMNS = 100
"""The width of a step's line. Only a command, which must stay whole to be pasted, may be wider."""

_ANNOUNCED_WITH = {"maintenance": "maintenance", "rolling_restart": "restart"}
"""The command behind each excuse for an outage that the first line of the status does not name."""


def step_document(step: NextStep) -> NextStepStatus:
    document: NextStepStatus = {
        "action": str(step.action),
        "summary": step.summary,
        "node": step.node,
        "command": step.command,
        "run_on": step.run_on,
        "risk": step.risk,
        "detail": step.detail,
    }
    if step.preface:
        document["preface"] = step.preface
    return document


def for_cluster(steps: Sequence[NextStepStatus], cluster: str) -> list[NextStepStatus]:
    """Return the steps with `--cluster`, which a daemon with several clusters requires."""
    return [
        {**step, "command": f"{step['command']} --cluster {cluster}"}
        if step["action"] == Action.COMMAND
        else step
        for step in steps
    ]


def shell_line(step: NextStepStatus) -> str:
    """Return a step's command, with the host as a comment, so that both can be pasted."""
    return f"{step['command']}   # on {step['run_on']}" if step["run_on"] else step["command"]


def step_lines(steps: Sequence[NextStepStatus]) -> list[str]:
    """Return one numbered line for each step, followed by lines for its risk and its detail.

    The risk comes first, because the detail may be another choice, with a risk of its own. A
    command that does not fit on the numbered line gets the next one to itself.
    """
    lines: list[str] = []
    for number, step in enumerate(steps, start=1):
        line, below = f"{number}. {step['summary']}", [step["risk"], step["detail"]]
        if step["command"]:
            line, command = f"{line.removesuffix('.')}:", shell_line(step)
            if len(f"{line} {command}") <= STEP_COLUMNS:
                line = f"{line} {command}"
            else:
                below.insert(0, command)
        lines += filter(None, [step.get("preface")])
        lines += [line, *(f"   {text}" for text in below if text)]
    return lines


def steps_heading(status: Status) -> str:
    """Return what must precede the steps so that they are not taken as due, or ""."""
    outage = status["write_outage"]
    excuse = outage["excused_by"] if outage is not None and status["next_steps"] else None
    if not excuse:
        return ""
    command = _ANNOUNCED_WITH.get(excuse)
    means = f" with `failoverd {command}`" if command else ""
    return f"This outage was announced{means}. If you want the writes back now:"


def all_steps(status: Status) -> list[NextStepStatus]:
    """Return the steps that bring the writes back, or else those back to a protected cluster."""
    return status["next_steps"] or status["repair_steps"]


def to_do_lines(status: Status) -> list[str]:
    """Return the lines that tell the operator what to do, if anything."""
    return list(filter(None, [steps_heading(status), *step_lines(all_steps(status))]))
