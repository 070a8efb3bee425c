"""Three daemons and a three-member etcd that manage one cluster with a writing application."""

import shutil
import signal
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from tests.lab.harness.clients.ledger import Account, Ledger
from tests.lab.harness.clusters.lab_cluster import LabCluster
from tests.lab.harness.hosts.host import UNPRIVILEGED_ID
from tests.lab.harness.hosts.monitor import CLUSTER, Daemon, Monitor
from tests.lab.harness.hosts.server import DatabaseHost
from tests.lab.harness.lab import Lab, make_synchronous
from tests.lab.harness.python_tree import require_python
from tests.lab.harness.services.etcd import Member, wait_for_store

LEASE_S = 5
TAKEN_OVER_S = 25


@dataclass
class SeveralDaemons(LabCluster[DatabaseHost]):
    lab: Lab
    servers: tuple[DatabaseHost, ...]
    monitors: tuple[Monitor, ...]
    members: tuple[Member, ...]
    ledger: Ledger
    name: str = CLUSTER
    """The cluster that this object refers to, if the daemons manage several."""

    @property
    def monitor(self) -> Monitor:
        return self.monitors[0]

    @property
    def pg1(self) -> DatabaseHost:
        return self.servers[0]

    @property
    def pg2(self) -> DatabaseHost:
        return self.servers[1]

    def daemon_of(self, monitor: Monitor) -> Daemon:
        return monitor.daemons[-1]

    def status(self, monitor: Monitor | None = None) -> dict[str, Any]:
        return (monitor or self.monitor).status(self.name)

    def leadership(self, monitor: Monitor) -> Mapping[str, Any]:
        leadership = self.status(monitor).get("leadership", {})
        return leadership if isinstance(leadership, dict) else {}

    def leads(self, monitor: Monitor) -> bool:
        return bool(self.leadership(monitor).get("leads"))

    def leader(self, among: tuple[Monitor, ...] = ()) -> Monitor:
        """Wait until exactly one daemon is the leader, and return its host."""

        def only() -> Monitor | None:
            leading = [monitor for monitor in among or self.monitors if self.leads(monitor)]
            return leading[0] if len(leading) == 1 else None

        leader = self.wait_until(only, TAKEN_OVER_S, "one daemon leads")
        assert leader is not None
        return leader

    def others(self, than: Monitor) -> tuple[Monitor, ...]:
        return tuple(monitor for monitor in self.monitors if monitor is not than)

    def wait_until_failed_over(self, seen_by: Monitor, timeout_s: float = 60) -> None:
        name = self.pg2.name

        def watches_it() -> bool:
            status = self.status(seen_by)
            return status.get("primary") == name and status.get("state") == "watching"

        self.wait_until(watches_it, timeout_s, f"{name} is the primary")
        self.ledger.wait_for_node(name, 15)

    # Faults

    def crash(self) -> None:
        """Kill the primary's postmaster."""
        self.pg1.kill9_postmaster()

    def until(self, daemon: Daemon, step: str) -> None:
        """Wait until the daemon logs that state, which is quicker than polling the status."""
        self.wait_until(
            lambda: f'"state": "{step}"' in daemon.log_text, 30, f"it is {step}", interval_s=0.001
        )

    def crash_and_wait_until(self, leader: Monitor, step: str) -> Daemon:
        """Crash the primary, wait until the leader reaches `step`, and return its daemon."""
        daemon = self.daemon_of(leader)
        self.crash()
        self.until(daemon, step)
        return daemon

    def crash_and_stop_at(self, leader: Monitor, step: str) -> Daemon:
        """Crash the primary and suspend the leader's daemon at or just after `step`."""
        daemon = self.crash_and_wait_until(leader, step)
        daemon.signal(signal.SIGSTOP)
        is_not_over(daemon)
        return daemon

    def cut_from_etcd(self, monitor: Monitor) -> None:
        """Cut the daemon off from etcd and wait until it has given up the leadership."""
        for member in self.members:
            self.lab.part(monitor, member)
        self.wait_until(lambda: not self.leads(monitor), LEASE_S + 15, "the daemon steps down")

    def next_leader_fails_over(self, after: Monitor) -> Monitor:
        """Wait until another daemon is the leader and has finished the failover.

        Return its host.
        """
        leader = self.leader(self.others(after))
        self.wait_until_failed_over(leader)
        return leader

    def follows(self, monitor: Monitor, leader: Monitor) -> None:
        """Wait until `monitor` reports `leader` as the leader."""
        self.wait_until(
            lambda: self.leadership(monitor).get("leader") == leader.name, 20, "it follows"
        )

    # Results

    def fenced_by(self) -> list[str]:
        """Return the name of the daemon's host for each logged transition into fencing."""
        return [
            monitor.name
            for monitor in self.monitors
            for daemon in monitor.daemons
            for line in daemon.log_text.splitlines()
            if f'"cluster": "{self.name}", "state": "fencing", "kind": "transition"' in line
        ]

    def writable(self) -> list[DatabaseHost]:
        return [server for server in self.servers if server.postmaster and not server.in_recovery]

    def assert_failed_over_without_loss(self) -> Account:
        """Assert that one new primary has every commit and never overlapped with the old one."""
        self.ledger.wait_for(100)
        (primary,) = self.writable()
        account = self.ledger.check(primary, enough=100)
        assert not account.lost, repr(account.lost)
        assert account.timelines == (1, 2), account.stretches
        assert primary is not self.pg1
        return account

    def timeout_evidence(self) -> str:
        return "\n".join(f"--- {one.name}\n{one.evidence()}" for one in self.monitors)


def is_not_over(daemon: Daemon) -> None:
    """Assert that the failover was still in progress when the fault was injected."""
    over = '"state": "watching"' in daemon.log_text.rpartition('"fencing"')[2]
    assert not over, "not within the failover: it was over before the daemon could be stopped"


def several(
    lab: Lab,
    *,
    standbys: int = 1,
    prepare: Callable[[Monitor], None] | None = None,
    more: Mapping[str, tuple[DatabaseHost, ...]] | None = None,
    wrapper: Sequence[str] = (),
    **sections: Any,
) -> SeveralDaemons:
    """Start everything, and wait until one daemon leads and the application writes.

    With two standbys, each commit waits for one of them. `prepare` runs on each monitor before its
    daemon starts. `more` lists additional clusters to manage. Each daemon starts under `wrapper`.
    """
    servers = lab.pair() if standbys == 1 else lab.trio()
    if standbys > 1:
        make_synchronous(servers[0], "ANY 1 (pg2, pg3)")
    for name, others in (more or {}).items():
        lab.other_clusters |= {server.name: name for server in others}
    members = store_of(lab)
    monitors = (lab.monitor, *(another(lab, n) for n in (2, 3)))
    for monitor in monitors:
        if prepare is not None:
            prepare(monitor)
        shared = {"leadership": leadership_of(monitor, members)}
        monitor.write_config(servers, daemon=shared, more=more, **sections)
        monitor.start_daemon(wrapper=wrapper)
        monitor.wait_ready()
    ledger = lab.app.start_ledger(servers, rate=50)
    ledger.wait_for(20, 30)
    cluster = SeveralDaemons(lab, servers, monitors, members, ledger)
    leader = cluster.leader()
    cluster.wait_until(
        lambda: leader.status()["outlook"]["obstacles"] == [], 30, "a failover would work"
    )
    leader.wait_for_dead_man()
    return cluster


def of_cluster(
    cluster: SeveralDaemons, name: str, servers: tuple[DatabaseHost, ...]
) -> SeveralDaemons:
    """Return a view of another cluster of the same daemons, with its own application."""
    ledger = cluster.lab.app.start_ledger(servers, rate=50)
    ledger.wait_for(20, 30)
    return replace(cluster, name=name, servers=servers, ledger=ledger)


def leadership_of(monitor: Monitor, members: Sequence[Member]) -> dict[str, Any]:
    """Return the `leadership` configuration section for `monitor`."""
    return {
        "kind": "etcd",
        "endpoints": [member.url for member in members],
        "ttl": f"{LEASE_S}s",
        "plaintext": True,
        "name": monitor.name,
        "address": f"http://{monitor.name}.example:9187",
    }


def store_of(lab: Lab) -> tuple[Member, ...]:
    """Start three etcd members and wait until they are healthy."""
    members = tuple(
        lab.connected(Member(f"etcd{n}", f"192.0.2.{30 + n}", lab.directory / f"etcd{n}"))
        for n in (1, 2, 3)
    )
    for member in members:
        member.begin(members)
    wait_for_store(members)
    return members


def another(lab: Lab, number: int) -> Monitor:
    """Create another monitor host with the first one's SSH key and known hosts."""
    name = f"monitor{number}"
    monitor = lab.connected(Monitor(name, f"192.0.2.{1 + number}", lab.directory / name))
    require_python(monitor)
    for file in ("id_ed25519", "id_ed25519.pub", "known_hosts"):
        shutil.copy(lab.monitor.etc / file, monitor.etc / file)
        shutil.chown(monitor.etc / file, UNPRIVILEGED_ID, UNPRIVILEGED_ID)
    return monitor
