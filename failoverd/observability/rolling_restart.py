"""Builds the JSON documents that describe a rolling restart."""

from dataclasses import asdict

from failoverd.core.commands.rolling_restart import (
    plan_restart,
    restart_to_resume,
    why_primary_stays,
)
from failoverd.core.failover.planned_loss import TO_ACCEPT
from failoverd.core.policy import Policy
from failoverd.core.reporting.rolling_restart import (
    plan_lines,
    resume_command,
    step_detail,
    step_text,
)
from failoverd.core.state.events import OperatorRestarts
from failoverd.core.state.machine import Machine
from failoverd.core.state.rolling_restart import RollingStep
from failoverd.observability.documents import RestartPlan, RollingRestartStatus


def rolling_restart_status(machine: Machine, policy: Policy) -> RollingRestartStatus | None:
    plan = machine.rolling_restart
    if plan is None:
        return None
    return {
        "id": plan.id,
        "by": plan.by,
        "request": asdict(plan.request),
        "step": str(plan.step),
        "remaining": list(plan.remaining),
        "done": list(plan.done),
        "sentence": step_text(plan),
        "detail": step_detail(machine, plan, policy),
        "awaits_program": plan.step is RollingStep.PROGRAM and plan.awaits_client,
        "awaits_client": plan.awaits_client,
        "boot_id": plan.boot_id,
        "command": resume_command(plan.request),
    }


def restart_plan_document(
    machine: Machine, command: OperatorRestarts, policy: Policy
) -> RestartPlan:
    """Return what `failoverd restart` would do now, or why it would be refused."""
    plan = plan_restart(machine, command, policy)
    if isinstance(plan, str):
        return {"refused": plan, "nodes": [], "steps": [], "done": [], "resumes": False,
                "primary_by": None, "reboots": False}  # fmt: skip
    restarts_primary = plan.primary in plan.remaining
    steps = list(plan_lines(plan, command.next_starts))
    if restarts_primary and (why := why_primary_stays(machine, command, policy)):
        steps[-1] += f" {plan.primary} stays the primary, because {why}. {TO_ACCEPT}"
    return {
        "refused": None,
        "nodes": list(plan.remaining),
        "steps": steps,
        "done": list(plan.done),
        "resumes": restart_to_resume(machine, command.request) is not None,
        "primary_by": str(plan.method_for(plan.primary)) if restarts_primary else None,
        "reboots": plan.request.reboot,
    }
