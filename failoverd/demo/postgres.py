"""Runs real PostgreSQL servers on this machine for the demo and the tests.

It wraps initdb, pg_ctl, pg_basebackup and psql, and is not used by the daemon. Every call has a
timeout and raises `PostgresFailed` with the program's output.
"""

import ctypes
import itertools
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from failoverd.text import sql_literal

SUPERUSER = "postgres"
_IPC_RMID = 0
LISTENED_ON = range(15_000, 32_000)
"""The ports to use for servers. They lie below the ephemeral ports of Linux and macOS."""

_port_counter = itertools.count(os.getpid() * 7919)  # spreads out processes with consecutive PIDs


class PostgresFailed(Exception):  # noqa: N818  (named after the condition)
    """A PostgreSQL program is missing, failed or timed out. The message includes its output."""


@dataclass(frozen=True, slots=True)
class Binaries:
    """A directory with all required programs of one PostgreSQL version."""

    directory: Path
    version: str

    @property
    def major(self) -> int:
        return int(self.version.partition(".")[0])


@dataclass(frozen=True, slots=True)
class Server:
    """The paths and address of one server. Creating an instance starts nothing."""

    name: str
    binaries: Binaries
    directory: Path
    """The server's own directory, which contains `data/` and `server.log`."""
    port: int
    socket_dir: Path
    """The socket directory. Keep it under 80 characters, as socket paths have a 107-byte limit."""
    become: tuple[str, ...] = ()
    """A command prefix for initdb, pg_ctl and pg_basebackup, which refuse to run as root."""
    settings: Mapping[str, str] = field(default_factory=dict)

    @property
    def data_dir(self) -> Path:
        return self.directory / "data"

    @property
    def log(self) -> Path:
        return self.directory / "server.log"


def run(command: Sequence[str | Path], *, stdin: str = "", timeout_s: float = 30) -> str:
    """Run a command and return its stripped stdout. Raises PostgresFailed on any failure."""
    words = [str(word) for word in command]
    name = Path(words[0]).name if len(words) < 2 else " ".join(words)
    try:
        done = subprocess.run(
            words,
            input=stdin,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=timeout_s,
            check=False,
            cwd="/",
            env=clean_environment(),
            start_new_session=True,
        )
    except (OSError, subprocess.TimeoutExpired) as failure:
        raise PostgresFailed(f"{name}: {failure}") from None
    if done.returncode != 0:
        raise PostgresFailed(
            f"{name}: exit status {done.returncode}: {(done.stderr or done.stdout).strip()}"
        )
    return done.stdout.strip()


def clean_environment() -> dict[str, str]:
    """Return the environment without the PG* variables, which could redirect psql."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith("PG")}
    return {**kept, "LC_ALL": "C"}


def free_ports(count: int) -> tuple[int, ...]:
    """Return distinct unused ports on 127.0.0.1.

    Ephemeral ports are avoided, because an outgoing connection could take one while a server
    restarts. Ports recently returned by this or a concurrent process are avoided too, because they
    may not be bound yet.
    """
    sockets: list[socket.socket] = []
    try:
        for _ in LISTENED_ON:
            if len(sockets) == count:
                break
            port = LISTENED_ON[next(_port_counter) % len(LISTENED_ON)]
            sockets.append(socket.socket())
            try:
                sockets[-1].bind(("127.0.0.1", port))
            except OSError:
                sockets.pop().close()
        return tuple(bound.getsockname()[1] for bound in sockets)
    finally:
        for bound in sockets:
            bound.close()


def initdb(server: Server, *more: str) -> None:
    """Initialize a cluster with trust authentication on the socket and passwords over TCP."""
    program = server.binaries.directory / "initdb"
    run(
        [
            *server.become,
            program,
            *("-D", server.data_dir, "-U", SUPERUSER, "--encoding=UTF8", "--locale=C"),
            *("--auth-local=trust", "--auth-host=scram-sha-256", "--no-sync"),
            *more,
        ],
        timeout_s=60,
    )
    write_settings(server)


def write_settings(server: Server) -> None:
    """Append the server's address and `settings` to postgresql.conf, overriding earlier lines."""
    settings = {
        "listen_addresses": "127.0.0.1",
        "port": str(server.port),
        "unix_socket_directories": str(server.socket_dir),
        "wal_log_hints": "on",
        "dynamic_shared_memory_type": "mmap",  # a killed server leaves nothing in /dev/shm
        "max_connections": "50",
        "shared_buffers": "32MB",
        "log_line_prefix": "%m [%p] ",
        "cluster_name": server.name,
        **server.settings,
    }
    lines = "".join(f"{name} = {sql_literal(value)}\n" for name, value in settings.items())
    with (server.data_dir / "postgresql.conf").open("a") as file:
        file.write(f"\n# {server.name}\n{lines}")


def start(server: Server, *, timeout_s: int = 30) -> None:
    """Start the server and wait until it accepts connections."""
    options = ("-w", "-t", str(timeout_s), "-l", server.log)
    try:
        pg_ctl(server, "start", *options, timeout_s=timeout_s + 5)
    except PostgresFailed as failed:
        raise PostgresFailed(
            f"{failed}\nEnd of the server log:\n{_last_lines(server.log)}"
        ) from None


def _last_lines(log: Path, count: int = 10) -> str:
    try:
        return "\n".join(log.read_text(errors="replace").splitlines()[-count:])
    except OSError as error:
        return f"({error})"


def stop(server: Server, mode: str = "fast", *, timeout_s: int = 30) -> None:
    """Stop the server with `pg_ctl stop -m mode` and wait until it is down."""
    pg_ctl(server, "stop", "-w", "-m", mode, "-t", str(timeout_s), timeout_s=timeout_s + 5)


def pg_ctl(server: Server, action: str, *options: str | Path, timeout_s: float = 30) -> str:
    program = server.binaries.directory / "pg_ctl"
    return run(
        [*server.become, program, action, "-D", server.data_dir, *options], timeout_s=timeout_s
    )


def clone(primary: Server, standby: Server, *, user: str, passfile: Path) -> None:
    """Clone `primary` into `standby` over TCP as `user`, without starting the standby.

    `passfile` (libpq format, mode 0600) must remain in place, because `primary_conninfo` refers to
    it. The standby's name becomes its `application_name`.
    """
    conninfo = (
        f"host=127.0.0.1 port={primary.port} user={user} "
        f"passfile={passfile} application_name={standby.name}"
    )
    program = standby.binaries.directory / "pg_basebackup"
    run(
        [
            *standby.become,
            program,
            *("-d", conninfo, "-D", standby.data_dir),
            *("-R", "-X", "stream", "-c", "fast", "--no-sync"),
        ],
        timeout_s=120,
    )
    write_settings(standby)


def sql(
    server: Server, statement: str, *, database: str = "postgres", timeout_s: float = 30
) -> str:
    """Run SQL as the superuser, and return one line per row with `|` between columns."""
    return run(
        [
            server.binaries.directory / "psql",
            *("-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1"),
            *("-h", server.socket_dir, "-p", str(server.port), "-U", SUPERUSER, "-d", database),
        ],
        stdin=statement,
        timeout_s=timeout_s,
    )


def postmaster_pid(server: Server) -> int | None:
    """Return the PID in postmaster.pid, or None if the file is missing or stale."""
    try:
        pid = int((server.data_dir / "postmaster.pid").read_text().split("\n", 1)[0])
    except OSError, ValueError:
        return None
    return pid if pid in processes(server) else None


def processes(server: Server) -> tuple[int, ...]:
    """Return the PIDs of non-zombie processes whose working directory is the data directory."""
    wanted = str(server.data_dir.resolve())
    pids = []
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        try:
            if str((entry / "cwd").readlink()) == wanted and _state_letter(entry) not in "ZX":
                pids.append(int(entry.name))
        except OSError, IndexError:  # the process exited or belongs to another user
            continue
    return tuple(sorted(pids))


def _state_letter(process: Path) -> str:
    return (process / "stat").read_text().rpartition(") ")[2][0]


def signal_all(server: Server, number: signal.Signals) -> tuple[int, ...]:
    """Send a signal to every process of the server and return their PIDs."""
    pids = processes(server)
    for pid in pids:
        try:
            os.kill(pid, number)
        except ProcessLookupError:
            continue
    return pids


def kill(server: Server, *, timeout_s: float = 20) -> None:
    """Kill every process of the server. Raises PostgresFailed if one survives `timeout_s`."""
    segment = _shared_memory_id(server)

    def gone() -> bool:
        return not signal_all(server, signal.SIGKILL)

    wait_for(gone, f"all processes of {server.name} to exit", timeout_s=timeout_s)
    if segment is not None:
        ctypes.CDLL(None).shmctl(segment, _IPC_RMID, None)


def _shared_memory_id(server: Server) -> int | None:
    """Return the ID of the server's System V segment, from line 7 of postmaster.pid.

    A killed postmaster leaves this segment behind.
    """
    try:
        return int((server.data_dir / "postmaster.pid").read_text().split("\n")[6].split()[1])
    except OSError, ValueError, IndexError:
        return None


def wait_until_streaming(primary: Server, standby: Server, *, timeout_s: float = 30) -> None:
    """Wait until pg_stat_replication on the primary shows the standby as `streaming`."""
    statement = (
        "SELECT count(*) FROM pg_stat_replication "
        f"WHERE state = 'streaming' AND application_name = {sql_literal(standby.name)};"
    )
    wait_for(
        lambda: sql(primary, statement) == "1",
        f"{standby.name} streams from {primary.name}",
        timeout_s=timeout_s,
    )


def wait_for(condition: Callable[[], bool], what: str, *, timeout_s: float = 30) -> None:
    """Poll the condition every 20 ms until it holds. Raises PostgresFailed on a timeout."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            raise PostgresFailed(f"timed out after {timeout_s:g} s waiting for: {what}")
        time.sleep(0.02)
