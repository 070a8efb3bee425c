"""Observes the start gate and the dead-man switch on booted hosts, and acts as their operator."""

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Iterator

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.host import Host, Process
from tests.lab.harness.hosts.powered import PoweredServer
from tests.lab.harness.hosts.server import DATA_DIR

SSH_PORT = 22
GATE = "/usr/local/libexec/failoverd-start-gate"
WATCHER_TITLES = (f" --watch {DATA_DIR}", "failoverd-dead-man")
MARKERS = "select count(*) from pg_replication_slots where slot_name like 'failoverd_armed_%'"
DAEMON_ABSENCES = ("daemon_stopped", "monitor_off")
"""An orderly stop releases the lease, whereas a monitor that loses power leaves it armed."""


def watchers(server: PoweredServer) -> list[Process]:
    """Return the watcher's process, and any subshells that it has forked."""
    return [
        process
        for process in server.processes()
        if process.state != "Z" and any(title in process.command for title in WATCHER_TITLES)
    ]


def watcher_unit(server: PoweredServer) -> str:
    return f"failoverd-watcher-{server.service.replace('@', '-')}.service"


def kill_watcher(server: PoweredServer) -> None:
    processes = watchers(server)
    assert processes, f"no watcher runs on {server.name}"
    _signal(processes, signal.SIGKILL)


def has_marker(standby: PoweredServer) -> bool:
    return standby.sql(MARKERS) != "0"


def is_armed(cluster: InstalledCluster) -> bool:
    """Return whether `status` reports the dead-man switch as armed."""
    return cluster.status()["dead_man"]["armed"]


def is_gate_open(server: PoweredServer) -> bool:
    """Return whether the gate was opened, for good or for one boot."""
    names = {path.name for path in (server.home / ".failoverd/gate").rglob("*")}
    return any(name.startswith("open.") for name in names) or "closed" not in names


def override_gate(server: PoweredServer) -> subprocess.CompletedProcess[str]:
    command = [GATE, "--unit", f"{server.service}.service", "--override", DATA_DIR]
    return server.run(command, check=False)


def remove_daemon(cluster: InstalledCluster, absence: str) -> None:
    """Make the daemon unavailable in one of the `DAEMON_ABSENCES`."""
    assert absence in DAEMON_ABSENCES
    if absence == "daemon_stopped":
        cluster.monitor.systemctl("stop", "failoverd")
    else:
        cluster.power_off(cluster.monitor)


def refuse_ssh(cluster: InstalledCluster, server: PoweredServer) -> None:
    cluster.lab.network.reject(cluster.monitor, server, SSH_PORT)


def request_restart(cluster: InstalledCluster, server: PoweredServer) -> None:
    """Restart PostgreSQL with systemctl, and return as soon as the old postmaster has exited."""
    old_pid = postmaster_pid(server)
    server.systemctl("restart", "--no-block", server.service)
    cluster.wait_until(
        lambda: postmaster_pid(server) != old_pid, 30, "the old postmaster has exited"
    )


def load_table(server: PoweredServer, megabytes: int) -> None:
    """Create the table `bulk` with about that much data, in one transaction."""
    rows = f"generate_series(1, {megabytes * 1000})"
    server.sql(f"create table bulk as select n, repeat('x', 1000) from {rows} n")


def has_loaded_table(server: PoweredServer) -> bool:
    return server.sql("select to_regclass('bulk') is not null") == "t"


def postmaster_pid(server: PoweredServer) -> int | None:
    postmaster = server.postmaster
    return None if postmaster is None else postmaster.outer_pid


@contextlib.contextmanager
def primary_unharmed(cluster: InstalledCluster, *, then_s: float = 0) -> Iterator[None]:
    """Fail unless the primary's postmaster survives the block and `then_s` more seconds."""
    primary = cluster.primary
    pid = postmaster_pid(primary)
    assert pid is not None
    yield
    cluster.assert_holds(lambda: postmaster_pid(primary) == pid, then_s, "the postmaster runs")
    assert postmaster_pid(primary) == pid, f"the postmaster of {primary.name} was stopped"
    cluster.wait_for_writes(30)
    assert (cluster.primary, cluster.promotions()) == (primary, [])


def assert_one_primary_for(cluster: InstalledCluster, seconds: float) -> None:
    """Fail as soon as a replaced primary acknowledges a commit within that time."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        time.sleep(1)
        cluster.assert_never_two_primaries()


@contextlib.contextmanager
def suspended(host: Host) -> Iterator[None]:
    """Suspend every process of the host but PID 1, like a virtual machine that stalls."""
    _signal(host.processes(), signal.SIGSTOP)
    try:
        yield
    finally:
        _signal(host.processes(), signal.SIGCONT)


def _signal(processes: list[Process], number: signal.Signals) -> None:
    for process in processes:
        with contextlib.suppress(ProcessLookupError):
            os.kill(process.outer_pid, number)
