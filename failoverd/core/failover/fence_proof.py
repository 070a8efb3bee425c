"""What a fence proof allows, what makes it void, and who must be fenced again.

A proof holds for one node, one epoch and 30 s. It is void as soon as the old primary is seen to
take writes. If somebody else has promoted another node, the incident is over.
"""

from __future__ import annotations

from dataclasses import replace

from failoverd.core.diagnosis.diagnosis import (
    FINE,
    GONE,
    SEEN_DEAD,
    Diagnosis,
    describe,
    diagnose,
)
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import (
    PROOF_LIFETIME_S,
    FenceProof,
    Instant,
    Lsn,
    NodeName,
    Now,
    ProofKind,
    WalEnd,
    WalLoss,
)
from failoverd.core.failover.election import NOT_KNOWN, Election, eligible_position
from failoverd.core.failover.preconditions import block, final_election, trial_election
from failoverd.core.policy import Policy
from failoverd.core.state.effects import StopMode
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import (
    Blocked,
    BlockReason,
    Electing,
    Fencing,
    Incident,
    Promoting,
    Reverting,
    Starting,
)
from failoverd.text import they


def is_valid(proof: FenceProof, state: Fencing, machine: Machine, now: Now) -> bool:
    """Of this node and this epoch, and younger than 30 s."""
    ours = proof.node == state.primary and proof.epoch == machine.epoch
    return ours and not is_expired(proof, now)


def is_expired(proof: FenceProof, now: Now) -> bool:
    return now.monotonic - proof.proved_at > PROOF_LIFETIME_S


def after_proof(
    state: Fencing, proof: FenceProof, machine: Machine, policy: Policy
) -> Electing | Promoting:
    """Choose a standby; or go on with the one that was asked to promote before."""
    proof = with_wal_end(proof, proof.wal_end, machine.memory)
    asked = sorted(machine.promotion_requested)
    if not asked:
        standbys = tuple(sorted({*state.standbys, *machine.standbys(policy)}))
        return Electing(
            proof, standbys, {n: machine.frozen[n] for n in standbys if n in machine.frozen}
        )
    election = final_election(machine.incident, machine, policy, proof, machine.frozen or None)
    loss, end = _loss_known_at_request(machine, asked[0], election, proof)
    position = machine.requested_position or Lsn(0)
    return Promoting(proof, asked[0], position, loss, state.attempt, asked_before=True, end=end)


UNFINISHED_BYTES = 1 << 20
"""What a server may have written of its last record, or not flushed when its host died."""


def with_wal_end(proof: FenceProof, end: WalEnd | None, memory: Memory) -> FenceProof:
    """The proof with the end of the WAL on that disk, unless the node had written more.

    Somebody may have removed files to make room. PostgreSQL and its tools take the first that is
    missing for the end.
    """
    if end is None or end.timeline != memory.timeline or memory.primary_lsn is None:
        return replace(proof, wal_end=end)
    lacks = memory.primary_lsn - end.end > UNFINISHED_BYTES
    return replace(proof, wal_end=None if lacks else end, lacks_wal=lacks)


def _loss_known_at_request(
    machine: Machine, node: NodeName, election: Election, proof: FenceProof
) -> tuple[WalLoss, WalEnd | None]:
    """The loss that was proved when the candidate was asked, unless the old primary wrote since."""
    if machine.requested_loss is not None and proof.wal_end in (None, machine.requested_wal_end):
        return machine.requested_loss, machine.requested_wal_end
    if election.candidate == node and election.loss is not None:
        return election.loss, proof.wal_end
    unknown = WalLoss(0, False, f"{NOT_KNOWN}: failoverd was restarted since")
    return unknown, proof.wal_end


def interruption(
    proof: FenceProof, machine: Machine, now: Now, policy: Policy, *, lasting: bool = False
) -> Fencing | Starting | Reverting | None:
    """What ends an election: a void proof, or a node that somebody else promoted; None: nothing.

    `lasting`: something harmless is under way that may take longer than the proof holds.
    """
    if machine.promoted_by_others:
        return Starting()
    writing = machine.unexpected_writers
    if writing:
        why = f"{they(writing, 'takes', 'take')} writes, and there must not be two primaries"
        return go_back(proof, BlockReason.NO_CANDIDATE, why, machine)
    if is_expired(proof, now) and not lasting:
        return fence_after_expiry(proof, machine, policy)
    return interrupted_by_writable(proof, machine, policy)


def fence_after_expiry(proof: FenceProof, machine: Machine, policy: Policy) -> Fencing:
    why = f"{proof.node} was seen stopped more than 30 s ago"
    return fence_again(proof.node, machine, policy, why)


FREEZES = 2
"""How often a standby is asked to stand still that has more than those that do."""


def more_advanced_standbys(
    state: Electing, election: Election, machine: Machine, policy: Policy
) -> frozenset[NodeName]:
    """Standbys that answer, couldn't be detached, and have received more than the candidate.

    There are none to wait for where the old primary's disk can be read.
    """
    at, readable = election.position, state.proof.kind is ProofKind.STOPPED and policy.salvage
    if at is None or readable or state.attempt + 1 >= FREEZES:
        return frozenset()
    stands = {
        node: eligible_position(machine.view.report(node), machine.memory, None)
        for node in state.failed
    }
    return frozenset(n for n, found in stands.items() if isinstance(found, Lsn) and found > at)


def interrupted_by_writable(
    proof: FenceProof, machine: Machine, policy: Policy, attempt: int = 0
) -> Fencing | None:
    old = machine.view.report(proof.node)
    if old.writable and old.server is not None and old.server.seen_at > proof.proved_at:
        why = f"{proof.node} takes writes again"
        return fence_again(proof.node, machine, policy, why, attempt)
    return None


def fence_again(
    primary: NodeName, machine: Machine, policy: Policy, why: str, attempt: int = 0
) -> Fencing:
    """With the old primary's WAL read again, from where a standby may take over."""
    assert machine.incident is not None
    mode, standbys = StopMode.IMMEDIATE, machine.standbys(policy)
    stands = (frozen.position for frozen in machine.frozen.values())
    wal_from = machine.requested_position or max(stands, default=None)
    incident = replace(machine.incident, not_salvaged=())
    return Fencing(incident, primary, mode, standbys, why, attempt, wal_from=wal_from)


def resume_fence(primary: NodeName, machine: Machine, policy: Policy, why: str) -> Fencing:
    """Take up a failover whose proof is void; a dead server isn't stopped again."""
    again = fence_again(primary, machine, policy, why)
    dead = diagnose(machine.view, machine.memory, policy) in SEEN_DEAD
    mode = StopMode.DEAD_ONLY if dead and not machine.promotion_requested else again.mode
    return replace(again, mode=mode)


def may_fence_again(incident: Incident, machine: Machine, policy: Policy) -> bool:
    """Whether the present diagnosis still calls for the fence, or our guard is there already.

    A primary that may live isn't touched if nobody could take over.
    """
    if machine.unexpected_writers:
        return False
    diagnosis = diagnose(machine.view, machine.memory, policy)
    guarded = machine.primary_report.held_by_our_guard
    if diagnosis in SEEN_DEAD or (diagnosis is Diagnosis.UNCLEAR and guarded):
        return True
    if diagnosis is not incident.diagnosis and diagnosis not in GONE:
        return False
    election = trial_election(incident, machine, policy)
    return guarded or election.candidate is not None


def resolved_by_hand(incident: Incident, machine: Machine) -> bool:
    """Whether the old primary alone takes writes, on a later timeline: somebody promoted it."""
    server = machine.primary_report.server
    sole = machine.only_writer == machine.memory.primary
    return sole and server is not None and 0 < incident.timeline < server.timeline


def ended_by_others(
    incident: Incident, primary: NodeName, machine: Machine, diagnosis: Diagnosis
) -> Starting | Reverting | None:
    """What follows where the failover isn't needed any more; None: it still is."""
    if diagnosis is Diagnosis.DEMOTED and machine.only_writer in machine.promotion_requested:
        return Starting()  # the old primary follows the node that we had asked to promote
    well = diagnosis in OVER and not machine.promotion_requested
    if well or resolved_by_hand(incident, machine):
        return end_incident(primary, diagnosis)
    return None


def promoted_despite_failed_fence(again: Fencing, machine: Machine, since: Instant) -> bool:
    """Whether the requested node was promoted while another daemon's epoch stops our fence.

    This failover can't go on, but what it asked for has happened: it counts as if somebody else
    had promoted the node. No higher epoch is taken, since a daemon that slept must not stop the
    one that acted meanwhile.
    """
    found = machine.only_writer
    if not again.refused_by_epoch or found is None or found not in machine.promotion_requested:
        return False
    report = machine.view.report(found)
    later = report.server is not None and report.server.timeline > machine.memory.timeline
    return later and report.began_at >= since and not machine.several_write


OVER = FINE | {Diagnosis.PARTITIONED, Diagnosis.DEMOTED, Diagnosis.SPLIT_BRAIN}
"""The primary lives, or somebody else has acted: an incident that asked nobody ends."""


def resume_incident(
    incident: Incident, primary: NodeName, machine: Machine, now: Now, policy: Policy
) -> Starting | Fencing | Reverting | Blocked:
    """Go on with an interrupted failover: prove the fence again, or go back if all is well."""
    if machine.promoted_by_others:
        return Starting()
    diagnosis = diagnose(machine.view, machine.memory, policy)
    ended = ended_by_others(incident, primary, machine, diagnosis)
    if ended is not None:
        return ended
    why = "failoverd was restarted in the middle of a failover"
    again = resume_fence(primary, machine, policy, why)
    if machine.promotion_requested or may_fence_again(incident, machine, policy):
        return again
    why = f"failoverd was restarted in the middle of a failover, and {describe(primary, diagnosis)}"
    return block(BlockReason.NO_FENCE_PROOF, why, now, again=again)


def end_incident(primary: NodeName, diagnosis: Diagnosis) -> Reverting:
    """The primary lives or somebody else has acted: undo what was changed, and leave it alone."""
    then = BlockReason.SPLIT_BRAIN if diagnosis is Diagnosis.SPLIT_BRAIN else None
    return Reverting(primary, False, then, describe(primary, diagnosis))


def give_up_fence(again: Fencing, machine: Machine, by: str) -> Reverting:
    """The operator pauses before the fence is proved: undo what was changed."""
    reachable = machine.view.report(again.primary).host.look.ok
    why = f"{by} asked to pause"
    return Reverting(again.primary, False, None, why, guard_owed=reachable)


def go_back(proof: FenceProof, then: BlockReason, why: str, machine: Machine) -> Reverting:
    """To the old primary, since nobody takes over; unless somebody else has promoted a node."""
    replaced, lacks = bool(machine.on_later_timeline), proof.lacks_wal
    return Reverting(proof.node, True, then, why, has_successor=replaced, lacks_wal=lacks)


def was_started_under_guard(machine: Machine) -> bool:
    """Whether somebody started the old primary, which our guard makes a standby."""
    report = machine.primary_report
    fresh = report.began_at >= machine.entered_at
    return fresh and report.is_standby and report.held_by_our_guard


def while_fence_is_pending(
    state: Blocked, again: Fencing, machine: Machine, policy: Policy, *, due: bool
) -> Blocked | Fencing | Starting | Reverting:
    """Fence again when it is due, unless a newer look shows that it isn't needed."""
    if machine.promoted_by_others:
        return Starting()
    if machine.primary_report.began_at < state.since:
        return state
    diagnosis = diagnose(machine.view, machine.memory, policy)
    if promoted_despite_failed_fence(again, machine, state.since):
        return Starting()
    ended = ended_by_others(again.incident, again.primary, machine, diagnosis)
    if ended is not None:
        return ended
    if machine.promotion_requested:
        # One that takes writes beside whoever was asked is not left to itself for a back-off.
        due = due or machine.primary_report.writable
        return again if due and not machine.unexpected_writers else state
    if machine.paused_by is not None:
        return give_up_fence(again, machine, machine.paused_by)
    return again if due and may_fence_again(again.incident, machine, policy) else state
