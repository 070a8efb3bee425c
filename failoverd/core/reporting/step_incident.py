"""Find the incident that a step belongs to, and what the step adds to it, such as its outcome."""

from dataclasses import replace

from failoverd.core.diagnosis.diagnosis import FINE, Diagnosis
from failoverd.core.diagnosis.memory import Outage
from failoverd.core.facts.cluster import SyncBypass
from failoverd.core.facts.evidence import WalLoss
from failoverd.core.facts.unreplicated_text import loss_sentence
from failoverd.core.facts.values import Epoch, NodeName
from failoverd.core.failover import salvage
from failoverd.core.failover.election import Election
from failoverd.core.failover.incident_elections import final_election
from failoverd.core.failover.salvage import exact_loss
from failoverd.core.failover.slot_fates import left_behind
from failoverd.core.policy import Policy
from failoverd.core.reporting.bypassed_commits import bypasses_at_risk, stated_loss
from failoverd.core.reporting.journal_entry import IncidentOutcome
from failoverd.core.reporting.recovery import restart_results
from failoverd.core.reporting.synchronous import bytes_from_keeper
from failoverd.core.state import effects, events, results, states
from failoverd.core.state.jobs import Job
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import BlockReason

MAX_RECORDED_ATTEMPTS = 3
"""The most attempts of a node's background work that are recorded as part of an incident.

Incident records are kept for a long time, and such work may be retried for weeks.
"""


def incident_of_step(before: Machine, event: events.Event, after: Machine) -> Epoch | None:
    """Return the number of the failover or split brain that an event belongs to, or None."""
    earlier = earlier_incident(event)
    if earlier is not None:
        return earlier
    incident = after.incident or before.incident
    if incident is not None:
        return incident.epoch
    outage = ended_outage(before, after)
    is_own_event = isinstance(before.state, states.Suspect) or restart_results(before, after)
    if outage is not None and outage.incident and not is_own_event:
        return outage.incident  # The primary is back after a failover that was undone.
    match event:
        case events.Replied(
            effect=effects.MeasureDivergence(node=node), result=results.DivergenceMeasured()
        ):
            job = after.jobs.get(node)
            if job is not None and job.job is not Job.QUARANTINED and node in after.memory.forked:
                job = None  # A restore has caused this divergence, not the last failover.
            return after.split_brain or (job.epoch if job is not None else None) or None
        case events.Replied(
            effect=effects.PreparePrimary(epoch=epoch), result=results.PrimaryPrepared()
        ):
            return epoch or None  # It ends the job, and names what the failover has emptied.
        case events.Replied(
            effect=effects.Repoint(epoch=epoch, attempt=attempt)
            | effects.KeepDown(epoch=epoch, attempt=attempt),
            result=results.Repointed() | results.KeptDown(),
        ) if attempt <= MAX_RECORDED_ATTEMPTS:
            return epoch or None
        case events.Replied(
            effect=effects.Rejoin(node=node, epoch=epoch, rebuild=None), result=results.Rejoined()
        ) if node not in before.memory.forked or _was_replaced(before, node):
            return epoch or None
        case events.Replied(
            effect=effects.Redirect(target=target, epoch=epoch), result=results.Redirected()
        ) if target in before.targets and before.targets[target].is_owed:
            return epoch or None  # It took longer than the failover has waited for it.
        case events.Replied(result=results.EffectFailed()):
            # Incident records are kept for good, and a failing job may be retried for weeks.
            return None
        case _:
            return after.split_brain or before.split_brain or None


def _was_replaced(machine: Machine, node: NodeName) -> bool:
    return node in machine.jobs and machine.jobs[node].was_replaced


def earlier_incident(event: events.Event) -> Epoch | None:
    """Return the failover whose loss has just been measured, or found to be unmeasurable."""
    match event:
        case events.Replied(
            effect=effects.MeasureLoss(incident=incident),
            result=results.LossMeasured() | results.EffectFailed(reason=salvage.GONE),
        ):
            return incident
        case _:
            return None


def ended_outage(before: Machine, after: Machine) -> Outage | None:
    """Return the outage that has just ended because the same primary works again, or None.

    If its commits hang at first, the outage is returned a second time when they resume.
    """
    outage = before.memory.outage
    is_still_down = before.diagnosis in FINE or after.diagnosis is Diagnosis.READ_ONLY
    if is_still_down and after.memory.outage is not None:
        return None
    is_back = after.diagnosis in FINE and after.memory.primary == before.memory.primary
    return outage if is_back and outage is not None and outage.failed_by is not None else None


def trigger_of(before: Machine, event: events.Event, after: Machine) -> events.Trigger:
    """Return what caused a state change, such as a command, for the `trigger` label of metrics."""
    if isinstance(event, events.OperatorFailover):
        return event.trigger
    if isinstance(event, events.Command):
        planned = isinstance(event, events.OperatorSwitchover)
        return events.Trigger.SWITCHOVER if planned else events.Trigger.COMMAND
    incident = after.incident or before.incident
    return events.Trigger.AUTOMATIC if incident is None else incident.trigger


def outcome_of(before: Machine, event: events.Event, after: Machine) -> IncidentOutcome | None:
    """Return how a failover ended, if it ended or was refused between two cluster states."""
    # A daemon that has started again may resume the redirect of a failover that is counted.
    if isinstance(after.state, states.Settling) and not before.is_redirecting:
        return IncidentOutcome.SUCCEEDED
    if _is_refusal(before, event, after):
        return IncidentOutcome.REFUSED
    if isinstance(after.state, states.Suspect) and became_due_in_passive_mode(before, after):
        return None if after.state.counted else IncidentOutcome.OBSERVED
    over = before.incident is not None and after.incident is None
    if not over or isinstance(before.state, states.Settling):
        return None
    if isinstance(after.state, states.Blocked):
        return IncidentOutcome.REVERTED
    return IncidentOutcome.CANCELLED


def salvaged_bytes_of(event: events.Event) -> int:
    result = event.result if isinstance(event, events.Replied) else None
    carried_bytes = result.carried_bytes if isinstance(result, results.Salvaged) else 0
    return bytes_from_keeper(event) or carried_bytes


def loss_of(before: Machine, after: Machine) -> WalLoss | None:
    """Return the WAL that a failover lost, if it was completed between two cluster states."""
    if (loss := _wal_loss_of(before, after)) is None:
        return None
    loss = stated_loss(before, loss)
    return replace(loss, sentence=loss_sentence(loss, left_behind(before)))


def bypasses_of(before: Machine, after: Machine) -> tuple[SyncBypass, ...]:
    """Return the roles and databases that may have lost commits in a failover just completed."""
    loss = _wal_loss_of(before, after)
    return () if loss is None else bypasses_at_risk(before, loss)


def _wal_loss_of(before: Machine, after: Machine) -> WalLoss | None:
    match before.state, after.state:
        case (
            states.Confirming(loss=loss, end=end)
            | states.Blocked(returns_to=states.Confirming(loss=loss, end=end)),
            states.Settling(confirmed=confirmed),
        ):
            return exact_loss(loss, end, confirmed.switch_point)
        case _:
            return None


def became_due_in_passive_mode(before: Machine, after: Machine) -> bool:
    was, now = before.state, after.state
    if not (isinstance(was, states.Suspect) and isinstance(now, states.Suspect)):
        return False
    return bool(now.would) and not was.would


_NOT_A_REFUSAL = frozenset({BlockReason.SPLIT_BRAIN, BlockReason.DEMOTED})


def _is_refusal(before: Machine, event: events.Event, after: Machine) -> bool:
    """Return whether a failover that was due to start has just been blocked for the first time."""
    if before.incident is not None or not isinstance(after.state, states.Blocked):
        return False
    if after.state.reason in _NOT_A_REFUSAL or before.visit == after.visit:
        return False
    return isinstance(event, events.OperatorFailover) or not isinstance(
        before.state, states.Blocked
    )


def election_of_step(before: Machine, after: Machine, policy: Policy) -> Election | None:
    """Return the choice of the standby to promote, if it was made between two cluster states.

    The choice is not stored in the state, so it is computed again. Return None if none was made.
    """
    was, now = before.state, after.state
    if (
        isinstance(was, states.Salvaging)
        and isinstance(now, (states.Salvaging, states.Promoting))
        and now.candidate != was.candidate
    ):
        if isinstance(now, states.Salvaging):
            election = final_election(after.incident, after, policy, now.proof, after.frozen)
            if election.candidate == now.candidate:
                return election
        # The copy has changed the ranking, and the report must name the node that is promoted.
        frozen, why = after.frozen.get(now.candidate), f"ranks below {now.candidate} after the copy"
        others = dict.fromkeys(sorted(after.frozen.keys() - {now.candidate}), why)
        return Election(now.candidate, frozen.position if frozen else None, now.loss, others)
    if not isinstance(before.state, states.Electing) or after.memory.primary is None:
        return None
    if not isinstance(after.state, (states.Salvaging, states.Reverting)):
        return None
    if isinstance(after.state, states.Salvaging) and after.state.slots is not None:
        return None  # An interrupted copy of the logical slots is resumed before the election.
    return final_election(after.incident, after, policy, before.state.proof, after.frozen)
