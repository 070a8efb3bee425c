"""The resources of a host that a drawn fault can strike, and the ways in which each can fail."""

from __future__ import annotations

import contextlib
import os
import resource
import signal
import stat
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path

from tests.lab.harness.clusters.booted import BootedCluster
from tests.lab.harness.hosts.host import Process
from tests.lab.harness.hosts.powered import PoweredHost
from tests.lab.harness.hosts.server import PORT

HANGS, ERRORS, CRAWLS, FLAPS, GONE = "hangs", "errors", "crawls", "flaps", "gone"

Injection = AbstractContextManager[object]


@dataclass(frozen=True, slots=True)
class Kind:
    names: tuple[str, ...]
    monitor_names: tuple[str, ...]
    ways: tuple[str, ...]
    inject: Callable[[BootedCluster, PoweredHost, str, str], Injection]
    """Takes a name and a way. A resource that flaps is given the first of `ways` repeatedly."""


@contextlib.contextmanager
def _disk(_: BootedCluster, host: PoweredHost, name: str, way: str) -> Iterator[None]:
    disks = {"data": [host.data_disk], "system": [host.system_disk], "both": host.disks}[name]
    with contextlib.ExitStack() as undo:
        if way == CRAWLS:
            host.limit_disks(1, disks)
            undo.callback(host.limit_disks, None)
        for disk in disks:
            if way == HANGS:
                undo.enter_context(disk.frozen())
            elif way == ERRORS:
                disk.fail()
            elif way == GONE:  # Its free space is.
                disk.fill()
                undo.callback(disk.make_room)
        yield


@contextlib.contextmanager
def _file(cluster: BootedCluster, host: PoweredHost, name: str, way: str) -> Iterator[None]:
    data = cluster.server(host.name).data
    path = data if name == "data" else data / name.replace("+", "/")
    aside = path.with_name(f"{path.name}.aside")
    # The server or its rejoin may have replaced the file in the meantime.
    with contextlib.ExitStack() as undo:
        if way == ERRORS:
            undo.callback(_ignoring_errors, path.chmod, stat.S_IMODE(path.stat().st_mode))
            path.chmod(0)
        else:
            path.rename(aside)
            undo.callback(_ignoring_errors, aside.rename, path)
            if way == HANGS and aside.is_file():
                os.mkfifo(path, 0o666)
                os.chown(path, aside.stat().st_uid, -1)
        yield


def _ignoring_errors(action: Callable[..., object], *arguments: object) -> None:
    with contextlib.suppress(OSError):
        action(*arguments)


_COMMANDS = {
    "postmaster": ("/bin/postgres ",),
    "checkpointer": ("checkpointer",),
    "wal_writer": ("walwriter", "startup"),
    "replication": ("walsender", "walreceiver"),
    "clients": (": application ",),
    "failoverd_sessions": (": failoverd ",),
    "sshd": ("sshd",),
    "watcher": ("failoverd-start-gate",),
    "daemon": ("failoverd run", "etcd"),
}


def _processes(host: PoweredHost, *words: str) -> list[Process]:
    return [p for p in host.processes() if any(word in p.command for word in words)]


@contextlib.contextmanager
def _process(_: BootedCluster, host: PoweredHost, name: str, way: str) -> Iterator[None]:
    with contextlib.ExitStack() as undo:
        for process in _processes(host, *_COMMANDS[name]):
            if way == HANGS:
                undo.callback(_signal, host, process, signal.SIGCONT)
            _signal(host, process, signal.SIGSTOP if way == HANGS else signal.SIGKILL)
        yield


def _signal(host: PoweredHost, process: Process, number: int) -> None:
    """Signal a process, provided that its ID still belongs to that host."""
    if any(other.outer_pid == process.outer_pid for other in host.processes()):
        _ignoring_errors(os.kill, process.outer_pid, number)


@contextlib.contextmanager
def _link(cluster: BootedCluster, host: PoweredHost, name: str, way: str) -> Iterator[None]:
    peers, direction = name.split("+")
    others = {
        "monitor": [cluster.monitor],
        "servers": cluster.servers,
        "all": [*cluster.hosts, *(client.host for client in cluster.clients)],
    }[peers]
    network = cluster.lab.network
    for other in (other for other in others if other is not host):
        pairs = {"in": [(other, host)], "out": [(host, other)]}
        for source, target in pairs.get(direction, [(other, host), (host, other)]):
            if way == ERRORS:
                network.reject(source, target, PORT)
            else:
                network.drop(source, target, percent=50 if way == CRAWLS else None)
    try:
        yield
    finally:
        cluster.heal()


@contextlib.contextmanager
def _limit(_: BootedCluster, host: PoweredHost, name: str, __: str) -> Iterator[None]:
    with contextlib.ExitStack() as undo:
        if name == "cpu":
            host.limit_cpu(0.05)
            undo.callback(host.limit_cpu, None)
        else:
            kind = {"files": resource.RLIMIT_NOFILE, "file_size": resource.RLIMIT_FSIZE}.get(name)
            kind = resource.RLIMIT_NPROC if kind is None else kind
            for process in _processes(host, "/bin/postgres ", "postgres: "):
                _lower(process.outer_pid, kind, undo)
        yield


def _lower(pid: int, kind: int, undo: contextlib.ExitStack) -> None:
    with contextlib.suppress(OSError):
        started = Path(f"/proc/{pid}").stat().st_ctime_ns
        before = resource.prlimit(pid, kind)
        resource.prlimit(pid, kind, (3, before[1]))

        def restore() -> None:
            if Path(f"/proc/{pid}").stat().st_ctime_ns == started:
                resource.prlimit(pid, kind, before)

        undo.callback(_ignoring_errors, restore)


_FILES = ("data", "global", "global+pg_control", "global+pg_filenode.map", "base", "pg_wal",
          "pg_xact", "pg_stat_tmp", "PG_VERSION", "postmaster.pid")  # fmt: skip
_DIRECTIONS = ("in", "out", "both")
_DISKS = ("data", "system", "both")

KINDS = {
    "disk": Kind(_DISKS, ("system",), (HANGS, ERRORS, CRAWLS, FLAPS, GONE), _disk),
    "file": Kind(_FILES, (), (ERRORS, HANGS, FLAPS, GONE), _file),
    "process": Kind(tuple(_COMMANDS)[:-1], ("daemon",), (HANGS, FLAPS, GONE), _process),
    "link": Kind(
        tuple(f"{peers}+{way}" for peers in ("monitor", "servers", "all") for way in _DIRECTIONS),
        tuple(f"servers+{way}" for way in _DIRECTIONS),
        (HANGS, ERRORS, CRAWLS, FLAPS),
        _link,
    ),
    "limit": Kind(("cpu", "files", "file_size", "processes"), ("cpu",), (ERRORS,), _limit),
}
"""No link is drawn that only the clients use, because no failover manager can see it."""
