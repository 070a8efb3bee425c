"""Runs a command until it ends or standard input closes, and leaves none of its processes behind.

    python supervisor.py GRACE_SECONDS COMMAND...

Standard input also closes if the parent is killed. The command then gets SIGINT, so that it can
clean up, and SIGKILL after the grace period. The processes that outlive it get the same period
again, because some of them free a lab's disks and cgroups.
"""

import contextlib
import ctypes
import os
import select
import signal
import sys
import time
from pathlib import Path

PR_SET_CHILD_SUBREAPER = 36
POLL_S = 0.02


def reap() -> dict[int, int]:
    """Return the exit status of each child that has ended. Tests wait for orphans to disappear."""
    statuses = {}
    with contextlib.suppress(ChildProcessError):
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            statuses[ended[0]] = os.waitstatus_to_exitcode(ended[1])
    return statuses


def wait_for_command(pid: int, grace_s: float) -> int:
    kill_at = None
    while (status := reap().get(pid)) is None:
        if kill_at is not None:
            time.sleep(POLL_S)
            if time.monotonic() > kill_at:
                os.killpg(pid, signal.SIGKILL)
        elif select.select([sys.stdin], [], [], POLL_S)[0]:
            os.killpg(pid, signal.SIGINT)
            kill_at = time.monotonic() + grace_s
    return status


def end_orphans(grace_s: float) -> None:
    children = Path(f"/proc/self/task/{os.getpid()}/children")
    kill_at = time.monotonic() + grace_s
    while orphans := children.read_text().split():
        for orphan in orphans if time.monotonic() > kill_at else ():
            os.kill(int(orphan), signal.SIGKILL)
        time.sleep(POLL_S)
        reap()


def main() -> int:
    grace_s, command = float(sys.argv[1]), sys.argv[2:]
    if ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
        sys.exit("This kernel does not let a process adopt its orphaned descendants.")
    pid = os.posix_spawnp(
        command[0],
        command,
        os.environ,
        file_actions=[(os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0)],
        setpgroup=0,
        setsigdef=(signal.SIGINT, signal.SIGPIPE, signal.SIGXFSZ),
    )
    status = wait_for_command(pid, grace_s)
    end_orphans(grace_s)
    return status if status >= 0 else 128 - status


if __name__ == "__main__":
    sys.exit(main())
