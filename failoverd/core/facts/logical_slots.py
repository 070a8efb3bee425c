"""Whether a logical replication slot survives the promotion of a given standby (rule 28).

PostgreSQL 17 and later synchronize failover slots to standbys. A copy is usable only once it is
persistent. Even then, a consumer that has received WAL which the promoted standby lacks skips later
changes without an error. Only `synchronized_standby_slots` prevents that. Source: PostgreSQL
documentation, "Replication Slot Synchronization".

Earlier versions have no copy until the slot is salvaged from the fenced primary's disk.

A slot is thus kept if the promoted standby has a persistent and valid copy. That standby also needs
all of the old primary's WAL, unless the journal records that consumers waited for it.
"""

import enum
from collections.abc import Iterable
from dataclasses import dataclass

from failoverd.core.facts.cluster import ClusterView, ServerFacts, Slot
from failoverd.core.facts.evidence import WalEnd
from failoverd.core.facts.values import NodeName

SYNCHRONIZES_SINCE = 170000
LOST = "lost"
"""The `wal_status` of a slot that was invalidated, for whatever reason."""
HOLD_SLOT = "failoverd_hold"
"""A physical slot that never advances. Consumers that wait for it receive nothing."""
REPLAY_BYTES_S = 40 << 20
"""The speed at which a restarted standby is assumed to replay WAL."""


class Obstacle(enum.Enum):
    """Why a standby would lack a slot after its promotion."""

    INVALID = "the slot is invalidated"
    OLD_VERSION = "PostgreSQL synchronizes slots only from version 17"
    NOT_FAILOVER = "it is not a failover slot"
    NO_ANSWER = "the standby does not respond"
    WAL_LEVEL = "the standby's wal_level is not logical"
    NOT_SET_UP = "the standby is not set up to synchronize slots"
    DELAYED = "the standby is delayed"
    NO_DISK = "the old primary's disk cannot be read, or its WAL not copied in full"
    NO_COPY = "the standby has not synchronized it"
    TEMPORARY_COPY = "the standby's copy is still temporary"
    INVALID_COPY = "the standby's copy is invalidated"
    GONE = "it was dropped or invalidated on the old primary"
    DROPPED = "it was dropped on the old primary"
    OTHER_STANDBY = "another standby did not return from its restart for the copy"
    NO_PLUGIN = "the standby lacks its output plugin"
    OLD_PROGRAM = "an installed host program is too old to copy slots"
    """Only the journals of older releases contain this name."""
    NO_RESTART = "the standby would not start again"
    NO_ROOM = "the standby's max_replication_slots is too low"
    AHEAD = "its consumer may have received WAL that the new primary lacks"


class Wait(enum.StrEnum):
    """Why `synchronized_standby_slots` names a slot."""

    FOR_NODE = "for_node"
    """failoverd has added the name, so it must go even if the node leaves the configuration."""
    BY_OPERATOR = "by_operator"
    OWED = "owed"
    """An operator has added the name, and the primary is to get it once it has that slot."""


def logical(slots: Iterable[Slot]) -> list[Slot]:
    """Return the permanent logical slots."""
    return [slot for slot in slots if slot.logical and not slot.temporary]


def obstacle_to(
    slot: Slot, standby: ServerFacts | None, version: int, *, salvages: bool
) -> Obstacle | None:
    """Return why the standby would lack one of the primary's slots, or None if it would have it.

    `salvages` says whether slots are copied from the old primary's disk before PostgreSQL 17.
    """
    is_old = version < SYNCHRONIZES_SINCE
    if slot.wal_status == LOST:
        return Obstacle.INVALID
    if not (salvages if is_old else slot.failover):
        return Obstacle.OLD_VERSION if is_old else Obstacle.NOT_FAILOVER
    if standby is None:
        return Obstacle.NO_ANSWER
    if standby.slot_settings is not None and not standby.slot_settings.is_logical:
        return Obstacle.WAL_LEVEL
    if is_old:
        return Obstacle.DELAYED if standby.apply_delay_ms else None
    return _obstacle_to_copy(slot, standby)


def expected_obstacle(
    slot: Slot, node: NodeName | None, view: ClusterView, version: int, *, salvages: bool
) -> Obstacle | None:
    """Predict why a standby would lack a slot, using the results of the readiness checks too.

    Those may be out of date, so a failover does not skip or drop a slot because of them.
    """
    obstacle = obstacle_to(slot, view.server(node), version, salvages=salvages)
    name = None if node is None else view.slot_obstacles.get(node, {}).get(slot.name)
    return obstacle or (Obstacle[name] if name else None)


def _obstacle_to_copy(slot: Slot, standby: ServerFacts) -> Obstacle | None:
    copy = next((s for s in standby.slots if s.name == slot.name and s.synced), None)
    if copy is not None and copy.wal_status == LOST:
        return Obstacle.INVALID_COPY
    if copy is not None:
        return Obstacle.TEMPORARY_COPY if copy.temporary else None
    return Obstacle.NO_COPY if is_set_up(standby) else Obstacle.NOT_SET_UP


def is_set_up(standby: ServerFacts) -> bool:
    """Return whether no setting that slot synchronization needs is known to be missing."""
    settings = standby.slot_settings
    return settings is None or (
        settings.synchronizes and settings.has_dbname and bool(standby.primary_slot_name)
    )


class SlotOutcome(enum.StrEnum):
    KEPT = "kept"
    LOST = "lost"
    AT_RISK = "at_risk"
    """The slot exists, but its consumer may have received WAL that the failover lost."""


@dataclass(frozen=True, slots=True)
class SlotFate:
    """What a promotion does to one of the old primary's logical slots."""

    name: str
    outcome: SlotOutcome
    why: str = ""

    @property
    def is_harmed(self) -> bool:
        """Whether the slot's consumer needs a repair."""
        return self.outcome is not SlotOutcome.KEPT and self.why != Obstacle.DROPPED.value

    def sentence(self, primary: str) -> str:
        what = {
            SlotOutcome.KEPT: f"continues on {primary}",
            SlotOutcome.LOST: "is lost",
            SlotOutcome.AT_RISK: f"exists on {primary}, but may skip changes",
        }
        return f"Slot {self.name} {what[self.outcome]}{self.why and f': {self.why}'}."


def fate_of(slot: Slot, obstacle: Obstacle | None, *, may_be_ahead: bool = False) -> SlotFate:
    if obstacle is not None:
        return SlotFate(slot.name, SlotOutcome.LOST, obstacle.value)
    if may_be_ahead:
        return SlotFate(slot.name, SlotOutcome.AT_RISK, Obstacle.AHEAD.value)
    return SlotFate(slot.name, SlotOutcome.KEPT)


@dataclass(frozen=True, slots=True)
class SlotCopy:
    """A copy of logical slots from the fenced primary to one standby."""

    node: NodeName
    slots: tuple[str, ...]
    end: WalEnd
    """The end of the old primary's WAL. The copy is void if that primary has written since."""
    fates: tuple[SlotFate, ...] | None = None
    """The result, or None while the standby may be stopped for the copy."""
