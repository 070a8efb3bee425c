"""The inventory of a primary's objects whose state physical replication does not carry.

A standby that has all of the primary's WAL still lacks the rows of unlogged tables and the logical
slots that it has not synchronized. A standby that lacks some WAL may also lack changes that a
subscription has already confirmed to its publisher.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable
from dataclasses import dataclass, replace

from failoverd.core.facts.cluster import ServerFacts, Slot


class UnreplicatedKind(enum.StrEnum):
    UNLOGGED_TABLE = "unlogged_table"
    LOGICAL_SLOT = "logical_slot"
    """A permanent logical slot that the standby has not synchronized."""
    SUBSCRIPTION = "subscription"
    """A logical subscription that confirms changes to its publisher before a standby has them."""
    UNINSPECTED_DATABASE = "uninspected_database"
    """A database that could not be searched for unlogged tables."""


@dataclass(frozen=True, slots=True)
class Unreplicated:
    """A database object, such as an unlogged table, whose contents a failover can lose."""

    kind: UnreplicatedKind
    name: str
    """The object's name. A table's name has its schema, and is quoted for SQL."""
    database: str = ""
    """The database that contains the object, or empty if that is not known."""
    plugin: str = ""
    """The output plugin of a logical slot, or empty if that is not known."""


@dataclass(frozen=True, slots=True)
class Inventory:
    objects: tuple[Unreplicated, ...] = ()
    unlisted_tables: int = 0
    """The number of unlogged tables that were left out of the list to keep the journal small."""

    def of_kind(self, kind: UnreplicatedKind) -> tuple[Unreplicated, ...]:
        return tuple(item for item in self.objects if item.kind is kind)

    def without(self, kind: UnreplicatedKind) -> Inventory:
        return replace(self, objects=tuple(item for item in self.objects if item.kind is not kind))

    def with_slots(self, slots: Iterable[Slot], *standbys: ServerFacts | None) -> Inventory:
        """Add the primary's logical slots that one of these standbys lacks, and are not listed yet.

        A failover slot is not lost only if each standby is seen to have a usable copy of it.
        """
        copies = [_synchronized_slots(standby) for standby in standbys]
        listed = {item.name for item in self.of_kind(UnreplicatedKind.LOGICAL_SLOT)}
        added = (
            Unreplicated(UnreplicatedKind.LOGICAL_SLOT, slot.name)
            for slot in slots
            if slot.logical and not (slot.temporary or slot.name in listed)
            if not slot.failover or any(slot.name not in names for names in copies)
        )
        return replace(self, objects=(*self.objects, *added))

    def affected(self, *, has_all_wal: bool) -> Inventory:
        """Return the objects in this inventory that lose data in a promotion.

        Subscriptions are left out if the promoted standby has all the WAL.
        """
        return self.without(UnreplicatedKind.SUBSCRIPTION) if has_all_wal else self


def _synchronized_slots(standby: ServerFacts | None) -> set[str]:
    slots = () if standby is None else standby.slots
    return {s.name for s in slots if s.synced and not s.temporary and s.wal_status != "lost"}
