"""Keep the primary if planned work would lose what PostgreSQL alone would keep (rule 39).

Planned work is a switchover, whatever begins it, and the failover after a shutdown. It may lose an
object of facts/unreplicated.py only with `--lose-slots`, or if `accept_differences` accepts the
warning about it. The loss is judged up to three times:

1. Before anything begins, by the latest polls, which include the files of a stopped primary.
2. After a switchover's checkpoint, which inspects the databases while applications still write.
3. Before the promotion, by the files of the fenced primary and by the copies of its slots.
"""

from collections.abc import Iterable
from dataclasses import replace

from failoverd.core.diagnosis.consumer_slots import (
    backup_gap,
    consumer_slots,
    retaining_slot,
    unretained_consumers,
)
from failoverd.core.facts.cluster import ControlState
from failoverd.core.facts.evidence import ProofKind
from failoverd.core.facts.logical_slots import (
    Obstacle,
    SlotFate,
    SlotOutcome,
    expected_obstacle,
    fate_of,
    logical,
)
from failoverd.core.facts.unreplicated import UNLOGGED, Inventory, Unreplicated, UnreplicatedKind
from failoverd.core.facts.unreplicated_text import losses_text
from failoverd.core.facts.values import NodeName
from failoverd.core.failover.slot_fates import slot_fates
from failoverd.core.policy import Policy
from failoverd.core.state.events import Trigger
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Incident, Promoting
from failoverd.text import listed

TO_ACCEPT = (
    "To accept that, add --lose-slots to switchover, drill or restart. That option gives up any"
    " unlogged data, slot or backup"
)


def must_keep_everything(incident: Incident, machine: Machine) -> bool:
    """Return whether this change of primary is planned work, whose losses nobody has accepted."""
    follows_stop = incident.trigger is Trigger.AUTOMATIC and machine.memory.planned_stop is not None
    return (incident.trigger is Trigger.SWITCHOVER or follows_stop) and not incident.lose_slots


def must_keep_unlogged(incident: Incident, machine: Machine, policy: Policy) -> bool:
    """Return whether the fence must let a slow shutdown write the unlogged data."""
    is_accepted = UnreplicatedKind.UNLOGGED_TABLE.check in policy.accepted_losses
    is_undoable = incident.trigger is Trigger.SWITCHOVER and not machine.promotion_requested
    return is_undoable and not (is_accepted or incident.lose_slots)


def unlogged_loss(inventory: Inventory, policy: Policy) -> Inventory:
    return inventory.only(UNLOGGED).unaccepted(policy.accepted_losses)


def backup_loss(consumers: Iterable[str], policy: Policy) -> Inventory:
    backups = (Unreplicated(UnreplicatedKind.BACKUP, name) for name in consumers)
    return Inventory(tuple(backups)).unaccepted(policy.accepted_losses)


def _lost_slots(fates: Iterable[SlotFate], policy: Policy) -> list[SlotFate]:
    if UnreplicatedKind.LOGICAL_SLOT.check in policy.accepted_losses:
        return []
    lost_anyway = (Obstacle.INVALID.value, Obstacle.GONE.value, Obstacle.DROPPED.value)
    return [f for f in fates if f.outcome is SlotOutcome.LOST and f.why not in lost_anyway]


def _expected_lost_slots(machine: Machine, node: NodeName, policy: Policy) -> list[SlotFate]:
    memory, view = machine.memory, machine.view
    report = machine.primary_report
    is_off = not report.host.look.ok and (memory.planned_stop is not None or not report.heard)
    salvages = policy.salvages_slots and not is_off
    fates = (
        fate_of(slot, expected_obstacle(slot, node, view, memory.version, salvages=salvages))
        for slot in logical(memory.slots)
    )
    return _lost_slots(fates, policy)


def why_slots_forbid(machine: Machine, node: NodeName, policy: Policy) -> str:
    """Return why a switchover to this standby needs `--lose-slots` for a slot, or ""."""
    lost = _expected_lost_slots(machine, node, policy)
    return f"{node} would lack {_slots_text(lost)}. {TO_ACCEPT}" if lost else ""


def _slots_text(lost: list[SlotFate]) -> str:
    names = listed(
        f"{listed(fate.name for fate in lost if fate.why == why)} ({why})"
        for why in dict.fromkeys(fate.why for fate in lost)
    )
    return f"the logical {'slots' if len(lost) > 1 else 'slot'} {names}"


def why_switchover_loses(loss: Inventory) -> str:
    to_keep = "To keep unlogged data, first alter each table or sequence with SET LOGGED"
    return f"it would lose {losses_text(loss)}. {to_keep}. {TO_ACCEPT}" if loss.objects else ""


def expected_loss(machine: Machine, node: NodeName, policy: Policy) -> Inventory:
    """Return what the promotion of this standby would lose without anybody's consent.

    The unlogged data of a running primary is left out, because its inspection may be an hour old.
    """
    memory, report = machine.memory, machine.primary_report
    loss = (memory.planned_stop or Inventory()).unaccepted(policy.accepted_losses)
    loss = loss.with_slots(_expected_lost_slots(machine, node, policy))
    if report.announces_shutdown or (report.writable and memory.planned_stop is None):
        return loss
    if gaps := [backup_gap(slot) for slot in _consumers_at_stake(machine, node, policy)]:
        # These name the slots, unlike what an aborted handover has recorded.
        loss = loss.without(UnreplicatedKind.BACKUP).plus(gaps).unaccepted(policy.accepted_losses)
    if _lacks_unarchived_wal(machine, node):
        loss = loss.plus(backup_loss(["archive"], policy).objects)
    unlogged = unlogged_loss(memory.inventory, policy)
    return loss.with_unlogged(unlogged) if unlogged.objects else loss


def _consumers_at_stake(machine: Machine, node: NodeName, policy: Policy) -> list[str]:
    """Return the slots of a stopped primary whose consumers need WAL that the standby lacks."""
    primary, standby = machine.primary_report.last_server, machine.view.server(node)
    memory = machine.memory
    if standby is None or (primary is None and retaining_slot(standby)):
        return []
    if primary is None:  # Only an earlier daemon process has seen how far behind they were.
        return [slot.name for slot in consumer_slots(memory.slots, memory, policy.nodes)]
    return [slot.name for slot in unretained_consumers(primary, standby, memory, policy.nodes)]


def _lacks_unarchived_wal(machine: Machine, node: NodeName) -> bool:
    """Return whether the standby could not archive all that a stopped primary has left.

    Its next restartpoint removes the WAL that `wal_keep_size` does not keep.
    """
    needed_from, report = machine.memory.unarchived_from, machine.view.report(node)
    standby, facts = report.server, report.host.facts
    if needed_from is None or standby is None or standby.received_lsn is None:
        return False
    if facts is not None and facts.oldest_wal is not None and facts.oldest_wal > needed_from:
        return True
    keep_bytes = 0 if standby.slot_settings is None else standby.slot_settings.wal_keep_bytes
    return standby.received_lsn - needed_from > keep_bytes


def known_loss(machine: Machine, node: NodeName | None, policy: Policy) -> str:
    """List what this standby's promotion would lose, whatever has ended the primary."""
    return "" if node is None else losses_text(expected_loss(machine, node, policy))


def loss_after_stop(machine: Machine, node: NodeName | None, policy: Policy) -> str:
    """List what this standby's promotion would lose after a planned stop, or return ""."""
    return "" if machine.memory.planned_stop is None else known_loss(machine, node, policy)


def loss_at_promotion(
    promoting: Promoting, machine: Machine, policy: Policy
) -> tuple[Inventory, str] | None:
    """Return what planned work is about to lose, with the reason to undo it, or None.

    The work is a failover once the old primary had to be fenced by other means than a stop.
    """
    incident, proof = machine.incident, promoting.proof
    if incident is None or not must_keep_everything(incident, machine):
        return None
    if proof.kind is not ProofKind.STOPPED or machine.promotion_requested:
        return None
    # Without a clean shutdown, the old primary would reset its unlogged relations too.
    files = proof.unlogged_files if proof.control_state is ControlState.SHUT_DOWN else ()
    unlogged = unlogged_loss(machine.memory.inventory.with_files(files), policy)
    slots = _lost_slots(slot_fates(replace(machine, state=promoting)), policy)
    if not (unlogged.objects or slots):
        return None
    lost = listed(filter(None, [losses_text(unlogged), _slots_text(slots) if slots else ""]))
    why = f"{promoting.candidate} would lack {lost}"
    why = f"{why}. {TO_ACCEPT}" if incident.is_requested_switchover else why
    return unlogged.with_slots(slots), why
