"""Gates hold one of the daemon's calls in flight until the test releases it.

A gate is a directory with these files:

- `armed` names the call to hold and the moment: `request` (sent but not delivered) or `answer`
  (executed but the reply is not delivered).
- `held` appears once the call is held.
- `go` releases the call (`deliver`) or discards it (`drop`).
- `released` appears once an SSH gate has read `go`, and may be armed again.
- `log` has one line for each call that reached the gate.
"""

import shutil
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

from tests.lab.harness.hosts.host import UNPRIVILEGED_ID
from tests.lab.harness.hosts.monitor import Monitor
from tests.lab.harness.hosts.server import HOME, PORT, DatabaseHost, give_to_postgres
from tests.lab.harness.machine import ENVIRONMENT, PROGRAMS

SSH_GATE = PROGRAMS / "ssh_gate.sh"
SQL_GATE = PROGRAMS / "sql_gate.py"
SQL_GATE_PORT = 15432
REDIRECT = f"""
add table ip gate
add chain ip gate output {{ type nat hook output priority -100; }}
add rule ip gate output meta skuid {UNPRIVILEGED_ID} tcp dport {PORT} redirect to :{SQL_GATE_PORT}
"""


class Gate:
    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def arm(self, *words: str) -> None:
        for name in ("armed", "taken", "held", "go", "released"):
            (self.folder / name).unlink(missing_ok=True)
        self._put("armed", " ".join(words))

    def disarm(self) -> None:
        """Stop waiting for a call, and deliver the one that is held, if any."""
        (self.folder / "armed").unlink(missing_ok=True)
        self.let_go("deliver")

    @property
    def holds(self) -> bool:
        return (self.folder / "held").exists()

    @property
    def has_released(self) -> bool:
        return (self.folder / "released").exists()

    def let_go(self, how: str) -> None:
        self._put("go", how)

    def _put(self, name: str, text: str) -> None:
        """Write the file atomically, so that a reader never sees part of it."""
        new = self.folder / f"{name}.new"
        new.write_text(text + "\n")
        new.chmod(0o644)
        new.rename(self.folder / name)

    @property
    def seen(self) -> list[str]:
        log = self.folder / "log"
        return log.read_text().splitlines() if log.exists() else []


def ssh_gate(host: DatabaseHost) -> Gate:
    """Let a test hold any SSH command on `host`. This applies from the next connection on."""
    folder = host.home / "gate"
    folder.mkdir()
    give_to_postgres(folder)
    shutil.copy(SSH_GATE, folder / SSH_GATE.name)
    with (host.ssh / "sshd_config").open("a") as config:
        config.write(f"ForceCommand {HOME}/gate/{SSH_GATE.name}\n")
    host.run(["sh", "-c", "kill -HUP $(cat /run/sshd.pid)"])
    return Gate(folder)


class SqlGate(Gate):
    """A proxy that lets a test hold any SQL statement that the daemon sends to a lab server."""

    def __init__(self, monitor: Monitor) -> None:
        super().__init__(monitor.directory / "gate")
        self.folder.mkdir()
        enter = ["nsenter", "--target", str(monitor.init_pid), "--net", "--"]
        self._process = subprocess.Popen(
            [*enter, sys.executable, "-I", "-S", SQL_GATE, self.folder, str(SQL_GATE_PORT)],
            stdout=subprocess.PIPE, env=dict(ENVIRONMENT),
        )  # fmt: skip
        assert self._process.stdout is not None
        assert self._process.stdout.readline() == b"ready\n"
        monitor.run_in_network(["nft", "-f", "-"], input=REDIRECT)

    def stop(self) -> None:
        self._process.kill()
        self._process.communicate()


def let_go(gates: Iterable[Gate], how: str) -> None:
    for gate in gates:
        gate.let_go(how)
