"""The results that effects can return."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from failoverd.core.facts.cluster import (
    Evidence,
    FenceProof,
    Frozen,
    Lsn,
    SavedSettings,
    Timeline,
    WalEnd,
    WalLoss,
)
from failoverd.core.facts.dead_man import HostClockReading, ServerRun
from failoverd.core.facts.divergence import Divergence
from failoverd.core.facts.unreplicated import Inventory
from failoverd.core.state.rebuild import CopyProgress, DamagedFile


@dataclass(frozen=True, slots=True)
class Answer:
    """Base class for action results that hold only an explanation and a log of commands."""

    evidence: Evidence


@dataclass(frozen=True, slots=True)
class Rejoining:
    """A rejoin is in progress. `begun` is true once its process has started on the host."""

    begun: bool
    evidence: Evidence
    progress: CopyProgress | None = None


class Rejoined(Answer):
    """The node streams from the primary on the primary's timeline, as confirmed by both ends."""


@dataclass(frozen=True, slots=True)
class Checkpointed(Answer):
    inventory: Inventory | None = None
    """The primary's unreplicated data at the start of the switchover, if its host reported it."""


@dataclass(frozen=True, slots=True)
class Salvaged:
    """The result of a complete WAL copy: the chosen standby has all of the source node's WAL."""

    loss: WalLoss
    """The loss relative to the source, which is zero."""
    evidence: Evidence
    end: WalEnd | None = None
    """The end of the source's WAL, and now also of the candidate's."""
    carried_bytes: int = 0


@dataclass(frozen=True, slots=True)
class NotSalvaged:
    """The result of an incomplete WAL copy: the chosen standby may still lack some WAL."""

    evidence: Evidence
    end: WalEnd | None = None
    """The end of the source's WAL if it could be read, in which case the loss is known."""
    may_retry: bool = False
    """Whether the copy was interrupted. The WAL that arrived is kept, and a retry may finish it."""
    damaged_at: Lsn | None = None
    """Where the candidate's own WAL becomes unreadable, if that is before its received position."""
    timed_out: bool = False
    """Whether `limits.salvage` ended the copy. The evidence then says how far it got."""


@dataclass(frozen=True, slots=True)
class LossMeasured:
    """The data loss of an earlier failover, measured on the old primary's disk."""

    loss: WalLoss
    evidence: Evidence


@dataclass(frozen=True, slots=True)
class Fenced:
    proof: FenceProof

    @property
    def evidence(self) -> Evidence:
        return self.proof.evidence


class StillAlive(Answer):
    """The final check found the old primary alive, so the irreversible action was skipped."""


@dataclass(frozen=True, slots=True)
class SettingsRead:
    saved: SavedSettings
    evidence: Evidence


@dataclass(frozen=True, slots=True)
class FrozenAt:
    frozen: Frozen
    evidence: Evidence


class Thawed(Answer): ...


class NotConfigured(Answer):
    """The result of an action that was skipped because nothing is configured to carry it out."""


class Promoted(Answer): ...


@dataclass(frozen=True, slots=True)
class Confirmed:
    timeline: Timeline
    written_lsn: Lsn
    sync_blocked: bool
    """Whether a normal commit hangs because no synchronous standby is available."""
    server_log: tuple[str, ...]
    """The new primary's log lines about its promotion. Empty if `server_log_unreadable` is set."""
    server_log_unreadable: str
    evidence: Evidence
    switch_point: Lsn | None = None
    """Where the new timeline forked from the old one, or None if the history file was not read."""


class Redirected(Answer): ...


class TargetClosed(Answer):
    """Applications can no longer reach the old primary through this target."""


class Unguarded(Answer): ...


class Unfenced(Answer): ...


class Quarantined(Answer):
    """The node has a standby.signal written by failoverd, so it can only start as a standby."""


@dataclass(frozen=True, slots=True)
class DivergenceMeasured:
    divergence: Divergence
    evidence: Evidence


class KeptDown(Answer):
    """The fenced server is stopped. The evidence says what keeps its service from restarting it."""


class Repointed(Answer):
    """The standby is configured for its new upstream, and its slot exists there.

    It is not yet known whether it streams.
    """


@dataclass(frozen=True, slots=True)
class DeadManArmed:
    """The dead-man switch is running on the host, and can query the local server."""

    name: str
    armed_for: ServerRun
    reading: HostClockReading
    """The host clock reading that was sent with the arming request."""
    evidence: Evidence
    marked: bool = False
    """Whether the watcher holds a marker, with which a later daemon can prove the fence."""


class SynchronousSet(Answer):
    """`synchronous_standby_names` was written and reloaded, but is not yet seen in effect."""


class Retired(Answer):
    """A standby whose promotion failed is stopped, and can only start as a standby.

    Its disk shows that it was not promoted.
    """


class PrimaryPrepared(Answer):
    """All slots that could be created exist on the new primary, and a checkpoint was requested."""


class DeadManDisarmed(Answer): ...


class GateSet(Answer):
    """The start gate was opened or closed, and the change is stored on the host's disk."""


@dataclass(frozen=True, slots=True)
class Restarted:
    """The postmaster is running. It may still be recovering."""

    evidence: Evidence
    last_error: str = ""
    """The last fatal error that the server had logged before this start."""


NOT_STARTED = "not_started"
"""The failure reason when a start was attempted and the server did not come up."""

STALE_EPOCH = "stale_epoch"
"""A fence was refused because the host has acted for another daemon or a later incident."""

DEAD_MAN_VOID = "dead_man_void"
"""A fence failed because the dead-man switch can no longer prove anything, even after waiting."""

REPLAYING = "replaying"
"""The candidate is still in recovery because it is replaying WAL, and is making progress."""

WAL_GONE = "wal_gone"
"""A standby was not repointed because the WAL that it needs is no longer available."""

REJOIN_FAILED = "rejoin_failed"
"""A rejoin was attempted and cannot succeed as things are. Any other failure is retried."""

REBUILD_REFUSED = "rebuild_refused"
"""A rebuild failed before it had stopped the node's server or changed its files."""

FROZEN_ALREADY = "frozen_already"
"""The settings were not read because another daemon froze the standby and may be promoting it."""


@dataclass(frozen=True, slots=True)
class EffectFailed:
    """The effect failed, or its outcome is unknown. In both cases it is retried."""

    reason: str
    evidence: Evidence
    advice: str = ""
    """The exact command that an operator can run."""
    damaged: DamagedFile | None = None
    """The damaged file of the source, if that is why a copy failed."""


Result = (
    Fenced
    | StillAlive
    | SettingsRead
    | FrozenAt
    | Thawed
    | Salvaged
    | NotSalvaged
    | LossMeasured
    | NotConfigured
    | Promoted
    | Confirmed
    | Redirected
    | TargetClosed
    | Unguarded
    | Unfenced
    | Quarantined
    | Repointed
    | PrimaryPrepared
    | Retired
    | SynchronousSet
    | DeadManArmed
    | DeadManDisarmed
    | KeptDown
    | DivergenceMeasured
    | Rejoining
    | Rejoined
    | Checkpointed
    | GateSet
    | Restarted
    | EffectFailed
)

ANSWERS: Mapping[type[Result], str] = {
    Fenced: "Fenced",
    StillAlive: "StillAlive",
    SettingsRead: "SettingsRead",
    FrozenAt: "FrozenAt",
    Thawed: "Thawed",
    Salvaged: "Salvaged",
    NotSalvaged: "NotSalvaged",
    LossMeasured: "LossMeasured",
    NotConfigured: "NotConfigured",
    Promoted: "Promoted",
    Confirmed: "Confirmed",
    Redirected: "Redirected",
    TargetClosed: "TargetClosed",
    Unguarded: "Unguarded",
    Unfenced: "Unfenced",
    Quarantined: "Quarantined",
    Repointed: "Repointed",
    PrimaryPrepared: "Equipped",
    Retired: "Retired",
    SynchronousSet: "SynchronousSet",
    DeadManArmed: "DeadManArmed",
    DeadManDisarmed: "DeadManDisarmed",
    KeptDown: "KeptDown",
    DivergenceMeasured: "DivergenceMeasured",
    Rejoining: "Rejoining",
    Rejoined: "Rejoined",
    Checkpointed: "Checkpointed",
    GateSet: "GateSet",
    Restarted: "Restarted",
    EffectFailed: "EffectFailed",
}
"""The `answer` stored in journal entries for each result. It must not change on a class rename."""
