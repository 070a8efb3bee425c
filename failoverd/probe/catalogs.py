"""Read the facts that need a catalog, and name the lock that logins wait for.

VACUUM FULL, REINDEX and DDL can lock a catalog for hours, so the status query reads none.
"""

import math
from collections.abc import Mapping
from typing import Any

from failoverd.core.facts.cluster import LockWait
from failoverd.core.facts.values import Instant
from failoverd.host_program.status_query import CATALOGS, LOCK_WAIT
from failoverd.probe.subscriptions import SubscriptionProbe
from failoverd.transport.host_facts import lock_wait
from failoverd.transport.postgres import SqlSession

RETRY_S = 10.0
"""How long the query rests after a failure, each of which the server logs."""


class CatalogProbe:
    """Keeps the last row of `CATALOGS`, which stands in while a catalog is locked."""

    def __init__(self) -> None:
        self.row: Mapping[str, Any] = {"rollbacks": None}
        self._version: object = None
        self._failed_at = -math.inf
        self._subscriptions = SubscriptionProbe()

    def expire(self) -> None:
        self._version, self._failed_at = None, -math.inf

    async def update(
        self,
        session: SqlSession,
        status: Mapping[str, Any],
        now: Instant,
        timeout_s: float,
        *,
        is_due: bool,
    ) -> bool:
        """Read the row if it is due, or if WAL or a reload may have changed it.

        Return False if that failed.
        """
        version = status["inserted_lsn"], status["settings_loaded"]
        if now - self._failed_at < RETRY_S or (version == self._version and not is_due):
            return True
        answer = await session.again(CATALOGS, timeout_s=timeout_s)
        if not answer.ok:
            self._failed_at = now
            return False
        row = dict(answer.row)
        if row.get("has_origins"):
            row["subscriptions"] = await self._subscriptions.read(session, status, now, timeout_s)
        self.row, self._version = row, version
        return True


async def find_lock_wait(session: SqlSession, timeout_s: float) -> LockWait | None:
    """Return what logins wait for. Parsing needs the catalogs, so call this once in advance."""
    return lock_wait((await session.again(LOCK_WAIT, timeout_s=timeout_s)).row)
