"""Sets up a primary and a standby on loopback, and injects faults."""

import enum
import os
import secrets
import shutil
import signal
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import get_args

import yaml

from failoverd.config.grants import grants
from failoverd.config.models import Manager
from failoverd.core.facts.keeper import KEEPER_PREFIX
from failoverd.core.readiness.recovery_checks import WITHOUT_GATE
from failoverd.demo import postgres
from failoverd.demo.postgres import SUPERUSER, Binaries, Server

CLUSTER = "demo"
TABLE = "demo_entry"
MONITOR = "failoverd"
APPLICATION = "application"
REPLICATOR = "replicator"


class Fault(enum.Enum):
    """A fault to inject into the primary."""

    CRASH = "SIGKILL to the postmaster of the primary"
    HANG = "SIGSTOP to every process of the primary: its port stays open but does not respond"
    STOP = "pg_ctl stop -m fast on the primary: a clean shutdown without a restart"
    DISK = "SIGKILL to every process of the primary, and its WAL and tables are deleted"


@dataclass(frozen=True, slots=True)
class Pair:
    directory: Path
    servers: tuple[Server, Server]
    """The primary and the standby, in that order."""
    passwords: Mapping[str, str]
    """The password of each role."""

    @property
    def primary(self) -> Server:
        return self.servers[0]

    @property
    def standby(self) -> Server:
        return self.servers[1]

    @property
    def passfile(self) -> Path:
        """Return the path of the libpq password file for replication."""
        return self.directory / "pgpass"

    @property
    def password_file(self) -> Path:
        """Return the path of the file with the monitoring role's password."""
        return self.directory / "monitor-password"

    @property
    def replication_file(self) -> Path:
        """Return the path of the file with the replication role's password, for the keeper."""
        return self.directory / "replication-password"


def lay_out(directory: Path, binaries: Binaries) -> Pair:
    """Create the directories and password files, without initializing the servers."""
    settings = {"wal_keep_size": "256MB"}  # The standby has no slot to catch up with.
    primary, standby = (
        Server(name, binaries, directory / name, port, directory / name, settings=settings)
        for name, port in zip(("pg1", "pg2"), postgres.free_ports(2), strict=True)
    )
    passwords = {user: secrets.token_urlsafe(18) for user in (MONITOR, APPLICATION, REPLICATOR)}
    pair = Pair(directory, (primary, standby), passwords)
    for server in pair.servers:
        server.directory.mkdir(mode=0o700)
    for file, text in (
        (pair.passfile, f"127.0.0.1:*:*:{REPLICATOR}:{passwords[REPLICATOR]}\n"),
        (pair.password_file, f"{passwords[MONITOR]}\n"),
        (pair.replication_file, f"{passwords[REPLICATOR]}\n"),
    ):
        file.touch(mode=0o600)
        file.write_text(text)
    return pair


def bring_up(pair: Pair) -> None:
    """Initialize and start both servers, with roles and a table."""
    postgres.initdb(pair.primary)
    postgres.start(pair.primary)
    major = pair.primary.binaries.major
    postgres.sql(
        pair.primary,
        f"""
        {grants(major, MONITOR, managed=True, password=pair.passwords[MONITOR])}
        CREATE ROLE {REPLICATOR} LOGIN REPLICATION PASSWORD '{pair.passwords[REPLICATOR]}';
        CREATE ROLE {APPLICATION} LOGIN PASSWORD '{pair.passwords[APPLICATION]}';
        CREATE TABLE {TABLE} (
            n bigint PRIMARY KEY,
            written_at timestamptz NOT NULL DEFAULT clock_timestamp()
        );
        ALTER TABLE {TABLE} OWNER TO {APPLICATION};
        """,
    )
    postgres.clone(pair.primary, pair.standby, user=REPLICATOR, passfile=pair.passfile)
    postgres.start(pair.standby)
    postgres.wait_until_streaming(pair.primary, pair.standby)


def write_configuration(pair: Pair, port: int) -> Path:
    """Write the demo's `config.yaml` and create the directories that it names."""
    state = pair.directory / "state"
    # Each server gets its own directory for failoverd's state, as if it ran on a separate host.
    host_states = {server.name: server.directory / "host-state" for server in pair.servers}
    for directory in (state, *host_states.values()):
        directory.mkdir(mode=0o700)
    nodes = {
        server.name: {
            "host": "127.0.0.1",
            "postgres": {
                "port": server.port,
                "data_dir": str(server.data_dir),
                "socket_dir": str(server.socket_dir),
                "server_log": str(server.log),
                "host_state_dir": str(host_states[server.name]),
            },
        }
        for server in pair.servers
    }
    cluster: dict[str, object] = {
        "transport": "local",
        "nodes": nodes,
        "postgres": {
            "bin_dir": str(pair.primary.binaries.directory),
            "superuser": SUPERUSER,
            "become": list(pair.primary.become),
            # The demo has just created these servers, so no failover manager on this machine
            # manages them.
            "unrelated_managers": list(get_args(Manager)),
        },
        "sql": {"user": MONITOR, "password_file": str(pair.password_file), "sslmode": "disable"},
        "replication": {
            "user": REPLICATOR,
            "password_file": str(pair.replication_file),
            "sslmode": "disable",
        },
        # No service starts these servers, so they have no start gate and no dead-man switch.
        "accept_differences": [WITHOUT_GATE],
        "fencing": {"ladder": ["stop"]},
        "rejoin": "manual",  # The demo ends with the failover.
    }
    daemon = {
        "listen": f"127.0.0.1:{port}",
        "control_socket": str(pair.directory / "control.sock"),
        "state_dir": str(state),
        "log": {"format": "json", "level": "info"},
    }
    path = pair.directory / "config.yaml"
    path.write_text(
        yaml.safe_dump({"clusters": {CLUSTER: cluster}, "daemon": daemon}, sort_keys=False)
    )
    return path


def is_keeper_synchronous(pair: Pair) -> bool:
    query = (
        "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'"
        f" AND starts_with(application_name, '{KEEPER_PREFIX}');"
    )
    return postgres.sql(pair.primary, query) == "1"


def cut_off_standby(pair: Pair) -> None:
    """Suspend the standby's WAL sender, so that no further commit reaches it."""
    query = f"SELECT pid FROM pg_stat_replication WHERE application_name = '{pair.standby.name}';"
    os.kill(int(postgres.sql(pair.primary, query)), signal.SIGSTOP)


def inject(pair: Pair, fault: Fault) -> None:
    """Crash, hang, stop or destroy the primary, according to `fault`.

    A crash and a hang only send a signal. The other faults wait until the server is down.
    """
    match fault:
        case Fault.CRASH:
            postmaster = postgres.postmaster_pid(pair.primary)
            if postmaster is None:
                raise postgres.PostgresFailed("the primary has no postmaster to kill")
            os.kill(postmaster, signal.SIGKILL)
        case Fault.HANG:
            postgres.signal_all(pair.primary, signal.SIGSTOP)
        case Fault.STOP:
            postgres.stop(pair.primary, "fast")
        case Fault.DISK:
            # The files go first, or the failover could read them. The control file stays: without
            # it, only a fence that cuts the power could prove that the server is down for good.
            postgres.signal_all(pair.primary, signal.SIGSTOP)
            for name in ("pg_wal", "base"):
                shutil.rmtree(pair.primary.data_dir / name)
            postgres.kill(pair.primary)


def take_down(pair: Pair) -> None:
    """Kill all processes of both servers."""
    for server in reversed(pair.servers):
        postgres.kill(server)


def timeline(server: Server) -> int:
    """Return a primary's current timeline from SQL, as pg_control lags behind a promotion."""
    segment = postgres.sql(server, "SELECT pg_walfile_name(pg_current_wal_lsn());")
    return int(segment[:8], 16)


def committed(server: Server) -> frozenset[int]:
    """Return the numbers of the rows that a server has in the demo's table."""
    return frozenset(map(int, postgres.sql(server, f"SELECT n FROM {TABLE};").split()))
