"""Helpers for tests that copy a node: empty hosts, small disks and the rebuild command."""

import contextlib
import subprocess
from pathlib import Path
from typing import Any

from tests.lab.harness import python_tree
from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.clusters.with_rejoin import REPLICATION, all_stream
from tests.lab.harness.hosts.host import UNPRIVILEGED
from tests.lab.harness.hosts.monitor import CONFIG
from tests.lab.harness.hosts.server import DATA_DIR, HOME, DatabaseHost
from tests.lab.harness.lab import Lab

WORK = f"{DATA_DIR}.failoverd"
PROGRAM = f"{HOME}/failoverd-host"


def shell(host: DatabaseHost, script: str, user: str = "postgres") -> str:
    return host.run(["sh", "-ec", script], user=user, timeout_s=120).stdout.strip()


def mount_disk(host: DatabaseHost, path: str, megabytes: int) -> None:
    """Mount an empty file system for `postgres`, with the lost+found of a newly formatted one."""
    options = f"size={megabytes}m,uid=postgres,gid=postgres,mode=755"
    mount = f"mkdir -p '{path}'; mount -t tmpfs -o {options} tmpfs '{path}'"
    shell(host, f"{mount}; mkdir -m 700 '{path}/lost+found'", user="root")


def disk_of(host: DatabaseHost, path: str) -> str:
    return shell(host, f"/usr/bin/df --output=target '{path}'").splitlines()[-1]


def empty_host(lab: Lab, name: str = "pg3", address: str = "192.0.2.13") -> DatabaseHost:
    """Create a host that has PostgreSQL's programs, but has never had a server."""
    host = lab.database_host(name, address)
    shell(host, f"mkdir -p {DATA_DIR.rpartition('/')[0]}")
    return host


def reconfigure(cluster: QuickCluster, **sections: Any) -> None:
    """Reload the daemon with all of the lab's hosts, and with these sections."""
    settings = {"replication": REPLICATION, "rejoin_delay": "0s", **sections}
    cluster.monitor.write_config(cluster.lab.servers, **settings)
    cluster.monitor.failoverd("reload")


def restrict_key(lab: Lab, host: DatabaseHost) -> None:
    """Install the host program for the current configuration as the key's only command."""
    file = host.home / "failoverd-host"
    file.write_text(lab.monitor.failoverd("host-program", host.name).stdout)
    file.chmod(0o755)
    keys = host.home / ".ssh/authorized_keys"
    keys.write_text(f'restrict,command="{PROGRAM}" {lab.monitor.public_key}')


def rebuild(cluster: QuickCluster, node: str, *options: str) -> subprocess.CompletedProcess[str]:
    return cluster.monitor.failoverd("rebuild", node, "--yes", *options, check=False, timeout_s=240)


def rebuilt(cluster: QuickCluster, node: str, *options: str) -> str:
    """Rebuild the node, wait until the daemon sees every node stream, and return the output."""
    done = rebuild(cluster, node, *options)
    assert done.returncode == 0, done.stdout + done.stderr
    cluster.wait_until(lambda: all_stream(cluster), 60, "everything streams")
    return done.stdout


def rebuild_in_terminal(cluster: QuickCluster, node: str, *options: str) -> subprocess.Popen[str]:
    """Start `failoverd rebuild` in a pseudo-terminal, without waiting for it."""
    variables = {**python_tree.ENVIRONMENT, "FAILOVERD_CONFIG": CONFIG, "SHELL": "/bin/sh"}
    command = " ".join([*python_tree.failoverd_command(), "rebuild", node, "--yes", *options])
    environment = [f"{name}={value}" for name, value in variables.items()]
    return cluster.monitor.spawn(
        ["env", *environment, "script", "-qefc", command, "/dev/null"], user=UNPRIVILEGED
    )


def wait_for_progress(cluster: QuickCluster, node: str, phase: str = "copying") -> dict[str, Any]:
    """Wait until the node's copy has a rate, and return its progress."""

    def progress() -> dict[str, Any] | None:
        found = cluster.status().get("nodes", {}).get(node, {}).get("progress")
        return found if found and found["rate_bytes_s"] and found["phase"] == phase else None

    return cluster.wait_until(progress, 150, f"{node} is {phase}")


def wait_for_result(cluster: QuickCluster, node: str, timeout_s: float = 180) -> dict[str, Any]:
    return cluster.wait_until(
        lambda: cluster.status().get("nodes", {}).get(node, {}).get("last_rebuild"),
        timeout_s,
        f"the rebuild of {node} has ended",
    )


def base_backups(host: DatabaseHost) -> set[int]:
    """Return the processes that copy. The readiness checks run the program too, for its version."""
    pids = set()
    for process in host.processes("pg_basebackup"):
        with contextlib.suppress(OSError):
            if "-D" in Path(f"/proc/{process.outer_pid}/cmdline").read_text().split("\0"):
                pids.add(process.outer_pid)
    return pids


def assert_has_all_rows(standby: DatabaseHost, primary: DatabaseHost, table: str) -> None:
    count = f"select count(*) from {table}"
    standby.wait_for_sql(count, primary.sql(count))
