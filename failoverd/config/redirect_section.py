"""The `redirect` section: targets that route applications to the primary."""

import re
from typing import Annotated, Literal, Self

from pydantic import (
    Field,
    model_validator,
)

from failoverd.config.section import OneOf, Secret, Section, Ssh
from failoverd.config.values import (
    AbsolutePath,
    DatabaseWords,
    Host,
    Interface,
    Ipv4WithPrefix,
    Line,
    Listen,
    Name,
    NameOfNode,
    Port,
    Prefix,
    RecordName,
    SocketPath,
    Span,
    Word,
    Words,
    WrongValueError,
    ZoneName,
    duration,
)

Addresses = dict[NameOfNode, Host]


class AgentCheck(Section):
    """A responder for HAProxy's `agent-check`, with one port per node."""

    listen: Host = "127.0.0.1"
    """Address on which failoverd listens for agent checks."""
    ports: Annotated[dict[NameOfNode, Port], Field(min_length=1)]
    """Maps each node to the `agent-port` of its HAProxy server."""


class Readers(Section):
    """Settings for routing reads to standbys that HAProxy, PgBouncer and DNS have in common."""

    max_lag: Span = duration("5s")
    """Replay lag above which a standby stops receiving reads.

    It receives them again once its lag has fallen to half of this value.
    """
    fallback: Literal["primary", "none"] = "primary"
    """Where reads go while no standby can serve them: `primary` or `none`."""


class HaproxyReaders(Readers):
    """Routes reads through a second HAProxy backend that holds the standbys that are caught up."""

    backend: Word | None = None
    """Backend for reads, with one server per node. Defaults to the write backend plus `_read`."""


class PgBouncerReaders(Readers):
    """Routes reads through a second set of PgBouncer databases, which point at the standbys."""

    suffix: DatabaseWords = "_read"
    """Suffix for the PgBouncer databases that serve reads: `app` gets a companion `app_read`."""
    file: AbsolutePath | None = None
    """File to which the databases for reads are written. PgBouncer must include it too.

    Defaults to the name of the main `file` with `-read` before its extension.
    """


class DnsReaders(Readers):
    """Routes reads through a second DNS name, which points at the standbys that are caught up."""

    record: RecordName | None = None
    """Name of the DNS record for reads.

    Defaults to the primary's `record` plus `-read`, or to `read` if that record is `@`.
    """


_SAME_AS_WRITES = "this redirect target uses the same {} for reads as for writes"


def _parameter_names(parameters: str) -> set[str]:
    """Return the keys of a PgBouncer connection string."""
    return set(re.findall(r"([^\s=']+)\s*=", re.sub("'[^']*'", "", parameters)))


class Haproxy(Section):
    """Redirects applications through HAProxy's runtime API."""

    socket: SocketPath | None = None
    """Path of HAProxy's admin-level `stats socket`. Set either this or `host`."""
    host: Host | None = None
    """Address of HAProxy's TCP `stats socket`."""
    port: Port = 9999
    """Port of HAProxy's TCP `stats socket`."""
    backend: Word
    """Name of the backend or `listen` section whose servers are the nodes."""
    servers: dict[NameOfNode, Word] = {}
    """Maps node names to HAProxy server names, where the two differ."""
    server: Word | None = None
    """Name of a single HAProxy server whose address is set to that of the current primary.

    Use it instead of one server per node.
    """
    addresses: Addresses = {}
    """The IP address at which HAProxy reaches each node. It is used only if `server` is set.

    Defaults to the node's `host`.
    """
    agent: AgentCheck | None = None
    """Makes failoverd answer HAProxy's agent checks."""
    endpoint: Listen | None = None
    """Address and port to which applications connect, such as 192.0.2.5:5432.

    Without it, redirects are not verified end to end (docs/redirect.md#verification).
    """
    timeout: Span = duration("3s")
    """Timeout for one request to HAProxy."""
    readers: HaproxyReaders | None = None
    """Also routes reads to standbys (docs/redirect.md#reads)."""

    @model_validator(mode="after")
    def _check_exclusive_keys(self) -> Self:
        if (self.socket is None) == (self.host is None):
            raise WrongValueError(
                "this section must have exactly one address",
                "write either socket, or host and port",
            )
        if self.server is not None and self.servers:
            raise WrongValueError(
                "this section has both server and servers", "write only one of the two keys"
            )
        if self.readers is not None and self.readers.backend == self.backend:
            raise WrongValueError(
                _SAME_AS_WRITES.format("backend"), "write another backend under readers"
            )
        return self

    def for_reads(self, readers: HaproxyReaders) -> Self:
        """Return a copy of these HAProxy settings that uses the backend for read-only traffic."""
        backend = readers.backend or f"{self.backend}_read"
        return self.model_copy(update={"backend": backend, "server": None})


class PgBouncer(Section):
    """Redirects applications through PgBouncer's admin console and an included file."""

    host: Host
    """Host on which PgBouncer listens and the included file is stored."""
    port: Port = 6432
    """PgBouncer's port."""
    user: Line = "pgbouncer"
    """User for the admin console. It must be listed in `admin_users`."""
    password: Secret | None = None
    """Password of the admin user."""
    sslmode: Literal["disable", "prefer", "require"] = "prefer"
    """TLS mode for the admin console, as in libpq."""
    databases: Annotated[dict[DatabaseWords, str], Field(min_length=1)]
    """The databases to point at the primary, each with its other connection parameters.

    Example: `{app: "dbname=app pool_size=20"}`.
    """
    file: AbsolutePath
    """Path of the file that PgBouncer includes. Only failoverd may write to it."""
    transport: Literal["ssh", "local"] = "ssh"
    """How the file is written: `ssh`, or `local` if PgBouncer runs on the daemon's host."""
    ssh: Ssh = Ssh()
    """SSH settings for PgBouncer's host. Defaults to the cluster's settings."""
    addresses: Addresses = {}
    """The address at which PgBouncer reaches each node. Defaults to the node's `host`."""
    endpoint: Listen | None = None
    """Address and port to which applications connect. Defaults to `host` and `port`."""
    pause_timeout: Span = duration("2s")
    """How long a switchover holds clients while it waits for open transactions to end."""
    timeout: Span = duration("5s")
    """Timeout for one request to PgBouncer."""
    readers: PgBouncerReaders | None = None
    """Also routes reads to standbys (docs/redirect.md#reads)."""

    @model_validator(mode="after")
    def _check_databases(self) -> Self:
        for name, parameters in self.databases.items():
            if any(character < " " or character == "\x7f" for character in parameters):
                raise WrongValueError(
                    f"the entry {name} of databases has control characters", "write one line"
                )
            keys = _parameter_names(parameters)
            if "password" in keys:
                raise WrongValueError(
                    "an entry of databases contains a password",
                    "write the password in PgBouncer's auth_file",
                )
            if keys & {"host", "port"}:
                raise WrongValueError(
                    "an entry of databases contains a host or a port",
                    "write only the other connection parameters",
                )
        return self

    @model_validator(mode="after")
    def _check_readers(self) -> Self:
        reads = None if self.readers is None else self.for_reads(self.readers)
        if reads is not None and reads.file == self.file:
            raise WrongValueError(
                _SAME_AS_WRITES.format("file"), "write another file under readers"
            )
        if reads is not None and reads.databases.keys() & self.databases.keys():
            raise WrongValueError(
                _SAME_AS_WRITES.format("database name"), "write another suffix under readers"
            )
        return self

    def for_reads(self, readers: PgBouncerReaders) -> Self:
        """Return a copy of these PgBouncer settings with the databases and file used for reads."""
        databases = {
            name + readers.suffix: (
                options if "dbname" in _parameter_names(options) else f"dbname={name} {options}"
            ).strip()
            for name, options in self.databases.items()
        }
        file = readers.file or self.file.parent / f"{self.file.stem}-read{self.file.suffix}"
        return self.model_copy(update={"databases": databases, "file": file})


class VirtualIp(Section):
    """A virtual IP address that is assigned only to the primary's host."""

    address: Ipv4WithPrefix
    """The IPv4 address with its prefix length, such as 192.0.2.100/24."""
    interface: Interface
    """Network interface to which the address is assigned."""
    interfaces: dict[NameOfNode, Interface] = {}
    """Per-node overrides of `interface`."""
    become: Prefix = ("sudo", "-n")
    """Command prefix that runs `ip` and `arping` as root."""
    timeout: Span = duration("5s")
    """Timeout for the commands on one host."""


class DnsKey(Section):
    """The TSIG key that signs the updates."""

    name: Line
    """Name of the key on the DNS server."""
    algorithm: Literal["hmac-sha256", "hmac-sha384", "hmac-sha512"] = "hmac-sha256"
    """HMAC algorithm of the key, as configured on the DNS server."""
    secret: Secret
    """The base64-encoded secret of the key."""


class Dns(Section):
    """Redirects applications with dynamic DNS updates (RFC 2136).

    The packages include dnspython for this. With pip, install the `dns` extra.
    """

    server: Host
    """The zone's primary name server."""
    port: Port = 53
    """Port of the name server."""
    zone: ZoneName
    """Name of the DNS zone, such as example.com."""
    record: RecordName
    """Record name relative to the zone, or `@` for the zone itself."""
    ttl: Annotated[int, Field(ge=0, le=3600)] = 5
    """Time to live of the record, in seconds."""
    key: DnsKey
    """TSIG key that signs the updates."""
    addresses: Addresses = {}
    """The IP address at which applications reach each node. Defaults to the node's `host`."""
    name_servers: list[Host] | None = None
    """The other name servers that must return the primary's address.

    Defaults to the servers in the zone's NS records.
    """
    timeout: Span = duration("3s")
    """Timeout for one request to the name server."""
    readers: DnsReaders | None = None
    """Also routes reads to standbys (docs/redirect.md#reads)."""

    @model_validator(mode="after")
    def _check_readers(self) -> Self:
        if self.readers is not None and (self.readers.record or "").lower() == self.record.lower():
            raise WrongValueError(
                _SAME_AS_WRITES.format("record"), "write another record under readers"
            )
        return self

    def for_reads(self, readers: DnsReaders) -> Self:
        """Return a copy of these DNS settings that uses the record for read-only traffic."""
        default = "read" if self.record == "@" else f"{self.record}-read"
        return self.model_copy(update={"record": readers.record or default})


class RedirectCommand(Section):
    """Redirects applications by running a custom program."""

    argv: Annotated[Words, Field(min_length=1)]
    """Program and arguments. docs/redirect.md describes the program's input."""
    check: bool = False
    """Whether to also run the program every 30 s to check where applications are routed."""
    endpoint: Listen | None = None
    """Address and port to which applications connect, for verifying redirects end to end."""
    timeout: Span = duration("10s")
    """Time after which the program is killed."""


AnyTarget = Haproxy | PgBouncer | VirtualIp | Dns | RedirectCommand


class Target(OneOf):
    """A redirect target, which routes applications to the primary. Set exactly one kind."""

    WRONG, NONE = (
        "each entry must be exactly one redirect target",
        "this entry is not a redirect target",
    )
    INSTEAD = (
        "write {haproxy: {...}}, {pgbouncer: {...}}, {virtual_ip: ...}, {dns: ...} or"
        " {command: ...}"
    )

    name: Name | None = None
    """Name of the target in reports and metrics. Defaults to its kind."""
    site: Name | None = None
    """The site that the target is in. A virtual IP is held only while the primary is there."""
    haproxy: Haproxy | None = None
    """Redirect through HAProxy."""
    pgbouncer: PgBouncer | None = None
    """Redirect through PgBouncer."""
    virtual_ip: VirtualIp | None = None
    """Move a virtual IP address."""
    dns: Dns | None = None
    """Update a DNS record."""
    command: RedirectCommand | None = None
    """Run a custom program."""
