"""Replaces a lost host with an empty one of the same name and address."""

import itertools
import shutil

from tests.lab.harness.clusters.booted import BootedCluster
from tests.lab.harness.hosts.powered import PoweredMonitor, PoweredServer

_NUMBERS = itertools.count(1)


def replace_with_empty_host(cluster: BootedCluster, old: PoweredServer) -> PoweredServer:
    """Boot a host that has only PostgreSQL's packages, and accepts the key of the monitor's root.

    Nobody knows its host key yet.
    """
    lab, monitor = cluster.lab, cluster.monitor
    directory = lab.directory / f"{old.name}-{next(_NUMBERS)}"
    new = lab.connected(type(old)(old.name, old.address, directory))
    cluster.servers[cluster.servers.index(old)] = new
    key = monitor.run(["ssh-keygen", "-yf", "/root/.ssh/id_ed25519"], check=False).stdout
    new.start_sshd(key)
    return new


def replace_with_empty_monitor(cluster: BootedCluster) -> PoweredMonitor:
    """Boot a monitor that has only root's own SSH login. The old one must be off."""
    lab, old = cluster.lab, cluster.monitor
    directory = lab.directory / f"{old.name}-{next(_NUMBERS)}"
    new = cluster.monitor = lab.connected(type(old)(old.name, old.address, directory))
    for file in new.etc.iterdir():
        file.unlink()
    shutil.copytree(old.path("/root/.ssh"), new.path("/root/.ssh"), dirs_exist_ok=True)
    return new
