"""Make a server's logins wait for a catalog lock, and count those that do."""

import contextlib
import re
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from failoverd.demo import postgres
from failoverd.demo.postgres import Server


@contextlib.contextmanager
def locked(server: Server, catalog: str) -> Iterator[None]:
    """Hold an exclusive lock on a catalog in the database postgres. Standbys replay it."""
    address = ("-h", server.socket_dir, "-p", str(server.port), "-U", postgres.SUPERUSER)
    command = [server.binaries.directory / "psql", "-XqAt", "-v", "ON_ERROR_STOP=1", *address]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as psql:
        # The switch flushes the lock's WAL record.
        psql.stdin.write(f"begin; lock {catalog}; select pg_switch_wal();\n".encode())
        psql.stdin.flush()
        assert psql.stdout.readline()
        yield


def waiting_pids(server: Server, role: str = "") -> set[int]:
    """Find the logins that wait for a lock, by their process titles, which needs no login."""
    waiting = re.compile(f"{role}.* (startup|authentication) waiting")
    pids = set()
    for pid in postgres.processes(server):
        with contextlib.suppress(OSError):
            if waiting.search(Path(f"/proc/{pid}/cmdline").read_text()):
                pids.add(pid)
    return pids


def waiting_logins(server: Server, role: str = "") -> int:
    return len(waiting_pids(server, role))


def most_waiting_logins(server: Server, seconds: float, role: str = "") -> int:
    """Return the highest number of waiting logins during that time."""
    until, most = time.monotonic() + seconds, 0
    while time.monotonic() < until:
        most = max(most, waiting_logins(server, role))
        time.sleep(0.1)
    return most
