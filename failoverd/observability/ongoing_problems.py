"""Tracks two problems that can outlast a state change: a blocked failover and hanging commits.

The results are used only for reporting, never for decisions.
"""

from __future__ import annotations

from dataclasses import dataclass

from failoverd.core.facts.cluster import Instant, Now
from failoverd.core.reporting.outage import lacks_synchronous_standbys
from failoverd.core.state.events import Command, Event
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked, BlockReason, Confirming, Fencing, Promoting, State


@dataclass(slots=True)
class Ongoing:
    block: Blocked | None = None
    """Why the failover is blocked, or None. It stays set while the blocked step is retried."""
    block_is_repeated: bool = False
    """Whether the latest state change left the failover blocked for the same reason as before."""
    commits_hang_since: Instant | None = None

    def stepped(self, event: Event, after: Machine, now: Now) -> None:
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
