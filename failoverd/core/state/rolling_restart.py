"""The record of a rolling restart (`failoverd restart`), which is journaled at every step."""

from __future__ import annotations

import enum
from dataclasses import dataclass

from failoverd.core.facts.cluster import Instant, Lsn, NodeName, TargetName, WallTime

PROGRAM_LEASE_S = 60.0
"""A rolling restart stops if the terminal that runs `--run` sends no report for this long."""


@dataclass(frozen=True, slots=True)
class NextStart:
    """How a server would differ if it started now, according to the files on its host."""

    pending: tuple[str, ...] = ()
    """The settings that would change."""
    version: str = ""
    """The installed version of PostgreSQL, if it is not the one that is running."""
    limits: tuple[tuple[str, int], ...] = ()
    """The new values of the settings that must not be lower on a standby than on its primary."""
    problem: str = ""
    """Why the server would not start, or why its host could not be asked."""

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
    """What a rolling restart is doing with its current node."""

    WAITING = "waiting"
    """Nothing has been changed yet, because the cluster cannot spare the node."""
    DRAINING = "draining"
    """The node is being taken out of synchronous replication and the dead-man switch."""
    PROGRAM = "program"
    """The operator's terminal is running the program of `--run` on the node's host."""
    CHECKPOINT = "checkpoint"
    PAUSING = "pausing"
    """The redirect targets that can hold clients, such as PgBouncer, are being paused."""
    RESTARTING = "restarting"
    SWITCHING = "switching"
    VERIFYING = "verifying"
    """The node was restarted, and has not been seen working in its role yet."""
    FINISHED = "finished"
    STOPPED = "stopped"
    """A step failed. Nothing more happens until the operator repeats the command."""


class ProgramOutcome(enum.StrEnum):
    """What the operator's terminal reports about the program of `--run`."""

    RUNNING = "running"
    SUCCEEDED = "succeeded"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class RestartRequest:
    """The arguments of `failoverd restart`. The same request resumes a restart that stopped."""

    node: NodeName | None = None
    if_pending: bool = False
    program_digest: str = ""
    """A hash of the program of `--run`. The daemon never learns the program itself."""


@dataclass(frozen=True, slots=True)
class RollingRestart:
    """A rolling restart that is in progress, or has recently ended."""

    id: int
    """When it was started or resumed, in milliseconds of Unix time."""
    by: str
    request: RestartRequest
    primary: NodeName
    """The primary at the time of the command."""
    remaining: tuple[NodeName, ...]
    """The nodes that are still to be restarted, in order. The first is the current node."""
    done: tuple[NodeName, ...] = ()
    successors: tuple[NodeName, ...] = ()
    """The standbys that may replace the primary. If there are none, it is restarted in place."""
    step: RollingStep = RollingStep.WAITING
    since: Instant = Instant(0.0)
    """When this step began. Probes that started earlier say nothing about it."""
    until: WallTime = WallTime(0.0)
    """When this step times out or, after the end, when this record is dropped."""
    attempt: int = 0
    retry_at: Instant | None = None
    """When to send the restart to the host again. It is None while a call is in progress."""
    program_succeeded: bool = False
    pausing: frozenset[TargetName] = frozenset()
    """The redirect targets that have not yet answered the request to pause their clients."""
    paused: frozenset[TargetName] = frozenset()
    """The redirect targets that may still be holding clients."""
    goal: Lsn | None = None
    """The primary's WAL position after the restart, which the standbys must reach."""
    progress: str = ""
    """How far replay had got when the timeout was last set."""
    cancelled_by: str = ""
    failure: str = ""
    """Why it stopped or, while a restart is being retried, why the last call failed."""

    @property
    def is_active(self) -> bool:
        return self.step not in (RollingStep.FINISHED, RollingStep.STOPPED)

    @property
    def node(self) -> NodeName:
        """The node that is being restarted. There is none after the last one has finished."""
        return self.remaining[0]

    def method_for(self, node: NodeName) -> RestartMethod:
        if node != self.primary:
            return RestartMethod.STANDBY
        return RestartMethod.SWITCHOVER if self.successors else RestartMethod.IN_PLACE

    @property
    def method(self) -> RestartMethod:
        return self.method_for(self.node)

    def is_at(self, method: RestartMethod, *steps: RollingStep) -> bool:
        """Return whether the current node is restarted by this method and is at one of `steps`."""
        return self.step in steps and self.method is method
