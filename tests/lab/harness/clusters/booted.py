"""A cluster whose hosts really boot, with two clients that record every acknowledged commit.

The application is on the majority side of every partition. The second client is never cut off, so
it also reaches an isolated primary, and any old primary that comes back.
"""

import bisect
import contextlib
import itertools
import os
import re
import signal
import subprocess
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from pathlib import Path
from typing import Any, ClassVar

from tests.lab.harness.checks.commits import Commit
from tests.lab.harness.clients.ledger import Ledger
from tests.lab.harness.clusters.lab_cluster import LabCluster
from tests.lab.harness.hosts.powered import (
    DebianServer,
    PoweredHost,
    PoweredMonitor,
    PoweredServer,
    Shutdown,
    cut_power,
)
from tests.lab.harness.hosts.server import APPLICATION_ROLE, MONITOR_ROLE, REPLICATION_ROLE
from tests.lab.harness.lab import MONITOR_ADDRESS, Lab
from tests.lab.harness.network import NETWORK
from tests.support.waiting import NotYetError

CLIENT_SETTINGS = {
    "on_every_node": True,
    "rate": 20,
    "connect_timeout_s": 1,
    "write_timeout_s": 2,
    "reconnect_pause_s": 0.1,
}
RECOVERY_S = 120
HBA = f"""
local all all peer
host all all 127.0.0.1/32 scram-sha-256
host all {APPLICATION_ROLE} {NETWORK} trust
host replication {REPLICATION_ROLE} {NETWORK} scram-sha-256
host replication {REPLICATION_ROLE} 127.0.0.1/32 scram-sha-256
"""
HAS_SYNCHRONOUS_STANDBY = (
    "select count(*) > 0 from pg_stat_replication where sync_state in ('sync', 'quorum')"
)
PROMOTE_REQUEST = re.compile(r"^(\S+ \S+) UTC .*received promote request", re.MULTILINE)
# Each iteration writes a tenth of a second's WAL, without growing any table.
WAL_LOAD = """
do $$ declare due timestamptz := clock_timestamp(); begin loop
  perform pg_logical_emit_message(true, 'load', repeat('x', {bytes})::bytea);
  commit;
  due := greatest(due + interval '100 ms', clock_timestamp() - interval '1 s');
  perform pg_sleep_until(due);
  commit;
end loop; end $$
"""


class BootedCluster(LabCluster[PoweredServer]):
    """The hosts, the clients and the faults. A subclass adds the failover manager."""

    monitor_kind: ClassVar[type[PoweredMonitor]] = PoweredMonitor
    monitor_unit: ClassVar[str] = "failoverd"
    """The systemd unit that the failover manager runs on the monitor."""
    server_kind: ClassVar[type[PoweredServer]] = DebianServer
    places: Mapping[str, str] = {}
    """The site of each host, if they are in several."""
    second_client: Ledger

    def __init__(self, lab: Lab, standbys: int, kind: type[PoweredServer]) -> None:
        """Boot the hosts. They have no PostgreSQL data yet."""
        self.lab = lab
        hosts = [(self.monitor_kind, "monitor", MONITOR_ADDRESS)]
        hosts += [(kind, f"pg{n}", f"192.0.2.{10 + n}") for n in range(1, standbys + 2)]
        with ThreadPoolExecutor() as pool:
            boots = [pool.submit(new, name, at, lab.directory / name) for new, name, at in hosts]
        booted = [lab.connected(boot.result()) for boot in boots if boot.exception() is None]
        for boot in boots:
            boot.result()
        self.monitor: PoweredMonitor = booted[0]
        self.servers: list[PoweredServer] = booted[1:]
        self.isolated: set[PoweredServer] = set()
        self._loads: list[subprocess.Popen[str]] = []
        self._unusable: list[tuple[float, bool]] = []
        self._first_primary = "pg1"
        self._started_at = 0.0
        lab.keep(self)
        lab.add_evidence(self.evidence)

    @property
    def clients(self) -> tuple[Ledger, ...]:
        return self.ledger, self.second_client

    @property
    def hosts(self) -> list[PoweredHost]:
        return [self.monitor, *self.servers]

    def start_sshds(self) -> None:
        for server in self.servers:
            server.start_sshd(self.monitor.public_key)
            self.monitor.trust(server)

    def create_cluster(self, *, with_standbys: bool = True) -> None:
        """Start pg1 and its asynchronous standbys. Root on the monitor may log in to all."""
        primary, *standbys = self.servers
        self.start_sshds()
        primary.initdb_primary(primary.log_settings)
        primary.sql(f"drop owned by {MONITOR_ROLE}; drop role {MONITOR_ROLE}")
        for hba in {primary.data / "pg_hba.conf", self._outside(primary, "hba_file")}:
            hba.write_text(HBA)
        primary.sql("select pg_reload_conf()")
        for standby in standbys if with_standbys else ():
            standby.clone_from(primary)
        for server in self.servers if with_standbys else [primary]:
            server.finish_installation()
        self.sync()

    def sync(self) -> None:
        """Make all writes so far durable. Never use this to help failoverd's own writes."""
        for host in self.hosts:
            host.sync()

    @staticmethod
    def _outside(server: PoweredServer, setting: str) -> Path:
        return Path(f"/proc/{server.init_pid}/root" + server.sql(f"show {setting}"))

    def start_clients(self, **settings: Any) -> None:
        self._started_at = time.time()
        hosts = self.lab.app, self.lab.application_host("client", "192.0.2.3")
        self.ledger, self.second_client = (
            host.start_ledger(self.servers, **CLIENT_SETTINGS | settings) for host in hosts
        )
        self._first_primary = self.ledger.commits[0].node

    # Faults

    def power_off(self, *hosts: PoweredHost, keep_metadata: bool = False) -> None:
        cut_power(self.lab.network, *hosts, keep_metadata=keep_metadata)
        self._record_power()

    def power_on(self, *hosts: PoweredHost) -> None:
        for host in hosts:
            if not host.is_on:
                host.power_on(self.lab.network)
                self._record_power()

    def shut_down(self, host: PoweredHost, way: Shutdown = Shutdown.POWEROFF) -> None:
        """Shut the host down in an orderly way, which is the first half of a reboot."""
        self.begin_shutdown(host, way)
        self.finish_shutdown(host)

    def begin_shutdown(self, host: PoweredHost, way: Shutdown = Shutdown.POWEROFF) -> None:
        host.run_shutdown_command(way.value)

    def finish_shutdown(self, *hosts: PoweredHost) -> None:
        """Cut each host's power as soon as it has halted, even if it was told to reboot."""

        def are_off() -> bool:
            if halted := [host for host in hosts if host.is_on and host.has_halted]:
                self.power_off(*halted)
            return not any(host.is_on for host in hosts)

        self.wait_until(
            are_off, RECOVERY_S, f"{', '.join(host.name for host in hosts)} has shut down"
        )

    def reboot(self, host: PoweredHost, way: Shutdown = Shutdown.REBOOT) -> None:
        """Shut the host down and begin its next boot at once."""
        self.begin_shutdown(host, way)
        if way is Shutdown.SOFT:
            host.finish_soft_reboot()
        else:
            self.finish_shutdown(host)
            self.power_on(host)

    def _record_power(self) -> None:
        is_usable = self.monitor.is_on and any(server.is_on for server in self.servers)
        self._unusable.append((time.time(), not is_usable))

    def kill_postmasters(self, *servers: PoweredServer) -> None:
        """Send SIGKILL to the postmasters at the same moment, and wait until they have ended."""
        postmasters = [server.postmaster for server in servers]
        assert all(postmasters), "a postmaster is not running"
        for postmaster in postmasters:
            os.kill(postmaster.outer_pid, signal.SIGKILL)
        self.wait_until(
            lambda: not any(Path(f"/proc/{p.outer_pid}").exists() for p in postmasters),
            RECOVERY_S,
            "the postmasters have ended",
        )

    def isolate(self, server: PoweredServer) -> None:
        """Cut the server off from every host but that of the second client."""
        others = [host for host in self.hosts if host.is_on and host is not server]
        self.lab.network.isolate(server, [*others, self.ledger.host])
        for host in self.hosts:
            if not host.is_on:
                self.lab.drop(host, server)
        self.isolated.add(server)

    def heal(self) -> None:
        self.lab.heal()
        self.isolated.clear()

    def write_wal(self, server: PoweredServer, megabytes_per_s: float) -> None:
        """Write WAL at that rate until the server stops or `stop_wal_load` is called."""
        round_bytes = int(megabytes_per_s * 2**20 / 10)
        statement = WAL_LOAD.format(bytes=round_bytes)
        command = ["psql", "-X", "-d", "dbname=postgres application_name=load", "-c", statement]
        start = server.sql("select pg_current_wal_insert_lsn()")
        load = server.spawn(command, user="postgres")
        self._loads.append(load)
        server.wait_for_sql(f"select pg_current_wal_insert_lsn() - '{start}' > {round_bytes}", "t")
        assert load.poll() is None, f"the WAL load has ended: {load.communicate()[0]}"

    def stop_wal_load(self) -> None:
        self.primary.sql(
            "select pg_terminate_backend(pid) from pg_stat_activity where application_name = 'load'"
        )

    # Observations

    @property
    def standbys(self) -> list[PoweredServer]:
        primary = self.primary
        return [server for server in self.servers if server is not primary]

    @property
    def surviving(self) -> list[PoweredServer]:
        return [server for server in self.servers if server.is_on and server not in self.isolated]

    def assert_holds(self, predicate: Any, seconds: float, what: str) -> None:
        """Fail if the predicate becomes false within that time, or if any node was promoted."""
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            assert predicate(), f"no longer true: {what}"
            time.sleep(0.2)
        assert self.promotions() == []

    def wait_for_writes(self, timeout_s: float = RECOVERY_S) -> None:
        """Wait until the application has had several commits acknowledged from now on."""
        since = time.time()
        self.wait_until(
            lambda: len(self.ledger.commits_since(since)) >= 3,
            timeout_s,
            "the application writes",
        )

    def wait_until_recovered(self, timeout_s: float = RECOVERY_S) -> None:
        """Wait until there is one primary, from which every other surviving node streams."""
        self.wait_for_writes(timeout_s)
        self.wait_until(
            self._is_recovered, timeout_s, "every surviving node streams from one primary"
        )

    def _is_recovered(self) -> bool:
        primary = self.primary
        if primary not in self.surviving or not self.ledger.commits_since(time.time() - 1):
            raise NotYetError("the application does not write")
        query = "select client_addr from pg_stat_replication where state = 'streaming'"
        streaming = set(primary.sql(query).split())
        standbys = [server for server in self.surviving if server is not primary]
        if missing := [server.name for server in standbys if server.address not in streaming]:
            raise NotYetError(f"not streaming from {primary.name}: {missing}")
        return all(server.in_recovery for server in standbys)

    def wait_until_protected(self, timeout_s: float = RECOVERY_S) -> None:
        """Wait until the cluster has recovered and its manager is ready for the next fault."""
        self.wait_until_recovered(timeout_s)

    def promotions(self) -> list[tuple[float, str]]:
        """Return the time and node of each promotion request since the clients started."""
        requests = [
            (datetime.fromisoformat(f"{stamp}+00:00").timestamp(), server.name)
            for server in self.servers
            for stamp in PROMOTE_REQUEST.findall(server.server_log_text)
        ]
        return sorted(request for request in requests if request[0] > self._started_at)

    def stale_commits(self, since: float = 0) -> list[Commit]:
        """Return the commits that a node acknowledged after another's promotion was requested."""
        primaries = [(0.0, self._first_primary), *self.promotions()]
        times = [at for at, _ in primaries]
        return [
            commit
            for client in self.clients
            for commit in client.commits_since(since)
            if commit.node != primaries[bisect.bisect(times, commit.at) - 1][1]
        ]

    def assert_never_two_primaries(self, since: float = 0) -> None:
        """Apply a stricter rule than the lab's: a primary ends when a promotion is requested."""
        stale = self.stale_commits(since)
        assert not stale, (
            f"two primaries: {len(stale)} commits were acknowledged by a replaced primary,"
            f" first {stale[0]}; promotions: {self.promotions()[-3:]}"
        )

    @contextlib.contextmanager
    def commits_flowing(self, during: str, longest_wait_s: float = 1.0) -> Iterator[None]:
        """Fail if the application goes that long without a commit while the block runs."""
        began = time.time()
        yield
        self.wait_for_writes(10)
        times = [began, *(commit.at for commit in self.ledger.commits_since(began))]
        wait_s, at = max((later - at, at) for at, later in itertools.pairwise(times))
        print(f"{during}: {wait_s:.2f} s without a commit, after {at - began:.1f} s")  # noqa: T201
        assert wait_s <= longest_wait_s, f"commits waited for {wait_s:.2f} s during {during}"

    def unusable_s(self, start: float, end: float) -> float:
        """Return the seconds from `start` to `end` in which no failover manager could have helped.

        That is the time in which the monitor, or every database host, had no power.
        """
        changes = [*self._unusable, (end, False)]
        return sum(
            max(0.0, min(end, until) - max(start, since))
            for (since, is_unusable), (until, _) in zip(changes, changes[1:], strict=False)  # noqa: RUF007
            if is_unusable
        )

    def evidence(self) -> str:
        """Return the logs that a failed test shows."""
        parts = []
        for server in self.servers:
            parts += [f"--- {server.name}", *server.server_log_text.splitlines()[-25:]]
            if server.is_on:
                journal = ["journalctl", "--no-pager", "-n", "15"]
                for source in (["-u", server.service], ["-t", "failoverd-watcher"]):
                    parts.append(server.run([*journal, *source], check=False).stdout)
        return "\n".join(parts)

    def stop(self) -> None:
        """Cut the power, and keep the logs in the lab's directory."""
        self.power_off(*self.hosts)
        for load in self._loads:
            load.communicate()
        for server in self.servers:
            (self.lab.directory / f"{server.name}.log").write_text(server.server_log_text)
        (self.lab.directory / "failoverd.log").write_text(self.monitor.log_text)
