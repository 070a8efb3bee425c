"""Helpers for tests of `failoverd restart`."""

import itertools
import subprocess
from collections.abc import Iterable
from typing import Any

from tests.lab.harness import python_tree
from tests.lab.harness.clients.ledger import Ledger
from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.host import UNPRIVILEGED
from tests.lab.harness.hosts.monitor import CONFIG
from tests.lab.harness.hosts.server import DatabaseHost

ROLLS_WITHIN_S = 240


def restart(
    cluster: QuickCluster, *words: str, check: bool = True
) -> subprocess.CompletedProcess[str]:
    """Run `failoverd restart --yes` to its end."""
    return cluster.monitor.failoverd(
        "restart", "--yes", *words, check=check, timeout_s=ROLLS_WITHIN_S
    )


def refusal(cluster: QuickCluster, *words: str) -> str:
    """Assert that the command is refused and restarts nothing, and return its message."""
    before = start_times(cluster.lab.servers)
    result = restart(cluster, *words, check=False)
    assert (result.returncode, result.stderr[:8]) == (1, "refused:"), result
    assert start_times(cluster.lab.servers) == before
    return result.stderr


def restart_in_background(
    cluster: QuickCluster, *words: str, user: str = UNPRIVILEGED
) -> subprocess.Popen[str]:
    """Start `failoverd restart --yes`. Its output and errors go to one pipe."""
    monitor = cluster.monitor
    # If pytest runs in the background it ignores SIGINT, and the command would inherit that.
    command = [
        "env",
        "--default-signal=INT",
        *python_tree.failoverd_command(),
        "restart",
        "--yes",
        *words,
    ]
    environment = {**monitor.environment(user), **python_tree.ENVIRONMENT}
    return subprocess.Popen(
        monitor.argv(["sh", "-c", 'echo $$; exec "$@"', "sh", *command], user),
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
        env={**environment, "FAILOVERD_CONFIG": CONFIG}, cwd="/",
    )  # fmt: skip


def signal_command(cluster: QuickCluster, command: subprocess.Popen[str], name: str) -> None:
    """Send a signal to a command from `restart_in_background`, whose first line is its PID."""
    assert command.stdout is not None
    pid = command.stdout.readline().strip()
    cluster.monitor.run(["sh", "-c", f"kill -{name} {pid}"], check=False)


def rolling(cluster: QuickCluster) -> dict[str, Any]:
    """Return the status of the rolling restart, or {} if there is none or no daemon answers."""
    return cluster.status().get("rolling_restart") or {}


def start_times(servers: Iterable[DatabaseHost]) -> dict[str, float]:
    query = "select extract(epoch from pg_postmaster_start_time())"
    return {server.name: float(server.sql(query)) for server in servers}


def set_everywhere(servers: Iterable[DatabaseHost], **settings: str) -> None:
    """Change the configuration files without reloading them."""
    for server in servers:
        server.configure(settings)


def values(servers: Iterable[DatabaseHost], name: str) -> set[str]:
    return {server.sql(f"show {name}") for server in servers}


def gaps(ledger: Ledger) -> int:
    """Return how often the application's sequence of commits was interrupted by an error."""
    ids = [entry.id for entry in ledger.commits]
    return sum(later != earlier + 1 for earlier, later in itertools.pairwise(ids))


def let_root_log_in(cluster: QuickCluster) -> None:
    """Give root on the monitor's host an SSH key of its own, which every database host accepts."""
    monitor = cluster.monitor
    script = (
        "umask 077; mkdir -p /root/.ssh; cp /etc/failoverd/known_hosts /root/.ssh;"
        " ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519; cat /root/.ssh/id_ed25519.pub"
    )
    public_key = monitor.run(["sh", "-ec", script]).stdout
    for server in cluster.lab.servers:
        server.let_in("root", public_key)
        config = server.ssh / "sshd_config"
        config.write_text(config.read_text().replace("RootLogin no", "RootLogin yes"))
        server.run(["sh", "-c", "kill -HUP $(cat /run/sshd.pid)"])
