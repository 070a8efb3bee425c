"""The list of what physical replication does not carry, and a primary's inventory of such objects.

A standby gets a base backup and the WAL. It therefore lacks what a base backup leaves out, unless
the WAL recreates it. Source: PostgreSQL documentation, "Backing Up the Data Directory", and
`excludeDirContents` and `sendDir` in src/backend/backup/basebackup.c.

    left out                                    kind
    the main forks of unlogged relations        UNLOGGED_TABLE, with its indexes and TOAST table,
                                                and UNLOGGED_SEQUENCE
    pg_replslot                                 LOGICAL_SLOT. Physical slots are created again.
    pg_wal                                      BACKUP, if it still needs WAL that a standby lacks
    temporary relations and files, pg_notify,   None, because they end with their sessions, and so
      pg_serial, pg_snapshots, pg_subtrans,     with any restart.
      pg_dynshmem
    pg_stat_tmp, pg_internal.init               None, because statistics and caches are rebuilt.

A standby that lacks some WAL may also lack what a slot's consumer has received, or what a
subscription has confirmed to its publisher. Those are SLOT_AT_RISK and SUBSCRIPTION. A standby
whose files are damaged lacks TABLE_DATA.
"""

import enum
from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace

from failoverd.core.facts.logical_slots import SlotFate, SlotOutcome
from failoverd.core.facts.storage import stored


class UnreplicatedKind(enum.StrEnum):
    UNLOGGED_TABLE = "unlogged_table"
    UNLOGGED_SEQUENCE = "unlogged_sequence"
    UNLOGGED_FILE = "unlogged_file"
    """The file of an unlogged table or sequence whose name is not known."""
    LOGICAL_SLOT = "logical_slot"
    """A permanent logical slot that the standby has not synchronized."""
    SLOT_AT_RISK = "slot_at_risk"
    """A logical slot whose consumer may have received WAL that the standby lacks."""
    SUBSCRIPTION = "subscription"
    """A logical subscription that confirms changes to its publisher before a standby has them."""
    UNINSPECTED_DATABASE = "uninspected_database"
    """A database that could not be searched for unlogged tables."""
    UNINSPECTED_DISK = "uninspected_disk"
    """The files of a stopped server, if they could not be searched for unlogged data."""
    BACKUP = "backup"
    """A backup server or an archive that still needs WAL which the standby does not retain."""
    TABLE_DATA = "table_data"
    """The pages of tables or indexes that a standby was found to lack. The name is the node's."""

    @property
    def check(self) -> str:
        """The check that warns of this kind. Accepting its warning also accepts the loss."""
        if self is UnreplicatedKind.TABLE_DATA:
            return ""  # No setting accepts this loss.
        if self in (UnreplicatedKind.LOGICAL_SLOT, UnreplicatedKind.SLOT_AT_RISK):
            return "slot_survival"
        return "wal_consumers" if self is UnreplicatedKind.BACKUP else "unreplicated_data"


UNLOGGED = frozenset({
    UnreplicatedKind.UNLOGGED_TABLE, UnreplicatedKind.UNLOGGED_SEQUENCE,
    UnreplicatedKind.UNLOGGED_FILE, UnreplicatedKind.UNINSPECTED_DATABASE,
    UnreplicatedKind.UNINSPECTED_DISK,
})  # fmt: skip
"""The kinds that are unlogged data, or may be."""

_UNVERIFIED = frozenset({
    UnreplicatedKind.SLOT_AT_RISK, UnreplicatedKind.SUBSCRIPTION,
    UnreplicatedKind.UNINSPECTED_DATABASE, UnreplicatedKind.UNINSPECTED_DISK,
})  # fmt: skip
"""The kinds that may have lost nothing."""

UNREAD = ("unread",)
"""What a host reports instead of the unlogged files if it could not search for them."""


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
    may_be_empty: bool = stored(False, added=True)
    """Whether it is listed only because nothing shows that it lost nothing, or was empty."""
    extent: str = stored("", added=True)
    """Which table data or WAL is lost, as in "2.7 MB of shop.public.invoices", if that is known."""


@dataclass(frozen=True, slots=True)
class Inventory:
    objects: tuple[Unreplicated, ...] = ()
    unlisted_tables: int = 0
    """The number of unlogged tables that were left out of the list to keep the journal small."""

    @property
    def is_verified(self) -> bool:
        """Whether any of these objects is known to lose something."""
        return any(not (item.may_be_empty or item.kind in _UNVERIFIED) for item in self.objects)

    def of_kind(self, kind: UnreplicatedKind) -> tuple[Unreplicated, ...]:
        return tuple(item for item in self.objects if item.kind is kind)

    def without(self, kind: UnreplicatedKind) -> Inventory:
        return replace(self, objects=tuple(item for item in self.objects if item.kind is not kind))

    def only(self, kinds: Collection[UnreplicatedKind]) -> Inventory:
        objects = tuple(item for item in self.objects if item.kind in kinds)
        has_tables = UnreplicatedKind.UNLOGGED_TABLE in kinds
        return Inventory(objects, self.unlisted_tables if has_tables else 0)

    def plus(self, objects: Iterable[Unreplicated]) -> Inventory:
        return replace(self, objects=tuple(dict.fromkeys((*self.objects, *objects))))

    def unaccepted(self, accepted_checks: Collection[str]) -> Inventory:
        """Leave out the objects whose loss `accept_differences` accepts."""
        return self.only([kind for kind in UnreplicatedKind if kind.check not in accepted_checks])

    def with_unlogged(self, newer: Inventory) -> Inventory:
        """Replace the unlogged data with that of a later inspection."""
        return newer.only(UNLOGGED).plus(i for i in self.objects if i.kind not in UNLOGGED)

    def doubted(self, earlier: Inventory) -> Inventory:
        """Mark the relations that `earlier` did not find to hold data.

        None is marked if `earlier` has files with data whose relations are not known.
        """
        if earlier.of_kind(UnreplicatedKind.UNLOGGED_FILE):
            return self
        objects = (
            i if i in earlier.objects else replace(i, may_be_empty=True) for i in self.objects
        )
        return replace(self, objects=tuple(objects))

    def with_files(self, files: tuple[str, ...] | None) -> Inventory:
        """Correct the unlogged data by the files of the stopped server, unless those are None.

        Only a running server can name the files, so the names that are known stand for them.
        """
        if files is None:
            return self
        named = self.only((UnreplicatedKind.UNLOGGED_TABLE, UnreplicatedKind.UNLOGGED_SEQUENCE))
        if files and named.objects:
            return self.with_unlogged(named)
        kind = UnreplicatedKind.UNLOGGED_FILE
        kind = UnreplicatedKind.UNINSPECTED_DISK if files == UNREAD else kind
        return self.with_unlogged(Inventory(tuple(Unreplicated(kind, file) for file in files)))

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
