"""Describe the cluster's state and the primary's diagnosis, for the log, status and reports.

The sentences are written for an operator who has just been paged: each one names the node and,
where there is one, the next step.
"""

from dataclasses import replace

from failoverd.core.diagnosis.diagnosis import (
    Diagnosis,
    describe,
    fault_text,
    how_it_stopped,
    was_stopped_by_switch,
)
from failoverd.core.diagnosis.other_cluster import other_cluster_at
from failoverd.core.diagnosis.outage import is_stall_in_disguise
from failoverd.core.diagnosis.replay import backlog_sentence
from failoverd.core.facts.cluster import Look
from failoverd.core.facts.loss_statement import stated_bytes
from failoverd.core.facts.unreplicated_text import qualified
from failoverd.core.failover.election import Election
from failoverd.core.failover.slot_fates import left_behind
from failoverd.core.reporting.bypassed_commits import stated_loss
from failoverd.core.reporting.message import Message
from failoverd.core.reporting.observation_lines import SHORT_ERRORS
from failoverd.core.state import events, states
from failoverd.core.state.jobs import Job, start_by_hand_advice
from failoverd.core.state.machine import Machine
from failoverd.text import as_sentence, capital, listed, size, span, they


def state_change_message(before: Machine, after: Machine, election: Election | None) -> Message:
    """Describe the state that the cluster has just entered, for the log and the reports.

    `election` is the choice of the standby to promote, if that has just been made.
    """
    match after.state:
        case states.Starting(resuming=True):
            return Message("A failover was interrupted.", "Probing every node before resuming it.")
        case states.Starting():
            return Message("Probing every node.")
        case states.Watching():
            return _watching_message(before, after)
        case states.Suspect() as state:
            return _suspect_message(state, after)
        case states.Fencing() as state:
            return _fencing_message(state)
        case states.Electing() as state:
            return Message(_electing_text(before, state))
        case states.Salvaging() as state:
            return Message(_salvaging_text(state, election))
        case states.Promoting() as state:
            stated = stated_loss(after, state.loss)
            is_lossless = stated.nothing and not stated.synchronous_only
            loss = "No data is lost" if is_lossless else capital(stated.sentence)
            loss = capital(qualified(loss, left_behind(after), has_all_wal=is_lossless))
            is_adopted = after.incident is not None and after.incident.adopted == state.candidate
            action = "Adopting" if is_adopted else "Promoting"
            return Message(f"{action} {state.candidate}.", f"{loss}.")
        case states.Confirming() as state:
            return Message(f"Checking that {state.candidate} accepts writes.")
        case states.Settling() as state:
            taken_over = Message(
                f"{state.primary} has taken over.", _outage_text(before, after, state)
            )
            redirects = Message(f"Redirecting applications to {state.primary}.")
            return redirects if after.targets else taken_over
        case states.Reverting() as state:
            return _reverting_message(state, after)
        case states.Paused(by=by):
            # If this step requested the pause, the same line has already named the operator.
            paused = "Paused" if before.paused_by is None else f"Paused by {by}"
            return Message(f"{paused}: failoverd takes no action.")
        case states.Blocked() as state:
            fault = fault_text(after.memory.primary, after.diagnosis)
            fault = fault and (
                how_it_stopped(after.primary_report, after.diagnosis, after.memory) or fault
            )
            return Message(f"Blocked: {f'{fault}; ' if fault else ''}{as_sentence(state.why)}")


def _suspect_message(state: states.Suspect, machine: Machine) -> Message:
    message = _diagnosis_message(machine.memory.primary or "the primary", state.diagnosis, machine)
    details = ["This has lasted longer than detection.busy_limit."] if state.overdue else []
    if state.would:
        but = machine.other_managers_text or "failover.mode is not automatic"
        details.append(f"failoverd would {state.would}, but {but}.")
    return replace(message, detail=" ".join(details))


def _salvaging_text(state: states.Salvaging, election: Election | None) -> str:
    """Describe copying missing WAL to the chosen standby, and how far behind that standby is.

    The lag is not called a loss, since the copy may recover it.
    """
    if state.slots is not None:
        names = listed(state.slots.slots)
        return f"Restarting {state.candidate} with a copy of the logical slots ({names})."
    elected = f"{state.candidate} can take over." if election is None else f"{election.sentence}."
    if not (lag_bytes := stated_bytes(state.loss)):
        return elected
    inexact = "may be up to" if state.loss.least_bytes is None else "is at least"
    behind = "is" if state.loss.proven else inexact
    return f"{elected} It {behind} {size(lag_bytes)} of WAL behind the old primary."


def is_balanced(machine: Machine) -> bool:
    """Return whether a database host answers the health checks of a load balancer."""
    hosts = (report.host.facts for report in machine.view.nodes.values())
    return any(facts and facts.is_responder_open is not None for facts in hosts)


def _outage_text(before: Machine, after: Machine, settling: states.Settling) -> str:
    """Describe a switchover's outage, which has ended with this step."""
    if before.stopping_since is None or type(before.state) is type(after.state):
        return ""
    if settling.confirmed.is_read_only:
        return ""
    longest_s = after.entered_at - before.stopping_since
    waits = ["a synchronous standby"] if settling.confirmed.sync_blocked else []
    waits += ["the load balancer's health checks"] if is_balanced(before) else []
    delay = f", plus the wait for {listed(waits)}" if waits else ""
    return f"Writes were unavailable for at most {span(longest_s)}{delay}."


def state_sentence(machine: Machine) -> str:
    return str(state_message(machine))


def state_message(machine: Machine) -> Message:
    """Describe the current state, for the status."""
    message = state_change_message(machine, machine, None)
    match machine.state:
        case states.Salvaging(slots=None) as state:
            progress = f" ({size(state.done_bytes)} of {size(state.of_bytes)})"
            progress = progress if state.of_bytes else ""
            risk = f"If that fails: {state.loss.sentence}." if state.loss.lost_bytes else ""
            return Message(f"Copying the WAL that {state.candidate} may lack{progress}.", risk)
        case states.Promoting(candidate=candidate):
            replay = machine.memory.replay_stands.get(candidate)
            backlog = backlog_sentence(machine.view.server(candidate), replay)
            return replace(message, detail=f"{message.detail} {backlog}.") if backlog else message
        case _:
            return message


def diagnosis_message(machine: Machine) -> Message:
    """Describe the diagnosis of the primary. The message is empty if the primary is not known."""
    primary = machine.memory.primary
    if primary is None:
        return Message("")
    if machine.diagnosis is None:
        return Message(f"Probing {primary}, the new primary.")
    return _diagnosis_message(primary, machine.diagnosis, machine)


def _diagnosis_message(primary: str, diagnosis: Diagnosis, machine: Machine) -> Message:
    report = machine.primary_report
    stopped = how_it_stopped(report, diagnosis, machine.memory)
    if machine.is_held and diagnosis is Diagnosis.CRASHED and not stopped:
        stopped = f"{primary} is down"  # A backup's control file looks like that of a crash.
    if stopped:
        return Message(f"{stopped}.")
    if is_stall_in_disguise(diagnosis, machine.memory):
        diagnosis = Diagnosis.STALLED
    return Message(f"{describe(primary, diagnosis)}.", cause=primary_error(machine))


def last_probe_text(machine: Machine, diagnosis: Diagnosis) -> str:
    """Return a clause that describes the primary's last probe, in any state of the cluster."""
    report = machine.primary_report
    if stopped := how_it_stopped(report, diagnosis, machine.memory):
        return stopped
    # A fence and a restore leave the same traces as a crash.
    may_be_intended = machine.hold is not None or machine.in_procedure or report.held_by_our_guard
    if diagnosis is Diagnosis.CRASHED and may_be_intended:
        return f"{report.name} is down"
    return describe(machine.memory.primary or "the primary", diagnosis)


def primary_message(machine: Machine) -> str:
    """Return the primary's latest error in parentheses, to be appended to a clause, or ""."""
    error = primary_error(machine)
    return f" ({error})" if error else ""


def primary_error(machine: Machine) -> str:
    """Return the latest error from the primary or from our journal, or ""."""
    report = machine.primary_report
    looks = (report.fresh, report.held, report.write)
    message = next((_error_text(look) for look in looks if not look.ok and look.detail), "")
    facts = report.host.facts
    if was_stopped_by_switch(report, machine.diagnosis):
        message = "stopped by its dead-man switch"
    elif machine.diagnosis is Diagnosis.RECOVERING and facts is not None and facts.recovering:
        message = f"replaying {facts.recovering}"
    elif other := other_cluster_at(machine.memory, report):
        ours = machine.memory.system_identifier
        expected = ", as expected in an upgrade" if machine.is_upgrading else ""
        identifiers = f"system identifier {other}, not {ours}"
        message = f"another cluster has taken its place{expected}: {identifiers}"
    return " ".join((machine.view.journal_failing or message).split())


def _error_text(look: Look) -> str:
    return SHORT_ERRORS.get(look.outcome, look.detail)


def shows_reason(state: states.Fencing) -> bool:
    """Return whether the message about fencing the primary should say why it is being fenced.

    The reason is left out in an ordinary switchover, where it is obvious.
    """
    return state.incident.trigger is not events.Trigger.SWITCHOVER or state.retires is not None


def _fencing_message(state: states.Fencing) -> Message:
    planned = state.incident.trigger is events.Trigger.SWITCHOVER
    kind = "Switching over" if planned else "Failing over"
    if state.incident.is_host_shutdown:
        kind = f"Switching over, because the host of {state.primary} is shutting down"
    action = f"{'stopping' if planned else 'fencing'} {state.primary}"
    if state.retires is not None:
        action = f"stopping {state.retires} before another standby is promoted"
    elif state.earlier is not None:
        return Message(f"{kind}: verifying that {state.primary} is still stopped.")
    elif state.preparation is not states.Preparation.DONE:
        action = f"preparing, while {state.primary} still accepts writes"
    reason = f"{state.why.removesuffix('.')}." if state.why and shows_reason(state) else ""
    return Message(f"{kind}: {action}.", reason)


def _watching_message(before: Machine, after: Machine) -> Message:
    primary = after.memory.primary
    if primary is None:
        return Message("The primary is not known yet.")
    summary = f"{primary} is the primary, on timeline {after.memory.timeline}."
    match before.state:
        case states.Reverting() as state:
            is_planned = before.incident and before.incident.trigger is events.Trigger.SWITCHOVER
            message = _reverted_message(state, after)
            if not (is_planned and state.restart):
                return message
            failure = f"The switchover failed: {as_sentence(state.why)}"
            return Message(failure, f"{message.summary} {message.detail}".rstrip(), message.hint)
        case states.Suspect():
            return Message(f"{primary} has recovered.")
        case states.Settling() if after.targets_to_redirect:
            late = f"{they(after.targets_to_redirect, 'does', 'do')} not point at it yet"
            return Message(f"{primary} is the primary, but {late}.", "Retrying.")
        case states.Settling() as state if after.targets:
            return Message(summary, _outage_text(before, after, state))
        case _:
            return Message(summary)


def _reverted_message(state: states.Reverting, after: Machine) -> Message:
    """Describe the result of undoing a failover, including what could not be undone.

    An old primary that does not start needs an operator. Everything else is retried.
    """
    if state.restart and state.guard_owed and state.retry_at is not None:
        advice = start_by_hand_advice(state.primary)
        return Message(f"{state.primary} could not be started again.", hint=advice)
    job = after.jobs.get(state.primary)
    pending = [state.primary] if job is not None and job.job is Job.OWED_UNGUARD else []
    pending += sorted(after.saved)
    detail = "All changes were undone."
    if pending:
        detail = f"The settings of {listed(pending)} will be restored as soon as possible."
    return Message(f"{state.primary} is still the primary.", detail)


def _electing_text(before: Machine, state: states.Electing) -> str:
    """Describe the stage in which standbys are detached so that their positions can be compared."""
    waits_for = sorted({*state.standbys} - {*state.frozen, *state.failed, *before.other_writers})
    if not isinstance(before.state, states.Electing) or before.state is state:
        reading = f"Reading the WAL position of {listed(waits_for)}."
        return reading if waits_for else "Comparing the standbys."
    if not waits_for or state.attempt == before.state.attempt:
        return ""
    return f"Reading the WAL position of {listed(waits_for)} again, because it had the most WAL."


def _reverting_message(state: states.Reverting, machine: Machine) -> Message:
    if machine.unfenced_successors:
        return Message(f"Undoing the failover: {as_sentence(state.why)}")
    if state.has_successor:
        return Message(
            f"{state.primary} stays stopped, because another node was promoted outside this daemon"
            f" and is now down: {as_sentence(state.why)}"
        )
    if state.lacks_wal:
        return Message(
            f"{state.primary} stays stopped, because WAL that it wrote is missing from its disk:"
            f" {as_sentence(state.why)}"
        )
    text = f"Returning to {state.primary} as the primary: {as_sentence(state.why)}"
    if not state.guard_owed:
        return Message(text, "Restoring the settings of its standbys.")
    return Message(text, f"Restarting {state.primary}." if state.restart else "")
