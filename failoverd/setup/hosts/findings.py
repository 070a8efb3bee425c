"""Parses the results of host inspections and groups the servers into a cluster, without I/O."""

import json
import re
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from typing import Any, Literal

from failoverd.config.values import NODE_NAME
from failoverd.core.facts.reserved_names import slot_name
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.text import visible

IN_CONTAINER = "it runs in a container"


@dataclass(frozen=True, slots=True)
class Server:
    """A running PostgreSQL server, as reported by its host and by SQL."""

    data_dir: str
    bin_dir: str = ""
    port: int = 0
    socket_dir: str = ""
    owner: str = ""
    home: str = ""
    """The home directory of the system user that owns the data directory."""
    superuser: str = ""
    unit: str = ""
    """The systemd unit, or "" if no unit is known to start the server."""
    debian_cluster: str = ""
    sql: Mapping[str, Any] = field(default_factory=dict)
    """The server's role, settings and replication state, as queried by `inspect_host.sh`."""
    trouble: str = ""
    """The reason why the server cannot be set up, or "" if it can."""
    pid: str = ""
    """The process ID of the postmaster."""
    slot_room_mb: str = ""
    """How much more WAL its replication slots may retain, or "" if the free space is unknown."""
    failed_upgrade: str = ""
    """The log directory of a pg_upgrade that has left this server incomplete, or ""."""
    patroni_settings: str = ""
    """The JSON of the dynamic configuration that Patroni last saved in the data directory."""
    certificate: str = ""
    """The certificate in ssl_cert_file, in base64, or "" if that file cannot be read."""

    @property
    def major(self) -> int:
        return int(self.sql["version"]) // 10000


@dataclass(frozen=True, slots=True)
class Found:
    """The result of inspecting one host."""

    machine: Shell
    host_name: str
    servers: tuple[Server, ...]
    program: str = ""
    """The path at which failoverd's script is, or will be, installed on this database host."""
    watched: str = ""
    """The data directory for which failoverd's script is already installed here, or "" if none."""
    addresses: frozenset[str] = frozenset()
    """All IP addresses of the host."""
    host_keys: tuple[str, ...] = ()
    managers: tuple[str, ...] = ()
    """Other failover managers that run on the host."""
    has_systemd: bool = False
    has_start_gate: bool = False
    has_templated_rules: bool = False
    """Whether an earlier setup has noted that a template owns pg_hba.conf."""
    lacks_sudo: bool = False
    refuses_ed25519: bool = False
    """Whether sshd rejects Ed25519 keys, as it does in FIPS mode."""
    health_address: str = ""
    """Where the installed health check responder listens, as [ADDRESS:]PORT, or "" without one."""
    python: str = ""
    """The interpreter for a resident responder, or "" if the host cannot run one."""
    tunnels: tuple[str, ...] = ()
    """The units of the host's VPN tunnels."""
    seen_as: Mapping[str, str] = field(default_factory=dict)
    """The client address that each other server sees when this host connects to it.

    The keys are the other hosts, as they were given on the command line.
    """

    @property
    def target(self) -> str:
        """Return the host as it was given on the command line."""
        return self.machine.called

    def is_same_host(self, other: Found) -> bool:
        """Return whether both inspections reached one host, perhaps under different names.

        Clones of a machine can share a name, keys and addresses, so the processes must match too.
        """
        first, second = (
            (host.host_name, host.host_keys, host.addresses, {s.pid for s in host.servers})
            for host in (self, other)
        )
        return first == second


_HOST_FIELDS = (
    "host_name", "program", "watched", "host_key", "manager", "addresses", "has_systemd",
    "has_start_gate", "lacks_sudo", "refuses_ed25519", "health_address",
    "python", "has_templated_rules", "tunnel",
)  # fmt: skip
_PUBLIC_KEY = re.compile(r"\S+ (?=\S)(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}[A-Za-z0-9+/=]=)?")


def read_host(shell: Shell, text: str) -> Found:
    """Parse the output of the host inspection script. Raises SetupError if it is malformed."""
    try:
        return _host(shell, text)
    except ValueError as error:
        raise SetupError(
            f"cannot inspect {shell.called}: its reply is malformed ({visible(str(error))})."
            " If its server was starting or stopping, try again. Nothing was changed."
        ) from None


def _host(shell: Shell, text: str) -> Found:
    servers: list[dict[str, str]] = []
    values: dict[str, list[str]] = {name: [] for name in _HOST_FIELDS}
    for line in text.splitlines():
        name, _, value = line.partition("=")
        if name == "server":
            servers.append({"pid": value})
        elif name in values:
            values[name].append(value)
        elif servers:
            servers[-1][name] = value
    return Found(
        shell, "".join(values["host_name"]), tuple(map(_server, servers)),
        "".join(values["program"]),
        "".join(shlex.split("".join(values["watched"]))),
        frozenset(" ".join(values["addresses"]).split()),
        tuple(dict.fromkeys(filter(_PUBLIC_KEY.fullmatch, values["host_key"]))),
        tuple(dict.fromkeys(values["manager"])),
        has_systemd=bool(values["has_systemd"]), has_start_gate=bool(values["has_start_gate"]),
        lacks_sudo=bool(values["lacks_sudo"]), refuses_ed25519=bool(values["refuses_ed25519"]),
        health_address="".join(values["health_address"][:1]),
        python="".join(values["python"][:1]),
        has_templated_rules=bool(values["has_templated_rules"]),
        tunnels=tuple(sorted(set(values["tunnel"]))),
    )  # fmt: skip


def _server(values: Mapping[str, str]) -> Server:
    trouble = IN_CONTAINER if "container" in values else ""
    if "sql_error" in values:
        trouble = (
            "the owner of its data directory cannot connect with psql:"
            f" {visible(values['sql_error'])}"
        )
    if "data_dir" not in values or not (trouble or "sql" in values):
        raise ValueError("the details of a PostgreSQL server are missing")
    texts = {attribute.name for attribute in fields(Server)} - {"port", "sql", "trouble"}
    return Server(
        **{name: values[name] for name in texts & values.keys()},
        port=int(values.get("port", 0)),
        sql=json.loads(values.get("sql", "{}")),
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


def without_server(hosts: Sequence[Found]) -> list[Found]:
    """Return the hosts that run no server of the cluster, and so need a new standby.

    The result is empty unless one of the hosts runs a primary. The unused cluster that a
    distribution's packages create does not count as a server.
    """
    servers = [server for host in hosts for server in host.servers if server.sql]
    primaries = [server for server in servers if not server.sql["in_recovery"]]
    if not primaries:
        return []
    system = min(primaries, key=_is_unused).sql["system_identifier"]
    return [
        host
        for host in hosts
        if all(
            s.sql and _is_unused(s) and s.sql["system_identifier"] != system for s in host.servers
        )
    ]


def _is_unused(server: Server) -> bool:
    sql = server.sql
    return bool(sql.get("has_no_objects") and not sql["in_recovery"] and not sql["standbys"])


def choose_servers(
    hosts: Sequence[Found], data_dir: str | None = None, port: int | None = None
) -> list[tuple[Found, Server]]:
    """Choose the PostgreSQL server to manage on each host.

    If a host runs several servers, only those that match `data_dir` and `port` are considered. If
    several remain, the system identifier decides: it must match that of a server that runs alone on
    another host.
    """
    clusters = {
        str(host.servers[0].sql["system_identifier"])
        for host in hosts
        if len(host.servers) == 1 and host.servers[0].sql
    }
    return [(host, _choose(host, data_dir, port, clusters)) for host in hosts]


def _choose(host: Found, data_dir: str | None, port: int | None, clusters: set[str]) -> Server:
    """Choose the host's server, or raise SetupError if none or several match."""
    matching = [
        candidate
        for candidate in host.servers
        if len(host.servers) == 1
        or (data_dir in (None, candidate.data_dir) and port in (None, candidate.port))
    ]
    copies = [
        candidate for candidate in matching if candidate.sql.get("system_identifier") in clusters
    ]
    if len(matching) > 1 and len(copies) == 1:
        matching = copies
    if not host.servers:
        if host.machine.user == "root":
            raise SetupError(f"no PostgreSQL server runs on {host.target}. Start it and try again")
        raise SetupError(
            f"no PostgreSQL server visible to {host.machine.user} runs on {host.target}. Start it,"
            " or log in as root or as the owner of the data directory, then try again"
        )
    listed = "\n".join(
        f"  port {candidate.port or '?'}: {candidate.data_dir}" for candidate in host.servers
    )
    if not matching:
        raise SetupError(f"no server on {host.target} matches --port and --data-dir:\n{listed}")
    if len(matching) > 1:
        raise SetupError(
            f"{len(matching)} PostgreSQL servers run on {host.target}:\n{listed}\n"
            "Choose one with --port PORT or --data-dir DIRECTORY"
        )
    (server,) = matching
    if server.trouble == IN_CONTAINER:
        raise SetupError(
            f"the server on {host.target} ({server.data_dir}) cannot be set up: {IN_CONTAINER},"
            " which failoverd does not support yet. Nothing was changed."
        )
    if server.trouble:
        raise SetupError(
            f"the server on {host.target} ({server.data_dir}) cannot be set up automatically:"
            f" {server.trouble}. Configure it by hand (docs/manual-setup.md)"
        )
    return server


def repmgr_witnesses(chosen: Sequence[tuple[Found, Server]]) -> list[str]:
    """Return the hosts that run a repmgr witness server.

    repmgr.conf does not say which node is a witness. A server counts as one if exactly one cluster
    uses replication and the server has a different system identifier. Source: repmgr documentation,
    "Using a witness server".
    """
    replicated = {
        server.sql["system_identifier"]
        for _, server in chosen
        if server.sql["in_recovery"] or server.sql["standbys"]
    }
    if len(replicated) != 1:
        return []
    return [
        host.target for host, server in chosen if server.sql["system_identifier"] not in replicated
    ]


def members(chosen: Sequence[tuple[Found, Server]]) -> tuple[Member, ...]:
    """Return the cluster's servers with their node names, primary first.

    Raises SetupError if the system identifiers differ or there are several primaries.
    """
    clusters = {server.sql["system_identifier"] for _, server in chosen}
    if len(clusters) > 1:
        listed = ", ".join(
            f"{host.target}: {server.sql['system_identifier']}" for host, server in chosen
        )
        raise SetupError(
            f"the system identifiers differ ({listed}), so these servers belong to different"
            " clusters: list the hosts of one cluster"
        )
    primaries = [host.target for host, server in chosen if not server.sql["in_recovery"]]
    if len(primaries) > 1:
        raise SetupError(
            f"{' and '.join(primaries)} are each running as a primary, but a cluster must have only"
            " one"
        )
    names = _names(chosen)
    unsorted = [Member(name, *pair) for name, pair in zip(names, chosen, strict=True)]
    return tuple(sorted(unsorted, key=lambda member: not member.is_primary))


def _names(chosen: Sequence[tuple[Found, Server]]) -> list[str]:
    """Choose node names: a standby's application_name if it has one, or else the host name."""
    names: list[str] = []
    for host, server in chosen:
        names.append(free_name(host, server, names))
    return names


def free_name(host: Found, server: Server | None, taken: Sequence[str]) -> str:
    """Choose a name for a node, such that neither it nor its slot name is in use by another."""
    choices = [
        server.sql["own_name"] if server is not None and server.sql["in_recovery"] else "",
        _short_host_name(host.target.rpartition("@")[2]),
        _short_host_name(host.host_name),
        *(f"node{number}" for number in range(len(taken) + 1, 2 * len(taken) + 2)),
    ]
    slots = set(map(slot_name, taken))
    return next(name for name in choices if is_name(name) and slot_name(name) not in slots)


def _short_host_name(host: str) -> str:
    """Return the first label of a host name, or "" for an IP address."""
    first = host.lower().partition(".")[0]
    return "" if first.isdigit() or ":" in host else first


def is_name(text: str) -> bool:
    return re.fullmatch(NODE_NAME, text) is not None


def not_named(cluster: Sequence[Member]) -> tuple[str, ...]:
    """Return the addresses of servers that replicate with the cluster but were not listed.

    These are the standbys of the listed servers and, if none of those is a primary, their upstream
    servers.
    """
    peers = {
        str(standby["address"]) for member in cluster for standby in member.server.sql["standbys"]
    }
    if not cluster[0].is_primary:
        peers |= {str(up["host"]) for member in cluster if (up := member.server.sql["upstream"])}
    listed = {member.host.target for member in cluster}
    listed |= {address for member in cluster for address in known_addresses(member.host)}
    return tuple(sorted(peers - listed))


def known_addresses(host: Found) -> set[str]:
    """Return the host's IP addresses, including those that other hosts see because of NAT."""
    return {*host.addresses, *host.seen_as.values(), host.machine.address}


def streams_from(standby: Member, upstream: Member) -> bool:
    """Return whether `upstream` has a streaming connection from the standby's host."""
    addresses = known_addresses(standby.host) - known_addresses(upstream.host)
    return any(row["address"] in addresses for row in upstream.server.sql["standbys"])


def replicates_from(member: Member, upstream: Member, cluster: Sequence[Member]) -> tuple[str, ...]:
    """Return the addresses from which one server must accept another's replication connections.

    The `member` parameter is the client, and `upstream` is the server that it connects to. The
    result has the client's address as that server sees it, the client's SSH address, and any of the
    client's interface addresses that replication already uses.
    """
    servers = [other.server.sql for other in cluster]
    used = {str(standby["address"]) for sql in servers for standby in sql["standbys"]}
    used |= {str(sql["upstream"]["host"]) for sql in servers if sql["upstream"]}
    own = member.host.machine.own_address
    measured = member.host.seen_as.get(upstream.host.target, own)
    return tuple(sorted({own, measured} | (used & member.host.addresses)))
