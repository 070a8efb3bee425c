"""A server whose crash recovery takes a long time."""

import contextlib
import os
import signal
from pathlib import Path

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.host import Process
from tests.lab.harness.hosts.server import APPLICATION_ROLE, DatabaseHost
from tests.support.waiting import wait_until

MUCH_WAL = "insert into churn select generate_series(1, 400000)"


def startup_process(host: DatabaseHost, title: str = ": startup") -> Process | None:
    processes = [p for p in host.processes("postgres") if title in p.command and p.state != "Z"]
    return processes[0] if processes else None


def lose_a_backend(cluster: QuickCluster) -> None:
    """Kill a backend, as the OOM killer would, and suspend the crash recovery that follows."""
    _write_much(cluster)
    victim = next(p for p in cluster.pg1.processes("postgres") if APPLICATION_ROLE in p.command)
    postmaster = cluster.pg1.postmaster
    assert postmaster is not None
    os.kill(victim.outer_pid, signal.SIGKILL)
    startup_pid = wait_until(
        lambda: _startup_pid(postmaster.outer_pid), 10, "the server recovers", interval_s=0.005
    )
    os.kill(startup_pid, signal.SIGSTOP)


def _startup_pid(postmaster_pid: int) -> int | None:
    """Look only at the postmaster's children. On a busy machine, a full scan outlasts recovery."""
    children = Path(f"/proc/{postmaster_pid}/task/{postmaster_pid}/children").read_text()
    for pid in children.split():
        with contextlib.suppress(OSError):
            if b": startup" in Path(f"/proc/{pid}/cmdline").read_bytes():
                return int(pid)
    return None


def restart_in_immediate_mode(cluster: QuickCluster) -> None:
    """Restart the server in immediate mode, and suspend the crash recovery that follows."""
    _write_much(cluster)
    cluster.pg1.pg_ctl("restart", "-m", "immediate", "-W", "-s")
    _hold_recovery(cluster, ": startup recovering")


def _write_much(cluster: QuickCluster) -> None:
    cluster.pg1.sql("checkpoint; create table if not exists churn (id bigint);" + MUCH_WAL)


def _hold_recovery(cluster: QuickCluster, title: str) -> None:
    startup = wait_until(
        lambda: startup_process(cluster.pg1, title), 10, "the server recovers", interval_s=0.005
    )
    os.kill(startup.outer_pid, signal.SIGSTOP)


def let_it_recover(cluster: QuickCluster) -> None:
    startup = startup_process(cluster.pg1)
    assert startup is not None, "it had recovered before it was let"
    os.kill(startup.outer_pid, signal.SIGCONT)
