"""Tracks what only a series of polls shows: a lasting block, an outage, a stalled receiver.

The results are used only for reporting, never for decisions.
"""

from collections import deque
from dataclasses import dataclass, field, replace

from failoverd.core.diagnosis.diagnosis import Diagnosis, how_it_stopped
from failoverd.core.diagnosis.standby_condition import BEHIND_S
from failoverd.core.facts.cluster import ServerFacts
from failoverd.core.facts.keeper import KeeperState
from failoverd.core.facts.values import Instant, Lsn, NodeName, Now
from failoverd.core.policy import Policy
from failoverd.core.reporting.next_steps import WayOut
from failoverd.core.reporting.outage import STALLED_S, lacks_synchronous_standbys
from failoverd.core.reporting.way_out import way_out
from failoverd.core.state.events import Command, Event, Observed
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked, BlockReason, Confirming, Fencing, Promoting, State
from failoverd.observability.offered_commands import OfferedCommands
from failoverd.observability.write_outage import WriteOutage, WriteWatch

KEEPER_PATIENCE_S = 5.0
"""How long the keeper must have stopped streaming, or resumed it, before that is reported."""


@dataclass(slots=True)
class KeeperWatch:
    is_stopped: bool = False
    has_changed: bool = False
    """Whether the latest step changed `is_stopped`."""
    newly_set_aside: tuple[str, ...] = ()
    """The directories of set-aside WAL that were first seen in the latest step."""
    has_connected: bool = False
    """Whether the keeper began to stream in the latest step."""
    _is_streaming: bool = False
    _set_aside: frozenset[str] = frozenset()
    _differs_since: Instant | None = None

    def stepped(self, machine: Machine, now: Instant) -> None:
        report = machine.keeper_seen
        self.has_changed, self.newly_set_aside = False, ()
        is_streaming = report is not None and report.state is KeeperState.STREAMING
        self.has_connected = is_streaming and not self._is_streaming
        self._is_streaming = is_streaming
        if report is None:
            self.is_stopped, self._differs_since = False, None
            return
        self.newly_set_aside = tuple(sorted(set(report.set_aside) - self._set_aside))
        self._set_aside = self._set_aside.union(report.set_aside)
        is_stopped = not is_streaming
        has_no_source = machine.in_procedure or machine.memory.primary not in machine.writers
        is_expected = is_stopped and has_no_source and report.state is not KeeperState.FAILING
        if is_stopped == self.is_stopped or is_expected:
            self._differs_since = None
        elif self._differs_since is None:
            self._differs_since = now
        elif now - self._differs_since >= KEEPER_PATIENCE_S:
            self.is_stopped, self.has_changed, self._differs_since = is_stopped, True, None


PARTITION_ROUNDS = 3
"""In how many rounds in a row the primary must seem cut off, before that is reported.

One round looks the same if its probes straddle a start or a stop of the server, and a sign of life
from that round still counts in the next.
"""


@dataclass(slots=True)
class PartitionWatch:
    _rounds: int = 0
    _round_at: Instant | None = None
    _is_counted: bool = False
    """Whether the latest round has shown a partition. Its probes end at different times."""

    def observed(self, machine: Machine) -> None:
        began_at = machine.primary_report.began_at if machine.looked_at else None
        if began_at != self._round_at:
            self._rounds = self._rounds if self._is_counted else 0
            self._round_at, self._is_counted = began_at, False
        if machine.diagnosis is Diagnosis.PARTITIONED and not self._is_counted:
            self._rounds, self._is_counted = self._rounds + 1, True

    def is_unproven(self, machine: Machine) -> bool:
        """Return whether the diagnosis `partitioned` may be only a start or a stop."""
        return machine.diagnosis is Diagnosis.PARTITIONED and 0 < self._rounds < PARTITION_ROUNDS


@dataclass(slots=True)
class Progress:
    """How a standby's WAL position follows the position that it should reach."""

    position: Lsn
    moved_at: Instant
    seen_at: Instant
    goals: deque[tuple[Lsn, Instant]] = field(default_factory=deque[tuple[Lsn, Instant]])
    """The positions that the standby has yet to reach, oldest first, and when each was seen."""
    lag_s: float = 0.0
    """The lag that the verdict judges. It is `behind_s` with hysteresis.

    It reaches the limit only if two polls in a row do, and stays there until the standby has made
    up half of `BEHIND_S`.
    """

    @property
    def goal_at(self) -> Instant:
        return self.goals[0][1] if self.goals else self.seen_at

    @property
    def behind_s(self) -> float:
        """A lower bound on the age of the oldest WAL that the standby has yet to reach."""
        return self.seen_at - self.goal_at

    @property
    def stalled_s(self) -> float:
        """For how long the standby has been behind without advancing."""
        return self.seen_at - max(self.goal_at, self.moved_at)


def _follow(
    progress: dict[NodeName, Progress],
    node: NodeName,
    position: Lsn | None,
    goal: Lsn | None,
    at: Instant,
    limit_s: float = BEHIND_S,
) -> None:
    if position is None or goal is None:
        return  # A lost probe does not show that the standby has caught up.
    if position >= goal:
        progress.pop(node, None)
        return
    known = progress.setdefault(node, Progress(position, at, at))
    previous_s, is_new_poll = known.behind_s, at > known.seen_at
    known.moved_at = known.moved_at if position == known.position else at
    known.position, known.seen_at, goals = position, at, known.goals
    while goals and goals[0][0] <= position:
        goals.popleft()
    while goals and goals[-1][0] > goal:  # A new primary can start further back.
        goals.pop()
    # The longer the lag, the wider the spacing, so that the list stays short.
    if not goals or (goal > goals[-1][0] and at - goals[-1][1] >= known.behind_s / 1000):
        goals.append((goal, at))
    is_still_late = known.lag_s >= limit_s and known.behind_s >= limit_s - BEHIND_S / 2
    if is_new_poll and not is_still_late:
        known.lag_s = min(previous_s, known.behind_s)


@dataclass(slots=True)
class Ongoing:
    block: Blocked | None = None
    """Why the failover is blocked, or None. It stays set while the blocked step is retried."""
    blocked_since: Instant | None = None
    keeper: KeeperWatch = field(default_factory=KeeperWatch)
    partition: PartitionWatch = field(default_factory=PartitionWatch)
    offered: OfferedCommands = field(default_factory=OfferedCommands)
    receiving: dict[NodeName, Progress] = field(default_factory=dict)
    """The progress of each standby that has not received all of the primary's WAL."""
    replaying: dict[NodeName, Progress] = field(default_factory=dict)
    """The progress of each standby that has not replayed all the WAL that it has received."""
    free_bytes: dict[NodeName | None, int] = field(default_factory=dict)
    """Each node's free disk space, which not every probe of its host reports."""
    _caught_up_at: dict[NodeName, Instant] = field(default_factory=dict)
    """When each standby was last seen streaming, with all of the primary's WAL replayed."""
    _writes: WriteWatch = field(default_factory=WriteWatch)

    def stepped(self, event: Event, after: Machine, now: Now) -> None:
        self.keeper.stepped(after, now.monotonic)
        state, block = after.state, self.block
        if isinstance(state, Blocked):
            self.block, self.blocked_since = state, self.blocked_since or now.monotonic
        elif block is not None and (isinstance(event, Command) or not _is_retry(block, state)):
            self.block = self.blocked_since = None
        if isinstance(event, Observed):
            self._observe(after)
            self.partition.observed(after)
        wait = after.memory.commit_wait
        waiting_since = now.monotonic if wait is None else wait.since
        hangs_since = waiting_since if self.commits_hang(after) else None
        self._writes.stepped(after, now.monotonic, hangs_since)

    def _observe(self, machine: Machine) -> None:
        name = machine.memory.primary
        primary = machine.view.server(name)
        written = None if primary is None else primary.written_lsn
        for node, report in machine.view.nodes.items():
            server, facts = report.server, report.host.facts
            received = None if server is None else server.received_lsn
            replayed = None if server is None else server.replayed_lsn
            _follow(self.receiving, node, received, written, report.began_at)
            limit_s = BEHIND_S + (server.apply_delay_ms / 1000 if server else 0.0)
            _follow(self.replaying, node, replayed, received, report.began_at, limit_s)
            if server and server.streams and replayed and written and replayed >= written:
                self._caught_up_at[node] = server.seen_at
            if facts is not None and facts.free_bytes is not None:
                self.free_bytes[node] = facts.free_bytes
            elif node != name and not report.host.look.ok:
                self.free_bytes.pop(node, None)  # The loss of the host is a problem of its own.

    def replay_lag_s(self, node: NodeName, server: ServerFacts) -> float | None:
        """Return the age of a standby's data, which does not grow while the primary is idle."""
        caught_up_at = self._caught_up_at.get(node)
        if caught_up_at is None:
            return server.replay_lag_s
        behind_s = max(0.0, server.seen_at - caught_up_at)
        return behind_s if server.replay_lag_s is None else min(behind_s, server.replay_lag_s)

    def commits_hang(self, machine: Machine) -> bool:
        """Return whether too few standbys acknowledge commits, or one commit keeps waiting."""
        primary, wait = machine.view.server(machine.memory.primary), machine.memory.commit_wait
        if primary is not None and wait is not None and wait.lasted_s >= STALLED_S:
            return True
        return machine.diagnosis is Diagnosis.SYNC_BLOCKED or lacks_synchronous_standbys(machine)

    def write_outage(self, machine: Machine, now: Now, policy: Policy) -> WriteOutage | None:
        """Return the outage if writes are seen to fail or count as down, and otherwise None."""
        commits_hang, is_blocked = self.commits_hang(machine), self.block_of(machine) is not None
        return self._writes.outage(
            machine, now, policy, commits_hang=commits_hang, is_blocked=is_blocked
        )

    def way_out(self, machine: Machine, now: Now, policy: Policy) -> WayOut:
        """Return the obstacle and the operator's steps, which stay the same during a retry."""
        as_blocked = replace(machine, state=self.block_of(machine) or machine.state)
        if self.partition.is_unproven(machine):
            return WayOut()
        way = way_out(as_blocked, now, policy, commits_hang=self.commits_hang(machine))
        self.offered.remember(way, now.monotonic)
        return way

    def doubt_text(self, machine: Machine) -> str:
        """Return the sentence that replaces a diagnosis on which nothing may be claimed, or ""."""
        if not self.partition.is_unproven(machine):
            return ""
        report = machine.primary_report
        stopped = how_it_stopped(report, machine.diagnosis, machine.memory)
        return f"{stopped}." if stopped else f"{report.name} did not answer the last probe."

    def block_of(self, machine: Machine) -> Blocked | None:
        """Return the `Blocked` state that says why the failover cannot proceed, or None.

        A failover still counts as blocked while failoverd retries the step at which it was blocked.
        """
        if isinstance(machine.state, Blocked):
            return machine.state
        is_retried = self.block is not None and _is_retry(self.block, machine.state)
        return self.block if is_retried else None


def _is_retry(block: Blocked, state: State) -> bool:
    """Return whether `state` is a retry of the failover step that was blocked."""
    if block.reason is BlockReason.PROMOTION_PENDING and block.returns_to is not None:
        return isinstance(state, (Fencing, Promoting, Confirming))
    return type(state) is type(block.returns_to)
