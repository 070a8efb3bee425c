"""Follow the physical slots of WAL consumers, such as backup servers, across a change of primary.

Only a consumer knows where it must resume. The new primary may have removed that WAL, or may never
have received it. A slot therefore stays in `Memory.slots_owed` until its consumer streams again.
"""

from collections.abc import Collection, Iterable
from dataclasses import replace

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ServerFacts, Slot
from failoverd.core.facts.logical_slots import LOST
from failoverd.core.facts.reserved_names import SLOT_NAME, slot_name
from failoverd.core.facts.unreplicated import Unreplicated, UnreplicatedKind
from failoverd.core.facts.values import NodeName

CREATED = "reserved"
"""The `wal_status` of an owed slot that has been seen on the new primary."""

FOR_REJOIN = "for rejoin"
"""The `wal_status` of an owed slot that no primary has had yet, which is the old primary's own."""

RETAINING_SLOT = "failoverd_consumers"
"""The slot with which a standby retains the WAL that the primary's consumers still need."""

SEGMENT_BYTES = 16 * 2**20

_NEVER_INHERITED = (RETAINING_SLOT, "pg_conflict_detection")
"""From version 19, a subscriber creates the second one itself, and reserves its name."""


def retaining_slot(standby: ServerFacts) -> Slot | None:
    """Return the standby's `RETAINING_SLOT`, unless it is missing or has been invalidated."""
    valid = (s for s in standby.slots if s.wal_status not in ("", LOST))
    return next((slot for slot in valid if slot.name == RETAINING_SLOT), None)


def consumer_slots(
    slots: Iterable[Slot], memory: Memory, nodes: Collection[NodeName]
) -> tuple[Slot, ...]:
    """Return the physical slots that retain WAL for something other than a node."""
    return tuple(s for s in slots if s.wal_status != LOST and is_consumer_slot(s, memory, nodes))


def is_consumer_slot(slot: Slot, memory: Memory, nodes: Collection[NodeName]) -> bool:
    """Return whether a slot is a physical one of something other than a node. It may be lost."""
    if slot.logical or not SLOT_NAME.fullmatch(slot.name):
        return False
    of_nodes = (*map(slot_name, nodes), *memory.custom_slots.values())
    return slot.name not in (*of_nodes, *_NEVER_INHERITED)


def slots_to_inherit(memory: Memory) -> tuple[Slot, ...]:
    """Return the primary's slots, and the physical ones that it should have inherited itself."""
    usable = (slot for slot in memory.slots_owed if not (slot.logical or slot.wal_status == LOST))
    owed = {s.name: replace(s, wal_status="") if s.wal_status == CREATED else s for s in usable}
    own = (slot for slot in memory.slots if slot.name not in (*owed, *_NEVER_INHERITED))
    return (*own, *owed.values())


def with_gaps_of_consumers(memory: Memory, nodes: Collection[NodeName]) -> Memory:
    """Record the consumers that have lost WAL, because the next primary will lack their slots."""
    gaps = {
        f"the slot {slot.name} was invalidated on an earlier primary: reset its consumer, and take"
        " a new base backup"
        for slot in memory.slots
        if slot.name in memory.invalidated_slots and is_consumer_slot(slot, memory, nodes)
    }
    return replace(memory, archive_gaps=memory.archive_gaps | gaps, invalidated_slots=frozenset())


def still_owed(
    memory: Memory, primary: ServerFacts, nodes: Collection[NodeName]
) -> tuple[Slot, ...]:
    """Return the owed slots, without those that are used again or that an operator has dropped."""
    is_active = {slot.name: slot.active for slot in primary.slots}
    # A consumer that is refused holds its slot for a moment too, but never gets to stream.
    is_settled = all(s.is_logical or s.state not in ("startup", "catchup") for s in primary.senders)
    owed: list[Slot] = []
    for slot in consumer_slots(memory.slots_owed, memory, nodes):
        if slot.name not in is_active:
            if slot.wal_status != CREATED:
                owed.append(slot)
        elif not (is_active[slot.name] and is_settled):
            owed.append(replace(slot, wal_status=CREATED))
    return tuple(owed)


def awaited_consumers(memory: Memory, nodes: Collection[NodeName]) -> list[str]:
    """Return the inherited slots whose consumers have not resumed and are not connected."""
    active = {slot.name for slot in memory.slots if slot.active}
    owed = consumer_slots(memory.slots_owed, memory, nodes)
    return [slot.name for slot in owed if slot.name not in active]


def unretained_consumers(
    primary: ServerFacts,
    standby: ServerFacts,
    memory: Memory,
    nodes: Collection[NodeName],
    segment_bytes: int = SEGMENT_BYTES,
) -> list[Slot]:
    """Return the slots whose consumers need WAL that the standby does not retain, by the polls."""
    if primary.written_lsn is None or standby.received_lsn is None:
        return []
    own = retaining_slot(standby)
    kept_bytes = primary.written_lsn - standby.received_lsn + ((own and own.retained_bytes) or 0)
    # A consumer that keeps up still confirms only complete segments.
    limit_bytes = kept_bytes + 2 * segment_bytes
    slots = (slot for slot in consumer_slots(primary.slots, memory, nodes) if not slot.temporary)
    return [slot for slot in slots if (slot.retained_bytes or 0) > max(limit_bytes, 0)]


def backup_gap(slot: str, *, is_certain: bool = True) -> Unreplicated:
    extent = f"WAL that the consumer of the slot {slot} still needs"
    return Unreplicated(UnreplicatedKind.BACKUP, slot, may_be_empty=not is_certain, extent=extent)
