"""Boots a cluster from disk images, which takes a fifth of the time that `failoverd setup` needs.

Each layout is installed once. Its nodes are configured by host name, so that a name can disappear.
"""

import contextlib
import fcntl
import shutil
import tempfile
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster, kept_asynchronous
from tests.lab.harness.hosts.majors import prepare_for_pg_upgrade, programs_of_conda
from tests.lab.harness.hosts.powered import DebianServer, PoweredServer
from tests.lab.harness.lab import Lab

DOMAIN = "db.test"
NEXT_MAJOR = 17
"""The version to which an operator finishes an upgrade."""
PREPARED_TRANSACTIONS = 200
"""The limit on them. A client leaves one behind whenever it gives up between the two phases."""


@dataclass(frozen=True, slots=True)
class Layout:
    has_keeper: bool
    standbys: int = 1
    is_default: bool = False
    """Whether the cluster has the default replication, which is `managed` with the keeper."""
    is_logical: bool = False
    """Whether a cluster with the default replication also has `wal_level = logical`."""

    def __str__(self) -> str:
        replication = "-default" if self.is_default else "-keeper" if self.has_keeper else ""
        logical = "-logical" if self.is_logical else ""
        return f"{'pair' if self.standbys == 1 else 'trio'}{replication}{logical}"


def publish_names(cluster: InstalledCluster, servers: Iterable[PoweredServer]) -> None:
    """Make exactly the names of these servers resolve, on every host."""
    records = "".join(f"{server.address} {server.name}.{DOMAIN}\n" for server in servers)
    for host in cluster.hosts:
        host.path("/etc/hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 {host.name}\n{records}")


def link_next_major(server: PoweredServer) -> None:
    server.run(["ln", "-s", programs_of_conda(NEXT_MAJOR), f"/usr/lib/postgresql/{NEXT_MAJOR}"])


def boot_cluster(lab: Lab, layout: Layout, images: Path) -> InstalledCluster:
    """Return a protected cluster with running clients. Missing images are created in `images`."""
    directory = images / str(layout)
    images.mkdir(parents=True, exist_ok=True)
    with directory.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not directory.exists():
            _create_images(layout, directory)
    kind = type("DebianServer", (DebianServer,), {"read_only": (programs_of_conda(NEXT_MAJOR),)})
    cluster = InstalledCluster(lab, layout.standbys, kind)
    cluster.power_off(*cluster.hosts)
    for host in cluster.hosts:
        host.restore_disks(directory / host.name)
    cluster.power_on(*cluster.servers)
    # On a busy machine, a daemon that boots with the servers would take their delay for a failure.
    for server in cluster.servers:
        server.wait_for_systemd()
    with contextlib.suppress(AssertionError):  # The start gate may be waiting for the daemon.
        cluster.servers[0].wait_for_sql("select true", "t", 20)
    cluster.power_on(cluster.monitor)
    cluster.start_clients()
    cluster.wait_until_protected()
    # A standby that booted first has only just connected, which the daemon may not have seen yet.
    cluster.wait_until(
        lambda: all(map(_is_settled, cluster.status()["nodes"].values())),
        RECOVERY_S,
        "the daemon sees every standby stream, and no node has a job",
    )
    return cluster


def _is_settled(node: dict[str, Any]) -> bool:
    is_streaming = node["receiver"] == "streaming" and node["sync_state"] is not None
    return node["job"] == "ok" and (node["role"] == "primary" or is_streaming)


def _create_images(layout: Layout, directory: Path) -> None:
    unfinished = directory.with_suffix(".new")
    shutil.rmtree(unfinished, ignore_errors=True)
    with tempfile.TemporaryDirectory(prefix="failoverd-") as place, Lab.start(Path(place)) as lab:
        cluster = InstalledCluster(lab, layout.standbys, DebianServer)
        _install(cluster, layout)
        # The daemon stops first, so that it does not take the shutdown for a failure.
        for host in cluster.hosts:
            cluster.shut_down(host)
            host.save_disks(unfinished / host.name)
    unfinished.rename(directory)


def _install(cluster: InstalledCluster, layout: Layout) -> None:
    cluster.create_cluster()
    prepare_for_pg_upgrade(cluster.servers[0])
    if layout.is_default:
        for server in reversed(cluster.servers):  # A standby's limit must not be the lower one.
            server.sql(f"alter system set max_prepared_transactions = {PREPARED_TRANSACTIONS}")
            if layout.is_logical:
                server.sql("alter system set wal_level = logical")
            server.systemctl("restart", server.service)
        for standby in cluster.servers[1:]:
            standby.wait_until_streaming()
    cluster.prepare_login()
    publish_names(cluster, cluster.servers)
    for host in cluster.hosts:
        host.run(["sed", "-i", "s/^hosts:.*/hosts: files/", "/etc/nsswitch.conf"])
    cluster.monitor.run(["rm", "/root/.ssh/config"])
    for server in cluster.servers:
        by_name = f"s/^{server.address} /{server.name}.{DOMAIN} /"
        cluster.monitor.run(["sed", "-i", by_name, "/root/.ssh/known_hosts"])
    options = ["--yes", "--applications", "direct"]
    options += ["--keeper"] if layout.has_keeper and not layout.is_default else []
    names = [f"{server.name}.{DOMAIN}" for server in cluster.servers]
    with contextlib.nullcontext() if layout.has_keeper else kept_asynchronous(cluster.servers[-1]):
        cluster.monitor.failoverd("setup", *options, *names, timeout_s=300)
    assert cluster.has_keeper == layout.has_keeper, f"setup has not installed a {layout} cluster"
