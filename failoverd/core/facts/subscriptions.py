"""Whether a subscription can miss changes in a failover (rule 28).

An apply worker confirms a change to its publisher once the commit has returned, and the publisher
never sends it again. By default that commit waits for no receiver. With the subscription's
`synchronous_commit` on, the change is as safe as any acknowledged commit.
Source: send_feedback in src/backend/replication/logical/worker.c.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Subscription:
    oid: int
    name: str
    database: str
    waits: bool | None
    """Whether its commits wait for synchronous replication, or None if that cannot be read."""

    @property
    def key(self) -> str:
        """The entry of `accept_differences` that leaves its `synchronous_commit` alone."""
        return f"subscription:{self.name}"
