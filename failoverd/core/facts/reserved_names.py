"""The names of slots, connections and roles that have a meaning to failoverd."""

import re

COPY_CLIENTS = frozenset(
    {"failoverd", "pg_basebackup", "pg_receivewal", "pg_rewind", "pgbackrest"}
    | {"barman", "barman_receive_wal", "barman_streaming_backup"}
)
"""The application names of WAL receivers that are not standbys. The first is failoverd's copy."""

REPLICATION_ROLE = "failoverd_replication"
"""The default role for replication, which `failoverd setup` creates."""

FROZEN_SLOT = "failoverd_frozen_"
"""The prefix of the `primary_slot_name` that marks a standby as detached for a failover.

The rest of the name is the number of that failover (its epoch).
"""

MARKER_SLOT, HOLD_SUFFIX = "failoverd_armed_", "_held"
"""The prefix of the replication slot that shows on a witness that the primary's lease is armed."""

TRIAL_LOGIN_NAME = "failoverd rehearsal"
"""The `application_name` of the test connection that checks a replication login.

Nodes make such connections to each other during a rehearsal, and to ask whether a standby vouches.
"""

SLOT_NAME = re.compile(r"[a-z0-9_]{1,63}")
"""Matches a valid name of a replication slot.

Source: PostgreSQL documentation, "Querying and Manipulating Replication Slots".
"""


def slot_name(node: str) -> str:
    """Return the name of the replication slot that a node gets when it rejoins."""
    return re.sub(r"[^a-z0-9_]", "_", node.lower())[:63]
