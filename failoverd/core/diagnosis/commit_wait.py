"""Follow a commit that waits for a synchronous receiver. This is reported, and decides nothing."""

from __future__ import annotations

from failoverd.core.diagnosis.memory import CommitWait, Memory
from failoverd.core.facts.cluster import ServerFacts
from failoverd.core.facts.sync_guarantee import SYNCHRONOUS

LISTED_WAIT_S = 1.5
"""For how long a commit must be seen to wait before `failoverd history` lists that."""


def track_commit_wait(memory: Memory, primary: ServerFacts) -> CommitWait | None:
    """Return the wait of the primary's oldest waiting commit, given its latest probe."""
    known = memory.commit_wait
    if primary.waiting_xid is None:
        return None
    # Without any receiver, the wait goes on even if its first client has given up.
    has_receiver = any(sender.sync_state in SYNCHRONOUS for sender in primary.senders)
    if known is None or (known.commit != primary.waiting_xid and has_receiver):
        return CommitWait(
            primary.waiting_xid, memory.primary_lsn_at, primary.seen_at, primary.seen_at
        )
    return CommitWait(primary.waiting_xid, known.began_after, known.since, primary.seen_at)


def ended_commit_wait(before: Memory, after: Memory) -> CommitWait | None:
    """Return the long wait that has just ended on the same primary, or None."""
    old, new = before.commit_wait, after.commit_wait
    if old is None or old.lasted_s < LISTED_WAIT_S or before.primary != after.primary:
        return None
    return old if new is None or new.since != old.since else None
