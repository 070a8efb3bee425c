"""Make the running daemon run out of file descriptors."""

from pathlib import Path

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.host import UNPRIVILEGED

STANDING_FETCH = Path(__file__).with_name("standing_fetch.py")


def run_out(cluster: QuickCluster) -> None:
    """Open a persistent connection for status requests, then forbid any new descriptor."""
    cluster.monitor.fetch_with(STANDING_FETCH)
    assert cluster.status()
    limit(cluster, "--nofile=3:")


def get_them_back(cluster: QuickCluster) -> None:
    (_, hard) = _allowed(cluster)
    limit(cluster, f"--nofile={hard}:")
    cluster.monitor.fetch_with()


def limit(cluster: QuickCluster, words: str) -> None:
    """Run prlimit on the daemon as its own user, which needs no extra privileges."""
    cluster.monitor.run(["prlimit", "--pid", str(cluster.daemon.pid), words], user=UNPRIVILEGED)


def _allowed(cluster: QuickCluster) -> list[str]:
    words = ["--nofile", "--noheadings", "--output=SOFT,HARD"]
    command = ["prlimit", "--pid", str(cluster.daemon.pid), *words]
    return cluster.monitor.run(command, user=UNPRIVILEGED).stdout.split()
