"""`failoverd keeper`: runs one keeper process for each standing order, and restarts it.

SIGHUP starts new processes from the installed code. Each ends its predecessor only when it is ready
to take over (relay.py), so an upgrade costs no more than a new login.
"""

import contextlib
import fcntl
import os
import signal
import subprocess
import sys
from pathlib import Path

from failoverd import clock
from failoverd.keeper.standing_order import ORDER, is_feasible, read_order

SCAN_EVERY_S = 1.0
SIGNALS = {signal.SIGCHLD, signal.SIGHUP, signal.SIGINT, signal.SIGTERM}
KEEPER_COMMAND = (sys.executable, "-P", "-m", "failoverd.keeper")


class ServiceError(Exception):
    """The service cannot start."""


def keeper_environment() -> dict[str, str]:
    return {**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])}


def kill_keeper(pid: int, number: signal.Signals = signal.SIGKILL) -> None:
    """Kill a keeper. Its WAL is safe, because it acknowledges nothing before the flush."""
    if pid > 0:  # A process in another PID namespace shows as 0.
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)


def serve(directory: Path) -> None:
    """Run until SIGTERM or SIGINT, and then end the keepers."""
    _lock(directory)
    signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
    running: dict[subprocess.Popen[bytes], Path] = {}
    started_at: dict[Path, float] = {}
    outdated: set[Path] = set()
    received = None
    try:
        while received not in (signal.SIGINT, signal.SIGTERM):
            running = {process: file for process, file in running.items() if process.poll() is None}
            if received == signal.SIGHUP:
                outdated = set(running.values())
            for file in set(directory.glob(f"*{ORDER}")) - (set(running.values()) - outdated):
                order, now = read_order(file), clock.monotonic()
                is_due = file not in started_at or now >= started_at[file] + SCAN_EVERY_S
                if order is not None and is_due and is_feasible(order):
                    started_at[file] = now
                    if process := _start(file):
                        running[process] = file
                        outdated.discard(file)
            event = signal.sigtimedwait(SIGNALS, SCAN_EVERY_S)
            received = None if event is None else event.si_signo
    finally:
        for process in running:
            process.kill()


def _lock(directory: Path) -> None:
    """Lock the directory for good, because two services would replace each other's keepers."""
    hint = "To see the keeper's state: failoverd status"
    try:
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise ServiceError(f"The keeper's service is already running.\n{hint}") from None
    except OSError:
        pass
    else:
        if os.fstat(descriptor).st_uid == os.geteuid():
            return
    raise ServiceError(
        f"The keeper's service must run as the daemon's user, who must own {directory}.\n"
        f"To start it: systemctl start failoverd-keeper\n{hint}"
    )


def _start(file: Path) -> subprocess.Popen[bytes] | None:
    try:
        return subprocess.Popen((*KEEPER_COMMAND, file), env=keeper_environment())  # noqa: S603 - our own program
    except OSError as error:
        sys.stderr.write(f"A keeper cannot be started: {error.strerror}\n")
        return None
