"""A lab host that runs the distribution's PostgreSQL 15 as `postgres`, and a real sshd."""

import contextlib
import functools
import os
import pwd
import shutil
import signal
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

from failoverd.config.grants import grants
from failoverd.core.facts.versions import OLDEST_MAJOR
from tests.lab.harness.hosts.host import (
    MACHINE,
    Host,
    Process,
    signal_all,
    wait_for_processes,
    wait_until_listening,
)
from tests.lab.harness.machine import BIN_DIR, own_directory, run
from tests.lab.harness.network import NETWORK
from tests.support.waiting import NotYetError, wait_until

PORT = 5432
HOME = "/var/lib/postgresql"
DATA_DIR = f"{HOME}/15/main"
SOCKET_DIR = "/run/postgresql"
SERVER_LOG = f"{DATA_DIR}/log/postgresql.log"
START_LOG = f"{HOME}/start.log"
SHARED = "/mnt/shared"
"""Network storage that all database hosts of a lab have mounted."""

MONITOR_ROLE, MONITOR_PASSWORD = "failoverd", "the monitor's word"
REPLICATION_ROLE, REPLICATION_PASSWORD = "replicator", "the replicator's word"
APPLICATION_ROLE, APPLICATION_PASSWORD = "application", "the application's word"
DATABASE = "postgres"

NO_CONNECTION = 2
"""The exit status of psql if there is no server or it went away. Source: psql(1)."""

SETTINGS = {
    "listen_addresses": "*",
    "unix_socket_directories": SOCKET_DIR,
    "shared_buffers": "16MB",
    "wal_log_hints": "on",
    "max_wal_senders": "10",
    "max_replication_slots": "10",
    "logging_collector": "on",
    "log_filename": "postgresql.log",
    "log_line_prefix": "%m [%p] %a ",
    "timezone": "UTC",
    "log_timezone": "UTC",
}
SESSION = {
    "PGOPTIONS": "-c default_transaction_isolation=read\\ committed"
    " -c standard_conforming_strings=on"
}
"""Settings for the lab's own queries, so that they work whatever a server's defaults are."""
HBA = f"""
local all all peer
host all all 127.0.0.1/32 scram-sha-256
host all all {NETWORK} scram-sha-256
host replication {REPLICATION_ROLE} {NETWORK} scram-sha-256
"""


def quoted(value: str) -> str:
    return "'" + value.replace("'", "''") + "'"


# In single-user mode a newline ends a statement. The monitoring role gets the privileges that
# `failoverd grants` prints.
ROLES = f"""
{grants(OLDEST_MAJOR, MONITOR_ROLE)}
ALTER ROLE {MONITOR_ROLE} PASSWORD {quoted(MONITOR_PASSWORD)}
CREATE ROLE {REPLICATION_ROLE} LOGIN REPLICATION PASSWORD {quoted(REPLICATION_PASSWORD)}
GRANT EXECUTE ON FUNCTION pg_ls_dir(text, boolean, boolean) TO {REPLICATION_ROLE}
GRANT EXECUTE ON FUNCTION pg_stat_file(text, boolean) TO {REPLICATION_ROLE}
GRANT EXECUTE ON FUNCTION pg_read_binary_file(text) TO {REPLICATION_ROLE}
GRANT EXECUTE ON FUNCTION pg_read_binary_file(text, bigint, bigint, boolean) TO {REPLICATION_ROLE}
CREATE ROLE {APPLICATION_ROLE} LOGIN PASSWORD {quoted(APPLICATION_PASSWORD)}
CREATE TABLE ledger (id bigint PRIMARY KEY)
ALTER TABLE ledger OWNER TO {APPLICATION_ROLE}
"""
SSHD = """
Port 22
HostKey /etc/ssh/ssh_host_ed25519_key
PidFile /run/sshd.pid
UsePAM yes
PasswordAuthentication no
KbdInteractiveAuthentication no
PermitRootLogin no
PrintMotd no
AuthorizedKeysFile .ssh/authorized_keys
"""


LOCALE_OPTIONS = ("--locale=C.UTF-8", "-E", "UTF8")


@functools.cache
def template(bin_dir: str, tree: Path, read_only: tuple[Path, ...]) -> Path:
    """Return a new data directory with the lab's roles, table and pg_hba.conf, created once."""
    directory = own_directory("template")
    home = directory / "home"
    home.mkdir()
    give_to_postgres(home)
    inside = f"{HOME}/main"
    mounts = {"read_only": read_only, "writable": {HOME: home}, "tree": tree}
    with Host("template", "", directory, **mounts) as host:
        initialize(host, bin_dir, inside, home / "main")
    return home / "main"


def initialize(host: Host, bin_dir: str, inside: str, outside: Path) -> None:
    """Create a data directory for the lab. Its path differs inside and outside the host."""
    initdb = [f"{bin_dir}/initdb", "--no-sync", "-k"]
    host.run([*initdb, *LOCALE_OPTIONS, "-U", "postgres", "-D", inside], user="postgres")
    single = [f"{bin_dir}/postgres", "--single", "-D", inside, "-c", "log_min_messages=error"]
    # The default before version 14 is md5, which the lab's pg_hba.conf rejects.
    single += ["-c", "password_encryption=scram-sha-256", DATABASE]
    result = host.run(single, user="postgres", input=ROLES)
    if "ERROR" in result.stdout + result.stderr:
        raise AssertionError(f"the lab's roles were refused:\n{result.stdout}{result.stderr}")
    (outside / "pg_hba.conf").write_text(HBA)


def give_to_postgres(path: Path) -> None:
    account = pwd.getpwnam("postgres")
    os.chown(path, account.pw_uid, account.pw_gid)


class DatabaseHost(Host):
    port = PORT
    data_dir = DATA_DIR
    bin_dir = BIN_DIR
    tree = MACHINE
    socket_dir = SOCKET_DIR
    server_log = SERVER_LOG
    read_only: Sequence[Path] = ()
    """Additional directories of the machine to mount read-only at their own paths."""
    down_at: float | None = None
    """The Unix time at which a test killed or suspended the server, unless it undid that."""

    def __init__(self, name: str, address: str, directory: Path) -> None:
        self.home = directory / "home"
        self.ssh = directory / "ssh"
        for path in (self.home, self.ssh):
            path.mkdir(parents=True)
        give_to_postgres(self.home)
        shared = directory.parent / "shared"
        shared.mkdir(exist_ok=True)
        writable = {HOME: self.home, "/etc/ssh": self.ssh, SHARED: shared}
        super().__init__(
            name, address, directory, read_only=self.read_only, writable=writable, tree=self.tree
        )
        self.run(["install", "-d", "-o", "postgres", "-g", "postgres", "-m", "2775", SOCKET_DIR])

    # The host's sshd

    def start_sshd(self, public_key: str) -> None:
        """Let the owner of `public_key` log in as `postgres`."""
        key = self.ssh / "ssh_host_ed25519_key"
        run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", self.name, "-f", key])
        (self.ssh / "sshd_config").write_text(SSHD)
        folder = self.home / ".ssh"
        folder.mkdir(mode=0o700)
        authorized = folder / "authorized_keys"
        authorized.write_text(public_key)
        authorized.chmod(0o600)
        for path in (folder, authorized):
            give_to_postgres(path)
        self.run_sshd()

    def run_sshd(self) -> None:
        """Start sshd and wait until it listens, since it daemonizes before that."""
        self.run(["/usr/sbin/sshd", "-E", "/var/log/sshd.log"])
        wait_until_listening(self, 22)

    def let_in(self, user: str, public_key: str) -> None:
        """Also let the owner of `public_key` log in as `user`."""
        home = self.environment(user)["HOME"]
        self.run(["install", "-d", "-o", user, "-g", user, "-m", "700", home, f"{home}/.ssh"])
        script = 'umask 077; cat >"$HOME/.ssh/authorized_keys"'
        self.run(["sh", "-c", script], user=user, input=public_key)

    def may_sudo(self, line: str) -> None:
        """Replace the host's only sudo rule. An empty line allows nothing."""
        file = "/etc/sudoers.d/lab"
        self.run(["sh", "-c", f"umask 227; rm -f {file}; cat >{file}"], input=f"{line}\n")

    @property
    def known_hosts_line(self) -> str:
        public = (self.ssh / "ssh_host_ed25519_key.pub").read_text().split()
        return f"{self.address} {public[0]} {public[1]}\n"

    # Its server

    def data_from_inside(self, link: str) -> str:
        """Return the target of a symbolic link in the data directory."""
        return self.run(["readlink", f"{DATA_DIR}/{link}"]).stdout.strip()

    @property
    def data(self) -> Path:
        """Return the path of the data directory outside the host."""
        return self.home / Path(DATA_DIR).relative_to(HOME)

    def create_data_directory(self) -> None:
        self.data.parent.mkdir(mode=0o700, exist_ok=True)
        give_to_postgres(self.data.parent)
        run(
            [
                "cp",
                "-a",
                "--reflink=auto",
                template(self.bin_dir, self.tree, tuple(self.read_only)),
                self.data,
            ]
        )

    def initdb_primary(self, settings: Mapping[str, str] | None = None) -> None:
        """Start a primary with the lab's roles. All such primaries share one system identifier."""
        self.create_data_directory()
        self.configure({**SETTINGS, "cluster_name": self.name, **(settings or {})})
        self.start()

    def clone_from(
        self,
        upstream: DatabaseHost,
        *,
        slot: str | None = None,
        application_name: str | None = None,
        settings: Mapping[str, str] | None = None,
        start: bool = True,
    ) -> None:
        """Clone `upstream` and wait until this standby streams. If `slot` is given, create it."""
        conninfo = (
            f"host={upstream.address} port={PORT} user={REPLICATION_ROLE} "
            f"application_name={application_name or self.name}"
        )
        command = [
            f"{self.bin_dir}/pg_basebackup",
            "-D",
            DATA_DIR,
            "-R",
            "-X",
            "stream",
            "-d",
            conninfo,
        ]
        if slot is not None:
            command += ["-C", "-S", slot]
        password = {"PGPASSWORD": REPLICATION_PASSWORD}
        self.run([*command, "-c", "fast", "--no-sync"], user="postgres", env=password)
        shutil.rmtree(self.data / "log", ignore_errors=True)
        self.configure({"cluster_name": self.name, **(settings or {})})
        if start:
            self.start()
            self.wait_until_streaming()

    def configure(self, settings: Mapping[str, str]) -> None:
        """Append settings to postgresql.conf. They apply at the next start or `reload`."""
        with (self.data / "postgresql.conf").open("a") as conf:
            conf.writelines(f"{name} = {quoted(value)}\n" for name, value in settings.items())

    def reload(self) -> None:
        self.pg_ctl("reload")

    def start(self) -> None:
        self.pg_ctl("start", "-w", "-t", "30", "-s", "-l", START_LOG)

    def pg_ctl_stop(self, mode: str = "fast", timeout_s: int = 30) -> None:
        """Stop the server with pg_ctl and wait until it has stopped."""
        self.pg_ctl("stop", "-m", mode, "-w", "-t", str(timeout_s), "-s")

    def pg_ctl(self, *words: str) -> None:
        self.down_at = None
        # Redirect the output to a file, or a started server would hold our pipe open.
        script = '"$@" >"$HOME/pg_ctl.log" 2>&1 </dev/null'
        command = ["sh", "-c", script, "sh", f"{self.bin_dir}/pg_ctl", *words[:1], "-D", DATA_DIR]
        result = self.run([*command, *words[1:]], user="postgres", check=False)
        if result.returncode != 0:
            logs = [
                self.home / "pg_ctl.log",
                self.home / "start.log",
                self.data / "log/postgresql.log",
            ]
            tails = "\n".join(tail(path) for path in logs)
            raise AssertionError(f"pg_ctl {' '.join(words)} on {self.name} failed:\n{tails}")

    def sql(self, statement: str, *, timeout_s: float = 30) -> str:
        """Run SQL as the superuser over the Unix socket, and return psql's unaligned output."""
        command = [f"{self.bin_dir}/psql", "-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1"]
        command += ["-h", SOCKET_DIR, "-p", str(PORT), DATABASE]
        result = self.run(
            command, user="postgres", input=statement, timeout_s=timeout_s, check=False, env=SESSION
        )
        if result.returncode == NO_CONNECTION:
            raise NotYetError(f"{self.name}: {result.stderr}")
        assert result.returncode == 0, f"{self.name}: {statement}\n{result.stdout}{result.stderr}"
        return result.stdout.rstrip("\n")

    def wait_until_streaming(self, timeout_s: float = 30) -> None:
        wait_until(
            lambda: self.sql("select status from pg_stat_wal_receiver") == "streaming",
            timeout_s,
            f"{self.name} streams",
            evidence=lambda: tail(self.data / "log/postgresql.log"),
        )

    def wait_for_sql(self, statement: str, answer: str, timeout_s: float = 30) -> None:
        answers = ["nothing yet"]

        def matches() -> bool:
            answers.append(self.sql(statement))
            return answers[-1] == answer

        what = f"{statement!r} answers {answer!r} on {self.name}"
        wait_until(matches, timeout_s, what, evidence=lambda: f"but {answers[-1]!r}")

    @property
    def in_recovery(self) -> bool:
        return self.sql("select pg_is_in_recovery()") == "t"

    @property
    def timeline(self) -> int:
        """Return the timeline of the WAL being written. This works only on a primary."""
        return int(self.sql("select pg_walfile_name(pg_current_wal_lsn())")[:8], 16)

    def timeline_starts(self) -> list[tuple[int, float]]:
        """Return each timeline that has a history file here, with the time of that file."""
        starts = []
        with contextlib.suppress(OSError):  # A test or a rejoin may be removing the files.
            for file in self.data.glob("pg_wal/*.history"):
                starts.append((int(file.stem, 16), file.stat().st_mtime))  # noqa: PERF401
        return starts

    @property
    def server_log_text(self) -> str:
        path = self.data / "log/postgresql.log"
        return path.read_text(errors="replace") if path.exists() else ""

    # Faults

    @property
    def postmaster(self) -> Process | None:
        """Return the postmaster process, or None if it is not running."""
        try:
            pid = int((self.data / "postmaster.pid").read_text().split("\n", 1)[0])
        except OSError, ValueError:  # the file is missing or incomplete
            return None
        alive = (process for process in self.processes("postgres") if process.state != "Z")
        return next((process for process in alive if process.pid == pid), None)

    def kill9_postmaster(self) -> None:
        """Send SIGKILL to the postmaster only. Its children notice and exit."""
        postmaster = self.postmaster
        assert postmaster is not None, f"no postmaster runs on {self.name}"
        os.kill(postmaster.outer_pid, signal.SIGKILL)

    def kill9_all(self) -> None:
        """Send SIGKILL to every process of the server."""
        signal_all(self, "postgres", signal.SIGKILL)
        self.down_at = time.time()
        wait_until(lambda: not self.processes("postgres"), 20, f"{self.name} has no server left")

    def sigstop_all(self) -> None:
        """Suspend every process of the server. Its ports stay open, but nothing responds."""

        def stopped() -> bool:
            signal_all(self, "postgres", signal.SIGSTOP)
            return {process.state for process in self.processes("postgres")} <= {"T", "Z"}

        wait_until(stopped, 20, f"the server of {self.name} is frozen")
        self.down_at = time.time()

    def sigstop_postmaster(self) -> None:
        """Suspend only the postmaster. New connections hang, while open sessions keep working."""
        postmaster = self.postmaster
        assert postmaster is not None, f"no postmaster runs on {self.name}"
        os.kill(postmaster.outer_pid, signal.SIGSTOP)

    def sigstop_replay(self) -> None:
        """Suspend the startup process, so that a promotion cannot complete."""
        pid = int(self.sql("select pid from pg_stat_activity where backend_type = 'startup'"))
        (startup,) = [process for process in self.processes("postgres") if process.pid == pid]
        os.kill(startup.outer_pid, signal.SIGSTOP)

    def sigcont_all(self) -> None:
        self.down_at = None
        signal_all(self, "postgres", signal.SIGCONT)
        wait_for_processes(self, "postgres", "RSDIZ", 20)


def tail(path: Path, lines: int = 30) -> str:
    if not path.exists():
        return f"(no {path.name})"
    last = path.read_text(errors="replace").splitlines()[-lines:]
    return "\n".join([f"--- {path.name}", *last])
