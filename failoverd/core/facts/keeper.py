"""Facts about the keeper, the process on failoverd's host that stores WAL and acknowledges commits.

The keeper's `application_name` is a promise: it still has every byte that it acknowledged under
that name, unless a standby has it or none could use it. A keeper that has lost other WAL takes a
new name, so the old name is missing from the election like any unreachable standby (rule 27).
"""

import enum
from collections.abc import Iterable
from dataclasses import dataclass

from failoverd.core.facts.evidence import WalEnd
from failoverd.core.facts.storage import stored
from failoverd.core.facts.values import Lsn, NodeName, SystemIdentifier, Timeline, TimelineHistory

KEEPER = NodeName("the keeper")
"""Stands for the keeper where a node's name is expected. No node can have this name."""

KEEPER_PREFIX = "failoverd_keeper_"
SMALLEST_SEGMENT_BYTES = 1 << 20
DEFAULT_SEGMENT_BYTES = 16 << 20


def is_keeper(application_name: str) -> bool:
    return application_name.lower().startswith(KEEPER_PREFIX)


class KeeperState(enum.StrEnum):
    """What the keeper is doing. It acknowledges commits only while it is `streaming`."""

    DETACHED = "detached"
    """It has no order to follow a primary, as during an election."""
    CONNECTING = "connecting"
    STREAMING = "streaming"
    FULL = "full"
    """It has reached `keeper.max_size`, or its disk is nearly full."""
    GAP = "gap"
    """The primary has removed WAL that neither a standby nor the keeper has."""
    FAILING = "failing"
    """It cannot use its directory, or its process does not respond."""


@dataclass(frozen=True, slots=True)
class KeptWal:
    """The WAL in the keeper's directory, which is contiguous and flushed."""

    name: str
    """The keeper's `application_name`, or "" if it has lost WAL and has no new name yet."""
    system_identifier: SystemIdentifier
    timeline: Timeline
    start: Lsn
    end: Lsn
    """Where the WAL ends. For a detached keeper, this is the end of the last complete record."""
    last_record: Lsn
    """For a detached keeper, where the last complete record begins."""
    history: TimelineHistory = stored((), added=True, compare=False)
    """The history of `timeline`. An older keeper does not report it."""

    @property
    def wal_end(self) -> WalEnd:
        return WalEnd(self.timeline, self.last_record, self.end)

    def continues(self, position: Lsn) -> bool:
        """Return whether this WAL can extend a standby whose WAL ends at `position`."""
        return self.start <= position < self.end

    def reaches_segment_of(self, position: Lsn) -> bool:
        """Return whether this WAL certainly ends in the segment of `position`, or later."""
        return self.end.bytes >= position.bytes - position.bytes % SMALLEST_SEGMENT_BYTES


@dataclass(frozen=True, slots=True)
class KeeperReport:
    state: KeeperState
    wal: KeptWal | None = None
    detail: str = ""
    """Why the keeper is not streaming, or ""."""
    used_bytes: int = 0
    room_bytes: int = 0
    """How much more WAL fits, given both `keeper.max_size` and the free space on the disk."""
    flush_s: float = 0.0
    """The moving average of the time that a flush takes."""
    set_aside: tuple[str, ...] = ()
    """Directories with WAL that the primary lacks. Only an operator deletes them (rule 24)."""
    shares_disk: bool = False
    """Whether the keeper's directory is on the same file system as the journal."""
    outlives_daemon: bool = stored(False, added=True, omitted=True, compare=False)
    """Whether this report comes from failoverd-keeper.service."""
    lacks_service: bool = stored(False, added=True, omitted=True, compare=False)
    """Whether failoverd-keeper.service should have taken over from the daemon's child by now."""
    may_drop_oldest: bool = stored(False, added=True)
    """Whether the keeper has had an order without `keep_from` since it measured `wal`.

    Its WAL may then begin later than reported, by any amount.
    """
    is_at_max_size: bool = stored(False, added=True)
    """Whether the keeper is full because of `keeper.max_size`, and not because of its disk."""

    @property
    def name(self) -> str:
        return "" if self.wal is None else self.wal.name

    @property
    def lacks_room(self) -> bool:
        """Return whether the keeper is full, or will be at the end of its current segment."""
        is_last_segment = self.room_bytes < DEFAULT_SEGMENT_BYTES and self.used_bytes > 0
        return self.state is KeeperState.FULL or (
            self.state is KeeperState.STREAMING and is_last_segment
        )

    @property
    def is_starting(self) -> bool:
        """Return whether the keeper has found no WAL yet, and nothing has failed so far."""
        return self.state is KeeperState.CONNECTING and self.wal is None and not self.detail


@dataclass(frozen=True, slots=True)
class KeeperOrder:
    """Tells the keeper which server to stream from, and which WAL it may delete."""

    node: NodeName
    system_identifier: SystemIdentifier
    timeline: Timeline
    """The lowest timeline that the server may be on."""
    keep_from: Lsn | None
    """The position up to which the standbys have the WAL.

    If it is None, no standby could use the WAL, and the oldest is deleted when space runs out.
    """
    lease: str = ""
    """The ID of that server's lease, if the daemon renews it."""


def advance_keep_from(keep_from: int, groups: Iterable[Iterable[int]]) -> int:
    """Return `keep_from` for a keeper without a daemon, given the positions of its standbys.

    Each group must have the WAL. Within a group, the slowest standby that has advanced counts, so
    one that has stopped holds WAL back only once.
    """
    slowest = (min((at for at in group if at > keep_from), default=keep_from) for group in groups)
    return min(slowest, default=keep_from)
