"""Holds this daemon's etcd lease, which all of its clusters share, and renews it every second."""

import asyncio
import contextlib

from failoverd import clock
from failoverd.core.facts.values import Instant
from failoverd.core.leadership import BEAT_S
from failoverd.transport.etcd import EtcdClient, EtcdFailed, LeaseNotFound

RENEW_LIMIT_S = 2.0
GIVE_BACK_LIMIT_S = 1.0


class EtcdLease:
    """This process's etcd lease. Keys attached to it are deleted when it expires."""

    def __init__(self, client: EtcdClient, ttl_s: float) -> None:
        self.client = client
        self._requested_ttl_s = ttl_s
        self.id = 0
        """The lease ID, or 0 if no lease is held."""
        self.renewed_at = Instant(0.0)
        """When the last successful renewal was sent, by `clock.boottime`."""
        self.ttl_s = ttl_s
        self.failing = "etcd has not been contacted yet"
        """Why the lease cannot be renewed. Empty while renewals succeed."""

    async def run(self) -> None:
        """Renew the lease until cancelled."""
        while True:
            next_renewal_at = clock.monotonic() + BEAT_S
            await self._renew()
            await asyncio.sleep(max(0.0, next_renewal_at - clock.monotonic()))

    async def _renew(self) -> None:
        sent_at, left_s = clock.boottime(), 0.0
        try:
            if self.id:
                left_s = await self.client.keep_alive(self.id, RENEW_LIMIT_S)
                if left_s <= 0.0:
                    self.id = 0
            if not self.id:
                sent_at = clock.boottime()
                granted = await self.client.grant(self._requested_ttl_s, RENEW_LIMIT_S)
                self.id, left_s = granted.lease, granted.ttl_s
        except EtcdFailed as failed:
            self.failing = str(failed)
            if isinstance(failed, LeaseNotFound):
                self.id = 0
            return
        # Never rely on a longer TTL than we requested, because etcd may restart.
        self.renewed_at, self.ttl_s, self.failing = sent_at, min(left_s, self._requested_ttl_s), ""

    async def give_back(self) -> None:
        """Revoke the lease so that no daemon has to wait for it. On failure it just expires."""
        lease, self.id = self.id, 0
        if lease:
            with contextlib.suppress(EtcdFailed):
                await self.client.revoke(lease, GIVE_BACK_LIMIT_S)
