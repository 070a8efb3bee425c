"""Run the system's PgBouncer on loopback in front of real servers."""

import contextlib
import os
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

from failoverd.demo import postgres
from tests.support.waiting import wait_until

PROGRAM = Path(os.environ.get("PGBOUNCER", "/usr/sbin/pgbouncer"))


@contextlib.contextmanager
def pgbouncer(place: Path, databases: str, *more: str, processes: int = 1) -> Iterator[int]:
    """Start PgBouncer and yield its port, which all `processes` share. It needs no password."""
    (port,) = postgres.free_ports(1)
    settings = [
        *("listen_addr = 127.0.0.1", f"listen_port = {port}", "auth_type = any"),
        *("admin_users = admin", "ignore_startup_parameters =", *more),
    ]
    if processes > 1:
        settings.append("so_reuseport = 1")
    running = []
    try:
        for number in range(processes):
            directory = place / f"pooler-{number}"
            directory.mkdir(mode=0o777)
            directory.chmod(0o777)
            text = [databases, "[pgbouncer]", *settings, f"unix_socket_dir = {directory}"]
            (directory / "ini").write_text("\n".join([*text, f"logfile = {directory}/log", ""]))
            user_option = ["-u", "nobody"] if os.getuid() == 0 else []
            running.append(subprocess.Popen([PROGRAM, "-q", *user_option, directory / "ini"]))
            wait_until((directory / f".s.PGSQL.{port}").exists, 20, "PgBouncer listens")
        socket.create_connection(("127.0.0.1", port), 5).close()
        yield port
    finally:
        for process in running:
            process.kill()
            process.wait()
