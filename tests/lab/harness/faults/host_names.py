"""Host names for a booted cluster, which can be deleted as a private name service does."""

from collections.abc import Iterable

from tests.lab.harness.clusters.booted import BootedCluster
from tests.lab.harness.hosts.powered import PoweredServer

DOMAIN = "db.test"


def publish_names(
    cluster: BootedCluster, servers: Iterable[PoweredServer], sources: str = "files"
) -> None:
    """Make exactly the names of these servers resolve, on every host that is on."""
    lines = "".join(f"{server.address} {server.name}.{DOMAIN}\n" for server in servers)
    for host in cluster.hosts:
        if host.is_on:
            own = f"127.0.0.1 localhost\n127.0.1.1 {host.name}\n"
            host.run(["sed", "-i", f"s/^hosts:.*/hosts: {sources}/", "/etc/nsswitch.conf"])
            host.run(["sh", "-c", "cat >/etc/hosts"], input=own + lines)


def name_servers(cluster: BootedCluster) -> list[str]:
    """Let root on the monitor reach the servers by their full names, and return those."""
    publish_names(cluster, cluster.servers)
    cluster.monitor.run(["rm", "/root/.ssh/config"])
    for server in cluster.servers:
        by_name = f"s/^{server.address} /{server.name}.{DOMAIN} /"
        cluster.monitor.run(["sed", "-i", by_name, "/root/.ssh/known_hosts"])
    cluster.sync()
    return [f"{server.name}.{DOMAIN}" for server in cluster.servers]
