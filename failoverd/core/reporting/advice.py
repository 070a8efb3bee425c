"""Tell operators what to expect of an unhealthy primary, and why a node is out of service.

The steps to take are in way_out.py and way_back.py.
"""

from collections.abc import Iterator

from failoverd.core.diagnosis.commit_stall import has_fit_standby
from failoverd.core.diagnosis.diagnosis import (
    FINE,
    GONE,
    ROW_OF,
    Diagnosis,
    FailsOver,
    governing_setting,
)
from failoverd.core.diagnosis.starting_standby import is_replay_stuck, start_obstacle
from failoverd.core.diagnosis.stranded import has_unknown_upstream, is_stalled, lacks_upstream
from failoverd.core.facts.values import NodeName, Now
from failoverd.core.failover.planned_loss import loss_after_stop
from failoverd.core.failover.preview import FailoverPreview
from failoverd.core.failover.stalled_primary import time_to_failover_s, was_repeated
from failoverd.core.policy import Choice, Policy, RejoinChoice
from failoverd.core.reconcile.crash_restarts import is_restarting_primary
from failoverd.core.reconcile.rejoins import LEFT_OUT, has_rows_to_keep, rejoins_by_itself
from failoverd.core.state.jobs import Job
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Suspect
from failoverd.text import as_sentence, shell_word, span

_UNDECIDED = (Diagnosis.BLIND, Diagnosis.MISCONFIGURED, Diagnosis.PARTITIONED, Diagnosis.UNCLEAR)
"""The diagnoses of a primary that failoverd itself has seen neither running nor failed."""


def expectation(
    machine: Machine, preview: FailoverPreview, now: Now, policy: Policy, *, has_steps: bool = False
) -> str:
    """Describe whether and when an unhealthy primary will be replaced.

    Return "" if the primary is healthy or a failover is in progress.
    """
    condition = _failover_condition(machine)
    if condition is None:
        return ""
    left_s = time_to_failover_s(machine, policy)
    if left_s and not preview.obstacles and not was_repeated(machine, now):
        period = span(max(1, round(left_s)))
        return f"If it cannot commit for another {period}, {preview.candidate} will be promoted."
    if left_s or condition is FailsOver.AT_ONCE:
        obstacle = next(iter(preview.obstacles), "")
        return obstacle and f"No automatic failover is possible now: {obstacle}."
    stall = machine.memory.commit_stall
    if stall and not has_fit_standby(stall) and machine.diagnosis not in GONE:
        return "There will be no automatic failover until a standby can write."
    if condition is FailsOver.NEVER:
        # A step can make the diagnosis clear, and so set off a failover.
        is_moot = has_steps and machine.diagnosis is Diagnosis.UNCLEAR
        primary = machine.memory.primary or "the primary"
        state = f"{primary} is running"
        if machine.diagnosis in _UNDECIDED:
            state = f"failoverd cannot tell whether {primary} has failed"
        return "" if is_moot else f"There will be no automatic failover as long as {state}."
    manual_reason = _why_not_automatic(condition, machine, policy)
    if manual_reason:
        return f"There will be no automatic failover, because {manual_reason}."
    if is_restarting_primary(machine, policy):
        return "No failover begins while it is being restarted."
    if preview.obstacles:
        return f"No automatic failover is possible now: {preview.obstacles[0]}."
    losses = [loss_after_stop(machine, node, policy) for node in machine.standbys(policy)]
    if losses and all(losses):
        return f"There will be no automatic failover, because it would lose {losses[0]}."
    since = machine.memory.shutting_down_since
    if condition is FailsOver.WHEN_SHUTTING_DOWN_FOR_EVER and since is not None:
        left_s = max(1.0, since + policy.recovery_limit_s - machine.primary_report.began_at)
        promotion = f"{span(round(left_s))}, {preview.candidate} will be promoted."
        return f"{_sessions_awaited(machine)}If the shutdown lasts for another {promotion}"
    after_s = {
        FailsOver.BY_HALF_HUNG_POLICY: policy.half_hung_after_s,
        FailsOver.AFTER_RECOVERY_LIMIT: policy.recovery_limit_s,
    }.get(condition, policy.threshold_s)
    return f"If this lasts for {span(after_s)}, {preview.candidate} will be promoted."


def _sessions_awaited(machine: Machine) -> str:
    """Say how many sessions a smart shutdown is waiting for, with a final space, or return ""."""
    server = machine.primary_report.server
    count = 0 if server is None else server.application_sessions
    sessions = "1 session is" if count == 1 else f"{count} sessions are"
    return f"{sessions} still open. " if count else ""


def _failover_condition(machine: Machine) -> FailsOver | None:
    """Return the condition under which the current diagnosis triggers a failover.

    Return None if the primary is healthy or a failover is in progress.
    """
    healthy = machine.diagnosis is None or machine.diagnosis in FINE
    if not machine.looked_at or machine.diagnosis is None or healthy or machine.in_procedure:
        return None
    if machine.diagnosis is Diagnosis.BUSY and machine.memory.shutting_down_since is None:
        return FailsOver.NEVER
    return ROW_OF[machine.diagnosis].fails_over


def _why_not_automatic(condition: FailsOver, machine: Machine, policy: Policy) -> str:
    """Return the setting or other failover manager that prevents an automatic failover, or ""."""
    if isinstance(machine.state, Suspect) and machine.state.would:
        return machine.other_managers_text or f"failover.mode is {policy.mode}"
    key, choice = governing_setting(condition, policy)
    if choice is not Choice.WAIT:
        return ""
    is_stall = condition in (FailsOver.BY_HALF_HUNG_POLICY, FailsOver.BY_UNWRITABLE_POLICY)
    lacks_rule = is_stall and policy.max_commit_stall_s is None
    return "failover.max_commit_stall is off" if lacks_rule else f"{key} is wait"


def why_node_is_out(machine: Machine, node: NodeName, policy: Policy) -> str:
    """Return what an operator must know about a node that is no streaming standby, or ""."""
    report, job, name = machine.view.report(node), machine.jobs.get(node), shell_word(node)
    if node == machine.memory.primary or (job is not None and job.job is Job.REJOINING):
        return ""
    if report.lacks_data_directory:
        return f"{node} has {report.host.look.detail}."
    lines, count = list(_why_not_streaming(machine, node, policy)), machine.divergences.get(node)
    commits = count.divergence if count and count.divergence and count.divergence.commits else None
    is_left_out = job is not None and job.job in LEFT_OUT and not job.failures
    if not (commits and is_left_out) or machine.memory.may_have_lost_commits(node):
        return "\n".join(lines)
    if has_rows_to_keep(machine, node):
        lines.append(
            f"{commits.sentence}. A full copy keeps them for inspection (docs/repairs.md)."
        )
    elif node in machine.memory.maintenance and policy.rejoin is RejoinChoice.AUTO:
        lines.append(f"{commits.sentence}. It is rewound when its maintenance ends.")
    elif rejoins_by_itself(machine, node, policy):
        lines.append(
            f"{commits.sentence}. To put off its rewind and inspect that data (docs/repairs.md):"
            f" failoverd maintenance on {name}"
        )
    else:
        lines.append(f"{commits.sentence}, which a rejoin discards.")
    return "\n".join(lines)


def _why_not_streaming(machine: Machine, node: NodeName, policy: Policy) -> Iterator[str]:
    """Yield why a running standby does not stream."""
    report, job = machine.view.report(node), machine.jobs.get(node)
    server, facts = report.server, report.host.facts
    if is_stalled(server) and facts is not None and facts.last_error:
        yield f"The last error in the log of {node} is {facts.last_error}"
    if (job is not None and job.job in LEFT_OUT) or node in machine.memory.forked:
        return
    if obstacle := start_obstacle(report, machine.memory.installations.get(node)):
        yield as_sentence(f"{node} {obstacle.problem}")
    elif server is not None and has_unknown_upstream(machine.view, node, policy):
        address = f"{server.upstream_host}:{server.upstream_port}"
        yield f"{node} tries to stream from {address}, which is no other node's configured address."
    elif server is not None and job is None and lacks_upstream(server):
        yield f"The primary_conninfo of {node} names no host."
    elif job is None and is_replay_stuck(report, machine.memory):
        yield f"{node} neither replays WAL nor tries to stream. Its restore_command may be hanging."
