"""A PgBouncer of the distribution on loopback, in front of real servers."""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

from failoverd.demo import postgres
from tests.support.waiting import wait_until

PROGRAM = Path("/usr/sbin/pgbouncer")


@contextlib.contextmanager
def pgbouncer(place: Path, databases: str, *more: str, processes: int = 1) -> Iterator[int]:
    """Its port; everybody may administer it. Several processes share that port."""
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
            own = place / f"pooler-{number}"
            own.mkdir(mode=0o777)
            own.chmod(0o777)
            text = [databases, "[pgbouncer]", *settings, f"unix_socket_dir = {own}"]
            (own / "ini").write_text("\n".join([*text, f"logfile = {own}/log", ""]))
            as_somebody = ["-u", "nobody"] if os.getuid() == 0 else []
            running.append(subprocess.Popen([PROGRAM, "-q", *as_somebody, own / "ini"]))
            wait_until((own / f".s.PGSQL.{port}").exists, 20, "PgBouncer listens")
        socket.create_connection(("127.0.0.1", port), 5).close()
        yield port
    finally:
        for process in running:
            process.kill()
            process.wait()
