"""Connects to the leadership that the daemon section configures, to take part or only to read."""

import socket

from failoverd.config.daemon_section import Daemon
from failoverd.config.daemon_section import Leadership as Section
from failoverd.core.facts.values import Instant
from failoverd.core.leadership import LeadershipStatus
from failoverd.daemon.leadership.etcd_election import DaemonIdentity, EtcdLeadership
from failoverd.daemon.leadership.etcd_lease import EtcdLease
from failoverd.daemon.leadership.etcd_records import read_leader, read_peer_report
from failoverd.daemon.leadership.interface import Leadership
from failoverd.daemon.leadership.precedence import Precedence
from failoverd.journal.errors import JournalFailed
from failoverd.journal.store import Journal
from failoverd.transport.etcd import EtcdClient, EtcdFailed

SEEN_WITHIN_S = 3.0


class LeadershipSetup:
    """Creates each cluster's Leadership and owns the etcd lease that they share."""

    def __init__(self, settings: Daemon, journal: Journal) -> None:
        self._settings = settings
        self._journal = journal
        self._lease: EtcdLease | None = None

    def leadership_of(self, cluster: str) -> Leadership:
        """Create a cluster's Leadership. Raises JournalFailed if stored terms are unreadable."""
        section = self._settings.leadership
        if section.kind == "none":
            return Precedence(self._journal, cluster)
        if self._lease is None:
            self._lease = EtcdLease(_client(section), section.ttl)
        identity = _identity(self._settings)
        return EtcdLeadership(cluster, section.prefix, identity, self._lease, self._journal)

    async def run(self) -> None:
        """Renew the lease, if there is one, until cancelled."""
        if self._lease is not None:
            await self._lease.run()

    async def close(self) -> None:
        """Revoke the lease, so that another daemon can take over immediately."""
        if self._lease is not None:
            await self._lease.give_back()
            await self._lease.client.close()


async def seen_in_etcd(settings: Daemon, cluster: str) -> LeadershipStatus | None:
    """Read the leader and the running daemons from etcd, without joining the election."""
    section = settings.leadership
    if section.kind == "none":
        return None
    prefix = f"{section.prefix}{cluster}/"
    try:
        client = _client(section)
        try:
            keys = await client.read(prefix, SEEN_WITHIN_S, before=f"{prefix}told/")
        finally:
            await client.close()
    except (EtcdFailed, JournalFailed) as failed:
        return LeadershipStatus("etcd", leads=False, failing=str(failed))
    leader, _ = read_leader(keys.get(f"{prefix}leader"))
    reports = [
        read_peer_report(stored.value, Instant(0.0))
        for key, stored in keys.items()
        if key.startswith(f"{prefix}daemons/")
    ]
    others = tuple(sorted(report.name for report in reports if report is not None))
    return LeadershipStatus("etcd", leads=False, leader=leader, others=others)


def _client(section: Section) -> EtcdClient:
    try:
        return EtcdClient(section)
    except OSError as error:
        raise JournalFailed(f"daemon.leadership: cannot use the TLS files: {error}") from error


def _identity(settings: Daemon) -> DaemonIdentity:
    section = settings.leadership
    host, _, _ = settings.listen.rpartition(":")
    shown = host.strip("[]") not in ("127.0.0.1", "::1", "localhost", "0.0.0.0", "::")  # noqa: S104 - nothing listens there
    scheme = "http" if settings.tls is None else "https"
    address = section.address or (f"{scheme}://{settings.listen}" if shown else "")
    return DaemonIdentity(section.name or socket.gethostname(), address)
