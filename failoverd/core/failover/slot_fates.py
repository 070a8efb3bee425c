"""Work out what a promotion does to logical slots (rule 28) and other unreplicated objects."""

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import Slot
from failoverd.core.facts.evidence import ProofKind
from failoverd.core.facts.logical_slots import (
    SYNCHRONIZES_SINCE,
    Obstacle,
    SlotFate,
    SlotOutcome,
    fate_of,
    logical,
    obstacle_to,
)
from failoverd.core.facts.unreplicated import Inventory, Unreplicated, UnreplicatedKind
from failoverd.core.facts.values import NodeName
from failoverd.core.state.effects import MaintainSlots
from failoverd.core.state.events import Trigger
from failoverd.core.state.machine import Machine
from failoverd.core.state.recovery import SlotChange
from failoverd.core.state.states import Blocked, Confirming, Promoting
from failoverd.fast_replace import replace


def _promotion(machine: Machine) -> Promoting | Confirming | None:
    state = machine.state.returns_to if isinstance(machine.state, Blocked) else machine.state
    return state if isinstance(state, (Promoting, Confirming)) else None


def _promotes_with_all_wal(machine: Machine) -> bool:
    # With synchronous replication, `loss.nothing` alone covers only acknowledged commits.
    state = _promotion(machine)
    if state is None:
        return machine.incident is not None and machine.incident.trigger is Trigger.SWITCHOVER
    is_planned = machine.incident is not None and machine.incident.trigger is Trigger.SWITCHOVER
    if is_planned and state.proof.kind is ProofKind.STOPPED:
        return True
    return state.loss.nothing and not state.loss.unverified and state.end is not None


def has_other_copy_failed(machine: Machine, node: NodeName) -> bool:
    """Return whether another standby could not be frozen again after a copy of the slots."""
    copies = () if machine.incident is None else machine.incident.slot_copies
    return any(copy.node not in (node, *machine.frozen) for copy in copies)


def slot_fates(machine: Machine) -> tuple[SlotFate, ...]:
    """Return what the current promotion does to each of the old primary's logical slots."""
    state, memory = _promotion(machine), machine.memory
    if state is None:
        return ()
    report = machine.view.report(state.candidate)
    standby = report.server or report.last_server
    is_held_back = memory.holds_back_consumers(state.candidate, machine.requested_position)
    may_be_ahead = not (_promotes_with_all_wal(machine) or is_held_back)
    unsafe = Obstacle.AHEAD if may_be_ahead and machine.keeps_slots else None
    if memory.version < SYNCHRONIZES_SINCE:
        is_skipped = has_other_copy_failed(machine, state.candidate)
        unsafe = Obstacle.OTHER_STANDBY if is_skipped else Obstacle.NO_DISK
    copy = machine.incident and machine.incident.finished_copy(state.candidate, state.end)
    copied = {fate.name: fate for fate in (copy and copy.fates) or ()}

    def fate(slot: Slot) -> SlotFate:
        obstacle = obstacle_to(slot, standby, memory.version, salvages=machine.keeps_slots)
        if obstacle is Obstacle.NOT_SET_UP:  # Any frozen standby looks like that.
            obstacle = Obstacle.NO_COPY
        return fate_of(slot, obstacle or unsafe, may_be_ahead=may_be_ahead)

    return tuple(copied.get(slot.name) or fate(slot) for slot in logical(memory.slots))


def unsafe_copies_on(machine: Machine, node: NodeName) -> tuple[str, ...]:
    """Return the copies of logical slots that could skip changes after this promotion.

    A copy outlives its slot for a while, even one that an earlier failover dropped for its gap.
    """
    report = machine.view.report(node)
    server = (report.server or report.last_server) if machine.keeps_slots else None
    copies = {slot.name for slot in (server.slots if server else ()) if slot.synced}
    kept = {fate.name for fate in slot_fates(machine) if fate.outcome is not SlotOutcome.LOST}
    return tuple(sorted(copies.union(machine.unsafe_slots.get(node, ())) - kept))


def is_dropping_held_slots(machine: Machine) -> bool:
    """Return whether an attempt to drop the primary's unsafe slots is due or under way.

    Redirects, agent checks and health checks wait for that. Debezium checks for its slot when it
    connects. If the slot vanishes just afterwards, it creates a new one and skips changes without
    an error. Before PostgreSQL 17, the slots are dropped before the promotion.
    """
    primary = machine.memory.primary
    if primary is None or primary not in machine.unsafe_slots or machine.paused_by is not None:
        return False
    change = machine.slot_changes.get(primary)
    has_failed = change is not None and bool(change.request.drop) and change.retry_at is not None
    return not has_failed and machine.memory.version >= SYNCHRONIZES_SINCE


def left_behind(machine: Machine) -> Inventory:
    """Return the objects, such as unlogged tables, that lose data in the current promotion."""
    state = _promotion(machine)
    inventory = machine.memory.inventory.with_files(state.proof.unlogged_files if state else None)
    inventory = inventory.without(UnreplicatedKind.UNINSPECTED_DISK).with_slots(slot_fates(machine))
    inventory = _with_candidates_subscriptions(inventory, machine)
    if state is not None:
        inventory = with_lacking_data(inventory, state.candidate, machine.memory)
        inventory = inventory.plus(_backup_gaps(machine, state.candidate))
    return inventory.affected(has_all_wal=_promotes_with_all_wal(machine))


def _backup_gaps(machine: Machine, node: NodeName) -> list[Unreplicated]:
    """Return the consumers' WAL that a standby does not retain."""
    incident, gaps = machine.incident, machine.memory.backup_gaps.get(node, Inventory())
    # A switchover has verified the doubtful ones, after they had time to catch up.
    has_waited = incident and incident.trigger is Trigger.SWITCHOVER and not incident.lose_slots
    return [gap for gap in gaps.objects if not (has_waited and gap.may_be_empty)]


def with_lacking_data(inventory: Inventory, node: NodeName, memory: Memory) -> Inventory:
    """Add the table data that a new primary is known to lack (rule 38)."""
    item = Unreplicated(UnreplicatedKind.TABLE_DATA, node, extent=memory.data_gaps.get(node, ""))
    return inventory.plus([item] if node in memory.lacking_data else [])


def _with_candidates_subscriptions(inventory: Inventory, machine: Machine) -> Inventory:
    """List the subscriptions that may have confirmed a change which the candidate lacks.

    The candidate's own catalog is more recent than the inventory. If a subscription waits there,
    the candidate also has whatever it applied before it began to wait.
    """
    state = _promotion(machine)
    report = None if state is None else machine.view.report(state.candidate)
    if state is None or report is None or not (server := report.server or report.last_server):
        return inventory
    is_guaranteed = state.loss.nothing and not state.loss.unverified
    is_guaranteed = is_guaranteed and _has_all_seen_wal(machine)
    known = {
        Unreplicated(UnreplicatedKind.SUBSCRIPTION, each.name, each.database): each.waits
        for each in server.subscriptions
        if each.waits is not None or not is_guaranteed
    }
    names = {item.name for item in known}
    others = (
        item
        for item in inventory.objects
        if item.kind is not UnreplicatedKind.SUBSCRIPTION or item.name not in names
    )
    at_risk = (item for item, waits in known.items() if not (waits and is_guaranteed))
    return replace(inventory, objects=(*others, *at_risk))


def _has_all_seen_wal(machine: Machine) -> bool:
    """Return whether a receiver has all the WAL that the old primary was last seen to have.

    Otherwise a commit may have waited in vain. If that wait was interrupted, for example by a
    restart of the apply worker, PostgreSQL has confirmed the commit to the publisher all the same.
    """
    seen, kept = machine.memory.primary_lsn, machine.keeper_frozen
    ends = [frozen.position for frozen in machine.frozen.values()]
    ends += filter(None, [machine.requested_position, None if kept is None else kept.end])
    return seen is not None and any(end >= seen for end in ends)


def with_slot_fates(machine: Machine, before: Machine, node: NodeName) -> Machine:
    """Record a new primary's logical slots, and request that it drop other copies (rule 28)."""
    lost = {fate.name for fate in slot_fates(before) if fate.outcome is SlotOutcome.LOST}
    kept = tuple(slot for slot in logical(before.memory.slots) if slot.name not in lost)
    unsafe = {*unsafe_copies_on(before, node), *(lost if machine.keeps_slots else ())}
    machine = replace(machine, memory=replace(machine.memory, slots=kept))
    machine = machine.with_unsafe_slots(node, unsafe)
    if node not in machine.unsafe_slots:
        return machine
    request = MaintainSlots(node, machine.epoch, machine.unsafe_slots[node])
    return replace(machine, slot_changes={node: SlotChange(request)})
