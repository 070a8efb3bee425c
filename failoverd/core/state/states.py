"""The states of the failover state machine, each an immutable class that holds its own data.

For example, `Promoting` requires evidence that the old primary is fenced (`FenceProof`), so a
promotion without that evidence cannot be expressed. Deadlines use this process's monotonic clock,
and are reset by a restart.
"""

import enum
import typing
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.evidence import FenceProof, Frozen, WalEnd, WalLoss
from failoverd.core.facts.logical_slots import SlotCopy
from failoverd.core.facts.storage import stored
from failoverd.core.facts.unreplicated import Inventory
from failoverd.core.facts.values import Epoch, Instant, Lsn, NodeName, TargetName, Timeline
from failoverd.core.state.effects import StopMode
from failoverd.core.state.events import Trigger
from failoverd.core.state.results import Confirmed


class BlockReason(enum.StrEnum):
    NO_FENCE_PROOF = "no_fence_proof"
    NO_CANDIDATE = "no_candidate"
    LOSS_TOO_LARGE = "loss_too_large"
    COOLDOWN = "cooldown"
    TOO_MANY_FAILOVERS = "too_many_failovers"
    NEVER_SEEN_HEALTHY = "never_seen_healthy"
    SPLIT_BRAIN = "split_brain"
    DEMOTED = "demoted"
    PROMOTION_PENDING = "promotion_pending"
    UNCONFIRMED = "unconfirmed"


@dataclass(frozen=True, slots=True)
class Incident:
    """One failover, from the decision until it is confirmed or undone."""

    epoch: Epoch
    """The number of this failover. It is sent with every action, so hosts can refuse stale ones."""
    trigger: Trigger
    diagnosis: Diagnosis
    by: str = ""
    wanted: NodeName | None = None
    accept_loss_bytes: int | None = None
    timeline: Timeline = Timeline(0)
    """The primary's timeline when the failover began.

    A writable node on a later timeline must have been promoted since then.
    """
    given_up: tuple[NodeName, ...] = ()
    """Standbys whose promotion failed. Each is proved stopped before another one is promoted."""
    not_salvaged: tuple[NodeName, ...] = stored((), added=True)
    """Nodes from which copying WAL failed, and which the next attempt skips.

    They are recorded if the copy took so long that the old primary had to be fenced again.
    """
    keep_power_on: str = stored("", added=True)
    """If it is set, the reason why the current fencing attempt must not power the host off."""
    overrule_synchronous: str = stored("", added=True)
    """The operator's reason for `--overrule-synchronous`, or "" if that option was not given.

    The option allows this failover to promote a standby that may lack synchronous commits.
    """
    lose_slots: bool = stored(False, added=True)
    """Whether planned work may lose data that replication does not carry (rule 39)."""
    slot_copies: tuple[SlotCopy, ...] = stored((), added=True)
    is_site_confirmed: bool = stored(False, added=True)
    """Whether an operator has confirmed the fence of a primary that has a site."""
    force: bool = stored(False, added=True)
    """Whether the primary is stopped even if a proxy cannot pause all of its clients."""
    is_host_shutdown: bool = stored(False, added=True)
    """Whether this is a switchover that the shutdown of the primary's host began (rule 34)."""
    is_forced: bool = stored(False, added=True)
    """Whether the primary is killed even if it responds, without relying on its disk (rule 36)."""
    unfit: Mapping[NodeName, str] = stored(factory=dict[NodeName, str], added=True)
    """The standbys that an automatic failover passes over, each with the reason.

    They had the stalled primary's trouble too, or would lose data after a planned stop.
    """
    adopted: NodeName | None = stored(None, added=True)
    """The candidate, if someone else had promoted it."""

    @property
    def is_automatic(self) -> bool:
        return self.trigger is Trigger.AUTOMATIC or self.is_host_shutdown

    @property
    def is_requested_switchover(self) -> bool:
        return self.trigger is Trigger.SWITCHOVER and not self.is_host_shutdown

    @property
    def is_commanded(self) -> bool:
        """Whether an operator has asked for this failover, which may then leave the site."""
        return not self.is_automatic or self.is_site_confirmed

    def with_candidate(self, node: NodeName) -> Incident:
        """Make a standby eligible again that was stopped after its promotion had failed."""
        return replace(self, given_up=tuple(other for other in self.given_up if other != node))

    def with_slot_copy(self, copy: SlotCopy) -> Incident:
        others = (other for other in self.slot_copies if other.node != copy.node)
        return replace(self, slot_copies=(*others, copy))

    def finished_copy(self, node: NodeName, end: WalEnd | None) -> SlotCopy | None:
        """Return the copy of the logical slots to this standby, if it has ended and is not void."""
        copies = (copy for copy in self.slot_copies if copy.fates is not None)
        return next((copy for copy in copies if (copy.node, copy.end) == (node, end)), None)


@dataclass(frozen=True, slots=True)
class Starting:
    """The initial state, in which every node is probed once before any decision is made."""

    resuming: bool = False
    """Whether a daemon restart interrupted a failover, which must resume by fencing again."""
    settling: Settling | None = None
    """A completed promotion for which a daemon restart interrupted redirecting the applications."""


@dataclass(frozen=True, slots=True)
class Watching:
    pass


@dataclass(frozen=True, slots=True)
class Suspect:
    diagnosis: Diagnosis
    since: Instant
    looked_at: Instant
    """When the probe that first showed the current diagnosis began.

    A crash is confirmed by a second probe that begins at least 150 ms later.
    """
    would: str = ""
    """A description of the failover that would have started if `failover.mode` were `automatic`.

    It is empty until the failure has lasted long enough for a failover.
    """
    counted: bool = stored(False, added=True)
    """Whether this outage was already counted as one that calls for a failover.

    This keeps it from being counted twice if its diagnosis changes while failover is not automatic.
    """
    overdue: bool = False
    """Whether the primary has refused sessions for over `busy_limit`, and needs an operator."""


class Preparation(enum.StrEnum):
    """The preparation phase of a switchover, during which the primary is still running."""

    CHECKPOINT = "checkpoint"
    PAUSE = "pause"
    """Clients are paused on the redirect targets that support it."""
    DONE = "done"


@dataclass(frozen=True, slots=True)
class Fencing:
    incident: Incident
    primary: NodeName
    mode: StopMode
    standbys: tuple[NodeName, ...]
    why: str
    attempt: int = 0
    refused_by_epoch: bool = stored(False, name="elsewhere")
    """Whether the host refused the fence because another daemon has begun a later failover.

    This daemon then reattaches the standbys that it had detached, so that the other one can
    proceed.
    """
    retires: NodeName | None = stored(None, name="gives_up")
    """A standby that failed to promote, and must be stopped before another one is promoted."""
    wal_from: Lsn | None = None
    """The WAL position of the standby that is likely to be promoted."""
    preparation: Preparation = Preparation.DONE
    paused: frozenset[TargetName] = frozenset()
    """In a switchover, the proxies that have replied to the request to pause their clients."""
    confirmed: FenceProof | None = stored(None, added=True)
    """An operator's statement that the primary is off, if `confirm-fenced` began this failover.

    In that case, none of the configured fencing methods is tried.
    """
    earlier: FenceProof | None = stored(None, added=True)
    """The proof from before logical slots were copied. It still counts if the host is lost now."""

    @property
    def closes_targets(self) -> bool:
        """Return whether to block application connections to the primary while it is fenced.

        Only the first attempt does so, and not for a dead server, which has no connections.
        """
        return self.mode is not StopMode.DEAD_ONLY and self.attempt == 0


@dataclass(frozen=True, slots=True)
class Electing:
    proof: FenceProof
    standbys: tuple[NodeName, ...]
    frozen: Mapping[NodeName, Frozen] = field(default_factory=dict[NodeName, Frozen])
    failed: Mapping[NodeName, str] = field(default_factory=dict[NodeName, str])
    attempt: int = 0
    """The number of retries to detach a standby that has more WAL than the detached ones."""
    awaits_keeper: bool = stored(False, added=True)
    """Whether the keeper has yet to report where its WAL ends."""


@dataclass(frozen=True, slots=True)
class Salvaging:
    proof: FenceProof
    candidate: NodeName
    position: Lsn
    loss: WalLoss
    """The data loss as known so far. Copying the missing WAL reduces it or makes it exact."""
    source: NodeName | None = None
    """The node from whose disk the missing WAL is being copied, or None if there is none."""
    tried: tuple[NodeName, ...] = ()
    """The nodes from which copying the missing WAL has already failed."""
    done_bytes: int = 0
    of_bytes: int = 0
    """The total number of bytes to copy, or 0 if copying has not started."""
    attempt: int = 0
    slots: SlotCopy | None = stored(None, added=True)
    """The logical slots that are being copied, now that the standby has all the WAL."""


@dataclass(frozen=True, slots=True)
class Promoting:
    proof: FenceProof
    candidate: NodeName
    position: Lsn
    loss: WalLoss
    attempt: int = 0
    asked_before: bool = False
    """Whether this standby was already asked to promote in an earlier attempt.

    If so, that request may still take effect, even if the current attempt is refused.
    """
    end: WalEnd | None = None
    """The end of the old primary's WAL, if it was read."""
    unsafe_slots: tuple[str, ...] = stored((), added=True)
    """The standby's logical slots that could skip changes. Later polls do not change the list."""


@dataclass(frozen=True, slots=True)
class Confirming:
    proof: FenceProof
    candidate: NodeName
    loss: WalLoss
    attempt: int = 0
    end: WalEnd | None = None
    """Where the old primary's WAL ends, or None if it was not read.

    Its distance from the start of the new timeline is the exact data loss.
    """


@dataclass(frozen=True, slots=True)
class Settling:
    """The failover is complete, and applications are being redirected to the new primary."""

    primary: NodeName
    confirmed: Confirmed
    done: frozenset[str] = frozenset()
    """The redirect targets, such as HAProxy, that already point at the new primary."""
    until: Instant = stored(Instant(0.0), timer=None)
    """When to stop waiting for the redirects and return to normal monitoring.

    Redirects that are still pending are then retried in the background.
    """


@dataclass(frozen=True, slots=True)
class Reverting:
    """The state in which a failover is being undone.

    The standbys are reattached, our standby.signal is removed from the old primary, and the old
    primary is started.
    """

    primary: NodeName
    restart: bool
    """Whether our fence stopped the old primary, so that it must be restarted."""
    then: BlockReason | None
    why: str
    guard_owed: bool = True
    attempt: int = 0
    retry_at: Instant | None = stored(None, timer=None)
    has_successor: bool = stored(False, added=True)
    """Whether someone else has promoted another node, which is now down.

    That node may have newer commits, so the old primary is not started.
    """
    lacks_wal: bool = stored(False, added=True)
    """Whether WAL is missing from the old primary's disk. Starting it would lose that WAL."""
    start_error: str = stored("", added=True)
    """Why the last attempt to start the old primary failed, with the error from its log."""
    has_pause_failed: bool = stored(False, added=True)
    """Whether a switchover is undone because a proxy could not pause its clients."""
    avoided_loss: Inventory = stored(factory=Inventory, added=True)
    """What planned work would have lost, if it is undone for that reason."""

    @property
    def stays_down(self) -> bool:
        return self.has_successor or self.lacks_wal


@dataclass(frozen=True, slots=True)
class Paused:
    by: str


@dataclass(frozen=True, slots=True)
class Blocked:
    reason: BlockReason
    why: str
    since: Instant
    retry_at: Instant
    advice: str = ""
    returns_to: Fencing | Confirming | None = None
    """The state in which the failover resumes at `retry_at`.

    It is None if the failover was blocked before it changed anything.
    """
    diagnosis: Diagnosis | None = None
    diagnosed_at: Instant = stored(Instant(0.0), timer=None)
    """When the primary's current diagnosis was first seen.

    The time until a failover is due counts from here, not from an earlier diagnosis.
    """


State = (
    Starting
    | Watching
    | Suspect
    | Fencing
    | Electing
    | Salvaging
    | Promoting
    | Confirming
    | Settling
    | Reverting
    | Paused
    | Blocked
)


class StateName(enum.StrEnum):
    """The names of the states in metrics, journal, log and API."""

    STARTING = "starting"
    WATCHING = "watching"
    SUSPECT = "suspect"
    FENCING = "fencing"
    ELECTING = "electing"
    SALVAGING = "salvaging"
    PROMOTING = "promoting"
    CONFIRMING = "confirming"
    SETTLING = "settling"
    REVERTING = "reverting"
    PAUSED = "paused"
    BLOCKED = "blocked"


_NAMES = {kind: StateName[kind.__name__.upper()] for kind in typing.get_args(State)}


def name_of(state: State | type[State]) -> StateName:
    return _NAMES[state if isinstance(state, type) else type(state)]
