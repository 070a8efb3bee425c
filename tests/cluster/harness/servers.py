"""Real PostgreSQL servers for tests, copied from one template per major version.

`Server` and its basic operations are in failoverd.demo.postgres. This module adds what only tests
need: trust authentication on loopback, standbys, and a client for the host program.
"""

import contextlib
import functools
import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest

from failoverd.core.facts.cluster import HostFacts
from failoverd.core.facts.values import Instant, NodeName
from failoverd.demo import postgres, unprivileged
from failoverd.demo.binaries import of_conda_forge, of_this_machine
from failoverd.demo.postgres import Binaries, PostgresFailed, Server
from failoverd.transport.host import Host, HostAnswer
from failoverd.transport.host_facts import host_facts
from failoverd.transport.local import LocalHost

TRUST = "host all all 127.0.0.1/32 trust\nhost replication all 127.0.0.1/32 trust\n"
CALL_LIMIT_S = 30.0
A_MINUTE_EACH = {"fast_seconds": "60", "immediate_seconds": "60"}
"""Stop timeouts longer than CALL_LIMIT_S: a stop that waits for either signal fails the call."""
PARALLEL_CLONES = 3


def monotonic() -> Instant:
    return Instant(time.monotonic())


MEMORY = Path("/dev/shm")
ENOUGH_BYTES = 4 << 30


def fast_directory() -> Path:
    """Return /dev/shm if it has room, else /tmp.

    These tests need no durability, and an fsync on disk can take a second.
    """
    with contextlib.suppress(OSError):
        if os.access(MEMORY, os.W_OK | os.X_OK) and shutil.disk_usage(MEMORY).free > ENOUGH_BYTES:
            return MEMORY
    return Path("/tmp")


@contextlib.contextmanager
def short_directory(below: Path = Path("/tmp")) -> Iterator[Path]:
    """Yield a world-readable temporary directory whose path is short enough for Unix sockets."""
    with tempfile.TemporaryDirectory(prefix="fo-", dir=below) as directory:
        path = Path(directory)
        path.chmod(0o755)
        yield path


@contextlib.contextmanager
def foreign_history_file(standby: Server) -> Iterator[None]:
    """Add the timeline history file that an unrelated restore would leave in a shared archive."""
    file = standby.data_dir / "pg_wal" / "00000002.history"
    file.write_text("1\t0/1000000\tno recovery target specified\n")
    file.chmod(0o644)
    yield
    file.unlink()


@dataclass(frozen=True, slots=True)
class Installation:
    """The binaries of one major version, the prefix to run them with, and an empty cluster."""

    binaries: Binaries
    become: tuple[str, ...]
    template: Path

    def server(self, name: str, place: Path, **settings: str) -> Server:
        """Describe a server that has no data directory yet and is not started."""
        (port,) = postgres.free_ports(1)
        home = place / name
        home.mkdir(mode=0o755)
        if self.become:
            chown_to_server_user(home)
        return Server(name, self.binaries, home, port, home, self.become, settings)


@functools.cache
def as_another_user() -> tuple[str, ...]:
    """Return the command prefix for programs that refuse to run as root.

    The prefix switches user instead of entering a user namespace. Otherwise a demo running in its
    own namespace in a parallel test would treat these servers as its user's, but lack permission to
    inspect them.
    """
    return unprivileged.prefixes()[-1] if unprivileged.needed() else ()


def chown_to_server_user(path: Path) -> None:
    """Make the user that `as_another_user` switches to the owner of `path`."""
    user = unprivileged.another_user()
    os.chown(path, user.pw_uid, user.pw_gid)


def create_installation(binaries: Binaries, place: Path) -> Installation:
    installation = Installation(binaries, as_another_user(), place / "template" / "data")
    template = installation.server("template", place)
    postgres.initdb(template)
    hba = template.data_dir / "pg_hba.conf"
    hba.write_text(TRUST + hba.read_text())
    return installation


def start(server: Server, *, timeout_s: int = 30) -> None:
    """Start a server again, first waiting until a killed postmaster has been reaped."""
    gone = f"the end of {server.name}'s dead postmaster"
    postgres.wait_for(lambda: not _unreaped(server), gone)
    postgres.start(server, timeout_s=timeout_s)


def _unreaped(server: Server) -> bool:
    """Return whether a lock file names a dead postmaster that PostgreSQL treats as alive.

    Some init processes are slow to reap. CreateLockFile in src/backend/utils/init/miscinit.c checks
    with kill(pid, 0).
    """
    locks = (server.data_dir / "postmaster.pid", server.socket_dir / f".s.PGSQL.{server.port}.lock")
    for lock in locks:
        try:
            pid = int(lock.read_text().split("\n", 1)[0])
            if state_letter(pid) in "ZX" or _is_exiting(pid):
                return True
        except OSError, ValueError, IndexError:
            continue
    return False


def _is_exiting(pid: int) -> bool:
    """Return whether a process has lost its working directory, as it does before it is a zombie."""
    try:
        Path(f"/proc/{pid}/cwd").readlink()
    except FileNotFoundError:
        return True
    return False


def start_primary(
    installation: Installation, place: Path, name: str = "pg1", **settings: str
) -> Server:
    server = installation.server(name, place, **settings)
    subprocess.run(["cp", "-a", installation.template, server.data_dir], check=True, timeout=60)
    postgres.write_settings(server)
    postgres.start(server)
    return server


def start_standby(
    installation: Installation, place: Path, primary: Server, name: str = "pg2", **settings: str
) -> Server:
    """Create a standby of `primary` and wait until it streams."""
    server = installation.server(name, place, **settings)
    follow(primary, server, place)
    return server


def follow(primary: Server, server: Server, place: Path) -> None:
    """Clone `primary` into `server`, start it and wait until it streams."""
    passfile = place / "pgpass"
    passfile.touch(mode=0o600)
    postgres.clone(primary, server, user=postgres.SUPERUSER, passfile=passfile)
    postgres.start(server)
    postgres.wait_until_streaming(primary, server)


@contextlib.contextmanager
def cluster(installation: Installation, *standbys: str, **settings: str) -> Iterator[Cluster]:
    """Run a primary pg1 and the named standbys. Tests share it by each using one standby."""
    settings = {"max_wal_senders": "30", "wal_keep_size": "256MB", **settings}
    with short_directory(fast_directory()) as place, contextlib.ExitStack() as cleanup:
        pg1 = start_primary(installation, place, **settings)
        cleanup.callback(end, pg1)
        by_name = {name: installation.server(name, place, **settings) for name in standbys}
        for standby in by_name.values():
            cleanup.callback(end, standby)
        with ThreadPoolExecutor(PARALLEL_CLONES) as pool:
            list(pool.map(lambda standby: follow(pg1, standby, place), by_name.values()))
        yield Cluster(pg1, by_name)


@dataclass(frozen=True, slots=True)
class Cluster:
    pg1: Server
    standbys: Mapping[str, Server]

    def __getitem__(self, name: str) -> Server:
        return self.standbys[name]


RETRIES_SOON = {"wal_retrieve_retry_interval": "200ms"}
"""Settings that make a standby retry WAL retrieval sooner than the default of 5 s."""


def end(server: Server) -> None:
    postgres.kill(server)
    shutil.rmtree(server.directory, ignore_errors=True)


@functools.cache
def binaries_by_major() -> list[Binaries]:
    """Return the pinned binaries first, then other major versions installed on this machine."""
    installed = of_this_machine()
    try:
        pinned = of_conda_forge()
    except PostgresFailed:
        if not installed:
            raise
        return list(installed)
    return [pinned, *(binaries for binaries in installed if binaries.major != pinned.major)]


def each_major() -> list[Any]:
    """Return one parameter per major version, with all but the first marked `long`."""
    newest, *older = binaries_by_major()
    later = [pytest.param(b, id=f"postgresql-{b.major}", marks=pytest.mark.long) for b in older]
    return [pytest.param(newest, id=f"postgresql-{newest.major}"), *later]


@dataclass(frozen=True, slots=True)
class HostClient:
    """Calls the host program for one server.

    `act` adds the identity, deadline and epoch arguments that state-changing verbs require.
    """

    host: Host
    arguments: Mapping[str, str]

    async def call(self, verb: str, **more: str) -> HostAnswer:
        return await self.host.call(verb, {**self.arguments, **more}, timeout_s=CALL_LIMIT_S)

    async def facts(self) -> HostFacts:
        answer = await self.call("status", system_identifier="")
        facts = host_facts(answer, monotonic())
        assert facts is not None, answer.run.output
        return facts

    async def act(self, verb: str, **more: str) -> HostAnswer:
        facts = await self.facts()
        authorization = {
            "system_identifier": facts.system_identifier,
            "boot_id": facts.boot_id,
            "expires": str(int((facts.uptime_s + CALL_LIMIT_S) * 100)),
            "epoch": "7",
            "incident": "7",
        }
        return await self.call(verb, **{**authorization, **more})

    def over(self, host: Host) -> HostClient:
        return replace(self, host=host)


def host_client(server: Server, host: Host | None = None) -> HostClient:
    arguments = {
        "data_dir": str(server.data_dir),
        "bin_dir": str(server.binaries.directory),
        "port": str(server.port),
        "socket_dir": str(server.socket_dir),
        "superuser": postgres.SUPERUSER,
        "become": " ".join(server.become),
        "state_dir": str(server.directory / "host-state"),
        "unrelated_managers": "repmgrd patroni",  # Other tests and benchmarks start them.
    }
    return HostClient(host or LocalHost(NodeName(server.name), monotonic), arguments)


def start_committing(server: Server) -> subprocess.Popen[bytes]:
    """Start a session whose backend keeps committing even after its postmaster dies."""
    postgres.sql(server, "create table if not exists busy (n bigint);")
    psql = server.binaries.directory / "psql"
    client = subprocess.Popen(
        [psql, "-X", "-q", "-h", server.socket_dir, "-p", str(server.port), "-U", "postgres"],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        env=postgres.clean_environment(),
    )
    assert client.stdin is not None
    client.stdin.write(
        b"do $$ begin for n in 1..100000 loop insert into busy values (n);"
        # Compute between commits: a sleeping backend would notice the postmaster's death.
        b" commit; perform count(*) from generate_series(1, 100000); end loop; end $$;\n"
    )
    client.stdin.flush()
    postgres.wait_for(lambda: rows(server) > 0, "the busy backend commits")
    return client


def suspend_background_writers(server: Server) -> None:
    """Suspend the background processes, so that only client sessions write WAL."""
    background = "('background writer', 'checkpointer', 'autovacuum launcher')"
    query = f"select pid from pg_stat_activity where backend_type in {background};"
    for pid in postgres.sql(server, query).split():
        os.kill(int(pid), signal.SIGSTOP)


def rows(server: Server) -> int:
    return int(postgres.sql(server, "select count(*) from busy;"))


def wait_until(condition, what: str, timeout_s: float = 30) -> None:
    postgres.wait_for(condition, what, timeout_s=timeout_s)


def in_recovery(server: Server) -> bool:
    return postgres.sql(server, "select pg_is_in_recovery();") == "t"


def state_letter(pid: int) -> str:
    return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0]


def install_certificate(server: Server, passphrase: str = "") -> None:
    """Give the server a self-signed certificate, with the key protected by `passphrase`."""
    key, certificate = server.data_dir / "server.key", server.data_dir / "server.crt"
    secret = ["-passout", f"pass:{passphrase}"] if passphrase else ["-nodes"]
    command = ["openssl", "req", "-x509", "-newkey", "rsa:2048", *secret, "-subj", "/CN=x"]
    subprocess.run([*command, "-keyout", key, "-out", certificate], check=True, capture_output=True)
    owner = server.data_dir.stat()
    for file in (key, certificate):
        os.chown(file, owner.st_uid, owner.st_gid)
        file.chmod(0o600)


def programs_with_stand_in(server: Server, name: str, script: str) -> str:
    """Return a `bin_dir` in which a script replaces one program. `$real` is that program."""
    folder = server.directory / "bin"
    folder.mkdir()
    for program in server.binaries.directory.glob("p[gos]*"):
        if program.name != name:
            (folder / program.name).symlink_to(program)
    (folder / name).write_text(f"#!/bin/sh\nreal={server.binaries.directory / name}\n{script}\n")
    (folder / name).chmod(0o755)
    return str(folder)
