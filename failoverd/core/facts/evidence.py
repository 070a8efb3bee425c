"""What actions have established: a fence, a freeze or a loss, and the commands that show it."""

import enum
from dataclasses import dataclass, field

from failoverd.core.facts.cluster import ControlState
from failoverd.core.facts.storage import stored
from failoverd.core.facts.values import Epoch, Instant, Lsn, NodeName, Timeline


@dataclass(frozen=True, slots=True)
class CommandRun:
    """One command, SQL statement or remote action, with its output and duration."""

    node: NodeName
    command: str
    output: str
    duration_s: float
    exit_status: int | None = None


@dataclass(frozen=True, slots=True)
class RungTried:
    """A fencing method that was tried, and its outcome: fenced, still_alive or failed."""

    rung: str
    outcome: str


@dataclass(frozen=True, slots=True)
class Evidence:
    """The explanation of an action's result: one sentence, and the commands that were run."""

    sentence: str
    runs: tuple[CommandRun, ...] = ()
    rungs: tuple[RungTried, ...] = ()
    """If the action was a fence, the fencing methods that were tried, in order."""


class ProofKind(enum.StrEnum):
    STOPPED = "stopped"
    POWERED_OFF = "powered_off"
    DEAD_MAN_EXPIRED = "dead_man_expired"
    VOUCHED = "vouched"


@dataclass(frozen=True, slots=True)
class WalEnd:
    """The end of the WAL on a disk, which is its last complete record."""

    timeline: Timeline
    last_record: Lsn
    """The LSN at which the last complete WAL record begins."""
    end: Lsn
    """The LSN at which the last complete WAL record ends.

    A promoted standby that has all of this WAL starts its new timeline at this position.
    """


@dataclass(frozen=True, slots=True)
class FenceProof:
    """Evidence that a fenced node no longer accepts writes.

    It is valid for 30 s, and only for the failover and the daemon process that obtained it.
    """

    kind: ProofKind
    node: NodeName
    epoch: Epoch
    proved_at: Instant
    control_state: ControlState
    shutdown_checkpoint: Lsn | None
    """The LSN of the shutdown checkpoint, if the fenced node was shut down cleanly.

    A standby that has received WAL past this position has lost nothing.
    """
    evidence: Evidence
    wal_end: WalEnd | None = None
    """The end of the WAL on the fenced node's disk, or None if it is unreadable or incomplete."""
    lacks_wal: bool = stored(False, added=True)
    """Whether WAL files are missing: the WAL on disk ends before the last observed write."""
    off_since: Instant | None = stored(None, added=True, timer=None)
    """When the fenced node was turned off, according to an operator.

    The data loss estimate assumes that the node wrote nothing after this time.
    """
    boot_id: str = stored("", added=True)
    """The boot of the host on which the server was stopped, or "" for another kind of fence."""
    unlogged_files: tuple[str, ...] | None = stored(None, added=True)
    """The files that hold unlogged data on the fenced node, or None if its host did not say."""


PROOF_LIFETIME_S = 30.0


@dataclass(frozen=True, slots=True)
class SavedSettings:
    """A standby's settings, saved before it is detached from its upstream.

    Reattaching it restores each setting to its saved value, or resets it if it had none. A conninfo
    may contain a password, so it is never logged or served. It is kept only in the journal, which
    has mode 0600.
    """

    values: tuple[tuple[str, str | None], ...] = field(repr=False)
    """Each setting with its value in postgresql.auto.conf, or None if it was not set there."""


@dataclass(frozen=True, slots=True)
class Frozen:
    """A standby that has been detached from its upstream, and the position where it stopped."""

    node: NodeName
    position: Lsn
    timeline: Timeline
    saved: SavedSettings
    received: Lsn | None = stored(None, added=True)
    """The WAL position that the standby had acknowledged, if its WAL turned out to be damaged.

    In that case `position` is where the readable WAL ends, which is earlier.
    """
    at: Instant | None = stored(None, compare=False, added=True, timer=None)
    """When the daemon learned that the standby was detached."""


@dataclass(frozen=True, slots=True)
class WalLoss:
    """The amount of WAL that a promotion loses.

    It includes records other than commits, such as hint bit updates.
    """

    lost_bytes: int
    proven: bool
    """Whether the true end of the old primary's WAL is known. If not, the loss is an estimate."""
    sentence: str
    synchronous_only: bool = stored(False, added=True)
    """Whether only the commits that waited for synchronous replication are known to be safe.

    Other commits may be lost, because the old primary's WAL could not be read.
    """
    unverified: str = stored("", added=True)
    """Why the figure may be too low although it was read from a disk or guaranteed (rule 23)."""
    departure: str = stored("", added=True)
    """Why the promoted standby is not on the old primary's history, if it is not (rule 2c)."""
    is_restored: bool = stored(False, added=True)
    """Whether the old primary's disk lacks WAL that it once had, which is the sign of a restore."""
    least_bytes: int | None = stored(None, added=True)
    """The WAL that is known to be missing, if the estimate is too uncertain to be stated.

    Decisions then still use `lost_bytes`, but people are told that the loss is unknown.
    """
    bytes_to_accept: int | None = stored(None, added=True, omitted=True, compare=False)
    """What `--accept-loss` must cover instead of an estimate, which grows with time."""

    @property
    def nothing(self) -> bool:
        """Return whether it is proven that no WAL is lost."""
        return self.proven and not self.lost_bytes
