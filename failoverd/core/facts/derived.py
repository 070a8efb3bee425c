"""What failoverd derives on a database host, and must keep current (derived.sh)."""

import enum


class Derived(enum.StrEnum):
    """The host program reports these values, and the journal stores them."""

    SLOT_LIMIT = "slot_limit"
    """failoverd's own `max_slot_wal_keep_size`, which no longer fits or cannot take effect."""
    PASSFILE = "passfile"
    """A standby's copy of the replication password."""
    WAL_SEGMENT = "wal_segment"
    """The primary's WAL segment, if it contains the last fork. The daemon determines this one."""
    SUBSCRIPTIONS = "subscriptions"
    """The `synchronous_commit` of the primary's subscriptions, as a poll shows it."""
    RESTORE_COMMAND = "restore_command"
    """A `restore_command` with Barman's option --partial, as a poll shows it."""
