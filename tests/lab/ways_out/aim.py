"""Follows the daemon's log, so that an event can strike at one of its steps."""

import contextlib
import json
import os
import signal
import threading
from pathlib import Path

from tests.lab.harness.hosts.powered import DAEMON_LOG, PoweredMonitor

HOLD_S = 0.5
"""How long the daemon is suspended. A whole failover can be quicker than starting a command."""


class DaemonSteps:
    """The steps that the daemon takes from now on, whatever it is doing."""

    def __init__(self, monitor: PoweredMonitor) -> None:
        self._log = monitor.path(DAEMON_LOG)
        self._offset = self._log.stat().st_size
        (self._daemon,) = (p for p in monitor.processes() if "failoverd run" in p.command)
        self._steps: list[str] = []

    def so_far(self) -> list[str]:
        """Return the state and the message of each step."""
        with self._log.open("rb") as log:
            log.seek(self._offset)
            text = log.read().rpartition(b"\n")[0]
        self._offset += len(text)
        self._steps += steps_in(text.decode(errors="replace"))
        return self._steps

    def hold(self) -> None:
        """Suspend the daemon briefly, unless it has ended, and return at once."""
        self._signal(signal.SIGSTOP)
        threading.Timer(HOLD_S, self._signal, [signal.SIGCONT]).start()

    def _signal(self, number: signal.Signals) -> None:
        pid = self._daemon.outer_pid
        with contextlib.suppress(OSError):
            command = Path(f"/proc/{pid}/cmdline").read_text().replace("\0", " ").strip()
            if command == self._daemon.command:
                os.kill(pid, number)


def steps_in(log: str) -> list[str]:
    """Return the lines that report a journal entry. Only those have both a state and a kind."""
    records = (json.loads(line) for line in log.splitlines() if line[:1] + line[-1:] == "{}")
    return [f"{r['state']}: {r['event']}" for r in records if {"state", "kind"} <= r.keys()]
