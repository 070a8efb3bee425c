"""The lab: database hosts, a monitor and an application host on one private network."""

import contextlib
import functools
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Protocol, Self

from tests.lab.harness.checks.commits import assert_one_primary
from tests.lab.harness.clients.ledger import ApplicationHost, Ledger
from tests.lab.harness.hosts.host import Host
from tests.lab.harness.hosts.monitor import Monitor
from tests.lab.harness.hosts.server import DatabaseHost, tail
from tests.lab.harness.machine import require_lab_machine
from tests.lab.harness.network import Network
from tests.lab.harness.python_tree import require_python


class _Ends(Protocol):
    def stop(self) -> None: ...


MONITOR_ADDRESS = "192.0.2.1"
APPLICATION_ADDRESS = "192.0.2.2"


class Lab:
    """A set of lab hosts, used as a context manager. None of them outlives this process.

    Leaving the context fails if the commits of the lab's clients show two primaries.
    """

    def __init__(self, directory: Path, network: Network) -> None:
        self.directory = directory
        self.network = network
        self._hosts = contextlib.ExitStack()
        self._hosts.callback(network.stop)
        self.servers: list[DatabaseHost] = []
        self.ledgers: list[Ledger] = []
        self.other_clusters: dict[str, str] = {}
        """The cluster of each server that is not in the main one, by the server's name."""
        self._why_two_primaries = ""
        self._evidence: list[Callable[[], str]] = []

    @classmethod
    def start(cls, directory: Path) -> Self:
        """Create an empty lab in `directory`.

        Fail with the reason if this machine cannot run it.
        """
        require_lab_machine()
        return cls(directory, Network())

    @functools.cached_property
    def monitor(self) -> Monitor:
        monitor = self.connected(Monitor("monitor", MONITOR_ADDRESS, self.directory / "monitor"))
        require_python(monitor)
        return monitor

    def watched_from(self, kind: type[Monitor]) -> Monitor:
        """Create the monitor as an instance of `kind`. Call this before creating any other host."""
        assert "monitor" not in self.__dict__
        monitor = self.connected(kind("monitor", MONITOR_ADDRESS, self.directory / "monitor"))
        self.__dict__["monitor"] = monitor
        return monitor

    @functools.cached_property
    def app(self) -> ApplicationHost:
        return self.application_host("app", APPLICATION_ADDRESS)

    def application_host(self, name: str, address: str) -> ApplicationHost:
        return self.connected(ApplicationHost(name, address, self.directory / name, self.ledgers))

    def database_host(
        self, name: str, address: str, kind: type[DatabaseHost] = DatabaseHost
    ) -> DatabaseHost:
        """Create a host that accepts the monitor's SSH key and has no server yet."""
        host = self.connected(kind(name, address, self.directory / name))
        host.start_sshd(self.monitor.public_key)
        self.monitor.trust(host)
        self.servers.append(host)
        return host

    def pair(
        self, *, synchronous: bool = True, kind: type[DatabaseHost] = DatabaseHost
    ) -> tuple[DatabaseHost, DatabaseHost]:
        """Start the primary pg1, on a host of class `kind`, and its streaming standby pg2."""
        pg1 = self.database_host("pg1", "192.0.2.11", kind)
        pg2 = self.database_host("pg2", "192.0.2.12")
        pg1.initdb_primary()
        pg2.clone_from(pg1, slot="pg2")
        if synchronous:
            make_synchronous(pg1, "pg2")
        return pg1, pg2

    def trio(self) -> tuple[DatabaseHost, DatabaseHost, DatabaseHost]:
        """Start the primary pg1 and the asynchronous standbys pg2 and pg3."""
        pg1, pg2 = self.pair(synchronous=False)
        pg3 = self.database_host("pg3", "192.0.2.13")
        pg3.clone_from(pg1, slot="pg3")
        return pg1, pg2, pg3

    def connected[AnyHost: Host](self, host: AnyHost) -> AnyHost:
        """Connect `host` to the network, and stop it when the lab stops."""
        self._hosts.callback(host.stop)
        self.network.connect(host)
        return host

    def keep[Ending: _Ends](self, resource: Ending) -> Ending:
        """Stop `resource` when the lab stops."""
        self._hosts.callback(resource.stop)
        return resource

    def hold(self, context: contextlib.AbstractContextManager[None]) -> None:
        """Enter `context`, and leave it once everything that is added later has stopped."""
        self._hosts.enter_context(context)

    # Clients

    def start_local_ledger(self, server: DatabaseHost) -> Ledger:
        """Start a client on the server's own host, which no network fault or standby can delay."""
        ledger = Ledger(
            server, {server.name: "127.0.0.1"}, rate=100, connect_timeout_s=5, write_timeout_s=60,
            session_settings={"synchronous_commit": "local"},
        )  # fmt: skip
        self.ledgers.append(ledger)
        ledger.wait_for(1, 60)
        return ledger

    def allow_two_primaries(self, reason: str) -> None:
        """Turn off the check for two primaries, in a test that creates them on purpose."""
        self._why_two_primaries = reason

    def assert_never_two_primaries(self) -> None:
        """Fail if a replaced primary has acknowledged a commit to any client."""
        if self._why_two_primaries:
            return
        cluster_of = self.other_clusters.get
        for cluster in {None, *self.other_clusters.values()}:
            servers = [server for server in self.servers if cluster_of(server.name) == cluster]
            clients = [
                ledger.commits
                for ledger in self.ledgers
                if cluster in map(cluster_of, ledger.settings.nodes)
            ]
            starts = [start for server in servers for start in server.timeline_starts()]
            assert_one_primary(clients, starts)

    # Network faults

    def link_down(self, host: Host) -> None:
        self.network.link_down(host)

    def link_up(self, host: Host) -> None:
        self.network.link_up(host)

    def drop(
        self, source: Host, target: Host, port: int | None = None, percent: int | None = None
    ) -> None:
        self.network.drop(source, target, port=port, percent=percent)

    def part(self, one: Host, other: Host) -> None:
        self.network.part(one, other)

    def heal(self) -> None:
        self.network.heal()

    # Evidence and shutdown

    def add_evidence(self, source: Callable[[], str]) -> None:
        """Also show what `source` returns when a test fails."""
        self._evidence.append(source)

    def evidence(self) -> str:
        """Return the logs and the status to show when a test fails."""
        parts = [
            tail(log, 25)
            for server in self.servers
            for log in (server.home / "start.log", server.data / "log/postgresql.log")
        ]
        if "monitor" in self.__dict__:
            parts.append(self.monitor.evidence())
        return "\n".join([*parts, *(source() for source in self._evidence)])

    def stop(self) -> None:
        """Stop everything. Keep logs, configuration and state, but delete the data directories."""
        with self._hosts:
            while self.ledgers:
                self.ledgers.pop().stop()
        for server in self.servers:
            log = server.data / "log/postgresql.log"
            if log.exists():
                shutil.copyfile(log, self.directory / f"{server.name}.log")
            shutil.rmtree(server.home, ignore_errors=True)
        shutil.rmtree(self.directory / "shared", ignore_errors=True)
        self.servers.clear()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        try:
            self.assert_never_two_primaries()
        finally:
            self.stop()


def make_synchronous(primary: DatabaseHost, names: str) -> None:
    """Set `synchronous_standby_names` and wait until it is in effect. Pass "" to turn it off."""
    quoted = names.replace("'", "''")
    primary.sql(f"alter system set synchronous_standby_names = '{quoted}'")
    primary.sql("select pg_reload_conf()")
    wanted = "t" if names else "f"
    primary.wait_for_sql(
        "select exists (select from pg_stat_replication where sync_state in ('sync', 'quorum'))",
        wanted,
    )
