"""Nodes that are configured by host name, and failures of name resolution."""

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.lab import Lab

NAMES = {"pg1": "pg1.example", "pg2": "pg2.example"}
BY_NAME = {"nodes": {node: {"host": name} for node, name in NAMES.items()}}
HOSTS = "/etc/hosts"
NOBODY = "127.0.0.1 localhost\n"


def known_by_name(lab: Lab) -> None:
    """Add the nodes' names to the monitor's /etc/hosts and known_hosts."""
    lines = "".join(f"{server.address} {NAMES[server.name]}\n" for server in lab.servers)
    _write(lab, HOSTS, NOBODY + lines)
    _look_up(lab, "files")
    known_hosts = lab.monitor.etc / "known_hosts"
    by_name = known_hosts.read_text()
    for server in lab.servers:
        by_name = by_name.replace(f"{server.address} ", f"{NAMES[server.name]} ")
    known_hosts.write_text(known_hosts.read_text() + by_name)


def forget_names(cluster: QuickCluster) -> None:
    """Make lookups fail immediately."""
    _write(cluster.lab, HOSTS, NOBODY)


def lose_name_server(cluster: QuickCluster) -> None:
    """Make lookups time out."""
    cluster.lab.drop(cluster.monitor, cluster.lab.app)
    _write(cluster.lab, "/etc/resolv.conf", f"nameserver {cluster.lab.app.address}\n")
    _look_up(cluster.lab, "files dns")
    _write(cluster.lab, HOSTS, NOBODY)


def _look_up(lab: Lab, where: str) -> None:
    _write(lab, "/etc/nsswitch.conf", f"passwd: files\ngroup: files\nhosts: {where}\n")


def _write(lab: Lab, path: str, text: str) -> None:
    lab.monitor.run(["sh", "-c", f"cat >{path}"], input=text)
