"""Start a failover, or block it if one of its preconditions is not met."""

from dataclasses import replace

from failoverd.core.diagnosis.diagnosis import (
    SEEN_DEAD,
    Diagnosis,
    describe,
    diagnose,
    how_it_stopped,
)
from failoverd.core.facts.backoff import Backoff
from failoverd.core.facts.cluster import SILENT
from failoverd.core.facts.values import NodeName, Now, in_seconds
from failoverd.core.failover.crash_restart_safety import why_not_restart
from failoverd.core.failover.election import Election
from failoverd.core.failover.eligibility import READ_ONLY, stays_read_only
from failoverd.core.failover.incident_elections import trial_election
from failoverd.core.failover.kept_wal import observed_keeper
from failoverd.core.failover.planned_loss import loss_after_stop, must_keep_everything
from failoverd.core.failover.stalled_primary import was_repeated, with_stall_terms
from failoverd.core.failover.sync_setting import would_wait_without
from failoverd.core.policy import CooldownMode, Policy
from failoverd.core.state.effects import StopMode
from failoverd.core.state.events import OperatorSwitchover, Order, Trigger
from failoverd.core.state.jobs import Job
from failoverd.core.state.machine import Machine
from failoverd.core.state.recovery import RestartPhase
from failoverd.core.state.states import Blocked, BlockReason, Confirming, Fencing, Incident
from failoverd.text import span, they

FAILOVER_BACKOFF = Backoff(first_s=1.0, longest_s=30.0)
"""The delays between the attempts of a failover that is blocked or being undone."""


def new_incident(
    machine: Machine,
    trigger: Trigger,
    diagnosis: Diagnosis,
    by: str = "",
    wanted: NodeName | None = None,
    accept_loss_bytes: int | None = None,
) -> Incident:
    """Create the record of a new failover, with the next number and the current timeline."""
    timeline = machine.memory.timeline
    return Incident(machine.next_epoch, trigger, diagnosis, by, wanted, accept_loss_bytes, timeline)


def incident_by_order(machine: Machine, command: Order, policy: Policy) -> Incident:
    """Create the record of the failover or switchover that an operator's command starts."""
    diagnosis = diagnose(machine.view, machine.memory, policy)
    if isinstance(command, OperatorSwitchover):
        incident = new_incident(machine, Trigger.SWITCHOVER, diagnosis, command.by, command.to)
        return replace(incident, lose_slots=command.lose_slots, force=command.force)
    incident = new_incident(
        machine, command.trigger, diagnosis, command.by, command.to, command.accept_loss_bytes
    )
    return replace(incident, overrule_synchronous=command.overrule_synchronous)


def start_failover(
    incident: Incident, machine: Machine, now: Now, policy: Policy
) -> Fencing | Blocked:
    """Start fencing the primary if a standby could take over, or else enter the blocked state."""
    primary = machine.memory.primary
    assert primary is not None
    incident = with_stall_terms(incident, machine, policy)
    incident = _preferring_lossless_standbys(incident, machine, policy)
    refused = _block_automatic_failover(incident, machine, now, policy)
    election = trial_election(incident, machine, policy)
    # If no standby could take over, report that instead of a limit: lifting it would not help.
    rate_limited = refused is not None and refused.reason is not BlockReason.NEVER_SEEN_HEALTHY
    if refused is not None and not (rate_limited and election.candidate is None):
        return refused
    obstacle = why_nobody_is_promoted(machine)
    if obstacle is not None:
        return block(BlockReason.NO_CANDIDATE, obstacle[0], now, obstacle[1])
    if election.candidate is None:
        down = incident.diagnosis in SEEN_DEAD
        advice = f"restart {primary}; check its log to see why it stopped" if down else ""
        return block(BlockReason.NO_CANDIDATE, election.sentence, now, advice)
    if why := _why_await_boot(incident, machine, election.candidate, policy):
        return block(BlockReason.NO_CANDIDATE, why, now)
    if lost := _unaccepted_loss(incident, machine, election.candidate, policy):
        return block(BlockReason.LOSS_TOO_LARGE, f"a failover would lose {lost}", now)
    mode = stop_mode(incident)
    stopped = how_it_stopped(machine.primary_report, incident.diagnosis, machine.memory)
    why = f"{stopped or describe(primary, incident.diagnosis)}; {election.sentence}"
    return Fencing(
        incident, primary, mode, machine.standbys(policy), why, wal_from=election.position
    )


def _unaccepted_loss(incident: Incident, machine: Machine, node: NodeName, policy: Policy) -> str:
    """List what an automatic promotion after a planned stop would lose (rule 39), or return ""."""
    is_bound = incident.is_automatic and must_keep_everything(incident, machine)
    return loss_after_stop(machine, node, policy) if is_bound else ""


def _preferring_lossless_standbys(incident: Incident, machine: Machine, policy: Policy) -> Incident:
    """Pass over the standbys that would lose something, if another one can take over."""
    lacking = {
        node: f"would lack {lost}"
        for node in machine.standbys(policy)
        if (lost := _unaccepted_loss(incident, machine, node, policy))
    }
    if not lacking:
        return incident
    preferring = replace(incident, unfit={**incident.unfit, **lacking})
    return preferring if trial_election(preferring, machine, policy).candidate else incident


def _why_await_boot(
    incident: Incident, machine: Machine, successor: NodeName, policy: Policy
) -> str:
    """Return why a primary whose host is shutting down has no successor that could commit, or "".

    Its own boot then brings the writes back, while a rejoin might not (rule 34g).
    """
    primary = machine.primary_report.name
    is_unasked = incident.is_host_shutdown or incident.trigger is Trigger.AUTOMATIC
    is_leaving = incident.is_host_shutdown or machine.memory.shut_down_primary == primary
    if not (is_unasked and is_leaving):
        return ""
    if machine.view.report(successor).host.look.outcome in SILENT:
        return f"the host of {successor} does not respond"
    if stays_read_only(successor, machine.view, machine.memory):
        return f"{successor} {READ_ONLY}"
    if would_wait_without(machine, policy, successor, [primary], at_once=True):
        return f"nothing could acknowledge the commits of {successor}"
    return ""


def why_nobody_is_promoted(machine: Machine) -> tuple[str, str] | None:
    """Return why no standby may be promoted now and what to do about it, or None.

    Either another node is a primary, or another daemon may have requested a promotion.
    """
    writers = machine.other_writers
    if writers:
        why = f"{they(writers, 'accepts', 'accept')} writes, and there must not be two primaries"
        return why, f"failoverd adopt {writers[0]}"
    if successor := machine.stopped_successor:
        timeline, node = successor
        why = f"{node} became the primary on timeline {timeline}, which the journal does not record"
        return why, f"failoverd adopt {node}"
    if promoted := machine.unfenced_successors:
        return f"someone has promoted {promoted[0]}, which is not fenced", ""
    frozen = machine.frozen_elsewhere
    if frozen:
        subject = they(frozen, "was", "were")
        why = (
            f"{subject} detached from the primary by another failoverd or before a restore from an"
            " image, so a promotion may have begun"
        )
        return why, _THAW_BY_HAND
    return None


_THAW_BY_HAND = (
    "if this lasts while all standbys respond, stop any other failoverd permanently, then restore"
    " primary_conninfo and primary_slot_name manually on the detached standbys (docs/repairs.md)"
)


def describe_would_begin(incident: Incident, machine: Machine, now: Now, policy: Policy) -> str:
    """Describe the failover that would start now if `failover.mode` were `automatic`."""
    match start_failover(incident, machine, now, policy):
        case Fencing(primary=primary):
            candidate = trial_election(incident, machine, policy).candidate
            return f"fail over from {primary}{f' to {candidate}' if candidate else ''}"
        case Blocked(why=why):
            return f"not fail over: {why}"


def _block_automatic_failover(
    incident: Incident, machine: Machine, now: Now, policy: Policy
) -> Blocked | None:
    if incident.trigger is not Trigger.AUTOMATIC:
        return None
    if not machine.memory.seen_healthy:
        why = "failoverd has never seen this primary healthy, so it cannot assess the failure"
        return block(BlockReason.NEVER_SEEN_HEALTHY, why, now)
    if incident.diagnosis is Diagnosis.STALLED and was_repeated(machine, now):
        why = "the previous primary could not commit either, so the cause may follow a failover"
        return block(BlockReason.TOO_MANY_FAILOVERS, why, now, "failoverd ack")
    limited = _refused_by_rate_limit(machine, now, policy)
    if limited is None or policy.cooldown_mode is CooldownMode.STRICT:
        return limited
    if _overrides_rate_limits(incident.diagnosis, machine, now, policy):
        return None
    # The host may be lost at any moment.
    return replace(limited, retry_at=FAILOVER_BACKOFF.retry_at(now, 0))


def _overrides_rate_limits(
    diagnosis: Diagnosis, machine: Machine, now: Now, policy: Policy
) -> bool:
    """Return whether to fail over despite the cooldown and the daily limit (rule 14).

    An unreachable primary overrides both limits. Any other failure overrides the cooldown only if
    the primary cannot be restarted. The daily limit is then raised by the number of nodes, but not
    removed. Otherwise a fault that strikes each new primary in turn could cause endless failovers.
    """
    if diagnosis is Diagnosis.UNREACHABLE:
        return True
    primary = machine.primary_report.name
    restart = machine.restarts.get(primary)
    was_refused = restart is not None and restart.phase is RestartPhase.REFUSED
    if not (was_refused or why_not_restart(machine, primary, policy)):
        return False
    return failovers_in_last_day(machine, now) < policy.max_per_day + len(policy.nodes)


def why_restart_instead(machine: Machine, now: Now, policy: Policy) -> str:
    """Return why a crashed primary would be restarted instead of replaced, or else ""."""
    state = machine.state
    if isinstance(state, Blocked) and state.reason is BlockReason.LOSS_TOO_LARGE:
        return state.why
    election = trial_election(None, machine, policy)
    if election.candidate is None:
        return election.sentence
    if _lacks_removed_wal(election, machine):
        return f"{election.candidate} lacks WAL that the primary has already removed"
    if stays_read_only(election.candidate, machine.view, machine.memory):
        return f"{election.candidate} {READ_ONLY}"
    limited = _refused_by_rate_limit(machine, now, policy)
    return "" if limited is None else limited.why


def _lacks_removed_wal(election: Election, machine: Machine) -> bool:
    """Return whether salvage is known to fail, so that only a restart keeps every commit."""
    node, position, keeper = election.candidate, election.position, observed_keeper(machine)
    if node is None or position is None or (keeper is not None and keeper.continues(position)):
        return False
    job, facts = machine.jobs.get(node), machine.primary_report.host.facts
    oldest = None if facts is None else facts.oldest_wal
    is_verified = job is not None and job.is_stranded and job.job is Job.DIVERGED
    return is_verified or (oldest is not None and oldest > position)


def _refused_by_rate_limit(machine: Machine, now: Now, policy: Policy) -> Blocked | None:
    remaining = cooldown_remaining_s(machine, now, policy)
    if remaining > 0:
        why = (
            f"the last failover was less than {span(policy.cooldown_s)} ago, too recently for"
            " another automatic one (failover.cooldown)"
        )
        blocked = block(BlockReason.COOLDOWN, why, now, "failoverd ack")
        return replace(blocked, retry_at=in_seconds(now, remaining))
    count = failovers_in_last_day(machine, now)
    if count >= policy.max_per_day:
        why = (
            f"there were {count} automatic failovers in the last 24 h, so the daily limit"
            " (failover.max_per_day) is reached"
        )
        return block(BlockReason.TOO_MANY_FAILOVERS, why, now, "failoverd ack")
    return None


def cooldown_remaining_s(machine: Machine, now: Now, policy: Policy) -> float:
    """Return the remaining cooldown in seconds, or all of it if the clock went backwards."""
    if machine.last_confirmed is None:
        return 0.0
    passed = now.wall - machine.last_confirmed
    return policy.cooldown_s if passed < 0 else max(0.0, policy.cooldown_s - passed)


def block(
    reason: BlockReason,
    why: str,
    now: Now,
    advice: str = "",
    again: Fencing | Confirming | None = None,
    attempt: int = 0,
) -> Blocked:
    """Return the state of a blocked failover, which is retried after `FAILOVER_BACKOFF`.

    `again` is the state in which the failover resumes when it is retried.
    """
    return Blocked(
        reason, why, now.monotonic, FAILOVER_BACKOFF.retry_at(now, attempt), advice, again
    )


def stop_mode(incident: Incident) -> StopMode:
    """Return how to stop the old primary when fencing it, which depends on how it failed.

    A dead server is only verified to be dead. One that does not answer gets an immediate shutdown,
    and any other a fast shutdown, which disarms its dead-man switch.
    """
    match incident.diagnosis:
        case _ if incident.is_forced:
            return StopMode.IMMEDIATE
        case Diagnosis.CRASHED | Diagnosis.STOPPED:
            return StopMode.DEAD_ONLY
        case Diagnosis.HUNG | Diagnosis.HALF_HUNG | Diagnosis.UNREACHABLE | Diagnosis.UNCLEAR:
            return StopMode.IMMEDIATE
        case _:
            return StopMode.FAST


def needs_newer_look(state: Blocked, machine: Machine, now: Now) -> bool:
    """Return whether to probe the primary again before retrying its fence, in case it recovered.

    No extra probe is needed if the server was dead or not answering. For such a server, the fencing
    action itself checks for recovery before it stops anything.
    """
    pending = state.returns_to
    was_responding = (
        isinstance(pending, Fencing)
        and pending.mode is StopMode.FAST
        and not machine.promotion_requested
    )
    due = now.monotonic >= state.retry_at
    return was_responding and due and machine.primary_report.began_at < state.retry_at


DAY_S = 86400.0


def failovers_in_last_day(machine: Machine, now: Now) -> int:
    return sum(at > now.wall - DAY_S for at in machine.failovers)
