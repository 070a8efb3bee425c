"""Record what each change of primary has lost, and correct that as more becomes known (rule 39)."""

from dataclasses import replace

from failoverd.core.facts.evidence import WalLoss
from failoverd.core.facts.logical_slots import SlotFate, SlotOutcome, logical
from failoverd.core.facts.loss_statement import stated_bytes
from failoverd.core.facts.losses import Commits, Loss
from failoverd.core.facts.unreplicated import UNREAD, Inventory, UnreplicatedKind
from failoverd.core.failover.salvage import exact_loss
from failoverd.core.failover.slot_fates import left_behind, with_lacking_data
from failoverd.core.policy import Policy
from failoverd.core.state import effects, results
from failoverd.core.state.events import Event, Replied
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked, Confirming, Settling

MOST_LOSSES = 10
MOST_FILES = 100
"""A host lists no more unlogged files than this (unlogged_files.sh)."""


def update_losses(before: Machine, after: Machine, event: Event, policy: Policy) -> Machine:
    memory = after.memory
    has_changed = before.memory.primary != memory.primary
    if not (has_changed or (memory.losses and isinstance(event, Replied))):
        return after
    losses = [_corrected(loss, event) for loss in memory.losses]
    if has_changed:
        losses += filter(None, [loss_of_change(before, after)])
        memory = replace(memory, planned_stop=None)
    losses = [replace(e, objects=e.objects.unaccepted(policy.accepted_losses)) for e in losses]
    pending = [e for e in losses if e.is_known or e.awaits_names or e.commits is Commits.UNKNOWN]
    # A loss that is only possible must not push out one that is known.
    kept = sorted(pending, key=lambda loss: loss.is_known)[-MOST_LOSSES:]
    return replace(after, memory=replace(memory, losses=tuple(e for e in pending if e in kept)))


def loss_of_change(before: Machine, after: Machine) -> Loss | None:
    """Return what is lost if this step replaces the primary, by a promotion or an adoption."""
    old, new = before.memory.primary, after.memory.primary or after.only_writer
    is_same_cluster = before.memory.system_identifier == after.memory.system_identifier
    if old is None or new is None or old == new or not is_same_cluster:
        return None
    state = before.state.returns_to if isinstance(before.state, Blocked) else before.state
    if isinstance(state, Confirming) and isinstance(after.state, Settling):
        wal = exact_loss(state.loss, state.end, after.state.confirmed.switch_point)
        files = state.proof.unlogged_files
        is_listed = files is not None and files != UNREAD and len(files) < MOST_FILES
        listed = files if files and is_listed else ()
        return Loss(old, new, left_behind(before), _commits_in(wal), files != (), listed)
    server = before.view.server(new)
    present = {slot.name for slot in logical(server.slots if server else ())}
    fates = (
        SlotFate(slot.name, SlotOutcome.KEPT if slot.name in present else SlotOutcome.LOST)
        for slot in logical(before.memory.slots)
    )
    objects = before.memory.inventory.with_slots(fates).without(UnreplicatedKind.SUBSCRIPTION)
    objects = with_lacking_data(objects, new, before.memory)
    objects = objects.plus(before.memory.backup_gaps.get(new, Inventory()).objects)
    return Loss(old, new, objects, Commits.UNKNOWN, awaits_names=True)


def _commits_in(wal: WalLoss) -> Commits:
    if (wal.nothing or (wal.proven and wal.synchronous_only)) and not wal.unverified:
        return Commits.KEPT
    return Commits.SUSPECTED if stated_bytes(wal) else Commits.UNKNOWN


def with_emptied(objects: Inventory, emptied: Inventory | None) -> Inventory:
    """Replace the unlogged data of a loss with the relations that the new primary has named."""
    return objects.with_unlogged(emptied) if emptied and emptied.objects else objects


def _corrected(loss: Loss, event: Event) -> Loss:
    match event:
        case Replied(
            effect=effects.PreparePrimary(node=node), result=results.PrimaryPrepared() as prepared
        ) if node == loss.new_primary and loss.awaits_names:
            objects = with_emptied(loss.objects, prepared.emptied)
            return replace(loss, objects=objects, awaits_names=False, unlogged_files=())
        case _ if loss.commits in (Commits.KEPT, Commits.LOST):
            return loss
        case Replied(effect=effects.MeasureLoss(node=node), result=results.LossMeasured(wal)) if (
            node == loss.old_primary
        ):
            return replace(loss, commits=_commits_in(wal))
        case Replied(result=results.DivergenceMeasured(divergence=counted)) if (
            counted.node == loss.old_primary and (counted.commits or counted.is_final)
        ):
            return replace(loss, commits=Commits.LOST if counted.commits else Commits.KEPT)
        case Replied(result=results.DivergenceMeasured(divergence=counted)) if (
            counted.against == loss.new_primary and counted.commits
        ):  # A standby has them, and the old primary may never return.
            return replace(loss, commits=Commits.LOST)
        case _:
            return loss
