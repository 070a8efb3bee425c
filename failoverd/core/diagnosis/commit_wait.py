"""Follow a commit that waits for a synchronous receiver. This is reported, and decides nothing."""

from failoverd.core.diagnosis.memory import CommitWait, Memory
from failoverd.core.diagnosis.outage import is_gap
from failoverd.core.facts.cluster import ServerFacts
from failoverd.core.facts.sync_guarantee import SYNCHRONOUS
from failoverd.core.facts.values import Instant
from failoverd.core.policy import Policy
from failoverd.fast_replace import replace

SLOW_WAIT_S = 0.5
"""For how long a commit must be seen to wait, if a receiver is there to release it."""

FIRST_WAIT_S = 1.5
"""The same for the first commits after a promotion or a restart, when the receivers connect."""


def track_commit_wait(memory: Memory, primary: ServerFacts, policy: Policy) -> CommitWait | None:
    """Return the wait of the primary's oldest waiting commit, given its latest probe."""
    wait, commit, now = memory.commit_wait, primary.waiting_xid, primary.seen_at
    if commit is None:
        return None
    # Without any receiver, the wait goes on even if its first client has given up.
    has_receiver = any(sender.sync_state in SYNCHRONOUS for sender in primary.senders)
    if wait is None or (wait.commit != commit and has_receiver):
        wait = CommitWait(commit, memory.primary_lsn_at, now, now)
    wait = replace(wait, commit=commit, seen_at=now)
    began = Instant(now - primary.waiting_s)
    began_unseen = began < wait.since and is_gap(wait.began_after, wait.since, policy)
    # A single old statement may merely have been slow, so its age alone shows no wait.
    waited_s = primary.waiting_s if began_unseen and primary.sync_waiters > 1 else wait.lasted_s
    if wait.is_certain or waited_s < _usual_wait_s(memory, primary, wait, policy):
        return wait
    if began_unseen:  # Earlier commits may have waited too, so only a lower bound is known.
        wait = replace(wait, began_after=None, since=began)
    return replace(wait, is_certain=True)


def _usual_wait_s(memory: Memory, primary: ServerFacts, wait: CommitWait, policy: Policy) -> float:
    was_down = memory.outage is not None and memory.outage.failed_by is not None
    if was_down or not is_gap(memory.primary_since or None, wait.since, policy):
        return FIRST_WAIT_S
    can_release = any(row.streams and row.sync_state in SYNCHRONOUS for row in primary.senders)
    return SLOW_WAIT_S if can_release else 0.0


def ended_commit_wait(before: Memory, after: Memory) -> CommitWait | None:
    """Return the wait that has just ended on the same primary, or None."""
    old, new = before.commit_wait, after.commit_wait
    if old is None or not old.is_certain or before.primary != after.primary:
        return None
    return old if new is None or new.since != old.since else None
