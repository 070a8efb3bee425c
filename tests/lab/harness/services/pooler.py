"""The distribution's PgBouncer on a separate lab host, in front of the servers."""

import itertools
import signal
import subprocess
from pathlib import Path
from typing import Any, Self

from tests.lab.harness.hosts.host import Host, signal_all, wait_until_listening
from tests.lab.harness.hosts.monitor import Monitor
from tests.lab.harness.hosts.server import (
    APPLICATION_PASSWORD,
    APPLICATION_ROLE,
    DATABASE,
    PORT,
    SSHD,
    DatabaseHost,
    give_to_postgres,
)
from tests.lab.harness.lab import Lab
from tests.lab.harness.machine import BIN_DIR, run
from tests.support.waiting import wait_until

ADDRESS = "192.0.2.61"
DIRECTORY = "/etc/pooler"
ADMIN, ADMIN_PASSWORD = "failoverd_admin", "the pooler's word"
SETTINGS = """
%include {directory}/databases.ini
[pgbouncer]
listen_addr = *
listen_port = {port}
unix_socket_dir =
auth_type = plain
auth_file = {directory}/users
admin_users = {admin}
pool_mode = {mode}
server_login_retry = {login_retry_s}
logfile = {directory}/log
pidfile = {directory}/pid
"""
USERS = f'"{ADMIN}" "{ADMIN_PASSWORD}"\n"{APPLICATION_ROLE}" "{APPLICATION_PASSWORD}"\n'


class Pooler(Host):
    """A PgBouncer that starts with no databases. failoverd writes its databases file over SSH."""

    def __init__(
        self,
        lab: Lab,
        *,
        mode: str = "transaction",
        monitor: Monitor | None = None,
        login_retry_s: int = 1,
    ) -> None:
        self.folder, self.ssh = lab.directory / "pooler-files", lab.directory / "pooler-ssh"
        self.home = lab.directory / "pooler-home"
        for path in (self.folder, self.ssh, self.home):
            path.mkdir()
            give_to_postgres(path)
        writable = {DIRECTORY: self.folder, "/etc/ssh": self.ssh, "/var/lib/postgresql": self.home}
        super().__init__("pooler", ADDRESS, lab.directory / "pooler", writable=writable)
        lab.keep(self)
        lab.network.connect(self)
        settings = SETTINGS.format(
            directory=DIRECTORY, port=PORT, admin=ADMIN, mode=mode, login_retry_s=login_retry_s
        )
        for name, text in (("settings", settings), ("users", USERS), ("databases.ini", "")):
            (self.folder / name).write_text(text)
            give_to_postgres(self.folder / name)
        self._start_sshd(monitor or lab.monitor)

    def _start_sshd(self, monitor: Monitor) -> None:
        key = self.ssh / "ssh_host_ed25519_key"
        run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", self.name, "-f", key])
        (self.ssh / "sshd_config").write_text(SSHD)
        authorized = self.home / ".ssh" / "authorized_keys"
        authorized.parent.mkdir(mode=0o700)
        authorized.write_text(monitor.public_key)
        authorized.chmod(0o600)
        for path in (authorized.parent, authorized):
            give_to_postgres(path)
        self.run(["/usr/sbin/sshd", "-E", "/var/log/sshd.log"])
        wait_until_listening(self, 22)
        monitor.trust(self)  # type: ignore[arg-type]

    @property
    def known_hosts_line(self) -> str:
        public = (self.ssh / "ssh_host_ed25519_key.pub").read_text().split()
        return f"{self.address} {public[0]} {public[1]}\n"

    def start(self) -> None:
        self.run(["/usr/sbin/pgbouncer", "-q", "-d", f"{DIRECTORY}/settings"], user="postgres")
        wait_until_listening(self, PORT)

    def kill(self) -> None:
        signal_all(self, "pgbouncer", signal.SIGKILL)
        wait_until(lambda: not self.processes("pgbouncer"), 20, "PgBouncer is gone")
        (self.folder / "pid").unlink(missing_ok=True)

    def console(self, command: str) -> str:
        """Run a command on the admin console and return its output."""
        words = ["psql", "-X", "-A", "-t", "-h", ADDRESS, "-p", str(PORT), "-U", ADMIN]
        return self.run(
            [*words, "-d", "pgbouncer", "-c", command], env={"PGPASSWORD": ADMIN_PASSWORD}
        ).stdout

    @property
    def paused(self) -> bool:
        rows = [row.split("|") for row in self.console("SHOW DATABASES").splitlines()]
        return any(row[0] == DATABASE and row[-2] == "1" for row in rows)

    @property
    def databases(self) -> str:
        return (self.folder / "databases.ini").read_text()


def target(lab: Lab, monitor: Monitor | None = None, **more: Any) -> dict[str, Any]:
    """Return the `redirect` configuration entry for this PgBouncer."""
    (monitor or lab.monitor).private_file("pooler", ADMIN_PASSWORD + "\n")
    return {
        "pgbouncer": {
            "host": ADDRESS,
            "port": PORT,
            "user": ADMIN,
            "password": {"file": "/etc/failoverd/pooler"},
            "sslmode": "disable",
            "databases": {DATABASE: f"dbname={DATABASE}"},
            "file": f"{DIRECTORY}/databases.ini",
            **more,
        }
    }


PSQL = [
    "env", f"PGPASSWORD={APPLICATION_PASSWORD}", f"{BIN_DIR}/psql", "-XqAt", "-h", ADDRESS,
    "-U", APPLICATION_ROLE, DATABASE,
]  # fmt: skip
OPEN_TRANSACTIONS = "from pg_stat_activity where state = 'idle in transaction'"


def open_transaction(lab: Lab, primary: DatabaseHost) -> subprocess.Popen[str]:
    """Open a transaction through PgBouncer, which holds a server connection until it ends."""
    session = lab.app.spawn(PSQL)
    session.stdin.write("begin; select 1;\n")
    session.stdin.flush()
    primary.wait_for_sql(f"select count(*) {OPEN_TRANSACTIONS}", "1")
    return session


class PooledClients:
    """Clients that commit through PgBouncer for the duration of a block, and never retry."""

    _WRITE = (
        "insert into ledger values (-(random() * 1e18)::bigint)"
        " returning id, inet_server_addr(), extract(epoch from clock_timestamp())"
    )
    _LOOP = 'until [ -e /tmp/stop ]; do "$@" >>/tmp/commits 2>>/tmp/errors; sleep 0.1; done'

    def __init__(self, lab: Lab) -> None:
        self._host = lab.app

    def __enter__(self) -> Self:
        self._host.run(["sh", "-c", "rm -f /tmp/stop; : >/tmp/commits; : >/tmp/errors"])
        command = ["sh", "-c", self._LOOP, "sh", *PSQL, "-c", self._WRITE]
        self._loops = [self._host.spawn(command) for _ in range(2)]
        self.wait_for_commits()
        return self

    def __exit__(self, *_: object) -> None:
        self._host.run(["touch", "/tmp/stop"])
        for loop in self._loops:
            loop.communicate(timeout=40)

    def _lines(self, name: str) -> list[str]:
        return Path(f"/proc/{self._host.init_pid}/root/tmp/{name}").read_text().splitlines()

    @property
    def errors(self) -> list[str]:
        return self._lines("errors")

    def times(self, server: DatabaseHost | None = None) -> list[float]:
        """Return the times of the commits on one server, or on all."""
        rows = (line.split("|") for line in self._lines("commits"))
        return sorted(float(at) for _, where, at in rows if not server or where == server.address)

    @property
    def longest_stall_s(self) -> float:
        return max(later - earlier for earlier, later in itertools.pairwise(self.times()))

    def wait_for_commits(self, server: DatabaseHost | None = None) -> None:
        goal = len(self.times(server)) + 5
        wait_until(lambda: len(self.times(server)) >= goal, 60, "PgBouncer's clients commit")

    def assert_nothing_lost(self, server: DatabaseHost) -> None:
        acknowledged = {line.partition("|")[0] for line in self._lines("commits")}
        lost = acknowledged - set(server.sql("select id from ledger where id < 0").split())
        assert not lost, f"lost commits: {len(lost)}, such as {min(lost)}"
