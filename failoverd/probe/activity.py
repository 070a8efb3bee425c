"""Count a server's commits from poll to poll, and notice when they may have begun to fail."""

import math
from collections.abc import Mapping
from typing import Any

from failoverd.core.facts.cluster import ServerFacts
from failoverd.core.facts.commits import FAILING_ABORTS_PER_COMMIT, Activity
from failoverd.core.facts.values import Instant, Lsn
from failoverd.transport.pace import Pace

EXTRA_TEST_EVERY_S = 5.0
"""How often a login and a write may be tested early, because commits seem to have stopped."""

STEADY_POLLS = 3
"""After this many polls in a row with commits, one without any is suspicious."""

PAGE_HEADER_BYTES = 40

END_RECORD_BYTES, CHANGE_RECORD_BYTES = 40, 56
"""The smallest WAL records for a commit or an abort, and for a changed row."""


class ActivityProbe:
    """Compares each status of one server with the previous one."""

    def __init__(self) -> None:
        self._previous: tuple[Instant, int, Lsn] | None = None
        self._committed_at: Instant | None = None
        self._busy_polls = 0
        self._had_unflushed_wal = self._is_flush_stuck = False
        self._tested_at = -math.inf
        self._is_suspicious = False
        self.do_writes_abort = False
        """Whether most of the write transactions that ended last were aborted."""

    def update(self, row: Mapping[str, Any], server: ServerFacts) -> Activity | None:
        """Return what has happened since the last status, if that is known."""
        next_xid, position = row.get("next_xid"), server.flushed_lsn or server.received_lsn
        if next_xid is None or position is None:
            return None
        previous, self._previous = self._previous, (server.seen_at, next_xid, position)
        if previous is None or next_xid < previous[1]:
            return None
        transactions, wal_bytes = next_xid - previous[1], max(0, position - previous[2])
        commits, aborts = _count(row["outcomes"] or "", transactions)
        commits = min(commits, _most_durable_commits(wal_bytes, transactions))
        inserted = Lsn.parse(row["inserted_lsn"]) if row["inserted_lsn"] else position
        has_unflushed_wal = inserted - position > PAGE_HEADER_BYTES
        self._is_flush_stuck = has_unflushed_wal and self._had_unflushed_wal and not wal_bytes
        has_stopped = self._busy_polls >= STEADY_POLLS or aborts > 0 or self._is_flush_stuck
        do_commits_fail = aborts >= FAILING_ABORTS_PER_COMMIT * commits
        self._is_suspicious = do_commits_fail and (self._is_suspicious or has_stopped)
        self._had_unflushed_wal = has_unflushed_wal
        if commits or aborts:
            self.do_writes_abort = aborts >= commits
        self._busy_polls = self._busy_polls + 1 if commits else 0
        self._committed_at = server.seen_at if commits else self._committed_at
        return Activity(previous[0], commits, aborts, wal_bytes, self._committed_at)

    def calls_for_test(self, now: Instant, pace: Pace) -> bool:
        """Return whether commits have stopped, abort or hang, and the last test is not recent.

        A slow server is tested less often, unless its WAL is stuck, because a sick disk makes it
        look slow too.
        """
        rest_s = EXTRA_TEST_EVERY_S
        if not self._is_flush_stuck:
            rest_s = pace.interval_s(rest_s, now)
        if not self._is_suspicious or now - self._tested_at < rest_s:
            return False
        self._is_suspicious, self._tested_at = False, now
        return True


def _most_durable_commits(wal_bytes: int, transactions: int) -> int:
    """Return how many of these transactions can have made a change that has reached the disk.

    Asynchronous commits succeed on a hung disk. So do those that only send NOTIFY or change
    unlogged tables, which write nothing but their commit record, and need no room either.
    """
    return max(0, wal_bytes - END_RECORD_BYTES * transactions) // CHANGE_RECORD_BYTES


def _count(outcomes: str, transactions: int) -> tuple[int, int]:
    """Estimate the commits and aborts among so many transactions from the latest outcomes."""
    sample = outcomes[:transactions]
    scale = transactions / len(sample) if sample else 0.0
    return round(sample.count("c") * scale), round(sample.count("a") * scale)
