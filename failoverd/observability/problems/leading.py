"""The problems of the cluster's state and of its primary, which can keep the writes down."""

from collections.abc import Iterator
from dataclasses import replace

from failoverd.core.diagnosis.diagnosis import FINE, ROW_OF, Diagnosis, fault_text, how_it_stopped
from failoverd.core.facts.values import Now
from failoverd.core.failover.election import NO_CANDIDATE_TEXT
from failoverd.core.failover.resuming import resume_warning
from failoverd.core.policy import Policy
from failoverd.core.reconcile.rolling_restart import is_primary_down_on_purpose
from failoverd.core.reporting.message import Message
from failoverd.core.reporting.next_steps import WayOut
from failoverd.core.reporting.outage import may_hang_unseen
from failoverd.core.reporting.restore import hold_lines
from failoverd.core.reporting.rolling_restart import step_message
from failoverd.core.reporting.sentences import diagnosis_message, state_message
from failoverd.core.reporting.synchronous import why_commits_wait
from failoverd.core.state import states
from failoverd.core.state.events import Trigger
from failoverd.core.state.machine import Machine
from failoverd.core.state.rolling_restart import RollingStep
from failoverd.core.state.states import Blocked, BlockReason
from failoverd.observability.ongoing_problems import Ongoing
from failoverd.observability.problems.problem import (
    CLUSTER_OPTION,
    Kind,
    Level,
    Problem,
    explanation_of,
    fits_first_line,
    fitted,
)
from failoverd.text import as_sentence, listed, span


def leading_problems(
    machine: Machine, now: Now, policy: Policy, ongoing: Ongoing, way: WayOut, *, is_held: bool
) -> Iterator[Problem]:
    """Yield the problems that can keep the writes down. The first one names the obstacle."""
    obstacle = way.obstacle
    if is_held and (hold := machine.hold):
        sentence = f"The {hold.purpose} of {hold.node} is in progress, and failover is off."
        detail = "\n".join(hold_lines(machine, hold, policy, way, CLUSTER_OPTION))
        yield Problem(Kind.PAUSED, Level.DEGRADED, sentence, detail=detail)
    elif not ongoing.commits_hang(machine):
        yield from _state_problems(machine, now, policy, ongoing, obstacle)
    elif machine.in_procedure or machine.other_writers:
        yield from _state_problems(machine, now, policy, ongoing, obstacle)
        yield _hang_problem(machine, policy, "")
    else:
        yield _hang_problem(machine, policy, obstacle)
        yield from _state_problems(machine, now, policy, ongoing, "")


def has_working_primary(machine: Machine) -> bool:
    """Return whether the primary works. Otherwise most other problems merely follow from that."""
    is_calm = isinstance(machine.state, (states.Watching, states.Paused))
    return is_calm and machine.looked_at and machine.diagnosis in FINE


def _with_obstacle(problem: Problem, fault: str, obstacle: str, detail: str = "") -> Problem:
    """Return the problem with a sentence that names the obstacle, if there is one."""
    sentence = f"{fault}; {obstacle}." if fault else f"{obstacle}."
    return replace(problem, sentence=sentence, detail=detail) if obstacle else problem


def _state_problems(
    machine: Machine, now: Now, policy: Policy, ongoing: Ongoing, obstacle: str
) -> Iterator[Problem]:
    state, plan = machine.state, machine.rolling_restart
    if (block := ongoing.block_of(machine)) is not None:
        yield _block_problem(block, machine, obstacle)
    elif machine.in_procedure or machine.is_redirecting:
        is_planned = machine.incident is not None and machine.incident.trigger is Trigger.SWITCHOVER
        level = Level.PENDING if is_planned or machine.is_redirecting else Level.CRITICAL
        action = "Switching over" if is_planned else "Failing over"
        action = "Undoing the failover" if isinstance(state, states.Reverting) else action
        message = state_message(machine)
        problem = fitted(Kind.FAILOVER, level, message, f"{action}.")
        yield _with_obstacle(problem, action, obstacle, str(message))
    elif isinstance(state, states.Paused) and machine.other_writers:
        yield _promotion_during_pause(machine)
    elif machine.memory.primary is None and all(machine.view.report(n).round for n in policy.nodes):
        fault = "No node is known to be the primary"
        yield _with_obstacle(Problem(Kind.PRIMARY, Level.CRITICAL, f"{fault}."), fault, obstacle)
    elif not machine.looked_at or machine.diagnosis is None:
        is_new = isinstance(state, states.Watching) and machine.memory.primary is not None
        known = f"{machine.memory.primary} is the primary" if is_new else ""
        sentence = f"{known}. Probing every node." if known else "Probing every node."
        yield _with_obstacle(Problem(Kind.STARTING, Level.PENDING, sentence), known, obstacle)
    elif doubt := ongoing.doubt_text(machine):
        yield Problem(Kind.PRIMARY, Level.CRITICAL, doubt)
    elif machine.diagnosis not in (Diagnosis.HEALTHY, Diagnosis.SYNC_BLOCKED):
        yield _primary_problem(machine, machine.diagnosis, obstacle)
    elif not has_working_primary(machine):
        yield Problem(Kind.STARTING, Level.PENDING, "Probing every node.")
    if isinstance(state, states.Paused):
        detail = _pause_text(machine, now, policy)
        yield Problem(Kind.PAUSED, Level.DEGRADED, "failoverd is paused.", detail=detail)
    elif machine.paused_by is not None and plan is not None and plan.is_active:
        yield Problem(Kind.PAUSED, Level.PENDING, "The pause begins after the restart.")
    if plan is not None and plan.step is not RollingStep.FINISHED:
        level = Level.PENDING if plan.is_active else Level.DEGRADED
        short = f"A rolling restart {'is in progress' if plan.is_active else 'has stopped'}."
        yield fitted(Kind.ROLLING_RESTART, level, step_message(plan), short)


def _primary_problem(machine: Machine, diagnosis: Diagnosis, obstacle: str) -> Problem:
    primary, is_suspect = machine.primary_report.name, isinstance(machine.state, states.Suspect)
    message = state_message(machine) if is_suspect else diagnosis_message(machine)
    if may_hang_unseen(machine):
        message = Message(
            f"{primary} has no free connection, and its commits may be waiting for a standby."
        )
        obstacle = ""  # It would state as a fact what could not be queried.
    fault = f"{primary} {ROW_OF[diagnosis].summary}"
    problem = fitted(Kind.PRIMARY, Level.CRITICAL, message, f"{fault}.")
    fault = how_it_stopped(machine.primary_report, diagnosis, machine.memory) or fault
    problem = _with_obstacle(problem, fault, obstacle, explanation_of(message))
    return replace(problem, needs_operator=_is_busy_for_too_long(machine))


def _is_busy_for_too_long(machine: Machine) -> bool:
    """Return whether the primary still refuses sessions after `detection.busy_limit`."""
    match machine.state:
        case states.Suspect(diagnosis=Diagnosis.BUSY, overdue=True):
            return not is_primary_down_on_purpose(machine)
        case _:
            return False


_BLOCKS = {
    BlockReason.NO_FENCE_PROOF: "the old primary cannot be fenced",
    BlockReason.NO_CANDIDATE: NO_CANDIDATE_TEXT,
    BlockReason.LOSS_TOO_LARGE: "a failover would lose too much",
    BlockReason.COOLDOWN: "the failover waits for the cooldown",
    BlockReason.TOO_MANY_FAILOVERS: "the daily failover limit is reached",
    BlockReason.NEVER_SEEN_HEALTHY: "the primary was never seen healthy",
    BlockReason.SPLIT_BRAIN: "several nodes accept writes",
    BlockReason.DEMOTED: "the expected primary is not writable",
    BlockReason.PROMOTION_PENDING: "the promotion has not finished",
    BlockReason.UNCONFIRMED: "the new primary is not confirmed",
}


def _block_problem(block: Blocked, machine: Machine, obstacle: str) -> Problem:
    fault = fault_text(machine.memory.primary, machine.diagnosis)
    fault = fault and (
        how_it_stopped(machine.primary_report, machine.diagnosis, machine.memory) or fault
    )
    # "Needs you" may precede the sentence.
    fits = fits_first_line(f"Needs you: {fault} {block.why}")
    obstacle = obstacle or (block.why.removesuffix(".") if fits else _BLOCKS[block.reason])
    # The obstacle is that of the first step, which need not be what has blocked the failover.
    reason = f"failoverd has not continued by itself, because {as_sentence(block.why)}"
    detail = "" if obstacle == block.why.removesuffix(".") else reason
    kind = Kind.SPLIT_BRAIN if block.reason is BlockReason.SPLIT_BRAIN else Kind.BLOCKED
    return _with_obstacle(Problem(kind, Level.CRITICAL, ""), fault, obstacle, detail)


def _promotion_during_pause(machine: Machine) -> Problem:
    """Describe a node that was promoted during a pause, in which no state reports it."""
    writers, primary = machine.writers, machine.memory.primary
    if len(writers) > 1:
        sentence, hint = f"{listed(writers)} accept writes.", "`failoverd check` shows the fix."
        return Problem(Kind.PRIMARY, Level.CRITICAL, sentence, needs_operator=True, hint=hint)
    sentence = f"{writers[0]} was promoted; do not start {primary}."
    hint = f"After `failoverd resume{CLUSTER_OPTION}`, it is adopted if it has every commit."
    return Problem(Kind.PRIMARY, Level.CRITICAL, sentence, hint=hint)


def _pause_text(machine: Machine, now: Now, policy: Policy) -> str:
    by, until = f" by {machine.paused_by}" if machine.paused_by else "", machine.paused_until
    ends = "" if until is None else f"for another {span(max(0.0, until - now.wall))}, or "
    risk = ", which may start a failover" if resume_warning(machine, policy) else ""
    resume = f"`failoverd resume{CLUSTER_OPTION}`"
    return f"failoverd was paused{by} and takes no action {ends}until {resume}{risk}."


def _hang_problem(machine: Machine, policy: Policy, obstacle: str) -> Problem:
    primary = machine.memory.primary
    why = why_commits_wait(machine, policy) or "too few synchronous standbys acknowledge them"
    sentence = f"Commits hang: {primary} is the primary, but {obstacle or why}."
    is_said = obstacle == why if obstacle else fits_first_line(sentence)
    sentence = sentence if obstacle or is_said else f"Commits hang on {primary}."
    detail = "" if is_said else f"Commits are waiting, because {why}."
    return Problem(Kind.COMMITS_HANG, Level.CRITICAL, sentence, detail=detail)
