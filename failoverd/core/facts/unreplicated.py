"""The inventory of a primary's objects whose state physical replication does not carry.

A standby that has all of the primary's WAL still lacks the rows of unlogged tables and the logical
slots that it has not synchronized. A standby that lacks some WAL may also lack changes that a
subscription has already confirmed to its publisher.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable
from dataclasses import dataclass, replace

from failoverd.core.facts.logical_slots import SlotFate, SlotOutcome
from failoverd.core.facts.storage import stored


class UnreplicatedKind(enum.StrEnum):
    UNLOGGED_TABLE = "unlogged_table"
    LOGICAL_SLOT = "logical_slot"
    """A permanent logical slot that the standby has not synchronized."""
    SLOT_AT_RISK = "slot_at_risk"
    """A logical slot whose consumer may have received WAL that the standby lacks."""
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
    two_phase: bool = stored(False, added=True)
    """Whether a logical slot decodes prepared transactions."""


@dataclass(frozen=True, slots=True)
class Inventory:
    objects: tuple[Unreplicated, ...] = ()
    unlisted_tables: int = 0
    """The number of unlogged tables that were left out of the list to keep the journal small."""

    def of_kind(self, kind: UnreplicatedKind) -> tuple[Unreplicated, ...]:
        return tuple(item for item in self.objects if item.kind is kind)

    def without(self, kind: UnreplicatedKind) -> Inventory:
        return replace(self, objects=tuple(item for item in self.objects if item.kind is not kind))

    def with_slots(self, fates: Iterable[SlotFate]) -> Inventory:
        """Add the logical slots that a promotion harms, and remove those that it keeps."""
        listed = {item.name: item for item in self.of_kind(UnreplicatedKind.LOGICAL_SLOT)}
        for fate in fates:
            if not fate.is_harmed:
                listed.pop(fate.name, None)
            elif fate.outcome is SlotOutcome.AT_RISK:
                listed[fate.name] = Unreplicated(UnreplicatedKind.SLOT_AT_RISK, fate.name)
            else:
                listed.setdefault(fate.name, Unreplicated(UnreplicatedKind.LOGICAL_SLOT, fate.name))
        others = self.without(UnreplicatedKind.LOGICAL_SLOT).objects
        objects = (*others, *listed.values())
        return self if set(objects) == set(self.objects) else replace(self, objects=objects)

    def affected(self, *, has_all_wal: bool) -> Inventory:
        """Return the objects in this inventory that lose data in a promotion.

        Subscriptions are left out if the promoted standby has all the WAL.
        """
        return self.without(UnreplicatedKind.SUBSCRIPTION) if has_all_wal else self
