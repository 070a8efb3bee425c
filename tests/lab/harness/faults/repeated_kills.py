"""Kill the daemon many times during one run of a procedure, and start it again each time."""

import os
import signal
import sys
from collections.abc import Callable
from typing import Protocol

from tests.lab.harness import python_tree
from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.faults.call_gates import Gate
from tests.lab.harness.faults.kill_points import Fate
from tests.lab.harness.hosts.host import UNPRIVILEGED_ID
from tests.lab.harness.hosts.monitor import STATE_DIR
from tests.lab.harness.machine import PROGRAMS

MORTAL_DAEMON = PROGRAMS / "mortal_daemon.py"
NEXT_KILL_WITHIN_S = 240


class Killer(Protocol):
    def is_due(self) -> bool:
        """Return whether the daemon has reached a point at which it must die."""

    def kill(self) -> None:
        """Make sure that the daemon is dead, and prepare for the next point."""


class CallKiller:
    """Kills the daemon at each SSH call of a list, in turn."""

    def __init__(self, cluster: QuickCluster, calls: list[tuple[Gate, str]], fate: Fate) -> None:
        self.cluster, self.calls, self.fate = cluster, calls, fate
        self._arm()

    def _arm(self) -> None:
        for gate, verb in self.calls[:1]:
            gate.arm("answer" if self.fate is Fate.AFTER else "request", verb)

    def is_due(self) -> bool:
        return bool(self.calls) and self.calls[0][0].holds

    def kill(self) -> None:
        gate, verb = self.calls.pop(0)
        self.cluster.daemon.kill()
        gate.let_go("drop" if self.fate is Fate.BEFORE else "deliver")
        self.cluster.wait_until(lambda: gate.has_released, 30, "the gate has released the call")
        sys.stdout.write(f"{verb}: {self.fate}\n")
        self._arm()


class WriteKiller:
    """Replaces the daemon by one that kills itself `before` or `after` each journal write."""

    def __init__(self, cluster: QuickCluster, moment: str) -> None:
        self.cluster, monitor = cluster, cluster.monitor
        program = [str(python_tree.PYTHON), "-P", str(MORTAL_DAEMON)]
        monitor.daemon_command = [*program, moment, f"{STATE_DIR}/deaths-{moment}"]
        cluster.daemon.kill()
        cluster.restart()
        monitor.wait_ready()
        self._deaths = monitor.state / f"deaths-{moment}"
        new = self._deaths.with_suffix(".new")
        new.touch()
        os.chown(new, UNPRIVILEGED_ID, UNPRIVILEGED_ID)
        new.rename(self._deaths)

    @property
    def writes(self) -> list[str]:
        """Return the writes at which the daemon has died."""
        return self._deaths.read_text().splitlines()

    def is_due(self) -> bool:
        return self.cluster.daemon.exit_status is not None

    def kill(self) -> None:
        assert self.cluster.daemon.exit_status == -signal.SIGKILL, self.cluster.daemon.tail()
        sys.stdout.write(f"{len(self.writes)}. Killed at: {self.writes[-1]}\n")


def wait_through_kills(
    cluster: QuickCluster,
    killer: Killer,
    condition: Callable[[], object],
    what: str,
    after_kill: Callable[[], None] = lambda: None,
) -> None:
    """Wait for the condition. Meanwhile, kill and restart the daemon whenever that is due."""
    while True:
        cluster.wait_until(lambda: killer.is_due() or condition(), NEXT_KILL_WITHIN_S, what)
        if not killer.is_due():
            return
        killer.kill()
        after_kill()
        cluster.restart()
