"""Decide how to salvage WAL: copy what the chosen standby lacks from the old primary's disk.

A lagging candidate may be elected if salvage can help, but it is promoted only after the loss is
checked against `max_data_loss` again. WAL that could not be copied is lost. The amount is exact if
the end of the old primary's WAL was read, and estimated otherwise. An estimate is later replaced by
a measurement if the old disk still has that WAL.
"""

from dataclasses import replace

from failoverd.core.diagnosis.standby_history import position_on_history
from failoverd.core.facts.evidence import FenceProof, ProofKind, WalEnd, WalLoss
from failoverd.core.facts.keeper import KEEPER
from failoverd.core.facts.loss_statement import as_unverified
from failoverd.core.facts.values import Lsn, NodeName, Timeline, TimelineHistory
from failoverd.core.failover.election import Election, elect
from failoverd.core.failover.election_terms import wal_sources
from failoverd.core.failover.fence_proof import fence_after_expiry, go_back, with_wal_end
from failoverd.core.failover.incident_elections import final_election, final_terms, is_disk_readable
from failoverd.core.failover.kept_wal import checked_against_keeper, frozen_keeper
from failoverd.core.failover.loss_estimate import wal_loss
from failoverd.core.policy import Policy
from failoverd.core.state.machine import Machine
from failoverd.core.state.results import NotSalvaged, Result, Salvaged
from failoverd.core.state.states import BlockReason, Fencing, Promoting, Reverting, Salvaging
from failoverd.text import size

GONE = "gone"
"""The error code for a data loss that cannot be measured, because the lost WAL is gone.

The old primary's data directory is already on another timeline.
"""


ATTEMPTS = 3
"""How many times to try copying WAL from one node. A retry skips WAL that was already copied."""


def start_salvage(
    proof: FenceProof, election: Election, machine: Machine, policy: Policy
) -> Salvaging:
    """Return the state that starts copying missing WAL to the standby chosen for promotion."""
    assert election.candidate is not None
    assert election.position is not None
    assert election.loss is not None
    tried = () if machine.incident is None else machine.incident.not_salvaged
    state = Salvaging(proof, election.candidate, election.position, election.loss, tried=tried)
    return replace(state, source=source_of(state, machine, policy))


def source_of(state: Salvaging, machine: Machine, policy: Policy) -> NodeName | None:
    """Return the node from which to copy the chosen standby's missing WAL, or None.

    The fenced old primary is tried first, and then the standby or keeper that has the most WAL.
    """
    if not policy.salvage or state.loss.departure:
        return None
    may_answer = is_disk_readable(state.proof, machine) or _is_host_only_slow(state, machine)
    may_answer = may_answer and not machine.memory.is_primary_abandoned
    if may_answer and state.proof.node not in state.tried:
        return state.proof.node
    ahead = [
        (position, node)
        for node, position in _frozen_on_history(machine).items()
        if position > state.position and node not in (state.candidate, *state.tried)
    ]
    kept = frozen_keeper(machine)
    if kept is not None and kept.continues(state.position) and KEEPER not in state.tried:
        ahead.append((kept.end, KEEPER))
    return max(ahead)[1] if ahead else None


def _frozen_on_history(machine: Machine) -> dict[NodeName, Lsn]:
    """Return the positions of the detached standbys that are on the primary's history."""
    divergences = machine.measured_divergences
    positions = {
        n: position_on_history(machine.view.report(n), machine.memory, frozen, divergences.get(n))
        for n, frozen in machine.frozen.items()
    }
    return {node: position for node, position in positions.items() if isinstance(position, Lsn)}


def timeline_of_source(state: Salvaging, machine: Machine) -> Timeline:
    """Return the timeline on which the source's WAL ends, or the candidate's without a source."""
    if state.source == KEEPER and machine.keeper_frozen is not None:
        return machine.keeper_frozen.timeline
    frozen = machine.frozen.get(state.source or state.candidate)
    return (frozen and frozen.timeline) or machine.memory.timeline


def history_to_cross(state: Salvaging, machine: Machine) -> TimelineHistory:
    """Return the history of the source's timeline, unless the candidate is past its beginning."""
    timeline = timeline_of_source(state, machine)
    history = tuple(entry for entry in machine.memory.history or () if entry[0] < timeline)
    return history if state.source and history and state.position <= history[-1][1] else ()


def timeline_to_skip(candidate: NodeName, machine: Machine) -> Timeline:
    """Return the primary's timeline if a promotion could take that number again, or else 0."""
    frozen, memory = machine.frozen.get(candidate), machine.memory
    detached_on = None if frozen is None else frozen.timeline
    own = detached_on or memory.standby_timelines.get(candidate, Timeline(0))
    return memory.timeline if own < memory.timeline else Timeline(0)


def _is_host_only_slow(state: Salvaging, machine: Machine) -> bool:
    """Return whether commits are at stake on a host that is up, but has missed its last probe."""
    report = machine.view.report(state.proof.node)
    return (
        state.proof.kind is ProofKind.DEAD_MAN_EXPIRED
        and (not state.loss.nothing or bool(state.loss.unverified))
        and report.is_host_slow
    )


def may_source_hang(state: Salvaging, machine: Machine) -> bool:
    """Return whether the source is a stalled primary that could not be stopped over SSH."""
    is_forced = machine.incident is not None and machine.incident.is_forced
    is_primary = state.source == state.proof.node
    return is_forced and is_primary and state.proof.kind is not ProofKind.STOPPED


def known_end(state: Salvaging, machine: Machine) -> WalEnd | None:
    """Return where the WAL of the salvage's source ends, if that has been read already."""
    if state.source == KEEPER and machine.keeper_frozen is not None:
        return machine.keeper_frozen.wal_end
    return state.proof.wal_end if state.source == state.proof.node else None


def received_by_source(state: Salvaging, machine: Machine, policy: Policy) -> Lsn | None:
    """Return the position of the salvage's source, if that is a standby in another site."""
    frozen = None if state.source is None else machine.frozen.get(state.source)
    is_remote = policy.site_of(state.source) != policy.site_of(state.candidate)
    return frozen.position if frozen is not None and is_remote else None


def after_salvage(
    state: Salvaging, result: Result, machine: Machine, policy: Policy
) -> Salvaging | Promoting | Reverting:
    """Return the next state after an attempt to copy missing WAL to the chosen standby.

    The failover may retry, copy from another node, or go on to decide whether to promote.
    """
    match result:
        case Salvaged(loss=loss, end=end) if state.source in (None, state.proof.node):
            state = replace(state, proof=_proof_with_wal_end(state, end, machine))
            if state.proof.lacks_wal and end is not None:
                kept, reach = frozen_keeper(machine), max(end.end, state.position)
                if kept is not None and kept.continues(reach) and KEEPER not in state.tried:
                    tried, attempt = (*state.tried, state.proof.node), state.attempt + ATTEMPTS
                    return replace(state, source=KEEPER, tried=tried, attempt=attempt)
                return promote_or_revert(state, end.end, machine, policy)
            return promote_or_revert(replace(state, loss=loss), None, machine, policy)
        case Salvaged(end=end):
            return promote_or_revert(state, None if end is None else end.end, machine, policy)
        case NotSalvaged(damaged_at=Lsn()):
            return _elect_again(state, machine, policy)
        case NotSalvaged(end=end, may_retry=may_retry):
            state = replace(state, proof=_proof_with_wal_end(state, end, machine))
            # The keeper may have the only copy of commits, so a copy that progresses goes on.
            is_slow = state.source == KEEPER and result.timed_out
            if may_retry and (is_slow or state.attempt + 1 < ATTEMPTS):
                return replace(state, attempt=state.attempt + 1)
        case _:
            pass
    if state.source is not None:
        state = replace(state, tried=(*state.tried, state.source))
        state = replace(
            state, source=source_of(state, machine, policy), attempt=state.attempt + ATTEMPTS
        )
        if state.source is not None:
            return state
    successor = promote_or_revert(state, None, machine, policy)
    if isinstance(successor, Reverting) and isinstance(result, NotSalvaged) and result.timed_out:
        return replace(successor, why=f"{successor.why}. {result.evidence.sentence}")
    return successor


def _elect_again(state: Salvaging, machine: Machine, policy: Policy) -> Salvaging | Reverting:
    """Choose a standby again, because the WAL of the first choice turned out to be damaged."""
    election = final_election(machine.incident, machine, policy, state.proof, machine.frozen)
    if election.candidate is None:
        return go_back(state.proof, BlockReason.NO_CANDIDATE, election.sentence, machine)
    return start_salvage(state.proof, election, machine, policy)


def fence_after_salvage(
    state: Salvaging, result: Result, machine: Machine, policy: Policy
) -> Fencing:
    """Fence the old primary again, because the evidence of its fence expired during a WAL copy.

    If copying from a node failed, that node is not used as a source again. Otherwise each new
    attempt could outlast the evidence, and the failover would never finish.
    """
    failed = () if isinstance(result, Salvaged) or state.source is None else (state.source,)
    fencing = fence_after_expiry(state.proof, machine, policy)
    return replace(
        fencing, incident=replace(fencing.incident, not_salvaged=(*state.tried, *failed))
    )


def _proof_with_wal_end(state: Salvaging, end: WalEnd | None, machine: Machine) -> FenceProof:
    of_primary = end is not None and state.source == state.proof.node
    if not of_primary:
        return state.proof
    return checked_against_keeper(with_wal_end(state.proof, end, machine.memory), machine)


def promote_or_revert(
    state: Salvaging, carried_to: Lsn | None, machine: Machine, policy: Policy
) -> Salvaging | Promoting | Reverting:
    """Promote the chosen standby if the remaining data loss is acceptable, or undo the failover.

    A remote standby that now wins instead gets a salvage of its own first (rule 29).
    `carried_to` is where the standby's WAL ends after missing WAL was copied to it, if any was.
    """
    terms = final_terms(machine.incident, machine, policy, state.proof, None)
    salvaged = None if carried_to is None else state.candidate
    # The loss that the election expected may have counted on WAL that is not the old primary's.
    positions = _frozen_on_history(machine)
    sources = wal_sources(machine.view, machine.memory, policy) & positions.keys()
    remote = {node: positions[node] for node in sources}
    ends = [*remote.values(), *([] if terms.keeper is None else [terms.keeper.end])]
    lacks_kept_wal = any(state.position < end for end in ends)
    is_copied = state.source == state.proof.node
    if carried_to is None and state.loss.nothing and (is_copied or not lacks_kept_wal):
        return Promoting(
            state.proof, state.candidate, state.position, state.loss, end=state.proof.wal_end
        )
    frozen, wal_reach = dict(machine.frozen), max(state.position, carried_to or state.position)
    if state.candidate in frozen:
        standby = frozen[state.candidate]
        timeline = standby.timeline if carried_to is None else timeline_of_source(state, machine)
        timeline = max(timeline, standby.timeline)
        frozen[state.candidate] = replace(standby, position=wal_reach, timeline=timeline)
    # A promotion request cannot be revoked, so none goes to a site that was cut off meanwhile.
    silent = {n for n in remote if n != state.candidate and not machine.view.report(n).answers}
    ahead = {n for n in terms.wal_sources & sources if remote[n] > wal_reach} - silent
    terms = replace(terms, frozen=frozen, salvaged=salvaged, wal_sources=frozenset())
    if ahead and policy.site_of(state.candidate) == policy.site_of(state.proof.node):
        others = dict.fromkeys(frozen.keys() - ahead, "")
        election = elect(machine.view, machine.memory, policy, replace(terms, passed_over=others))
        if election.candidate is not None:
            # If the fence must be repeated, the next election does not count on this copy again.
            anew = start_salvage(state.proof, election, machine, policy)
            return replace(anew, tried=(*anew.tried, election.candidate))
    passed_over = {**terms.passed_over, **dict.fromkeys(silent, "is not responding")}
    terms = replace(terms, curable=False, from_keeper=False, passed_over=passed_over)
    election = elect(machine.view, machine.memory, policy, terms)
    candidate, loss = election.candidate, election.loss
    if state.loss.departure and candidate is None:
        return go_back(state.proof, BlockReason.NO_CANDIDATE, election.sentence, machine)
    if candidate is None or loss is None:
        final_loss = wal_loss(wal_reach, machine.memory, state.proof)
        if final_loss.lost_bytes > terms.max_loss_bytes or terms.max_loss_bytes == 0:
            return go_back(state.proof, BlockReason.LOSS_TOO_LARGE, final_loss.sentence, machine)
        return go_back(state.proof, BlockReason.NO_CANDIDATE, election.sentence, machine)
    position = machine.frozen[candidate].position
    return Promoting(state.proof, candidate, position, loss, end=state.proof.wal_end)


def exact_loss(loss: WalLoss, end: WalEnd | None, switch_point: Lsn | None) -> WalLoss:
    """Return the exact data loss of a promotion: the old primary's WAL past the timeline switch."""
    if end is None or switch_point is None:
        return loss
    lost = max(0, end.end - switch_point)
    if not lost:
        everything = (
            f"no data is lost: the new primary has all of the old primary's WAL ({end.end})"
        )
        sentence = everything if switch_point == end.end else loss.sentence
        return as_unverified(WalLoss(0, True, sentence), loss.unverified)
    sentence = (
        f"{size(lost)} of WAL are lost: the old primary's WAL ended at {end.end}, and the new"
        f" primary continued from {switch_point}"
    )
    return as_unverified(WalLoss(lost, True, sentence), loss.unverified)
