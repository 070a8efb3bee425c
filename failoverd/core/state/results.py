"""The results that actions on servers, hosts and proxies return to the state machine."""

from collections.abc import Mapping
from dataclasses import dataclass

from failoverd.core.facts.dead_man import HostClockReading, ServerRun
from failoverd.core.facts.divergence import Divergence
from failoverd.core.facts.evidence import (
    Evidence,
    FenceProof,
    Frozen,
    SavedSettings,
    WalEnd,
    WalLoss,
)
from failoverd.core.facts.keeper import KeptWal
from failoverd.core.facts.logical_slots import SlotFate
from failoverd.core.facts.storage import stored
from failoverd.core.facts.unreplicated import Inventory
from failoverd.core.facts.values import Lsn, NodeName, Timeline, TimelineHistory
from failoverd.core.state.rebuild import CopyProgress, DamagedFile
from failoverd.text import as_sentence


@dataclass(frozen=True, slots=True)
class Answer:
    """Base class for action results that hold only an explanation and a log of commands."""

    evidence: Evidence


@dataclass(frozen=True, slots=True)
class Rejoining:
    """A rejoin is in progress. `begun` is true once its process has started on the host."""

    begun: bool
    evidence: Evidence
    progress: CopyProgress | None = stored(None, added=True)
    stands_by: bool = stored(False, added=True)
    """Whether the node runs as a standby on its own data, and no rejoin is changing that data."""


class Rejoined(Answer):
    """The node streams from the primary on the primary's timeline, as confirmed by both ends."""


@dataclass(frozen=True, slots=True)
class Checkpointed(Answer):
    inventory: Inventory | None = stored(None, added=True)
    """The primary's unreplicated objects, such as unlogged tables, when the switchover began.

    It is None if the primary's host did not report them.
    """
    lacking_wal: tuple[tuple[NodeName, str], ...] = stored((), added=True)
    """For each successor that would leave a consumer of WAL with a gap, a clause that says so."""


@dataclass(frozen=True, slots=True)
class Salvaged:
    """The result of a complete WAL copy: the chosen standby has all of the source node's WAL."""

    loss: WalLoss
    """The data loss compared with the node that the WAL was copied from. It is always zero."""
    evidence: Evidence
    end: WalEnd | None = None
    """Where the source node's WAL ends. After the copy, the standby's WAL ends there too."""
    carried_bytes: int = 0


@dataclass(frozen=True, slots=True)
class NotSalvaged:
    """The result of an incomplete WAL copy: the chosen standby may still lack some WAL."""

    evidence: Evidence
    end: WalEnd | None = None
    """Where the source node's WAL ends, or None if unknown. It gives the exact data loss."""
    may_retry: bool = False
    """Whether the copy was interrupted. The WAL that arrived is kept, and a retry may finish it."""
    damaged_at: Lsn | None = stored(None, added=True)
    """The position at which the standby's own WAL is unreadable, or None if it is intact.

    The standby then has less usable WAL than it reported as received.
    """
    timed_out: bool = stored(False, added=True)
    """Whether the WAL copy was stopped by the timeout `limits.salvage`.

    The result's message then says how much was copied.
    """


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
    """The result of a fence or promotion that was skipped because a primary is still alive."""


@dataclass(frozen=True, slots=True)
class SettingsRead:
    saved: SavedSettings
    evidence: Evidence


@dataclass(frozen=True, slots=True)
class FrozenAt:
    frozen: Frozen
    evidence: Evidence


@dataclass(frozen=True, slots=True)
class KeeperFrozen:
    wal: KeptWal
    evidence: Evidence


class Thawed(Answer): ...


class NotConfigured(Answer):
    """The result of an action that was skipped because nothing is configured to carry it out."""


@dataclass(frozen=True, slots=True)
class Promoted(Answer):
    archive_note: str = stored("", added=True)
    """The end of the evidence's sentence, if a slow archive was bypassed."""
    may_reuse_timeline: bool = stored(False, added=True)
    """Whether the new timeline was chosen without an answer from the archive."""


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
    history: TimelineHistory | None = stored(None, added=True)
    """The new timeline's history, or None if that file was not read."""
    replayed_lsn: Lsn | None = stored(None, added=True)
    """Where the server's last recovery ended. That is the fork, unless it has crashed since."""
    is_read_only: bool = stored(False, added=True)
    """Whether `default_transaction_read_only` is on."""

    @property
    def prolongs_outage(self) -> bool:
        """Whether applications still cannot commit, although the promotion is complete."""
        return self.sync_blocked or self.is_read_only


class Redirected(Answer): ...


class TargetClosed(Answer):
    """The result that a proxy or other redirect target now blocks access to the old primary."""


class Unguarded(Answer): ...


class Unfenced(Answer): ...


class Quarantined(Answer):
    """The node has a standby.signal written by failoverd, so it can only start as a standby."""


@dataclass(frozen=True, slots=True)
class DivergenceMeasured:
    divergence: Divergence
    evidence: Evidence


class KeptDown(Answer):
    """The result that a fenced server's service was stopped and will not restart by itself."""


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
    """The reading of the host's clock that was sent with the request to arm the switch."""
    evidence: Evidence
    marked: bool = stored(False, added=True)
    """Whether another daemon process may rely on the switch."""
    witnesses: frozenset[NodeName] | None = stored(None, added=True)
    """The standbys that vouched and got the marker. Older journals can have None."""
    supervised: bool = stored(False, added=True)
    is_sized: bool = stored(False, added=True)


class SynchronousSet(Answer):
    """`synchronous_standby_names` was written and reloaded, but is not yet seen in effect."""


@dataclass(frozen=True, slots=True)
class SlotsSalvaged(Answer):
    """The copy of the logical slots has ended, whether or not it saved them."""

    fates: tuple[SlotFate, ...]


class SlotsMaintained(Answer): ...


class Retired(Answer):
    """A standby whose promotion failed is stopped, and can only start as a standby.

    Its disk shows that it was not promoted.
    """


@dataclass(frozen=True, slots=True)
class PrimaryPrepared(Answer):
    """The result that the new primary has its replication slots and was asked to checkpoint.

    Slots that could not be created are left out.
    """

    archive_gap: str = stored("", added=True)
    """What the WAL archive lacks or may lack after the change of primary, if anything."""
    emptied: Inventory | None = stored(None, added=True)
    """The unlogged relations that the promotion has reset, if they had to be looked up."""


class DeadManDisarmed(Answer): ...


class RecordWritten(Answer):
    """The primary's host has stored its timeline, its peers and the login for them."""


class Refreshed(Answer): ...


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

NODE_UNSEEN = "node_unseen"
"""Failure code: a primary was not started, because another node's role could not be checked."""

TARGET_DOWN = "target_down"
"""Failure code: a proxy is not running, so it has no clients to pause."""

STALE_EPOCH = "stale_epoch"
"""Failure code: a host refused a fence because it has seen a higher epoch.

Another daemon, or a later failover, has acted on that host.
"""

STILL_STOPPING = "still_stopping"
"""Failure code: the shutdown has yet to write unlogged data, so it was not interrupted."""

DEAD_MAN_VOID = "dead_man_void"
"""Failure code: the dead-man switch cannot show that the primary has stopped.

Waiting longer would not change that.
"""

RELEASE_LATE = "release_late"
"""Failure code: a host that is up has not disarmed the dead-man switch yet, because it is slow."""

REPLAYING = "replaying"
"""Failure code: the server is not ready yet, but its WAL replay is making progress."""

WAL_GONE = "wal_gone"
"""Failure code: a standby cannot follow the new primary, because WAL that it needs is gone."""

REJOIN_FAILED = "rejoin_failed"
"""Failure code: a rejoin failed, and repeating it at once would fail in the same way.

A rejoin that fails with any other code is simply retried.
"""

NOT_COMPARED = "not_compared"
"""Failure code: a rejoin waits, because a server did not answer the comparison of their data."""

ONLY_COPY = "only_copy"
"""Failure code: a node was not rejoined, because it may have the only copy of some data."""

REBUILD_REFUSED = "rebuild_refused"
"""Failure code: a rebuild failed before it stopped the node's server or changed its files."""

FROZEN_ALREADY = "frozen_already"
"""Failure code: another daemon has already detached the standby, and may be promoting it."""


@dataclass(frozen=True, slots=True)
class EffectFailed:
    """The result of an action that failed or whose outcome is unknown. Either way it is retried."""

    reason: str
    evidence: Evidence
    advice: str = ""
    """What an operator can do. A command belongs here, and not in the evidence's sentence."""
    damaged: DamagedFile | None = stored(None, added=True)
    """The damaged file on the server being copied, if that is why a copy failed."""

    @property
    def text(self) -> str:
        """The sentence and the advice together, for a stored field that has room for only one."""
        sentence = self.evidence.sentence
        return f"{as_sentence(sentence)} {self.advice}" if self.advice else sentence


Result = (
    Fenced
    | StillAlive
    | SettingsRead
    | FrozenAt
    | KeeperFrozen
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
    | SlotsMaintained
    | SlotsSalvaged
    | DeadManArmed
    | DeadManDisarmed
    | KeptDown
    | DivergenceMeasured
    | Rejoining
    | Rejoined
    | Checkpointed
    | GateSet
    | RecordWritten
    | Refreshed
    | Restarted
    | EffectFailed
)

ANSWERS: Mapping[type[Result], str] = {
    Fenced: "Fenced",
    StillAlive: "StillAlive",
    SettingsRead: "SettingsRead",
    FrozenAt: "FrozenAt",
    KeeperFrozen: "KeeperFrozen",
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
    SlotsMaintained: "SlotsMaintained",
    SlotsSalvaged: "SlotsSalvaged",
    DeadManArmed: "DeadManArmed",
    DeadManDisarmed: "DeadManDisarmed",
    KeptDown: "KeptDown",
    DivergenceMeasured: "DivergenceMeasured",
    Rejoining: "Rejoining",
    Rejoined: "Rejoined",
    Checkpointed: "Checkpointed",
    GateSet: "GateSet",
    RecordWritten: "RecordWritten",
    Refreshed: "Refreshed",
    Restarted: "Restarted",
    EffectFailed: "EffectFailed",
}
"""The name under which each result class is stored in the `answer` field of journal entries.

The stored names must stay the same when a class is renamed.
"""
