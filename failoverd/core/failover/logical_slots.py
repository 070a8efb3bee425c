"""Carry logical slots through a change of primary (rule 28).

Before PostgreSQL 17, the slots are salvaged once the candidate has all of the fenced primary's WAL.
That restarts the candidate, so it happens before a promotion is requested. The old primary is then
fenced again and the candidate is frozen again, and the failover goes on with or without the slots.

A salvaged copy is journaled first and appears atomically, and the call that stops the candidate
also starts it. If the old primary's host has gone by then, the earlier proof counts while it is
valid.

Before the promotion, one attempt is made to drop each copy that could miss a change, or to make its
consumer wait.
"""

from dataclasses import replace

from failoverd.core.facts.evidence import FenceProof, ProofKind, WalLoss
from failoverd.core.facts.logical_slots import (
    SYNCHRONIZES_SINCE,
    SlotCopy,
    SlotFate,
    SlotOutcome,
    logical,
    obstacle_to,
)
from failoverd.core.facts.values import NodeName, Now
from failoverd.core.failover.fence_proof import fence_again, is_valid
from failoverd.core.failover.incident_elections import is_disk_readable
from failoverd.core.failover.slot_fates import has_other_copy_failed
from failoverd.core.policy import Policy
from failoverd.core.state import results
from failoverd.core.state.effects import Fence
from failoverd.core.state.events import Event, Replied
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import (
    Electing,
    Fencing,
    Promoting,
    Salvaging,
)


def before_promotion(
    state: Salvaging, promoting: Promoting, machine: Machine, policy: Policy
) -> Salvaging | Promoting:
    """Copy the slots if that is due, or else go on to the promotion."""
    incident = machine.incident
    if not policy.keeps_slots or incident is None:
        return promoting
    copy = _copy_to_make(promoting, machine, policy)
    if copy is not None and incident.finished_copy(copy.node, copy.end) is None:
        proof, attempt = promoting.proof, state.attempt + 1
        return Salvaging(
            proof, copy.node, copy.end.end, promoting.loss, proof.node, attempt=attempt, slots=copy
        )
    return promoting


def _copy_to_make(promoting: Promoting, machine: Machine, policy: Policy) -> SlotCopy | None:
    memory, report = machine.memory, machine.view.report(promoting.candidate)
    if memory.version >= SYNCHRONIZES_SINCE or promoting.end is None or not promoting.loss.nothing:
        return None
    standby, salvages = report.server or report.last_server, policy.salvages_slots
    names = tuple(
        slot.name
        for slot in logical(memory.slots)
        if obstacle_to(slot, standby, memory.version, salvages=salvages) is None
    )
    is_possible = names and is_disk_readable(promoting.proof, machine)
    # The same fault could keep every standby from starting, one after the other.
    is_possible = is_possible and not has_other_copy_failed(machine, promoting.candidate)
    return SlotCopy(promoting.candidate, names, promoting.end) if is_possible else None


def interrupted_copy(state: Electing, machine: Machine) -> Salvaging | None:
    """Resume a copy whose standby could not be frozen, because the copy may have stopped it."""
    for copy in () if machine.incident is None else machine.incident.slot_copies:
        if copy.fates is None and copy.node not in state.frozen:
            loss = WalLoss(0, False, "")  # It is calculated again after the copy.
            return Salvaging(
                state.proof, copy.node, copy.end.end, loss, state.proof.node, slots=copy
            )
    return None


def awaits_probe(machine: Machine) -> bool:
    """Return whether the election must wait for a probe of a standby that a copy has restarted.

    A daemon that started during the copy may never have seen that standby running.
    """
    for copy in () if machine.incident is None else machine.incident.slot_copies:
        report, frozen = machine.view.report(copy.node), machine.frozen.get(copy.node)
        if frozen and frozen.at and report.last_server is None and report.began_at <= frozen.at:
            return True
    return False


def after_copy(
    state: Salvaging, result: results.Result, machine: Machine, policy: Policy
) -> Salvaging | Fencing:
    """Wait for a restarted standby that is replaying WAL, or record the result and fence again."""
    if isinstance(result, results.EffectFailed) and result.reason == results.REPLAYING:
        return replace(state, source=None, attempt=state.attempt + 1)
    copy = state.slots
    assert copy is not None
    lost = tuple(SlotFate(name, SlotOutcome.LOST, result.evidence.sentence) for name in copy.slots)
    fates = result.fates if isinstance(result, results.SlotsSalvaged) else lost
    # This is not the first attempt, so the redirect targets are not closed again.
    fencing = fence_again(state.proof.node, machine, policy, "the slot copy has ended", attempt=1)
    return replace(
        fencing,
        incident=fencing.incident.with_slot_copy(replace(copy, fates=fates)),
        # The last poll may have found the standby stopped.
        standbys=tuple(sorted({*fencing.standbys, copy.node} & policy.nodes.keys())),
        wal_from=copy.end.last_record,
        earlier=state.proof if state.proof.kind in (ProofKind.STOPPED, ProofKind.VOUCHED) else None,
    )


def restarted_for_slots(state: Fencing) -> frozenset[NodeName]:
    """Return the standbys whose new freeze need not wait for the fence that follows a copy.

    They are still detached from the stopped primary. Before a later attempt, they may be thawed.
    """
    if state.earlier is None or state.earlier.kind is not ProofKind.STOPPED or state.attempt != 1:
        return frozenset()
    return frozenset(copy.node for copy in state.incident.slot_copies)


def with_earlier_proof(event: Event, state: Fencing, machine: Machine, now: Now) -> Event:
    """Replace a fence that could not reach the disk with the proof from before the copy, if valid.

    Otherwise a host that goes down during the copy would block the failover, or void the copy. An
    operator would also have to confirm a fence twice.
    """
    proof = state.earlier
    if proof is None or not is_valid(proof, state, machine, now) or machine.writers:
        return event
    match event:
        case Replied(effect=Fence(), result=results.EffectFailed(reason=results.STALE_EPOCH)):
            return event
        case Replied(
            effect=Fence(), result=results.EffectFailed() | results.Fenced(FenceProof(wal_end=None))
        ):
            return replace(event, result=results.Fenced(proof))
        case _:
            return event
