"""What a server shows of the applications' commits, and how long a test commit may take."""

from dataclasses import dataclass

from failoverd.core.facts.values import Instant

SLOW_COMMIT_S = 2.0
"""A test commit that takes longer counts as failed, unless `detection.timeout` is longer."""

FAILING_ABORTS_PER_COMMIT = 8
"""From this many aborted transaction IDs for each commit, the applications count as failing."""

OUT_OF_TRANSACTION_IDS = "54000"
"""The SQLSTATE with which a server refuses writes to prevent a wraparound."""

WHAT_HOLDS_BACK_VACUUM = (
    "a replication slot with an old xmin (pg_replication_slots), a prepared transaction"
    " (pg_prepared_xacts) or a long transaction (pg_stat_activity)"
)


@dataclass(frozen=True, slots=True)
class Activity:
    """The write transactions that have ended on a server, or were replayed, between two polls."""

    since: Instant
    commits: int
    """Commits count only as far as `wal_bytes` shows that their changes have reached a disk."""
    aborts: int
    """This includes each subtransaction whose error was caught, which looks the same."""
    wal_bytes: int
    """The WAL that a primary has flushed, or a standby has received."""
    committed_at: Instant | None
    """When a poll last saw commits. It may be an earlier one."""
