"""Overloads the daemon's host with busy processes that have a higher priority."""

import os
import signal
import subprocess
from pathlib import Path

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.host import signal_all

BUSY_PROCESSES = 8


class Overload:
    """Pins the daemon and the busy processes to one CPU, leaving the others free."""

    def __init__(self, nice: int) -> None:
        """Run the daemon at this nice value. The busy processes run at 0."""
        self._nice = nice
        self._busy: list[subprocess.Popen[str]] = []
        self._processors: set[int] = set()

    def begin(self, cluster: QuickCluster) -> None:
        self._processors = os.sched_getaffinity(0)
        cpu = min(self._processors)
        _arrange(cluster, {cpu}, self._nice)
        spin = ["taskset", "--cpu-list", str(cpu), "sh", "-c", "while :; do :; done"]
        self._busy = [cluster.monitor.spawn(spin) for _ in range(BUSY_PROCESSES)]

    def end(self, cluster: QuickCluster) -> None:
        # Kill the processes inside the host, because killing nsenter would leave them running.
        signal_all(cluster.monitor, "sh", signal.SIGKILL)
        for busy in self._busy:
            busy.communicate(timeout=10)
        self._busy.clear()
        _arrange(cluster, self._processors, 0)


def _arrange(cluster: QuickCluster, processors: set[int], nice: int) -> None:
    (daemon,) = [
        process for process in cluster.monitor.processes() if process.pid == cluster.daemon.pid
    ]
    for task in Path(f"/proc/{daemon.outer_pid}/task").iterdir():
        os.sched_setaffinity(int(task.name), processors)
        os.setpriority(os.PRIO_PROCESS, int(task.name), nice)
