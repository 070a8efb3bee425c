"""Hold an incident's elections: a trial before the fence, and the final one after it."""

from collections.abc import Collection, Mapping
from dataclasses import replace

from failoverd.core.diagnosis.diagnosis import FINE, Diagnosis
from failoverd.core.facts.dead_man import FIRES_WITHIN_S, TTL_S
from failoverd.core.facts.evidence import FenceProof, Frozen, ProofKind
from failoverd.core.facts.keeper import KEEPER
from failoverd.core.facts.values import NodeName
from failoverd.core.failover.election import Election, elect
from failoverd.core.failover.election_terms import ElectionTerms, wal_sources
from failoverd.core.failover.kept_wal import frozen_keeper, observed_keeper
from failoverd.core.policy import Policy
from failoverd.core.state.jobs import Job
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Incident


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
        needs_guarantee=policy.synchronous_managed,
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
        passed_over=incident.unfit if incident.is_automatic else {},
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
    is_out_of_reach = _is_host_out_of_reach(machine)
    if disk_is_lost or is_out_of_reach:
        terms = replace(terms, kept_out={**unknown_to_primary(machine, policy), **terms.kept_out})
    if disk_is_lost:
        kept_out = {**terms.kept_out, **dict.fromkeys(also_lost, "would be lost too")}
        terms = replace(terms, curable=False, kept_out=kept_out)
    if proof is None and is_out_of_reach:
        if machine.dead_man is not None and machine.dead_man.can_prove:
            terms = replace(terms, stops_within_s=_unseen_bound_s(policy))
        else:
            why = "" if policy.dead_man is None else _why_switch_is_no_limit(machine)
            terms = replace(terms, fence_takes_s=policy.power_off_s, why_unlimited=why)
    return elect(machine.view, machine.memory, policy, terms)


def _is_host_out_of_reach(machine: Machine) -> bool:
    """Return whether a failover must do without the primary's host."""
    if machine.diagnosis in (Diagnosis.STALLED, Diagnosis.PARTITIONED):
        return machine.primary_report.server is None and not machine.primary_report.host.look.ok
    return machine.diagnosis is Diagnosis.UNREACHABLE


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
    terms = replace(terms, wal_sources=_useful_sources(machine, policy))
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
    return frozenset() if is_useless else wal_sources(machine.view, machine.memory, policy)


def stops_within_s(policy: Policy) -> float:
    """Return the longest time that an isolated primary can keep running after its last probe.

    By then its dead-man switch has stopped it.

    If no dead-man switch is configured, the default TTL is assumed.
    """
    ttl_s = TTL_S if policy.dead_man is None else policy.dead_man.ttl_s
    return policy.interval_s + max(policy.threshold_s, ttl_s) + FIRES_WITHIN_S


def _unseen_bound_s(policy: Policy) -> float | None:
    """Return how long the primary can write unobserved before its dead-man switch stops it.

    Return None if the lease may be renewed while the primary's WAL position is unknown.
    """
    return stops_within_s(policy) if policy.bounds_unseen_writes else None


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
    terms = replace(terms, wal_sources=_useful_sources(machine, policy) - set(tried))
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
