"""Tracks problems that outlast a state change: a blocked failover, hanging commits, the keeper.

The results are used only for reporting, never for decisions.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from failoverd.core.facts.cluster import Instant, Now
from failoverd.core.facts.keeper import KeeperState
from failoverd.core.reporting.outage import lacks_synchronous_standbys
from failoverd.core.reporting.synchronous import bytes_from_keeper
from failoverd.core.state.events import Command, Event
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked, BlockReason, Confirming, Fencing, Promoting, State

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
    salvaged_bytes: int = 0
    """The WAL that was copied from the keeper in the current failover."""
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


@dataclass(slots=True)
class Ongoing:
    block: Blocked | None = None
    """Why the failover is blocked, or None. It stays set while the blocked step is retried."""
    block_is_repeated: bool = False
    """Whether the latest state change left the failover blocked for the same reason as before."""
    commits_hang_since: Instant | None = None
    keeper: KeeperWatch = field(default_factory=KeeperWatch)

    def stepped(self, event: Event, after: Machine, now: Now) -> None:
        self.keeper.stepped(after, now.monotonic)
        self.keeper.salvaged_bytes += bytes_from_keeper(event)
        if after.incident is None:
            self.keeper.salvaged_bytes = 0
        state, block = after.state, self.block
        self.block_is_repeated = (
            block is not None and isinstance(state, Blocked) and state.reason is block.reason
        )
        if isinstance(state, Blocked):
            self.block = state
        elif block is not None and (isinstance(event, Command) or not _is_retry(block, state)):
            self.block = None
        if not lacks_synchronous_standbys(after):
            self.commits_hang_since = None
        elif self.commits_hang_since is None:
            self.commits_hang_since = now.monotonic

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
