"""Describe a rolling restart for the log, `failoverd status` and `failoverd restart`."""

from collections.abc import Iterator, Mapping

from failoverd.core.facts.values import NodeName
from failoverd.core.policy import Policy
from failoverd.core.reconcile.rolling_restart import awaits_next_poll, why_waiting
from failoverd.core.reporting.message import Message
from failoverd.core.state import events
from failoverd.core.state.machine import Machine
from failoverd.core.state.rolling_restart import (
    PROGRAM_PLACEHOLDER,
    NextStart,
    ProgramOutcome,
    RestartMethod,
    RestartRequest,
    RollingRestart,
    RollingStep,
)
from failoverd.text import listed, shell_word

_STEP_TEXTS = {
    RollingStep.WAITING: "Next is {node}",
    RollingStep.DRAINING: "Preparing to stop {node}",
    RollingStep.PROGRAM: "Running the --run command on {node}",
    RollingStep.CHECKPOINT: "Running a checkpoint on {node}",
    RollingStep.PAUSING: "Pausing the clients of {node}",
    RollingStep.RESTARTING: "Restarting {node}",
    RollingStep.SWITCHING: "Switching over from {node}",
    RollingStep.VERIFYING: "Checking {node}",
    RollingStep.REBOOTING: "Rebooting {node}",
    RollingStep.CHECKING: "Running the readiness checks on {node}",
}

_STEPS_THAT_WAIT = (RollingStep.WAITING, RollingStep.DRAINING, RollingStep.VERIFYING)


def step_text(plan: RollingRestart) -> str:
    return str(step_message(plan))


def step_message(plan: RollingRestart) -> Message:
    """Describe the current step of a rolling restart, or how it ended."""
    if plan.step is RollingStep.FINISHED:
        verb = "Rebooted" if plan.request.reboot else "Restarted"
        restarted = f"{verb} {listed(plan.done)}" if plan.done else "No node needed a restart"
        return Message("The rolling restart is complete.", f"{restarted}.")
    if plan.step is RollingStep.STOPPED:
        return Message(f"The rolling restart stopped at {plan.node}, because {plan.failure}")
    position = f"{len(plan.done) + 1} of {len(plan.done) + len(plan.remaining)}"
    step = _STEP_TEXTS[plan.step].format(node=plan.node)
    return Message(f"Rolling restart, node {position}: {step}.")


def step_detail(machine: Machine, plan: RollingRestart, policy: Policy) -> str:
    """Describe what a rolling restart is waiting for, or why its last attempt failed.

    Return "" if the name of the current step says enough.
    """
    if plan.step is RollingStep.RESTARTING:
        return plan.failure
    if plan.step is RollingStep.SWITCHING and machine.scheduled and machine.scheduled.failure:
        return f"{machine.scheduled.failure}. It will be tried again"
    has_detail = plan.step in _STEPS_THAT_WAIT and not awaits_next_poll(machine, plan)
    return why_waiting(machine, plan, policy) if has_detail else ""


def resume_command(request: RestartRequest) -> str:
    """Return the command line that resumes a rolling restart that has stopped.

    The daemon never receives the operator's `--run` command, so a placeholder is shown for it.
    """
    words = (
        "failoverd restart",
        "" if request.node is None else shell_word(request.node),
        "--if-pending" if request.if_pending else "",
        "--lose-slots" if request.lose_slots else "",
        "--force" if request.force else "",
        "--reboot" if request.reboot else "",
        f"--run {PROGRAM_PLACEHOLDER}" if request.program_digest else "",
    )
    return " ".join(filter(None, words))


def plan_lines(plan: RollingRestart, starts: Mapping[NodeName, NextStart]) -> Iterator[str]:
    """Yield a sentence for each node that the rolling restart will restart, in order."""
    program = "run the --run command on {node} and " if plan.request.program_digest else ""
    successor = " or ".join(plan.successors)
    texts = {
        RestartMethod.STANDBY: f"{program}restart the standby {{node}}",
        RestartMethod.SWITCHOVER: f"switch over to {{successor}}, then {program}start {{node}} as a"
        " standby",
        RestartMethod.IN_PLACE: f"{program}restart the primary {{node}} in place",
    }
    if plan.request.reboot:
        reboot = f"{program}reboot {'it' if program else '{node}'}"
        texts = {
            RestartMethod.STANDBY: f"{reboot}, then wait until it has caught up",
            RestartMethod.SWITCHOVER: f"switch over to {{successor}}, then {reboot}. It rejoins as"
            " a standby",
        }
    for node in plan.remaining:
        start = starts.get(node, NextStart())
        changes = [*([f"PostgreSQL {start.version}"] if start.version else []), *start.pending]
        text = texts[plan.method_for(node)].format(node=node, successor=successor)
        if plan.boot_id and node == plan.node:
            text = f"complete the reboot of {node}, without repeating one that has taken place"
        yield f"{text[0].upper()}{text[1:]}{f' (for {listed(changes)})' if changes else ''}."


def restart_command_text(command: events.RestartCommand) -> str:
    match command:
        case events.OperatorRestarts(by=by, request=request):
            return f"{by} requested a restart of {request.node or 'the cluster'}."
        case events.OperatorCancelsRestart(by=by):
            return f"{by} cancelled the rolling restart."
        case events.OperatorReportsProgram(by=by, node=node, outcome=outcome, step=step):
            if (step, outcome) == (RollingStep.REBOOTING, ProgramOutcome.SUCCEEDED):
                return f"{by} is rebooting {node}."
            work = {RollingStep.REBOOTING: "reboot", RollingStep.CHECKING: "readiness check"}
            verb = "is still running" if outcome is ProgramOutcome.RUNNING else outcome
            return f"The {work.get(step, '--run command')} that {by} started on {node} {verb}."
