"""Parses the results of host inspections and groups the servers into a cluster, without I/O."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from typing import Any, Literal

from failoverd.config.models import NAME
from failoverd.setup.hosts import Machine, SetupError
from failoverd.text import visible


@dataclass(frozen=True, slots=True)
class Server:
    """A running PostgreSQL server, as reported by its host and by SQL."""

    data_dir: str
    bin_dir: str = ""
    port: int = 0
    socket_dir: str = ""
    owner: str = ""
    superuser: str = ""
    unit: str = ""
    """The systemd unit, or "" if systemd did not start the server."""
    debian_cluster: str = ""
    sql: Mapping[str, Any] = field(default_factory=dict)
    """The result of the query in `look.sh`."""
    trouble: str = ""
    """The reason why the server cannot be set up, or "" if it can."""

    @property
    def major(self) -> int:
        return int(self.sql["version"]) // 10000


@dataclass(frozen=True, slots=True)
class Found:
    """The result of inspecting one host."""

    machine: Machine
    host_name: str
    servers: tuple[Server, ...]
    program: str = ""
    """The path at which the host program is or will be installed."""
    watched: str = ""
    """The data directory that an installed host program is pinned to, or "" if none."""
    addresses: frozenset[str] = frozenset()
    """All IP addresses of the host."""
    host_keys: tuple[str, ...] = ()
    managers: tuple[str, ...] = ()
    """Other failover managers that run on the host."""

    @property
    def target(self) -> str:
        """Return the host as it was given on the command line."""
        return self.machine.called


_OF_HOSTS = ("host_name", "program", "watched", "host_key", "manager", "addresses")


def read_host(machine: Machine, text: str) -> Found:
    """Parse the output of `look.sh`."""
    servers: list[dict[str, str]] = []
    several: dict[str, list[str]] = {name: [] for name in _OF_HOSTS}
    for line in text.splitlines():
        name, _, value = line.partition("=")
        if name == "server":
            servers.append({})
        elif name in several:
            several[name].append(value)
        elif servers:
            servers[-1][name] = value
    return Found(
        machine, "".join(several["host_name"]), tuple(map(_server, servers)),
        "".join(several["program"]),
        "".join(shlex.split("".join(several["watched"]))),
        frozenset(" ".join(several["addresses"]).split()), tuple(several["host_key"]),
        tuple(dict.fromkeys(several["manager"])),
    )  # fmt: skip


def _server(said: Mapping[str, str]) -> Server:
    trouble = "it runs in a container" if "container" in said else ""
    if "sql_error" in said:
        trouble = f"its owner can't use psql there: {visible(said['sql_error'])}"
    texts = {one.name for one in fields(Server)} - {"port", "sql", "trouble"}
    return Server(
        **{name: said[name] for name in texts & said.keys()},
        port=int(said.get("port", 0)),
        sql=json.loads(said.get("sql", "{}")),
        trouble=trouble,
    )


@dataclass(frozen=True, slots=True)
class Member:
    """A server of the cluster, with its node name."""

    name: str
    host: Found
    server: Server
    priority: int | Literal["never"] | None = None
    """The failover priority, or None for the default."""

    @property
    def is_primary(self) -> bool:
        return not self.server.sql["in_recovery"]


def choose_servers(
    hosts: Sequence[Found], data_dir: str | None = None, port: int | None = None
) -> list[tuple[Found, Server]]:
    """Choose one server per host, by the given options or by another host's system identifier."""
    clusters = {
        str(one.servers[0].sql["system_identifier"])
        for one in hosts
        if len(one.servers) == 1 and one.servers[0].sql
    }
    return [(host, _choose(host, data_dir, port, clusters)) for host in hosts]


def _choose(host: Found, data_dir: str | None, port: int | None, clusters: set[str]) -> Server:
    """Choose the host's server, or raise SetupError if none or several match."""
    named = [
        one
        for one in host.servers
        if len(host.servers) == 1 or (data_dir in (None, one.data_dir) and port in (None, one.port))
    ]
    copies = [one for one in named if one.sql.get("system_identifier") in clusters]
    if len(named) > 1 and len(copies) == 1:
        named = copies
    if not host.servers:
        seen = "runs" if host.machine.user == "root" else f"that {host.machine.user} may see runs"
        raise SetupError(
            f"no PostgreSQL server {seen} on {host.target}. Start it, or log in as root or as the"
            " owner of the data directory, then try again"
        )
    listed = "\n".join(f"  port {one.port or '?'}: {one.data_dir}" for one in host.servers)
    if not named:
        raise SetupError(f"no server of {host.target} is the one that was named:\n{listed}")
    if len(named) > 1:
        raise SetupError(
            f"{len(named)} PostgreSQL servers run on {host.target}:\n{listed}\n"
            "Say which one is meant: --port PORT, or --data-dir DIRECTORY"
        )
    (server,) = named
    if server.trouble:
        raise SetupError(
            f"the server of {host.target} ({server.data_dir}) can't be set up from here:"
            f" {server.trouble}. Configure it by hand (docs/install.md)"
        )
    return server


def members(chosen: Sequence[tuple[Found, Server]]) -> tuple[Member, ...]:
    """Return the named members, primary first.

    Raises SetupError if the system identifiers differ or there are several primaries.
    """
    clusters = {server.sql["system_identifier"] for _, server in chosen}
    if len(clusters) > 1:
        told = ", ".join(f"{host.target}: {one.sql['system_identifier']}" for host, one in chosen)
        raise SetupError(f"these servers are not copies of each other ({told}): name one cluster")
    primaries = [host.target for host, server in chosen if not server.sql["in_recovery"]]
    if len(primaries) > 1:
        raise SetupError(
            f"{' and '.join(primaries)} both take writes: they are no primary and standby"
        )
    names = _names(chosen)
    found = [Member(name, *one) for name, one in zip(names, chosen, strict=True)]
    return tuple(sorted(found, key=lambda one: not one.is_primary))


def _names(chosen: Sequence[tuple[Found, Server]]) -> list[str]:
    """Name each node after its application_name if it is a standby, or else after its host."""
    names: list[str] = []
    for host, server in chosen:
        own = server.sql["own_name"] if server.sql["in_recovery"] else ""
        choices = [own, _plain(host.target.rpartition("@")[2]), _plain(host.host_name)]
        fit = [one for one in choices if is_name(one) and one not in names]
        names.append(fit[0] if fit else f"node{len(names) + 1}")
    return names


def _plain(host: str) -> str:
    """Return the first label of a host name, or "" for an IP address."""
    first = host.lower().partition(".")[0]
    return "" if first.isdigit() or ":" in host else first


def is_name(text: str) -> bool:
    return re.fullmatch(NAME, text) is not None


def not_named(found: Sequence[Member]) -> tuple[str, ...]:
    """Return the addresses of replication peers that are not among the members.

    These are the members' standbys and, if no member is a primary, their upstream servers.
    """
    told = {str(standby["address"]) for one in found for standby in one.server.sql["standbys"]}
    if not found[0].is_primary:
        told |= {str(up["host"]) for one in found if (up := one.server.sql["upstream"])}
    known = {address for one in found for address in (*one.host.addresses, one.host.target)}
    return tuple(sorted(told - known))


def replicates_from(one: Member, found: Sequence[Member]) -> tuple[str, ...]:
    """Return the member's SSH address and any of its addresses that replication uses."""
    servers = [other.server.sql for other in found]
    used = {str(standby["address"]) for sql in servers for standby in sql["standbys"]}
    used |= {str(sql["upstream"]["host"]) for sql in servers if sql["upstream"]}
    return tuple(sorted({one.host.machine.own_address} | (used & one.host.addresses)))
