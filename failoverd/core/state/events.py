"""The inputs of the state machine: observations, deadlines, replies and operator commands."""

import enum
from collections.abc import Mapping
from dataclasses import dataclass, field

from failoverd.core.facts.cluster import ClusterView
from failoverd.core.facts.keeper import KeeperReport
from failoverd.core.facts.storage import stored
from failoverd.core.facts.unreplicated import Inventory
from failoverd.core.facts.values import Instant, NodeName, TargetName, WallTime
from failoverd.core.state.effects import Effect
from failoverd.core.state.hold import HoldPurpose
from failoverd.core.state.jobs import TargetReport
from failoverd.core.state.results import Result
from failoverd.core.state.rolling_restart import (
    NextStart,
    ProgramOutcome,
    RestartRequest,
    RollingStep,
)


@dataclass(frozen=True, slots=True)
class ByOperator:
    by: str


@dataclass(frozen=True, slots=True)
class OnNode(ByOperator):
    """Base class for operator commands that name one node."""

    node: NodeName


class OperatorRejoins(OnNode):
    """`failoverd rejoin NODE`: bring a fenced node, or a diverged standby, back as a standby."""


@dataclass(frozen=True, slots=True)
class OperatorRebuilds(OnNode):
    """`failoverd rebuild NODE`: replace a standby's data with a new copy, or cancel that."""

    source: NodeName | None = None
    in_place: bool = False
    max_rate_bytes: int | None = None
    cancel: bool = False


@dataclass(frozen=True, slots=True)
class OperatorSwitchover:
    """`failoverd switchover`: move the primary role without data loss.

    `at` schedules it for later. `drill` switches over and back again to measure the outage.
    """

    by: str
    to: NodeName | None = None
    at: WallTime | None = None
    drill: bool = False
    lose_slots: bool = stored(False, added=True)
    site: str = stored("", added=True)
    """The site whose best standby is promoted, instead of the node `to`."""
    force: bool = stored(False, added=True)
    """Whether the primary is stopped even if a proxy cannot pause all of its clients."""
    allow_other_collation: bool = stored(False, added=True)
    """Whether the node `to` may sort text differently than the primary."""


class OperatorCancels(ByOperator):
    """`failoverd switchover --cancel`: cancel a scheduled switchover, or end a drill early.

    A drill is a switchover and back. Ending it leaves the current primary in place.
    """


class Trigger(enum.StrEnum):
    AUTOMATIC = "automatic"
    SIGNAL = "signal"
    COMMAND = "command"
    SWITCHOVER = "switchover"


@dataclass(frozen=True, slots=True)
class Observed:
    view: ClusterView
    targets: Mapping[TargetName, TargetReport] = field(
        default_factory=dict[TargetName, TargetReport]
    )
    """The latest probe result of each redirect target."""
    inventory: Inventory | None = stored(None, added=True)
    """The primary's unreplicated objects, such as unlogged tables, or None if unchanged."""
    keeper: KeeperReport | None = stored(None, added=True)
    """The keeper's latest report, or None if there is none."""
    lacking_data: frozenset[NodeName] | None = stored(None, added=True)
    """The nodes that are known to lack table data, or None if unchanged."""
    other_collations: frozenset[NodeName] | None = stored(None, added=True)
    """The standbys that are known to have another collation, or None if unchanged."""
    data_gaps: Mapping[NodeName, str] | None = stored(None, added=True)
    """What each of the nodes that lack table data lacks, or None if unchanged."""


@dataclass(frozen=True, slots=True)
class DeadlinePassed:
    """The event that a timeout or retry timer has expired."""


@dataclass(frozen=True, slots=True)
class ClockSet:
    """The local wall clock jumped by `by_s` seconds (negative if it was set back).

    A suspend also causes this event, because the monotonic clock does not count that time.
    """

    by_s: float


@dataclass(frozen=True, slots=True)
class Replied:
    visit: int
    """The value of the counter `Machine.visit` when the action was requested.

    The counter increases with each state change, so it shows whether this reply is stale.
    """
    effect: Effect
    result: Result


@dataclass(frozen=True, slots=True)
class DeadManLost:
    """The host reported that the named dead-man switch is no longer running."""

    name: str
    why: str
    is_overloaded: bool = stored(False, added=True)
    """Whether it still runs, but on a host that is too slow for a lease of this length."""


@dataclass(frozen=True, slots=True)
class DaemonStops:
    """The event that the daemon is shutting down cleanly, and must leave nothing that needs it."""

    is_restart: bool = stored(False, added=True)


@dataclass(frozen=True, slots=True)
class Progressed:
    """A report of how many bytes a running action, such as a WAL copy, has transferred."""

    visit: int
    done_bytes: int
    of_bytes: int


@dataclass(frozen=True, slots=True)
class OperatorFailover:
    """A manual failover, which ignores the failure threshold, the cooldown and the configured mode.

    It still requires proof that the old primary is fenced, and still checks each server's identity.
    """

    trigger: Trigger
    by: str
    to: NodeName | None = None
    accept_loss_bytes: int | None = None
    overrule_synchronous: str = stored("", added=True)
    """The operator's reason for `--overrule-synchronous`, or "" if that option was not given.

    The option allows the promotion of a standby that may lack acknowledged commits.
    """


@dataclass(frozen=True, slots=True)
class OperatorPause:
    by: str
    until: WallTime | None = None
    reason: str = stored("", added=True)
    is_maintenance: bool = stored(False, added=True)
    """Whether this is `maintenance on` for the whole cluster, which announces an outage."""

    @property
    def by_and_why(self) -> str:
        return f"{self.by} ({self.reason})" if self.reason else self.by


class OperatorResume(ByOperator): ...


@dataclass(frozen=True, slots=True)
class OperatorMaintains:
    """`failoverd maintenance on|off NODE`: start maintenance, or end it if `until` is None."""

    by: str
    node: NodeName
    until: WallTime | None
    reason: str = ""


@dataclass(frozen=True, slots=True)
class OperatorHolds(OnNode):
    """`failoverd maintenance on NODE --restore` or `--upgrade`: begin a hold of the primary."""

    purpose: HoldPurpose
    reason: str = ""


@dataclass(frozen=True, slots=True)
class OperatorRelaxes(ByOperator):
    """`failoverd relax`: allow asynchronous commits despite `strict`, or end that with None."""

    until: WallTime | None


@dataclass(frozen=True, slots=True)
class OperatorVouches:
    """`failoverd confirm-fenced NODE --reason TEXT`: an operator confirms that the node is off."""

    by: str
    node: NodeName
    reason: str
    accept_loss_bytes: int | None = stored(None, added=True)
    off_since: Instant | None = stored(None, added=True)
    """When the node went off, if the operator knows."""
    overrule_synchronous: bool = stored(False, added=True)
    """Whether to promote a standby even if it may lack acknowledged commits."""
    site: str = stored("", added=True)
    """The site whose nodes are all off. `node` is then ignored."""


class OperatorAcknowledges(ByOperator):
    """`failoverd ack`: end the cooldown and reset the daily failover limit."""


class OperatorFences(OnNode):
    """`failoverd fence NODE`: stop a node and let it start only as a standby.

    The node must not be the primary.
    """


class OperatorUnfences(OnNode):
    """`failoverd unfence NODE`: abandon a failover and start the old primary read-write."""


@dataclass(frozen=True, slots=True)
class OperatorAdopts(OnNode):
    """`failoverd adopt NODE`: treat this writable node as the primary, overriding the journal."""

    accepts_identity: bool = stored(False, added=True)
    """Whether `failoverd accept` has asked for this, so that another cluster is no mistake."""


class OperatorAccepts(OnNode):
    """`failoverd accept NODE`: accept the new location of the node's data directory."""


@dataclass(frozen=True, slots=True)
class OperatorRestarts(ByOperator):
    """`failoverd restart`: start a rolling restart, or resume one that has stopped."""

    request: RestartRequest
    next_starts: Mapping[NodeName, NextStart] = field(default_factory=dict[NodeName, NextStart])
    """What a restart would change on each node, such as pending settings or a new version.

    The daemon collects this from the hosts before it evaluates the command.
    """
    inventory: Inventory | None = stored(None, added=True)
    """The primary's unreplicated objects, which the daemon collects too, or None if that failed."""


class OperatorCancelsRestart(ByOperator):
    """`failoverd restart --cancel`: stop a rolling restart, or forget one that has stopped."""


@dataclass(frozen=True, slots=True)
class OperatorReportsProgram(OnNode):
    """A status report from a `failoverd restart --run` client about the operator's command.

    The client runs that command on each node's host, and reports whether it is still running, has
    succeeded or has failed.
    """

    id: int
    """The ID of the rolling restart."""
    outcome: ProgramOutcome
    detail: str = ""
    step: RollingStep = stored(RollingStep.PROGRAM, added=True)


ClusterCommand = (
    OperatorFailover
    | OperatorPause
    | OperatorResume
    | OperatorMaintains
    | OperatorHolds
    | OperatorRelaxes
    | OperatorVouches
    | OperatorAcknowledges
    | OperatorFences
    | OperatorUnfences
    | OperatorAdopts
    | OperatorAccepts
    | OperatorRejoins
    | OperatorRebuilds
    | OperatorSwitchover
    | OperatorCancels
)
RestartCommand = OperatorRestarts | OperatorCancelsRestart | OperatorReportsProgram
Command = ClusterCommand | RestartCommand

Event = (
    Observed
    | DeadlinePassed
    | ClockSet
    | Replied
    | Progressed
    | DeadManLost
    | DaemonStops
    | Command
)
Order = OperatorFailover | OperatorSwitchover
