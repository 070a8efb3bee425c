"""Puts the daemon's state directory on a small file system that tests can fill."""

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.host import UNPRIVILEGED_ID
from tests.lab.harness.hosts.monitor import STATE_DIR
from tests.lab.harness.lab import Lab

FILL = f"{STATE_DIR}/fill"


def small_state_directory(lab: Lab) -> None:
    """Mount a small file system on the daemon's state directory.

    It is in the monitor's mount namespace, so that it disappears with the host.
    """
    options = f"size=8m,mode=750,uid={UNPRIVILEGED_ID},gid={UNPRIVILEGED_ID}"
    lab.monitor.run(["mount", "-t", "tmpfs", "-o", options, "state", STATE_DIR])


def fill(cluster: QuickCluster) -> None:
    result = cluster.monitor.run(["dd", "if=/dev/zero", f"of={FILL}", "bs=4k"], check=False)
    assert "No space left" in result.stderr, result


def ask_in_vain(cluster: QuickCluster) -> str:
    """Run a command that must be journaled, and return the error that it prints."""
    refused = cluster.monitor.failoverd("pause", check=False)
    assert refused.returncode != 0
    return refused.stderr


def make_room(cluster: QuickCluster) -> None:
    cluster.monitor.run(["rm", FILL])
