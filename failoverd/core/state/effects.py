"""The actions that the state machine can request. Each effect is one action on one host.

Effects are plain data. The executor replies to each one exactly once, within its timeout, with a
value from results.py. Every effect checks the current state before it acts, so it is safe to repeat
after a crash.
"""

import enum
from dataclasses import dataclass

from failoverd.core.facts.cluster import Slot
from failoverd.core.facts.derived import Derived
from failoverd.core.facts.evidence import FenceProof, SavedSettings, WalEnd
from failoverd.core.facts.storage import stored
from failoverd.core.facts.subscriptions import Subscription
from failoverd.core.facts.values import Epoch, Lsn, NodeName, TargetName, Timeline, TimelineHistory
from failoverd.core.state.rebuild import RebuildRequest


class StopMode(enum.StrEnum):
    """How forcefully fencing may stop a server.

    Each mode has its own check just before the stop.
    """

    DEAD_ONLY = "dead_only"
    """Kill only the processes left by a dead postmaster. Refuse if a postmaster is running."""
    IMMEDIATE = "immediate"
    """Refuse if the server answers SQL. Otherwise send SIGQUIT, then SIGKILL."""
    FAST = "fast"
    """Try a clean `fast` shutdown first, and proceed even if the server answers."""


@dataclass(frozen=True, slots=True)
class Fence:
    """Stop a server, prove that no process is left, and let it start only as a standby."""

    node: NodeName
    mode: StopMode
    epoch: Epoch
    attempt: int = 0
    wal_from: Lsn | None = None
    """The WAL position of the standby that is likely to be promoted.

    If it is set, the fence also reads the old primary's WAL from there, and reports where it ends.
    """
    keep_power_on: str = stored("", added=True)
    """The reason why this fence must not power the host off, or "" if it may.

    If it is set, fence agents and custom fencing commands are skipped.
    """
    is_forced: bool = stored(False, added=True)
    """Whether to go on even if the server responds."""
    keeps_unlogged: bool = stored(False, added=True)
    """Whether to let a slow shutdown go on while it has yet to write unlogged data."""


@dataclass(frozen=True, slots=True)
class OnNode:
    """Base class for actions whose only parameters are a node and an epoch."""

    node: NodeName
    epoch: Epoch


@dataclass(frozen=True, slots=True)
class UntilDone(OnNode):
    """Base class for actions on one node that are retried until they succeed."""

    attempt: int = 0


class ReadSettings(OnNode):
    """Read the settings that detaching a standby overwrites, so that they can be saved first."""


@dataclass(frozen=True, slots=True)
class Freeze(OnNode):
    """Detach a standby from its upstream, so that its WAL position stops advancing."""

    saved: SavedSettings
    ignores_archive: bool = stored(False, added=True)
    """Whether to detach it from its archive too, to which a restored primary will write."""


class FreezeKeeper(OnNode):
    """Detach the keeper from the fenced primary (`node`), and read where its WAL ends."""


@dataclass(frozen=True, slots=True)
class Thaw(OnNode):
    """Reattach a detached standby to its upstream by restoring its saved settings."""

    saved: SavedSettings
    """Empty if the journal lacks them. The host then uses the copy that the freeze left there."""
    attempt: int = 0


@dataclass(frozen=True, slots=True)
class Salvage:
    """Copy missing WAL from another node's disk to the standby that is about to be promoted."""

    primary: NodeName
    """The old primary, whose last commits the WAL copy is meant to recover."""
    candidate: NodeName
    source: NodeName | None = None
    """The node whose disk is read: the fenced primary, a standby that has more WAL, or KEEPER."""
    position: Lsn | None = None
    """The position up to which the standby that will be promoted has received WAL."""
    timeline: Timeline = Timeline(0)
    epoch: Epoch = Epoch(0)
    known_end: WalEnd | None = None
    """Where the source node's WAL ends, if that was already read while it was being fenced."""
    attempt: int = 0
    received: Lsn | None = stored(None, added=True)
    """How much WAL the source has received, if it is a standby in another site."""
    history: TimelineHistory = stored((), added=True)
    """The history of `timeline`, if the standby has yet to reach that timeline."""
    may_hang: bool = stored(False, added=True)
    """Whether the source's disk may be hung, because the server could not be stopped over SSH."""


@dataclass(frozen=True, slots=True)
class SalvageSlots(OnNode):
    """Copy logical slots from the fenced primary's disk to a frozen standby, and restart it."""

    source: NodeName | None
    """The old primary, or None to only wait for a standby that has been restarted."""
    slots: tuple[str, ...]
    end: WalEnd
    """The end of the old primary's WAL, all of which the standby has."""
    attempt: int = 0


@dataclass(frozen=True, slots=True)
class MeasureLoss:
    """Read the old primary's WAL to measure how much data an earlier failover lost."""

    node: NodeName
    incident: Epoch
    timeline: Timeline
    switch_point: Lsn
    attempt: int = 0
    flushed: Lsn | None = stored(None, added=True)
    boot_id: str | None = stored(None, added=True)


@dataclass(frozen=True, slots=True)
class Promote:
    """Promote a detached standby after checking its identity, WAL position and role.

    The standby must have been detached for this same failover.
    """

    candidate: NodeName
    proof: FenceProof
    position: Lsn
    epoch: Epoch
    synchronous: str | None = None
    """The `synchronous_standby_names` to set before the promotion, or None to leave it alone."""
    is_strict: bool = stored(False, added=True)
    """Whether the standby must not be promoted unless that setting is in effect."""
    unsafe_slots: tuple[str, ...] = stored((), added=True)
    """The standby's logical slots that could skip changes, and must serve no consumer (rule 28)."""
    has_all_wal: bool = stored(False, added=True)
    """Whether it is proven that the archive cannot hold any WAL that the standby lacks."""
    is_guaranteed: bool = stored(False, added=True)
    """Whether the standby verifiably has every synchronous commit, and no others are known."""
    above: Timeline = stored(Timeline(0), added=True)
    """The old primary's timeline if the standby may not know of it, or else 0."""


@dataclass(frozen=True, slots=True)
class Confirm:
    """Verify that a promoted standby now works as the primary.

    It must have the cluster's system identifier, be on a higher timeline, and commit a test write.
    """

    candidate: NodeName
    old_timeline: Timeline
    commits_wait: bool = stored(False, added=True)
    """Whether commits are known to wait for a standby, which can connect only afterwards."""


@dataclass(frozen=True, slots=True)
class Redirect:
    """Point one redirect target, such as HAProxy, at the primary if it points elsewhere."""

    primary: NodeName
    target: TargetName = TargetName("")
    """The name of the proxy or other redirect target, or "" if none is configured."""
    epoch: Epoch = Epoch(0)
    attempt: int = 0


@dataclass(frozen=True, slots=True)
class CloseTarget:
    """Block application traffic to the primary at one proxy, until a `Redirect` allows it again.

    HAProxy refuses connections and ends sessions. PgBouncer lets running transactions finish, then
    holds the clients without disconnecting them.
    """

    primary: NodeName
    target: TargetName
    epoch: Epoch
    force: bool = stored(False, added=True)
    """Whether PgBouncer stays paused even if a transaction does not finish."""
    attempt: int = stored(0, added=True)
    limit_s: float | None = stored(None, added=True)
    """How long the whole action may take, if the target's own timeouts could be too long."""


class Unguard(UntilDone):
    """Remove the standby.signal that failoverd wrote, without stopping or starting the server."""


class Unfence(OnNode):
    """Remove the standby.signal that failoverd wrote, and start the old primary read-write.

    This must never run while a standby could still be promoted.
    """


class Quarantine(UntilDone):
    """Stop a fenced node's server and make it start only as a standby, once its host answers.

    This follows a fence that did not reach the data directory, such as a power-off.
    """


@dataclass(frozen=True, slots=True)
class Repoint:
    """Point a standby at a new upstream, after creating its replication slot there.

    The reply comes as soon as the standby is reconfigured. Later probes show whether it streams.
    """

    node: NodeName
    upstream: NodeName
    epoch: Epoch
    saved: SavedSettings | None
    """The standby's settings from before it was detached, or None if it was not detached."""
    attempt: int = 0


@dataclass(frozen=True, slots=True)
class SetSynchronous:
    """Set `synchronous_standby_names` on the primary, or on a standby for its promotion."""

    node: NodeName
    names: str
    epoch: Epoch
    attempt: int = 0


@dataclass(frozen=True, slots=True)
class MaintainSlots(OnNode):
    """Drop logical slots from a node, advance them, or apply the settings that synchronize them."""

    drop: tuple[str, ...] = ()
    awaited: tuple[str, ...] | None = None
    """The new value of `synchronized_standby_slots`."""
    create: tuple[str, ...] = ()
    """The physical slots to create on a primary."""
    stream_from: str = ""
    """The physical slot for a standby whose connection lacks a slot or a database name."""
    attempt: int = 0
    advances: bool = stored(False, added=True)
    """Whether to let the primary's slots advance, so that their copies become persistent."""


@dataclass(frozen=True, slots=True)
class Retire(OnNode):
    """Stop a standby whose promotion failed, so that another one can be promoted."""

    timeline: Timeline
    """The cluster's timeline before the promotion attempt.

    If the standby's disk shows a later timeline, the promotion has succeeded after all.
    """
    attempt: int = 0


@dataclass(frozen=True, slots=True)
class Rejoin:
    """Run the next step of rejoining a fenced node as a standby, or poll its progress."""

    node: NodeName
    primary: NodeName
    epoch: Epoch
    begun: bool = False
    """Whether this rejoin has already been started on the host.

    If not, any progress that the host reports is left over from an earlier rejoin.
    """
    attempt: int = 0
    copied: bool = False
    """Whether to replace the node's data with a full copy instead of running pg_rewind.

    That is needed if an operator asked for it, if pg_rewind cannot find where the WAL diverged, or
    to keep the rows of lost commits.
    """
    rebuild: RebuildRequest | None = stored(None, added=True)
    compares_data: bool = stored(False, added=True)
    """Whether to verify first that the primary has the node's data."""
    failed_comparisons: int = stored(0, added=True)
    is_behind: bool = stored(False, added=True)
    """Whether the node is copied only because it fell behind, and has no commit of its own."""
    without_primary: bool = stored(False, added=True)
    """Whether the primary is down, so that the node is only started as a standby."""


@dataclass(frozen=True, slots=True)
class PreparePrimary(OnNode):
    """Create the old primary's replication slots on the new primary, and request a checkpoint."""

    slots: tuple[Slot, ...]
    """The old primary's slots, as last observed."""
    attempt: int = 0


@dataclass(frozen=True, slots=True)
class ArmDeadMan(OnNode):
    """Arm the dead-man switch on the primary's host.

    The switch stops the primary if that host loses contact with the daemon and with all standbys.
    """

    standbys: frozenset[NodeName]
    ttl_s: float
    number: int


@dataclass(frozen=True, slots=True)
class DisarmDeadMan(OnNode):
    """Disarm the dead-man switch on the node's host."""

    number: int


class KeepDown(UntilDone):
    """Stop a fenced server through its service manager, and prevent the service from restarting."""


@dataclass(frozen=True, slots=True)
class MeasureDivergence:
    """Measure the WAL that one server (`node`) has and another (`against`) lacks.

    This is read-only.
    """

    node: NodeName
    against: NodeName
    timeline: Timeline
    against_timeline: Timeline
    attempt: int = 0


@dataclass(frozen=True, slots=True)
class Checkpoint(OnNode):
    """Run a checkpoint to shorten a clean shutdown. It may take minutes, but blocks no client."""

    successors: tuple[NodeName, ...] = stored((), added=True)
    """The standbys that should retain the WAL which the node's consumers still need."""


@dataclass(frozen=True, slots=True)
class RetainWal(OnNode):
    """Make a standby retain the WAL that the consumers of the primary's slots still need."""

    slots: tuple[str, ...] = ()
    """The consumers' slots. Without any, the node stops retaining WAL."""
    attempt: int = 0


@dataclass(frozen=True, slots=True)
class SetGate(OnNode):
    """Open or close a node's start gate, the script that can keep a primary from starting."""

    closed: bool
    attempt: int = 0
    this_boot: bool = stored(False, added=True)
    """Whether an opened gate closes again when the host reboots."""
    closes_responder: bool = stored(False, added=True)
    """Whether the host also fails its primary check, until the next `WriteRecord`."""


@dataclass(frozen=True, slots=True)
class WriteRecord(OnNode):
    """Record on the confirmed primary's host what it needs to start without the daemon."""

    timeline: Timeline
    peers: frozenset[NodeName]
    number: int
    restarts: bool = stored(False, added=True)
    """Whether the host's watcher may restart the primary after a crash."""


@dataclass(frozen=True, slots=True)
class Refresh(OnNode):
    """Replace a value or a file that failoverd has derived on a host, and that is outdated."""

    subject: Derived
    period: int
    """A number that rises with time, so that a failed request is repeated."""
    subscriptions: tuple[Subscription, ...] = stored((), added=True)


@dataclass(frozen=True, slots=True)
class Restart(OnNode):
    """Start a server that is down, in the role that it had before.

    The fields that list other nodes are used only when a primary is started.
    """

    timeline: Timeline
    as_primary: bool = False
    required_position: Lsn | None = None
    """The position that a primary's WAL on disk must reach, or else it is not started.

    If its WAL ends earlier, it has lost part of its history.
    """
    fenced: frozenset[NodeName] = frozenset()
    """Nodes that the journal records as fenced."""
    unreachable: frozenset[NodeName] = frozenset()
    """Unreachable nodes that do not prevent the primary from being started.

    Every other node that is not fenced must respond and show that it is a standby, unless it is new
    and has no data yet.
    """
    frozen: frozenset[NodeName] = frozenset()
    """Standbys that this daemon has detached."""
    off_timeline: frozenset[NodeName] = frozenset()
    """Standbys that may hold WAL from an earlier primary.

    Their WAL positions cannot be compared with that of the primary being started.
    """
    attempt: int = 0


@dataclass(frozen=True, slots=True)
class StopAndStart(OnNode):
    """Stop a server cleanly and start it again in the same role, for a rolling restart."""

    as_primary: bool
    restart_id: int
    """The ID of the rolling restart. A host restarts its server only once for each ID."""
    attempt: int = 0


Effect = (
    Fence
    | ReadSettings
    | Freeze
    | FreezeKeeper
    | Thaw
    | Salvage
    | SalvageSlots
    | MeasureLoss
    | Promote
    | Confirm
    | Redirect
    | CloseTarget
    | Unguard
    | Unfence
    | Quarantine
    | Repoint
    | PreparePrimary
    | Retire
    | SetSynchronous
    | MaintainSlots
    | RetainWal
    | ArmDeadMan
    | DisarmDeadMan
    | KeepDown
    | MeasureDivergence
    | Rejoin
    | Checkpoint
    | SetGate
    | WriteRecord
    | Refresh
    | Restart
    | StopAndStart
)


def node_of(effect: Effect) -> NodeName:
    """Return the name of the node on which an action is performed."""
    match effect:
        case Promote(candidate=node) | Confirm(candidate=node) | Salvage(candidate=node):
            return node
        case Redirect(primary=node) | CloseTarget(primary=node):
            return node
        case _:
            return effect.node
