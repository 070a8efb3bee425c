"""Explain a recorded decision: which diagnosis matched, and which rule applied.

The explanation is computed from the facts recorded with the decision, so it is available months
later.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from failoverd.core.diagnosis.diagnosis import (
    ROW_OF,
    ROWS,
    Diagnosis,
    FailsOver,
    calls_for_failover,
    diagnose,
    early_failure_at,
    governing_setting,
    past_threshold,
)
from failoverd.core.facts.values import Now
from failoverd.core.policy import Policy
from failoverd.core.reporting.event_sentences import event_text
from failoverd.core.state.events import DeadlinePassed, Event, Observed, Replied, Trigger
from failoverd.core.state.machine import Machine
from failoverd.core.state.probe_results import with_view
from failoverd.core.state.states import (
    Blocked,
    Fencing,
    Incident,
    StateName,
    Suspect,
    Watching,
    name_of,
)
from failoverd.core.transitions import TWO_LOOKS_APART_S
from failoverd.text import as_sentence, span

RULES: Mapping[StateName, str] = {
    StateName.STARTING: "No action is taken until every node has been probed.",
    StateName.WATCHING: (
        "There is no automatic failover while the primary responds to failoverd or to a standby."
    ),
    StateName.SUSPECT: (
        "A failover starts when two probes show that the primary is dead, or when it has not"
        " responded for longer than the detection threshold."
    ),
    StateName.FENCING: "No standby is promoted until the old primary is proven to be stopped.",
    StateName.ELECTING: (
        "The standby with the most WAL is elected. Replication is paused while the standbys are"
        " compared."
    ),
    StateName.SALVAGING: (
        "The WAL that the chosen standby lacks is copied from the old primary's disk. If that"
        " fails, the loss must be within `max_data_loss`."
    ),
    StateName.PROMOTING: (
        "A promotion cannot be undone, so no other standby is promoted until the chosen one is"
        " proven to be stopped."
    ),
    StateName.CONFIRMING: (
        "Applications are redirected only after the new primary has committed a test write."
    ),
    StateName.SETTLING: (
        "The new primary is confirmed. Applications and standbys are redirected to it."
    ),
    StateName.REVERTING: "No standby could be promoted, so every change is undone.",
    StateName.PAUSED: "While paused, failoverd starts, stops and promotes no server.",
    StateName.BLOCKED: (
        "failoverd is blocked. It continues when you follow its advice, the primary recovers, or"
        " the cause goes away."
    ),
}
"""The rule that applies in each state, as shown by `failoverd explain` and in the docs."""


@dataclass(frozen=True, slots=True)
class Explanation:
    event: str
    """A description of the event that led to the decision, such as a poll or a command."""
    diagnosis: Diagnosis | None
    """The diagnosis of the primary; None if it has not been probed yet."""
    row: str
    """A sentence that describes the diagnosis of the primary, or "" if there is none."""
    ruled_out: tuple[Diagnosis, ...]
    """The diagnoses that were tested before the matching one, and did not match."""
    calls: FailsOver | None
    """The condition under which the primary's diagnosis leads to a failover."""
    rule: str
    """The rule behind the decision, with the measured values and their limits."""


def explain(before: Machine, event: Event, after: Machine, now: Now, policy: Policy) -> Explanation:
    """Explain the decision that changed the cluster state from `before` to `after`."""
    seen = with_view(before, event, policy)
    diagnosis = diagnose(seen.view, seen.memory, policy) if seen.looked_at else None
    order = [row.diagnosis for row in ROWS]
    return Explanation(
        event=_event_sentence(event),
        diagnosis=diagnosis,
        row="" if diagnosis is None else ROW_OF[diagnosis].sentence,
        ruled_out=() if diagnosis is None else tuple(order[: order.index(diagnosis)]),
        calls=None if diagnosis is None else ROW_OF[diagnosis].fails_over,
        rule=_rule_sentence(seen, event, after, now, policy),
    )


def _event_sentence(event: Event) -> str:
    match event:
        case Observed():
            return "a poll of the cluster"
        case DeadlinePassed():
            return "a deadline passed"
        case _:
            return event_text(event) or "no action was needed"


def _rule_sentence(seen: Machine, event: Event, after: Machine, now: Now, policy: Policy) -> str:
    """Return a sentence that states the rule behind a decision.

    `seen` is the cluster state before the decision, updated with the event's probe results.
    """
    match seen.state, after.state:
        case (
            (Suspect() | Blocked(returns_to=None)),
            Fencing(incident=Incident(trigger=Trigger.AUTOMATIC)),
        ) | (Suspect(), Blocked()):
            return as_sentence(_why_triggered(seen, now, policy))
        case Watching(), Suspect():
            return _state_rule(after)
        case (Suspect(diagnosis=diagnosis), Suspect()) if not isinstance(event, Replied):
            return as_sentence(_measurements_text(diagnosis, seen, now, policy))
        case _:
            return _state_rule(seen)


def _state_rule(machine: Machine) -> str:
    return RULES[name_of(machine.state)]


def _why_triggered(machine: Machine, now: Now, policy: Policy) -> str:
    """Return why an automatic failover was triggered at this moment."""
    state = machine.state
    if isinstance(state, Suspect) and not calls_for_failover(
        state.diagnosis, machine.memory, policy, state.since, now.monotonic
    ):
        apart = machine.primary_report.began_at - state.looked_at
        return (
            f"Two probes confirmed the failure, {apart:.2f} s apart (minimum {TWO_LOOKS_APART_S:g}"
            " s)"
        )
    diagnosis = state.diagnosis if isinstance(state, (Suspect, Blocked)) else None
    return (
        _state_rule(machine)
        if diagnosis is None
        else _measurements_text(diagnosis, machine, now, policy)
    )


def _threshold_text(diagnosis: Diagnosis, machine: Machine, now: Now, policy: Policy) -> str:
    last = machine.memory.last_alive_at
    silent_s = None if last is None else now.monotonic - last
    silent = "the primary has never responded"
    if silent_s is not None:
        silent = f"there was no response for {silent_s:.1f} s (threshold {policy.threshold_s:g} s)"
    reached = past_threshold(diagnosis, machine.memory, policy, now.monotonic)
    polls = f"{machine.memory.failed_rounds} polls in a row failed (threshold {policy.failures})"
    if early_failure_at(diagnosis, machine.memory, policy) is not None:
        polls = (
            f"{machine.memory.failed_rounds} polls in a row failed, the next one is unanswered"
            if diagnosis is Diagnosis.UNREACHABLE
            else "two probes found all of the primary's processes suspended by a signal"
        )
    return f"Threshold {'reached' if reached else 'not reached yet'}: {polls}, and {silent}"


def _measurements_text(diagnosis: Diagnosis, machine: Machine, now: Now, policy: Policy) -> str:
    """Describe the measurements and limits that decide whether a diagnosis leads to a failover."""
    since = machine.state.since if isinstance(machine.state, (Suspect, Blocked)) else now.monotonic
    lasted = f"The condition has lasted {span(now.monotonic - since)}"
    limit = f"may last up to {span(policy.recovery_limit_s)} (detection.recovery_limit)"
    condition = ROW_OF[diagnosis].fails_over
    choice = " is ".join(governing_setting(condition, policy))
    match condition:
        case FailsOver.NEVER:
            return "This alone triggers no failover"
        case FailsOver.AT_ONCE:
            stall = machine.memory.commit_stall
            period = span(0.0 if stall is None else stall.lasted_s)
            return f"Logins or commits have failed for {period} (failover.max_commit_stall)"
        case FailsOver.AFTER_TWO_LOOKS | FailsOver.AFTER_THRESHOLD:
            return _threshold_text(diagnosis, machine, now, policy)
        case FailsOver.AFTER_RECOVERY_LIMIT:
            return f"{lasted}, and {limit}"
        case FailsOver.BY_CLEAN_STOP_POLICY:
            return f"{choice}. {_threshold_text(diagnosis, machine, now, policy)}"
        case FailsOver.BY_HALF_HUNG_POLICY:
            threshold = f"threshold {span(policy.half_hung_after_s)}"
            return f"{choice}. {lasted} ({threshold})"
        case FailsOver.BY_UNWRITABLE_POLICY:
            threshold = f"threshold {span(policy.threshold_s)}"
            return f"{choice}. {lasted} ({threshold})"
        case FailsOver.WHEN_SHUTTING_DOWN_FOR_EVER:
            return f"{choice}. A shutdown {limit}"
