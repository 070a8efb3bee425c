"""The resources of a host that a drawn fault can strike, and the ways in which each can fail.

Two faults can overlap, so each undoes only its own change, even if its host has lost power.
"""

import contextlib
import itertools
import os
import re
import shutil
import signal
import stat
import subprocess
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass

from tests.lab.harness.clusters.booted import BootedCluster
from tests.lab.harness.hosts.host import Host, Process
from tests.lab.harness.hosts.powered import PoweredHost
from tests.lab.harness.hosts.server import PORT
from tests.lab.harness.machine import run
from tests.support.waiting import wait_until

HANGS, ERRORS, CRAWLS, FLAPS, GONE = "hangs", "errors", "crawls", "flaps", "gone"

CUT = "cut"
FIRST_PACKET_S = 12
"""How long a link may carry nothing. An idle standby replies every 10 s."""

Injection = AbstractContextManager[object]


class NoEffectError(AssertionError):
    """A drawn fault, command or load did not take effect, so its case proves nothing."""


@dataclass(frozen=True, slots=True)
class Kind:
    names: tuple[str, ...]
    monitor_names: tuple[str, ...]
    ways: tuple[str, ...]
    inject: Callable[[BootedCluster, PoweredHost, str, str], Injection]
    """Takes a name and a way. A resource that flaps is given the first of `ways` repeatedly."""


@contextlib.contextmanager
def _host(cluster: BootedCluster, host: PoweredHost, _: str, way: str) -> Iterator[None]:
    cluster.power_off(host)
    yield
    if way == CUT:
        cluster.power_on(host)


@contextlib.contextmanager
def _disk(_: BootedCluster, host: PoweredHost, name: str, way: str) -> Iterator[None]:
    disks = {"data": [host.data_disk], "system": [host.system_disk], "both": host.disks}[name]
    with contextlib.ExitStack() as undo:
        if way == CRAWLS:
            host.limit_disks(1, disks)
            undo.callback(lambda: host.is_on and host.limit_disks(None, disks))
        for disk in disks:
            if way == HANGS:
                undo.enter_context(disk.frozen())
            elif way == ERRORS:
                disk.fail()
            elif way == GONE:  # Its free space is.
                disk.fill()
                undo.callback(disk.make_room)
                if (free_bytes := shutil.disk_usage(disk.place).free) > 2**20:
                    raise NoEffectError(f"{free_bytes} bytes are still free on {host.name}")
        yield


@contextlib.contextmanager
def _file(cluster: BootedCluster, host: PoweredHost, name: str, way: str) -> Iterator[None]:
    data = cluster.server(host.name).data
    path = data if name == "data" else data / name.replace("+", "/")
    aside = path.with_name(f"{path.name}.aside")
    if not path.exists():
        raise NoEffectError(f"{host.name} has no {name}")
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
}
_SERVER = ("/bin/postgres ", "postgres: ")
_MONITOR_COMMANDS = {"daemon": ("failoverd run", "etcd"), "keeper": ("failoverd keeper",)}


def _processes(host: PoweredHost, *words: str) -> list[Process]:
    processes = [p for p in host.processes() if any(word in p.command for word in words)]
    if not processes:
        raise NoEffectError(f"no process on {host.name} matches {words}")
    return processes


@contextlib.contextmanager
def _process(_: BootedCluster, host: PoweredHost, name: str, way: str) -> Iterator[None]:
    with contextlib.ExitStack() as undo:
        for process in _processes(host, *(_COMMANDS | _MONITOR_COMMANDS)[name]):
            if way == HANGS:
                undo.callback(_signal, host, process, signal.SIGCONT)
            _signal(host, process, signal.SIGSTOP if way == HANGS else signal.SIGKILL)
        yield


def _signal(host: PoweredHost, process: Process, number: int) -> None:
    """Signal a process, provided that its ID still belongs to that host."""
    if host.is_on and any(other.outer_pid == process.outer_pid for other in host.processes()):
        _ignoring_errors(os.kill, process.outer_pid, number)


_TABLE_NUMBERS = itertools.count(1)
_RULES = {
    HANGS: ("counter drop",),
    CRAWLS: ("numgen random mod 100 < 50 counter drop",),
    ERRORS: tuple(f"tcp {end} {PORT} counter reject with tcp reset" for end in ("dport", "sport")),
}


@contextlib.contextmanager
def _link(cluster: BootedCluster, host: PoweredHost, name: str, way: str) -> Iterator[None]:
    peers, direction = name.split("+")
    others = {
        "monitor": [cluster.monitor],
        "servers": cluster.servers,
        "cluster": [*cluster.hosts, cluster.ledger.host],  # The second client still reaches it.
        "all": [*cluster.hosts, *(client.host for client in cluster.clients)],
    }[peers]
    others = [other for other in others if other is not host]
    sources: dict[Host, list[Host]] = {} if direction == "out" else {host: others}
    sources |= {} if direction == "in" else {other: [host] for other in others}
    # A later fault's table comes first, so that it counts the packets that both would drop.
    number = next(_TABLE_NUMBERS)
    table, hook = f"inet fault{number}", f"type filter hook input priority {-number};"
    for target, senders in sources.items():
        addresses = ", ".join(sender.address for sender in senders)
        rules = "".join(f"ip saddr {{ {addresses} }} {rule}\n" for rule in _RULES[way])
        _nft(target, f"table {table} {{\nchain input {{\n{hook}\n{rules}}}\n}}")

    def has_struck() -> bool:
        listings = (_nft(target, f"list table {table}") for target in sources)
        return any(re.search(r"packets [1-9]", listing) for listing in listings)

    try:
        try:
            wait_until(has_struck, FIRST_PACKET_S, f"the link of {host.name} carries a packet")
        except AssertionError as error:
            raise NoEffectError(str(error)) from None
        yield
    finally:
        for target in sources:  # A host that has rebooted no longer has the table.
            _nft(target, f"add table {table}\ndelete table {table}")


def _nft(host: Host, script: str) -> str:
    """Run the commands in the host's packet filter, unless the host is off."""
    is_off = isinstance(host, PoweredHost) and not host.is_on
    return "" if is_off else host.run_in_network(["nft", "-f", "-"], input=f"{script}\n")


@contextlib.contextmanager
def _limit(_: BootedCluster, host: PoweredHost, name: str, __: str) -> Iterator[None]:
    with contextlib.ExitStack() as undo:
        if name == "cpu":
            host.limit_cpu(0.05)
            undo.callback(lambda: host.is_on and host.limit_cpu(None))
        else:
            option = {"files": "--nofile", "file_size": "--fsize", "processes": "--nproc"}[name]
            oldest = _processes(host, *_SERVER)[0]
            before = _prlimit(oldest, option, "--output=SOFT", "--noheadings").stdout.strip()
            if not (before and _set_soft_limit(host, option, "3")):
                raise NoEffectError(f"no limit could be lowered on {host.name}")
            undo.callback(_set_soft_limit, host, option, before)  # New processes inherit it.
        yield


def _set_soft_limit(host: PoweredHost, option: str, value: str) -> int:
    """Set a limit of all the server's processes, and return for how many that worked."""
    with contextlib.suppress(NoEffectError):
        processes = _processes(host, *_SERVER) if host.is_on else []
        return sum(_prlimit(p, f"{option}={value}:").returncode == 0 for p in processes)
    return 0


def _prlimit(process: Process, *words: str) -> subprocess.CompletedProcess[str]:
    """Run prlimit as the server's own user, which needs no extra privileges."""
    as_owner = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]
    return run([*as_owner, "prlimit", f"--pid={process.outer_pid}", *words], check=False)


_FILES = ("data", "global", "global+pg_control", "global+pg_filenode.map", "base", "pg_wal",
          "pg_xact", "pg_stat_tmp", "PG_VERSION", "postmaster.pid")  # fmt: skip
_PEERS = ("monitor", "servers", "cluster", "all")
_DIRECTIONS = ("in", "out", "both")
_DISKS = ("data", "system", "both")

KINDS = {
    "host": Kind(("power",), ("power",), (GONE, CUT), _host),
    "disk": Kind(_DISKS, _DISKS, (HANGS, ERRORS, CRAWLS, FLAPS, GONE), _disk),
    "file": Kind(_FILES, (), (ERRORS, HANGS, FLAPS, GONE), _file),
    "process": Kind(tuple(_COMMANDS), tuple(_MONITOR_COMMANDS), (HANGS, FLAPS, GONE), _process),
    "link": Kind(
        tuple(f"{peers}+{way}" for peers in _PEERS for way in _DIRECTIONS),
        tuple(f"servers+{way}" for way in _DIRECTIONS),
        (HANGS, ERRORS, CRAWLS, FLAPS),
        _link,
    ),
    "limit": Kind(("cpu", "files", "file_size", "processes"), ("cpu",), (ERRORS,), _limit),
}
"""No link is drawn that only the clients use, because no failover manager can see it."""
