"""The record of a rolling restart (`failoverd restart`), which is journaled at every step."""

import enum
from dataclasses import dataclass

from failoverd.core.facts.storage import CLEAR, NOW, stored
from failoverd.core.facts.values import Instant, Lsn, NodeName, TargetName, WallTime

PROGRAM_LEASE_S = 60.0
"""How long a rolling restart waits for a report from the `failoverd restart --run` client.

If the client is silent for longer, the rolling restart stops.
"""

REBOOT_TIMEOUT_S = 900.0

PROGRAM_PLACEHOLDER = "PROGRAM"
"""Ends the command that resumes a restart with `--run`, whose program only the client knows."""


@dataclass(frozen=True, slots=True)
class NextStart:
    """What would change if a server were restarted now, according to the files on its host."""

    pending: tuple[str, ...] = ()
    """The names of the settings whose values a restart would change."""
    version: str = ""
    """The installed version of PostgreSQL, if it is not the one that is running."""
    limits: tuple[tuple[str, int], ...] = ()
    """The values that settings such as `max_connections` would have after a restart.

    Only the settings that must not be lower on a standby than on its primary are included.
    """
    problem: str = ""
    """Why the server would fail to start or its host could not be checked, or "" if neither."""
    lacks: tuple[str, ...] = ()
    """The primary's pending settings that would have another value here, even after a restart."""

    @property
    def needs_restart(self) -> bool:
        return bool(self.pending or self.version)


class RestartMethod(enum.StrEnum):
    """How one node of a rolling restart is restarted."""

    STANDBY = "standby"
    SWITCHOVER = "switchover"
    """The primary is replaced by a standby, and starts again as a standby itself."""
    IN_PLACE = "in_place"
    """The primary is stopped, and started again as the primary."""


class RollingStep(enum.StrEnum):
    """The step that a rolling restart has reached for the node that it is restarting."""

    WAITING = "waiting"
    """The rolling restart is waiting until the node can be stopped without harming the cluster."""
    DRAINING = "draining"
    """The node is being removed from `synchronous_standby_names` before it is stopped.

    It is also removed from the standbys that the dead-man switch polls.
    """
    PROGRAM = "program"
    """The `failoverd restart --run` client is running the operator's command on the node's host."""
    REBOOTING = "rebooting"
    """The client reboots the node's host, and the daemon waits for a new boot ID."""
    CHECKPOINT = "checkpoint"
    PAUSING = "pausing"
    """The redirect targets that can hold clients, such as PgBouncer, are being paused."""
    RESTARTING = "restarting"
    SWITCHING = "switching"
    VERIFYING = "verifying"
    """The node was restarted, and has not been seen working in its role yet."""
    CHECKING = "checking"
    """The client runs the readiness checks on a rebooted host, before the next one is touched."""
    FINISHED = "finished"
    STOPPED = "stopped"
    """A step failed. Nothing more happens until the operator repeats the command."""


CLIENT_STEPS = (RollingStep.PROGRAM, RollingStep.REBOOTING, RollingStep.CHECKING)
"""The steps that the operator's `failoverd restart` carries out and reports on."""


class ProgramOutcome(enum.StrEnum):
    """The status of the client's work on one node. A reboot is reported before it is sent."""

    RUNNING = "running"
    SUCCEEDED = "succeeded"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class RestartRequest:
    """The options of a `failoverd restart` command.

    Repeating the command with the same options resumes a rolling restart that has stopped.
    """

    node: NodeName | None = None
    if_pending: bool = False
    program_digest: str = ""
    """A hash of the operator's `--run` command. The command itself is never sent to the daemon."""
    lose_slots: bool = stored(False, compare=False, added=True)
    """Whether logical slots may be lost. It can be added to resume a restart."""
    force: bool = stored(False, compare=False, added=True)
    """Whether the primary is stopped even if a proxy cannot pause all of its clients."""
    reboot: bool = stored(False, added=True)
    reboot_timeout_s: float = stored(REBOOT_TIMEOUT_S, compare=False, added=True)


@dataclass(frozen=True, slots=True)
class RollingRestart:
    """A rolling restart that is in progress, or has recently ended."""

    id: int
    """The ID of the rolling restart: when it was started or resumed, in Unix milliseconds."""
    by: str
    request: RestartRequest
    primary: NodeName
    """The node that was the primary when the operator ran `failoverd restart`."""
    remaining: tuple[NodeName, ...]
    """The nodes that are still to be restarted, in order. The first is the current node."""
    done: tuple[NodeName, ...] = ()
    successors: tuple[NodeName, ...] = ()
    """The standbys to which the primary may be switched over before it is restarted.

    If there are none, it is stopped and started again as the primary.
    """
    step: RollingStep = RollingStep.WAITING
    since: Instant = stored(Instant(0.0), on_restart=NOW, timer=None)
    """When the current step began. Probes that began earlier are ignored."""
    until: WallTime = stored(WallTime(0.0), shifts=True)
    """When the current step times out.

    Once the rolling restart has ended, this is instead when its record is discarded.
    """
    attempt: int = 0
    retry_at: Instant | None = stored(None, on_restart=CLEAR, timer=None)
    """When to ask the host again to restart its server, or None while a request is in progress."""
    program_succeeded: bool = False
    pausing: frozenset[TargetName] = frozenset()
    """The proxies, such as PgBouncer, that were asked to pause clients and have not replied yet."""
    paused: frozenset[TargetName] = frozenset()
    """The proxies, such as PgBouncer, that may still be pausing clients and must be resumed."""
    goal: Lsn | None = None
    """The primary's WAL position after a node's restart. The standbys must catch up with it."""
    progress: str = ""
    """How far the restarted server's WAL replay had got when the step's timeout was last set.

    The timeout is extended whenever replay advances.
    """
    cancelled_by: str = ""
    failure: str = ""
    """Why the rolling restart stopped, or why the last attempt failed if it is still retrying."""
    failed_pauses: int = stored(0, added=True)
    """How often the clients could not be paused for a restart of the primary in place."""
    boot_id: str = stored("", added=True)
    """The boot of the current node's host that `--reboot` ends, once that is known."""

    @property
    def awaits_client(self) -> bool:
        """Whether the current step needs a report from the operator's `failoverd restart`."""
        is_prepared = self.step is not RollingStep.REBOOTING or bool(self.boot_id)
        is_reported = self.program_succeeded or bool(self.failure)
        return self.step in CLIENT_STEPS and is_prepared and not is_reported

    @property
    def is_active(self) -> bool:
        return self.step not in (RollingStep.FINISHED, RollingStep.STOPPED)

    @property
    def node(self) -> NodeName:
        """The node that is being restarted now. It is an error to ask once all nodes are done."""
        return self.remaining[0]

    def method_for(self, node: NodeName) -> RestartMethod:
        if node != self.primary:
            return RestartMethod.STANDBY
        return RestartMethod.SWITCHOVER if self.successors else RestartMethod.IN_PLACE

    @property
    def method(self) -> RestartMethod:
        return self.method_for(self.node)

    def is_at(self, method: RestartMethod, *steps: RollingStep) -> bool:
        """Return whether the rolling restart uses `method` now and is at one of `steps`."""
        return self.step in steps and self.method is method
