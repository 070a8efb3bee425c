"""Check the preconditions of a failover, and preview one.

A preview reports what would happen if the primary failed now, and what would prevent a failover.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace

from failoverd.core.diagnosis.diagnosis import (
    FINE,
    SEEN_DEAD,
    Diagnosis,
    describe,
    diagnose,
    how_it_stopped,
)
from failoverd.core.facts.cluster import (
    FenceProof,
    Frozen,
    Instant,
    NodeName,
    Now,
    Outcome,
    ProofKind,
    in_seconds,
    next_retry,
)
from failoverd.core.facts.dead_man import FIRES_WITHIN_S, TTL_S
from failoverd.core.facts.keeper import KEEPER
from failoverd.core.failover.crash_restart_safety import why_not_restart
from failoverd.core.failover.election import Election, ElectionTerms, elect, remote_sources
from failoverd.core.failover.kept_wal import frozen_keeper, observed_keeper
from failoverd.core.failover.resuming import resume_warning
from failoverd.core.policy import CooldownMode, Mode, Policy
from failoverd.core.state.effects import StopMode
from failoverd.core.state.events import OperatorSwitchover, Order, Trigger
from failoverd.core.state.jobs import Job
from failoverd.core.state.machine import Machine
from failoverd.core.state.recovery import RestartPhase
from failoverd.core.state.states import Blocked, BlockReason, Confirming, Fencing, Incident, Paused
from failoverd.text import listed, shell_word, span, they

RETRY_S = 1.0
LONGEST_RETRY_S = 30.0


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
    mode = stop_mode(incident)
    stopped = how_it_stopped(machine.primary_report, incident.diagnosis, machine.memory)
    why = f"{stopped or describe(primary, incident.diagnosis)}; {election.sentence}"
    return Fencing(
        incident, primary, mode, machine.standbys(policy), why, wal_from=election.position
    )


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
    " primary_conninfo and primary_slot_name manually on the detached standbys (docs/recovery.md)"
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
    limited = _refused_by_rate_limit(machine, now, policy)
    if limited is None or policy.cooldown_mode is CooldownMode.STRICT:
        return limited
    if _overrides_rate_limits(incident.diagnosis, machine, now, policy):
        return None
    return replace(limited, retry_at=retry_at(now, 0))  # The host may be lost at any moment.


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
    return _failovers_in_last_day(machine, now) < policy.max_per_day + len(policy.nodes)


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
    count = _failovers_in_last_day(machine, now)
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
    """Return the state of a blocked failover, which is retried after a backoff of 1 s to 30 s.

    `again` is the state in which the failover resumes when it is retried.
    """
    return Blocked(reason, why, now.monotonic, retry_at(now, attempt), advice, again)


def stop_mode(incident: Incident) -> StopMode:
    """Return how to stop the old primary when fencing it, which depends on how it failed.

    A dead server is only verified to be dead. One that does not answer gets an immediate shutdown,
    and any other a fast shutdown, which disarms its dead-man switch.
    """
    match incident.diagnosis:
        case Diagnosis.CRASHED | Diagnosis.STOPPED:
            return StopMode.DEAD_ONLY
        case Diagnosis.HUNG | Diagnosis.HALF_HUNG | Diagnosis.UNREACHABLE | Diagnosis.UNCLEAR:
            return StopMode.IMMEDIATE
        case _:
            return StopMode.FAST


def is_disk_readable(proof: FenceProof, machine: Machine) -> bool:
    """Return whether the fenced node's host answers, so that its WAL can be salvaged (rule 26)."""
    facts = machine.view.report(proof.node).current_host_facts
    if facts is not None and proof.kind is ProofKind.POWERED_OFF:
        facts = facts if facts.seen_at > proof.proved_at else None
    answers = facts is not None and facts.system_identifier == machine.memory.system_identifier
    return proof.kind is ProofKind.STOPPED or answers


def unknown_to_primary(machine: Machine, policy: Policy) -> dict[NodeName, str]:
    """Return the nodes that the primary's host would not ask before a start, with that reason."""
    record = machine.primary_record
    if record is None or record.node != machine.memory.primary:
        return {}
    why = f"is not yet known to the host of {record.node}"
    return dict.fromkeys(policy.nodes.keys() - record.known_peers - {record.node}, why)


def election_terms(
    incident: Incident | None,
    policy: Policy,
    proof: FenceProof | None,
    frozen: Mapping[NodeName, Frozen] | None,
) -> ElectionTerms:
    readable = proof is None or proof.kind is ProofKind.STOPPED
    curable = policy.salvage and policy.disk_first and readable
    limit = policy.max_data_loss_bytes
    by_dead_man = proof is not None and proof.kind is ProofKind.DEAD_MAN_EXPIRED
    # Only an automatic fence lists the methods that it tried. The loss after `confirm-fenced` is
    # checked when that command is given.
    by_ladder = proof is not None and bool(proof.evidence.rungs)
    terms = ElectionTerms(
        limit,
        proof=proof,
        frozen=frozen,
        curable=curable,
        max_unseen_s=policy.max_unseen_writes_s,
        stops_within_s=_unseen_bound_s(policy) if by_dead_man else None,
        unseen_accepted=by_ladder and not (readable or by_dead_man),
        may_leave_site=policy.leaves_site,
    )
    if incident is None:
        return terms
    accepted = incident.accept_loss_bytes
    if accepted is not None:
        limit = max(limit, accepted)
    elif incident.diagnosis in FINE and proof is not None and proof.kind is ProofKind.STOPPED:
        # The primary was healthy and can be restarted, so proceed only if nothing is lost.
        limit = 0
    return replace(
        terms,
        max_loss_bytes=limit,
        wanted=incident.wanted if incident.wanted not in incident.given_up else None,
        loss_accepted=accepted is not None,
        accepted_bytes=accepted or 0,
        given_up=incident.given_up,
        synchronous_overruled=bool(incident.overrule_synchronous),
        may_leave_site=policy.leaves_site or incident.is_commanded,
    )


def trial_election(
    incident: Incident | None,
    machine: Machine,
    policy: Policy,
    proof: FenceProof | None = None,
    *,
    disk_is_lost: bool = False,
    also_lost: Collection[NodeName] = (),
) -> Election:
    """Return which standby would be promoted now, based on the last observed positions.

    `disk_is_lost` means that the old primary's host is gone, so no WAL can be copied from it.
    """
    terms = _trial_terms(incident, machine, policy, proof)
    if disk_is_lost or machine.diagnosis is Diagnosis.UNREACHABLE:
        terms = replace(terms, kept_out={**unknown_to_primary(machine, policy), **terms.kept_out})
    if disk_is_lost:
        kept_out = {**terms.kept_out, **dict.fromkeys(also_lost, "would be lost too")}
        terms = replace(terms, curable=False, kept_out=kept_out)
    if proof is None and machine.diagnosis is Diagnosis.UNREACHABLE:
        if machine.dead_man is not None and machine.dead_man.can_prove:
            terms = replace(terms, stops_within_s=_unseen_bound_s(policy))
        else:
            why = "" if policy.dead_man is None else _why_switch_is_no_limit(machine)
            terms = replace(terms, fence_takes_s=policy.power_off_s, why_unlimited=why)
    return elect(machine.view, machine.memory, policy, terms)


def _why_switch_is_no_limit(machine: Machine) -> str:
    why = "" if machine.dead_man is None else machine.dead_man.why
    return f"the dead-man switch was not armed{f': {why}' if why else ''}"


def election_after_power_off(
    incident: Incident | None, machine: Machine, policy: Policy
) -> Election:
    """Return which standby could be promoted after the slowest possible power-off of the primary.

    The data loss estimate assumes that the primary keeps writing until the power-off times out. If
    no failover has started yet, it also includes the time needed to detect the failure.
    """
    takes_s = policy.power_off_s + (policy.threshold_s if incident is None else 0.0)
    terms = _trial_terms(incident, machine, policy, None)
    kept_out = {**unknown_to_primary(machine, policy), **terms.kept_out}
    terms = replace(terms, curable=False, fence_takes_s=takes_s, kept_out=kept_out)
    return elect(machine.view, machine.memory, policy, terms)


def _trial_terms(
    incident: Incident | None, machine: Machine, policy: Policy, proof: FenceProof | None
) -> ElectionTerms:
    why = "must first rejoin as a standby"
    kept_out = {node: why for node in policy.nodes if machine.must_rejoin(node)}
    rebooting = kept_out.keys() & machine.memory.shut_down_standbys
    kept_out |= dict.fromkeys(rebooting, "rejoins only when its host has booted")
    terms = election_terms(incident, policy, proof, None)
    terms = replace(terms, remote_sources=_useful_sources(machine, policy))
    is_gone = proof is not None or machine.diagnosis is Diagnosis.UNREACHABLE
    terms = replace(terms, divergences=machine.measured_divergences, is_primary_gone=is_gone)
    if _are_all_stranded(machine, policy, only_local=not terms.may_leave_site):
        terms = replace(terms, curable=False)
    return replace(terms, kept_out=kept_out, keeper=observed_keeper(machine), from_keeper=True)


def _are_all_stranded(machine: Machine, policy: Policy, *, only_local: bool) -> bool:
    """Return whether the standbys need WAL that has been removed, which salvage cannot supply."""
    local = policy.nodes_in(policy.site_of(machine.memory.primary))
    jobs = [machine.jobs.get(n) for n in machine.standbys(policy) if n in local or not only_local]
    return bool(jobs) and all(job and job.job is Job.DIVERGED and job.is_stranded for job in jobs)


def _useful_sources(machine: Machine, policy: Policy) -> frozenset[NodeName]:
    is_useless = _are_all_stranded(machine, policy, only_local=True)
    return frozenset() if is_useless else remote_sources(machine.memory, policy)


def stops_within_s(policy: Policy) -> float:
    """Return the longest time that an isolated primary can keep running after its last probe.

    By then its dead-man switch has stopped it.

    If no dead-man switch is configured, the default TTL is assumed.
    """
    ttl_s = TTL_S if policy.dead_man is None else policy.dead_man.ttl_s
    return policy.interval_s + max(policy.threshold_s, ttl_s) + FIRES_WITHIN_S


def _unseen_bound_s(policy: Policy) -> float | None:
    """Return how long the primary can write unobserved before its dead-man switch stops it.

    Return None if `max_unseen_writes` is not set, because the bound holds only with that setting.
    """
    return None if policy.max_unseen_writes_s is None else stops_within_s(policy)


def final_election(
    incident: Incident | None,
    machine: Machine,
    policy: Policy,
    proof: FenceProof,
    frozen: Mapping[NodeName, Frozen] | None,
) -> Election:
    """Choose the standby to promote, once the primary is fenced and the standbys are detached."""
    return elect(
        machine.view, machine.memory, policy, final_terms(incident, machine, policy, proof, frozen)
    )


def final_terms(
    incident: Incident | None,
    machine: Machine,
    policy: Policy,
    proof: FenceProof,
    frozen: Mapping[NodeName, Frozen] | None,
) -> ElectionTerms:
    """Return the terms of the election after a fence, given what that fence left behind."""
    tried = () if incident is None else incident.not_salvaged
    terms = election_terms(incident, policy, proof, frozen)
    terms = replace(terms, keeper=frozen_keeper(machine), from_keeper=KEEPER not in tried)
    terms = replace(terms, remote_sources=_useful_sources(machine, policy) - set(tried))
    terms = replace(terms, divergences=machine.measured_divergences)
    if incident is not None and incident.slot_copies:
        node = incident.slot_copies[-1].node
        terms = replace(terms, salvaged=node, slots_copied_to=node)
    if proof.kind is ProofKind.STOPPED:
        return terms
    curable = policy.salvage and is_disk_readable(proof, machine) and proof.node not in tried
    # An operator who confirms a fence takes the responsibility that the node stays down.
    unknown = unknown_to_primary(machine, policy) if proof.evidence.rungs else {}
    return replace(terms, curable=curable, kept_out=unknown)


def retry_at(now: Now, attempt: int) -> Instant:
    """Return the time of the next retry: 1 s from now, doubling with each attempt up to 30 s."""
    return next_retry(now, attempt, RETRY_S, LONGEST_RETRY_S)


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


@dataclass(frozen=True, slots=True)
class FailoverPreview:
    would: str
    why: str
    obstacles: tuple[str, ...]
    by_looks: tuple[str, ...] = ()
    """The obstacles to a failover that the probes found, such as an unreachable standby.

    Obstacles that come from a rule, such as the cooldown, are not included.
    """
    candidate: NodeName | None = None
    """The standby that would be promoted, or None if there is none."""
    commands: tuple[str, ...] = ()
    """Commands that an operator can run to remove what would prevent a failover."""
    rules: tuple[RuleCode, ...] = ()
    """The code of each obstacle that comes from a rule."""


def preview_failover(machine: Machine, now: Now, policy: Policy) -> FailoverPreview:
    """Return what would happen if the primary failed now, and everything that would block it."""
    if machine.memory.primary is None:
        return FailoverPreview(
            "nothing",
            "the primary is not known yet",
            ("no node has been identified as the primary",),
        )
    election = trial_election(None, machine, policy)
    blockers = tuple(blocking_rules(machine, now, policy))
    rules = tuple(rule.sentence for rule in blockers)
    commands = tuple(dict.fromkeys(rule.command for rule in blockers if rule.command))
    observed = _why_not_fenceable(machine, machine.memory.primary, policy)
    if election.candidate is None:
        observed = (_why_no_candidate(election, machine, policy), *observed)
        would, why = "nothing", "no standby could take over"
        in_maintenance = [n for n in sorted(machine.memory.maintenance) if machine.view.server(n)]
        end_commands = (f"failoverd maintenance off {shell_word(node)}" for node in in_maintenance)
        commands = (*end_commands, *commands)
    else:
        would = f"stop {machine.memory.primary} and promote {election.candidate}"
        loss = election.loss
        lost = "the possible data loss is unknown" if loss is None else loss.sentence
        why = f"{election.sentence}; {lost}"
    if machine.incident is None and (obstacle := why_nobody_is_promoted(machine)):
        observed = (obstacle[0], *observed)
    # List observed obstacles first: lifting a rule does not help if no standby can take over.
    obstacles = (*observed, *rules)
    codes = tuple(rule.code for rule in blockers)
    return FailoverPreview(would, why, obstacles, observed, election.candidate, commands, codes)


def _why_no_candidate(election: Election, machine: Machine, policy: Policy) -> str:
    """Explain why no standby can be promoted.

    Right after a failover, the reason may be that the standbys have not been probed yet.
    """
    others = [node for node in sorted(policy.nodes) if node != machine.memory.primary]
    if election.refused or not others:
        return election.what_is_lacking
    return f"failoverd is still probing {listed(others)}"


class RuleCode(enum.StrEnum):
    """Names a rule that blocks an automatic failover, for programs that read the status."""

    IN_PROGRESS = "in_progress"
    PAUSED = "paused"
    OTHER_MANAGER = "other_manager"
    MODE = "mode"
    NEVER_SEEN_HEALTHY = "never_seen_healthy"
    COOLDOWN = "cooldown"
    DAILY_LIMIT = "daily_limit"


@dataclass(frozen=True, slots=True)
class BlockingRule:
    code: RuleCode
    sentence: str
    command: str = ""
    """The command that lifts the rule, if there is one."""


def blocking_rules(machine: Machine, now: Now, policy: Policy) -> Iterator[BlockingRule]:
    """Yield each rule that would block an automatic failover."""
    if machine.in_procedure:
        yield BlockingRule(RuleCode.IN_PROGRESS, "a failover is in progress")
    if isinstance(machine.state, Paused):
        paused = f"failoverd is paused by {machine.state.by}"
        if machine.is_held:
            yield BlockingRule(RuleCode.PAUSED, paused)
        elif warning := resume_warning(machine, policy):
            yield BlockingRule(RuleCode.PAUSED, f"{paused} ({warning})")
        elif machine.paused_until is not None:  # The operator may be about to stop the primary.
            yield BlockingRule(
                RuleCode.PAUSED,
                f"{paused} for another {span(max(0.0, machine.paused_until - now.wall))}",
            )
        else:
            yield BlockingRule(
                RuleCode.PAUSED, f"{paused} (to resume: failoverd resume)", "failoverd resume"
            )
    if machine.other_managers_text:
        yield BlockingRule(
            RuleCode.OTHER_MANAGER, f"{machine.other_managers_text}, so failoverd only monitors"
        )
    elif policy.mode is not Mode.AUTOMATIC:
        yield BlockingRule(
            RuleCode.MODE, f"failover.mode is {policy.mode}, so automatic failover is off"
        )
    if not machine.memory.seen_healthy:
        yield BlockingRule(
            RuleCode.NEVER_SEEN_HEALTHY, "failoverd has never seen this primary healthy"
        )
    if policy.cooldown_mode is CooldownMode.PREFER_RESTART:
        return
    remaining = cooldown_remaining_s(machine, now, policy)
    if remaining > 0:
        cooldown = (
            "the cooldown after the last failover blocks automatic failover for another"
            f" {span(remaining)}"
        )
        yield BlockingRule(
            RuleCode.COOLDOWN, f"{cooldown} (to end it: failoverd ack)", "failoverd ack"
        )
    count = _failovers_in_last_day(machine, now)
    if count >= policy.max_per_day:
        failovers = "was 1 failover" if count == 1 else f"were {count} failovers"
        limit = f"there {failovers} in the last 24 h, so the daily limit is reached"
        yield BlockingRule(
            RuleCode.DAILY_LIMIT, f"{limit} (to allow more: failoverd ack)", "failoverd ack"
        )


def _failovers_in_last_day(machine: Machine, now: Now) -> int:
    return sum(at > now.wall - DAY_S for at in machine.failovers)


def _why_not_fenceable(machine: Machine, primary: NodeName, policy: Policy) -> tuple[str, ...]:
    """Return why the primary could not be fenced if it failed now."""
    armed = machine.dead_man is not None and machine.dead_man.can_prove
    if armed or policy.fences_without_host:
        return ()
    if primary not in machine.memory.calibrations:
        why = "failoverd has not yet found the server's PostgreSQL processes on its host"
    elif machine.view.report(primary).lacks_data_directory:
        why = "its host has no data directory"
    elif machine.view.report(primary).host.look.outcome not in (Outcome.OK, Outcome.NOT_TRIED):
        why = "its host is unreachable"
    else:
        return ()
    return (f"{primary} cannot be fenced: {why}",)
