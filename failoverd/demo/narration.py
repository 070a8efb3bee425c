"""Prints the daemon's events during the demo, each with the time since the fault.

The events come only from the daemon's log and HTTP API.
"""

import json
import os
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any

import click

from failoverd.demo.pair import CLUSTER
from failoverd.demo.postgres import clean_environment


@dataclass(slots=True)
class Daemon:
    process: subprocess.Popen[bytes]
    url: str
    log: Path
    _log_position: int = field(default=0, repr=False)

    @property
    def exit_status(self) -> int | None:
        """Return the exit status, or None while the daemon runs."""
        return self.process.poll()

    def get(self, path: str, *, timeout_s: float = 5) -> str | None:
        """Return the body of a GET response, or None after a connection or HTTP error."""
        try:
            with urllib.request.urlopen(self.url + path, timeout=timeout_s) as response:
                return str(response.read().decode())
        except urllib.error.HTTPError as refusal:
            refusal.close()
            return None
        except OSError:
            return None

    def status(self) -> dict[str, Any]:
        """Return the demo cluster's status from the API, or {} if the request fails."""
        return dict(json.loads(self.get(f"/api/v1/clusters/{CLUSTER}") or "{}"))

    def new_log_lines(self) -> Iterator[str]:
        """Yield the complete log lines written since the previous call."""
        with self.log.open("rb") as file:
            file.seek(self._log_position)
            data = file.read()
        complete = data[: data.rfind(b"\n") + 1]
        self._log_position += len(complete)
        yield from complete.decode(errors="replace").splitlines()

    def stop(self, *, timeout_s: float = 8) -> None:
        """Send SIGTERM, followed by SIGKILL if the daemon does not exit in time."""
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
            try:
                self.process.wait(timeout_s)
            except subprocess.TimeoutExpired:
                self.process.kill()
                self.process.wait()


def start(configuration: Path, port: int, log: Path) -> Daemon:
    """Start `failoverd run` as a process in its own session."""
    environment = {
        name: value
        for name, value in clean_environment().items()
        if name not in {"NOTIFY_SOCKET", "JOURNAL_STREAM", "WATCHDOG_USEC", "FAILOVERD_CONFIG"}
    }
    with log.open("ab") as output:
        process = subprocess.Popen(
            [sys.executable, "-m", "failoverd", "run", "-c", str(configuration)],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            env=environment,
            start_new_session=True,
        )
    return Daemon(process, f"http://127.0.0.1:{port}", log)


def say(text: str = "", **style: Any) -> None:
    """Print a line, with `click.style` options applied if the terminal allows color."""
    click.secho(text, color=False if os.environ.get("NO_COLOR") else None, **style)


_COLOURS = {"warning": "yellow", "error": "red", "critical": "red"}
_HIDDEN_KIND = "readiness"
"""The kind of log event that the demo does not print.

Readiness events are hidden because they concern a second failover, which the demo never runs.
"""


@dataclass(slots=True)
class Narration:
    daemon: Daemon
    fault_at_s: float | None = None
    """The monotonic time of the fault. Once it is set, each line shows the elapsed time."""

    def event(self, who: str, text: str, at_s: float, **style: Any) -> None:
        """Print an event that happened at the monotonic time `at_s`."""
        when = "" if self.fault_at_s is None else f"{at_s - self.fault_at_s:+9.3f} s"
        say(f"{when:11}  {who:10}  {text}", **style)

    def tell(self) -> None:
        """Print the new events in the daemon's log."""
        for line in self.daemon.new_log_lines():
            self._print_log_line(line)

    def _print_log_line(self, line: str) -> None:
        try:
            entry = json.loads(line)
        except ValueError:  # not JSON, such as a traceback
            say(line, fg="red")
            return
        if entry.get("kind") == _HIDDEN_KIND:
            return
        ago_s = time.time() - datetime.fromisoformat(entry["timestamp"]).timestamp()
        state = entry["state"] if "from_state" in entry else ""
        colour = _COLOURS.get(entry["level"])
        self.event(state, entry["event"], time.monotonic() - ago_s, fg=colour, bold=bool(state))
