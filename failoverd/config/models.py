"""What may be written in the configuration file, and in which form.

The text under a key is its documentation.
"""

from __future__ import annotations

import enum
import ipaddress
import re
from pathlib import Path
from typing import Annotated, Any, ClassVar, Literal, Self, get_args, get_origin
from urllib.parse import urlsplit

from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    PlainSerializer,
    PlainValidator,
    SerializerFunctionWrapHandler,
    WithJsonSchema,
    field_validator,
    model_serializer,
    model_validator,
)
from pydantic.fields import FieldInfo

from failoverd.config.places import CONTROL_SOCKET, STATE_DIR
from failoverd.core.facts.dead_man import (
    FIRES_WITHIN_S,
    FROZEN_WITHIN_S,
    LONGEST_TTL_S,
    SHORTEST_TTL_S,
)
from failoverd.core.policy import Choice, Mode, OnSplitBrain, RejoinChoice
from failoverd.text import typed_size


# The forms of values.
class WrongValueError(ValueError):
    """What is wrong with a value, and what to write instead: `is too short`, `at least 10ms`."""

    def __init__(self, wrong: str, instead: str) -> None:
        super().__init__(f"{wrong}; write {instead}")
        self.wrong = wrong
        self.instead = instead


_SECONDS = {"ms": 0.001, "s": 1.0, "min": 60.0, "h": 3600.0, "d": 86400.0}
_BYTES = {"B": 1, "kB": 1024, "MB": 1024**2, "GB": 1024**3, "TB": 1024**4}
_UNITS_OF_TIME = {
    "ms": "ms|msecs?|milliseconds?", "s": "s|secs?|seconds?", "min": "m|mins?|minutes?",
    "h": "h|hrs?|hours?", "d": "d|days?",
}  # fmt: skip
_QUANTITY = re.compile(r"\s*([0-9]{1,12}(?:\.[0-9]{1,9})?)\s*([A-Za-z]+)\s*")
_LONGEST_S = 366 * 86400.0


def duration(value: Any) -> float:
    """In seconds. Raises ValueError with what to write instead."""
    found = _QUANTITY.fullmatch(value) if isinstance(value, str) else None
    # To systemd, M is a month.
    written = "" if found is None or found[2] == "M" else found[2].lower()
    unit = next((u for u, words in _UNITS_OF_TIME.items() if re.fullmatch(words, written)), None)
    if found is None or unit is None:
        raise WrongValueError(
            "is no duration", "a number with its unit, such as 250ms, 5s, 10min or 1h"
        )
    seconds = float(found[1]) * _SECONDS[unit]
    if seconds > _LONGEST_S:
        raise WrongValueError("is too long", "at most 366d")
    return seconds


def size(value: Any) -> int:
    """In bytes; units are powers of 1024, as in PostgreSQL. Raises ValueError."""
    if value == "0" or (value == 0 and not isinstance(value, bool)):
        return 0
    found = _QUANTITY.fullmatch(value) if isinstance(value, str) else None
    written = "" if found is None else re.sub("(?<=[kmgt])(i?b)?$", "b", found[2].lower())
    unit = next((u for u in _BYTES if u.lower() == written), None)
    if found is None or unit is None:
        raise WrongValueError("is no size", "a number with its unit, such as 64kB, 16MB, 1GB, or 0")
    return round(float(found[1]) * _BYTES[unit])


def show_duration(seconds: float) -> str:
    """As a user would write it; the inverse of `duration`, to the millisecond."""
    if seconds < 1:
        return f"{seconds * 1000:.0f}ms"
    for unit in ("d", "min"):
        if seconds >= 2 * _SECONDS[unit] and seconds % _SECONDS[unit] == 0:
            return f"{seconds / _SECONDS[unit]:.0f}{unit}"
    return f"{seconds:.3f}".rstrip("0").rstrip(".") + "s"


def _at_least(least: float, wrong: str, instead: str) -> AfterValidator:
    def check(found: float) -> float:
        if found < least:
            raise WrongValueError(wrong, f"at least {instead}")
        return found

    return AfterValidator(check)


Duration = Annotated[
    float,
    BeforeValidator(duration),
    PlainSerializer(show_duration, return_type=str, when_used="json"),
    WithJsonSchema({"type": "string", "pattern": r"^[0-9]+(\.[0-9]+)? ?(ms|s|min|h|d)$"}),
]
"""Seconds; may be none at all."""

Span = Annotated[Duration, _at_least(0.01, "is too short", "10ms")]
"""Seconds; 10 ms or more, so that nothing is done without a pause or given no time at all."""

Size = Annotated[
    int,
    BeforeValidator(size),
    PlainSerializer(typed_size, return_type=str, when_used="json"),
    WithJsonSchema(
        {"anyOf": [{"type": "string", "pattern": "^([0-9]+ ?(B|kB|MB|GB|TB)|0)$"}, {"const": 0}]}
    ),
]
"""Bytes."""

_LONGEST_SOCKET_PATH = 107
"""Bytes. Source: unix(7), sun_path."""

_HOST = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]*|[0-9a-fA-F]*:[0-9a-fA-F:.]*(%\w+)?")
_SECRET_OPTION = re.compile("passw|secret|token")
_HIGHEST_PORT, _HIGHEST_PRIORITY = 65535, 1_000_000


def _matches(pattern: str, wrong: str, instead: str) -> AfterValidator:
    form = re.compile(pattern)

    def check(text: str) -> str:
        if form.fullmatch(text) is None:
            raise WrongValueError(wrong, instead)
        return text

    return AfterValidator(check)


def _one_line(text: str) -> str:
    if not text or any(ord(character) < ord(" ") for character in text):
        raise WrongValueError("is empty or has a control character", "one line of text")
    return text


def _path(value: Any) -> Any:
    if not isinstance(value, str):
        return value
    if not value.startswith("/"):
        raise WrongValueError("is no absolute path", "one that begins with /")
    return Path(_one_line(value))


def _maybe_path(text: str) -> str:
    return str(_path(text)) if text else text


def _socket(path: Path) -> Path:
    if len(str(path).encode()) > _LONGEST_SOCKET_PATH:
        raise WrongValueError("is too long for a Unix socket", "at most 107 bytes")
    return path


def wrong_name(text: str) -> str:
    """Why it can't be a host name; empty if it can. Source: RFC 1035, 2.3.4."""
    labels = text.removesuffix(".").split(".")
    if not all(labels):
        return "has two dots in a row, or begins with one"
    if any(len(label) > _LONGEST_LABEL for label in labels) or len(text) > _LONGEST_NAME:
        return f"is too long for a name: {_LONGEST_LABEL} letters between two dots at most"
    return ""


_LONGEST_LABEL, _LONGEST_NAME = 63, 253


def _zone(text: str) -> str:
    wrong = wrong_name(text)
    if wrong or re.search(r"[^A-Za-z0-9._-]", text):
        raise WrongValueError(wrong or "is no zone", "its name, such as example.com")
    return text.removesuffix(".")


def _record(text: str) -> str:
    if text == "@":
        return text
    if text.endswith("."):
        raise WrongValueError(
            "ends with a dot", "the name within the zone alone, or @ for the zone"
        )
    wrong = wrong_name(text)
    if wrong or re.search(r"[^A-Za-z0-9._*-]", text):
        raise WrongValueError(wrong or "is no name in a zone", "one such as primary, or @")
    return text


def _host(text: str) -> str:
    if re.fullmatch(r"\[[^\]]*:[^\]]*\]", text):
        text = text[1:-1]  # as it stands in addresses of pages
    if re.fullmatch(r"[^\s/:\[\]]+:[0-9]+", text):
        raise WrongValueError(
            "has a port", "the address alone, and the port as postgres: {port: N}"
        )
    if _HOST.fullmatch(text) is None:
        raise WrongValueError("is no address", "a host name or an IP address")
    wrong = "" if ":" in text else wrong_name(text)
    if wrong:
        raise WrongValueError(wrong, "a host name or an IP address")
    return text


def _ipv4_with_prefix(text: str) -> str:
    address, slash, _ = text.partition("/")
    try:
        ipaddress.IPv4Interface(text)
        ipaddress.IPv4Address(address)
    except ValueError:
        slash = ""
    if not slash:
        raise WrongValueError("is no IPv4 address with its prefix", "one like 192.0.2.100/24")
    return text


def _listen(text: str) -> str:
    host, _, port = text.rpartition(":")
    plain = re.fullmatch(r"\[[0-9a-fA-F:.]+\]|[^\s:\[\]]+", host) is not None
    if not plain or not re.fullmatch("[0-9]{1,5}", port) or int(port) > _HIGHEST_PORT:
        raise WrongValueError("is no address with a port", "one like 127.0.0.1:9187 or [::1]:9187")
    return text


def _words(value: Any) -> Any:
    if isinstance(value, str):
        return tuple(value.split())
    return tuple(value) if isinstance(value, list) else value


def _options(value: Any) -> Any:
    """For a fence agent `lanplus: true` is 1, and a number is its digits."""
    if not isinstance(value, dict):
        return value
    for key in value:
        if _SECRET_OPTION.search(str(key)) and not str(key).endswith(("_script", "_file")):
            raise WrongValueError(f"has the secret {key}", f"secrets: {{{key}: {{file: /path}}}}")
    return {key: str(int(one)) if isinstance(one, int) else one for key, one in value.items()}


def _priority(value: Any) -> Any:
    if value == "never":
        return value
    if not isinstance(value, int) or isinstance(value, bool):
        raise WrongValueError("is no priority", "a whole number, or never")
    if not 0 <= value <= _HIGHEST_PRIORITY:
        raise WrongValueError("is no priority", f"a number from 0 to {_HIGHEST_PRIORITY}, or never")
    return value


NAME = "[a-z0-9][a-z0-9_-]{0,62}"

Name = Annotated[
    str,
    Field(json_schema_extra={"pattern": f"^{NAME}$"}),
    _matches(
        NAME,
        "is no name",
        "at most 63 of a-z, 0-9, _ and -, beginning with a letter or a digit",
    ),
]

Line = Annotated[str, AfterValidator(_one_line)]
"""Text that is not empty."""

Variable = Annotated[
    str, _matches("[A-Za-z_][A-Za-z0-9_]*", "is no variable's name", "letters, digits and _")
]

Credential = Annotated[
    str, _matches(r"(?!\.\.?$)[^/\x00-\x1f]+", "is no credential's name", "it without a path")
]

Unit = Annotated[
    str,
    _matches(
        r"([A-Za-z0-9:_@][A-Za-z0-9:_.@\\-]*)?",
        "is no systemd unit",
        "its name, such as postgresql-17",
    ),
]

DebianCluster = Annotated[
    str,
    _matches(
        r"([0-9]+(\.[0-9]+)?/[A-Za-z0-9_][A-Za-z0-9_.-]*)?",
        "is no cluster of Debian's",
        "it as pg_lsclusters has it, such as 15/main",
    ),
]

OptionName = Annotated[
    str,
    _matches("(?!action$)[A-Za-z][A-Za-z0-9_.-]*", "is no option", "its name as `metadata` has it"),
]

Options = Annotated[
    dict[OptionName, Line],
    BeforeValidator(_options),
    WithJsonSchema(
        {"type": "object", "additionalProperties": {"type": ["string", "integer", "boolean"]}}
    ),
]
"""As text, which is how a fence agent reads them."""

Word = Annotated[
    str, _matches("[A-Za-z0-9_.:-]+", "is no name in HAProxy", "letters, digits, _ . : and -")
]

DatabaseWords = Annotated[
    str,
    _matches(
        "[A-Za-z0-9_-]+",
        "has other characters than letters, digits, _ and -",
        "another name, in PgBouncer, too, and dbname=... beside it",
    ),
]

Interface = Annotated[
    str, _matches(r"[A-Za-z0-9_.:-]{1,15}", "is no interface", "its name, such as eth0")
]

Ipv4WithPrefix = Annotated[str, AfterValidator(_ipv4_with_prefix)]
Port = Annotated[int, Field(ge=1, le=_HIGHEST_PORT)]
AbsolutePath = Annotated[Path, BeforeValidator(_path)]
MaybePath = Annotated[str, AfterValidator(_maybe_path)]
"""An absolute path, or nothing."""

SocketPath = Annotated[AbsolutePath, AfterValidator(_socket)]
Host = Annotated[str, AfterValidator(_host)]
ZoneName = Annotated[str, AfterValidator(_zone)]
RecordName = Annotated[str, AfterValidator(_record)]
Listen = Annotated[str, AfterValidator(_listen)]

_BY_WORDS = WithJsonSchema(
    {"anyOf": [{"type": "array", "items": {"type": "string"}}, {"type": "string"}]}
)
Words = Annotated[tuple[Line, ...], BeforeValidator(_words), _BY_WORDS]
PlainWord = Annotated[
    str, _matches(r"[^\s'\"\\$`*?\[]+", "has a blank or a quote", "a word without them")
]
Prefix = Annotated[tuple[PlainWord, ...], BeforeValidator(_words), _BY_WORDS]
"""Words that a shell on the host puts before a command as they are."""

Priority = Annotated[
    int | Literal["never"],
    PlainValidator(_priority),
    WithJsonSchema(
        {"anyOf": [{"type": "integer", "minimum": 0, "maximum": _HIGHEST_PRIORITY},
                   {"const": "never"}]}
    ),
]  # fmt: skip


_TRUE, _FALSE = ("true", "on", "yes", "y"), ("false", "off", "no", "n")
_ALSO = {"warn": "warning", "auto": "automatic", "automatic": "auto"}
"""What people write for one of the words, where the other is none of them."""


def _as_meant(written: str, form: Any) -> Any:
    """`on`, `'5432'` or `WARN`, where the key has a truth value, a number or one of a few words."""
    said = written.lower()
    for one in (form, *get_args(form)):
        if one is bool and said in _TRUE + _FALSE:
            return said in _TRUE
        if one is int and re.fullmatch("0|[1-9][0-9]{0,17}", said):
            return int(said)
        is_enum = isinstance(one, type) and issubclass(one, enum.Enum)
        words = [str(w) for w in one] if is_enum else get_args(one)
        if is_enum or get_origin(one) is Literal:
            said = said.replace("_", "-")
            near = (word for word in words if word in (said, _ALSO.get(said)))
            return next(near, written)
    return written


def _is_empty_by_default(field: FieldInfo | None) -> bool:
    """A section whose keys all have defaults, or a list or text that may be empty."""
    if field is None or field.is_required():
        return False
    default = field.get_default(call_default_factory=True)
    return isinstance(default, Section) or default in ("", (), [], {})


class Section(BaseModel):
    model_config = ConfigDict(
        extra="forbid", frozen=True, strict=True, use_attribute_docstrings=True
    )

    @model_validator(mode="before")
    @classmethod
    def _as_people_write(cls, written: Any) -> Any:
        """Below `redirect:` everything may be commented out; a port may stand in quotes."""
        if not isinstance(written, dict):
            return written
        fields = cls.model_fields
        return {
            key: _as_meant(value, fields[key].annotation)
            if key in fields and isinstance(value, str)
            else value
            for key, value in written.items()
            if value is not None or not _is_empty_by_default(fields.get(key))
        }


OVER = Field(json_schema_extra={"default": {}})
"""A section of a node: what is not written in it is the cluster's, not the default."""


class OneOf(Section):
    """Exactly one of its keys is written, beside its `name`."""

    WRONG: ClassVar[str]
    """What is wrong where it has none or several."""
    NONE: ClassVar[str] = ""
    """What is wrong where it has no keys at all, but is a word or a list."""
    INSTEAD: ClassVar[str]

    @model_validator(mode="before")
    @classmethod
    def _has_keys(cls, written: Any) -> Any:
        if cls.NONE and not isinstance(written, dict):
            raise WrongValueError(cls.NONE, cls.INSTEAD)
        return written

    @model_validator(mode="after")
    def _exactly_one(self) -> Self:
        if len(self.written()) != 1:
            raise WrongValueError(self.WRONG, self.INSTEAD)
        return self

    def written(self) -> dict[str, Any]:
        """The one that is, by its key."""
        return {key: one for key, one in self if key != "name" and one is not None}

    @property
    def called(self) -> str:
        """By its name, or by its kind."""
        return getattr(self, "name", None) or next(iter(self.written()))


class Secret(OneOf):
    """Where a secret is kept, here and in other sections: exactly one of these."""

    WRONG, INSTEAD = "must name one place", "one of file, env and credential"

    file: AbsolutePath | None = None
    """A file."""
    env: Variable | None = None
    """An environment variable."""
    credential: Credential | None = None
    """A systemd credential (LoadCredential=)."""


class Ssh(Section):
    """How the database hosts are reached. Host keys are always verified."""

    user: Line = "postgres"
    """Best the owner of the data directory."""
    port: Port = 22
    """Its port."""
    key_file: AbsolutePath | None = None
    """The private key; else /etc/failoverd/id_ed25519."""
    known_hosts: AbsolutePath | None = None
    """The hosts' keys; else /etc/failoverd/known_hosts."""
    connect_timeout: Span = duration("5s")
    """For a new connection."""

    @property
    def key(self) -> Path:
        """The private key's file."""
        return self.key_file or Path("/etc/failoverd/id_ed25519")

    @property
    def host_keys(self) -> Path:
        """The file with the hosts' keys."""
        return self.known_hosts or Path("/etc/failoverd/known_hosts")


# `redirect`: the ways by which applications reach the primary.
Addresses = dict[Name, Host]


class AgentCheck(Section):
    """Answers HAProxy's `agent-check`, on a port for each node."""

    listen: Host = "127.0.0.1"
    """The address to listen on."""
    ports: Annotated[dict[Name, Port], Field(min_length=1)]
    """For each node the `agent-port` of its server."""


class Haproxy(Section):
    """HAProxy, by its runtime API."""

    socket: SocketPath | None = None
    """Its `stats socket` of level admin; or else `host` and `port`."""
    host: Host | None = None
    """Where its `stats socket ipv4@...` listens."""
    port: Port = 9999
    """The port there."""
    backend: Word
    """The backend or `listen` section whose servers are the nodes."""
    servers: dict[Name, Word] = {}
    """The server of a node that isn't called like it."""
    server: Word | None = None
    """If there is one server for all nodes: the one whose address is set."""
    addresses: Addresses = {}
    """With `server`: IP addresses of nodes as HAProxy reaches them; else the node's `host`."""
    agent: AgentCheck | None = None
    """Answer its agent checks."""
    timeout: Span = duration("3s")
    """For one exchange."""

    @model_validator(mode="after")
    def _one_place(self) -> Self:
        if (self.socket is None) == (self.host is None):
            raise WrongValueError("must be reached in one way", "socket, or host and port")
        if self.server is not None and self.servers:
            raise WrongValueError("has server and servers both", "one")
        return self


class PgBouncer(Section):
    """PgBouncer, by its admin console and a file that it includes."""

    host: Host
    """Where it listens, and where its file is."""
    port: Port = 6432
    """The port there."""
    user: Line = "pgbouncer"
    """One of its `admin_users`."""
    password: Secret | None = None
    """That user's password."""
    sslmode: Literal["disable", "prefer", "require"] = "prefer"
    """As libpq has it."""
    databases: Annotated[dict[DatabaseWords, str], Field(min_length=1)]
    """The databases to lead to the primary, each with the rest of its line: `{app: "dbname=app
    pool_size=20"}`."""
    file: AbsolutePath
    """The included file, which only failoverd writes."""
    transport: Literal["ssh", "local"] = "ssh"
    """How it is written: ssh, or local if PgBouncer runs beside the daemon."""
    ssh: Ssh = Ssh()
    """How its host is reached; else as the cluster's."""
    addresses: Addresses = {}
    """Addresses of nodes as PgBouncer reaches them; else the node's `host`."""
    pause_timeout: Span = duration("2s")
    """Transactions may take so long to end; after a failover their sessions are then killed."""
    timeout: Span = duration("5s")
    """For one exchange."""

    @model_validator(mode="after")
    def _no_secret(self) -> Self:
        for name, words in self.databases.items():
            if any(character < " " or character == "\x7f" for character in words):
                raise WrongValueError(f"databases: {name} has control characters", "one line")
            keys = set(re.findall(r"([^\s=']+)\s*=", re.sub("'[^']*'", "", words)))
            if "password" in keys:
                raise WrongValueError("databases has a password", "it into PgBouncer's auth_file")
            if keys & {"host", "port"}:
                raise WrongValueError("databases has a host or a port", "the other words alone")
        return self


class VirtualIp(Section):
    """An address that only the primary's host has."""

    address: Ipv4WithPrefix
    """With its prefix length: 192.0.2.100/24."""
    interface: Interface
    """The network interface that has it."""
    interfaces: dict[Name, Interface] = {}
    """Of nodes on which it is another."""
    become: Prefix = ("sudo", "-n")
    """What to put before ip and arping, to become root."""
    timeout: Span = duration("5s")
    """For one host."""


class DnsKey(Section):
    """The TSIG key that signs the updates."""

    name: Line
    """Its name on the server."""
    algorithm: Literal["hmac-sha256", "hmac-sha384", "hmac-sha512"] = "hmac-sha256"
    """As the server has it."""
    secret: Secret
    """The secret, in base64."""


class Dns(Section):
    """A DNS name, by dynamic updates (RFC 2136). Needs the extra `dns`."""

    server: Host
    """The zone's primary name server."""
    port: Port = 53
    """Its port."""
    zone: ZoneName
    """The zone."""
    record: RecordName
    """The name in the zone, without the zone; `@`: the zone's own."""
    ttl: Annotated[int, Field(ge=0, le=3600)] = 5
    """Seconds that others may remember it."""
    key: DnsKey
    """What signs the updates."""
    addresses: Addresses = {}
    """IP addresses of nodes as applications reach them; else the node's `host`."""
    timeout: Span = duration("3s")
    """For one exchange."""


class RedirectCommand(Section):
    """A program of your own."""

    argv: Annotated[Words, Field(min_length=1)]
    """Program and arguments; what it is told is in docs/redirect.md."""
    check: bool = False
    """It can also be asked, every 30 s, where applications are led."""
    timeout: Span = duration("10s")
    """Then it is killed."""


AnyTarget = Haproxy | PgBouncer | VirtualIp | Dns | RedirectCommand


class Target(OneOf):
    """One way by which applications reach the primary: exactly one of these."""

    WRONG, NONE = "must be one target", "is no target"
    INSTEAD = (
        "{haproxy: {...}}, {pgbouncer: {...}}, {virtual_ip: ...}, {dns: ...} or {command: ...}"
    )

    name: Name | None = None
    """Its name in reports and metrics; else its kind."""
    haproxy: Haproxy | None = None
    """HAProxy."""
    pgbouncer: PgBouncer | None = None
    """PgBouncer."""
    virtual_ip: VirtualIp | None = None
    """An IP address that moves."""
    dns: Dns | None = None
    """A DNS name that is updated."""
    command: RedirectCommand | None = None
    """Your own program."""


# `daemon`: access over TCP, leadership, notifications, log.
class Tls(Section):
    """HTTPS on `listen` instead of HTTP."""

    cert_file: AbsolutePath
    """The certificate and those between it and its authority; PEM."""
    key_file: AbsolutePath
    """Its key."""
    client_ca_file: AbsolutePath | None = None
    """With it, only whoever shows a certificate of these authorities is let in."""


def _leads_somewhere(url: str) -> bool:
    """Whether there can be such a host and port."""
    try:
        parts = urlsplit(url)
        host = parts.hostname or ""
        return parts.port != 0 and (":" in host or not wrong_name(host))
    except ValueError:
        return False


def _endpoint(text: str) -> str:
    form = r"https?://(\[[0-9a-fA-F:.]+\]|[A-Za-z0-9._-]+):[0-9]{1,5}/?"
    if re.fullmatch(form, text) is None or not _leads_somewhere(text):
        raise WrongValueError("is no address of etcd", "one like https://192.0.2.21:2379")
    return text.rstrip("/")


class Leadership(Section):
    """Which of several daemons acts (docs/several-daemons.md)."""

    kind: Literal["none", "etcd"] = "none"
    """none: this one alone; etcd: whichever holds the lease there."""
    endpoints: list[Annotated[Line, AfterValidator(_endpoint)]] = []
    """All members of etcd: `https://192.0.2.21:2379`."""
    ttl: Span = duration("5s")
    """Of the lease, 4s to 30s: nobody acts for so long after the leader has died."""
    user: Line | None = None
    """The daemon's user in etcd, if that asks."""
    password_file: AbsolutePath | None = None
    """That user's password."""
    ca_file: AbsolutePath | None = None
    """Authorities of the members' certificates; else the machine's own."""
    cert_file: AbsolutePath | None = None
    """The daemon's certificate, if etcd asks for one."""
    key_file: AbsolutePath | None = None
    """Its key."""
    plaintext: bool = False
    """Allow http:// beyond this machine: whoever listens there can lead."""
    prefix: Annotated[
        str,
        _matches("/[A-Za-z0-9._/-]*/", "is no prefix of keys", "one that begins and ends with /"),
    ] = "/failoverd/"
    """Of all keys; the same for all daemons of a cluster."""
    name: Line | None = None
    """This daemon's name for the others; else its host's."""
    address: Line | None = None
    """Where people find its page; else `listen`, unless that is loopback."""

    @model_validator(mode="after")
    def _somewhere(self) -> Self:
        if self.kind == "etcd" and not self.endpoints:
            raise WrongValueError("has no endpoints", "endpoints: [https://192.0.2.21:2379]")
        return self


class Webhook(Section):
    """Gets a JSON document by POST, again until it answers 2xx."""

    url: Line | None = None
    """Its address."""
    url_secret: Secret | None = None
    """The address, if that is itself the secret (as with chats)."""
    secret: Secret | None = None
    """With it the body is signed: `X-Failoverd-Signature: sha256=` and its HMAC in hexadecimal."""
    timeout: Span = duration("5s")
    """For one attempt."""

    @field_validator("url")
    @classmethod
    def _over_http(cls, url: str | None) -> str | None:
        if url is not None and not url.startswith(("http://", "https://")):
            raise WrongValueError("is no address of a webhook", "one like https://example.com/hook")
        if url is not None and not _leads_somewhere(url):
            raise WrongValueError("has no valid host name", "one like https://example.com/hook")
        return url

    @model_validator(mode="after")
    def _exactly_one(self) -> Self:
        if (self.url is None) == (self.url_secret is None):
            raise WrongValueError("must have one address", "url or url_secret")
        return self


class NotifyCommand(Section):
    """Gets the JSON document on its standard input, again until its exit status is 0."""

    argv: Annotated[Words, Field(min_length=1)]
    """Program and arguments; its environment has `FAILOVERD_KIND`, `FAILOVERD_CLUSTER`,
    `FAILOVERD_SENTENCE` and `FAILOVERD_INCIDENT`."""
    timeout: Span = duration("20s")
    """Then it is killed."""


class Notify(OneOf):
    """Who is told: exactly one of webhook and command."""

    WRONG, NONE = "must be one who is told", "is nobody who can be told"
    INSTEAD = "{webhook: {...}} or {command: {...}}"

    name: Name | None = None
    """Its name in log and metrics; else its kind."""
    webhook: Webhook | None = None
    """An address."""
    command: NotifyCommand | None = None
    """Your own program."""


class Log(Section):
    """Log lines go to standard output."""

    format: Literal["json", "console"] = "json"
    """json for machines, console for people. On a terminal the default is console."""
    level: Literal["debug", "info", "warning", "error"] = "info"
    """The least that is written."""


class Daemon(Section):
    """The daemon itself."""

    listen: Listen = "127.0.0.1:9187"
    """Address and port of status page, metrics and API."""
    tls: Tls | None = None
    """HTTPS there, and not HTTP."""
    token_file: AbsolutePath | None = None
    """A token with which one may act over HTTPS (docs/http-api.md)."""
    state_dir: AbsolutePath = STATE_DIR
    """Journal and reports, on a local disk; ~/.local/state/failoverd for a user who may not write
    there."""
    journal_size: Annotated[Size, _at_least(32 << 20, "is too small", "32MB")] = size("1GB")
    """The journal's limit, 32MB or more: what is oldest goes, but for the last ten failovers of
    each cluster."""
    journal_age: Span = duration("366d")
    """What is older goes, but for those."""
    control_socket: SocketPath = CONTROL_SOCKET
    """The command line's Unix socket; else, as above, in that user's folder."""
    ssh_connections: Annotated[int, Field(ge=1, le=100_000)] = 400
    """So many idle SSH connections are kept open, of all clusters."""
    log: Log = Log()
    leadership: Leadership = Leadership()
    notify: list[Notify] = []
    """Who is told at once of what needs a person (docs/monitoring.md)."""


# A cluster.
Manager = Literal["patroni", "repmgrd", "pg_autoctl", "pacemakerd", "stolon-keeper"]


class Postgres(Section):
    """How PostgreSQL is installed.

    Without `bin_dir` or `data_dir`, all that isn't written is found out while the server runs.
    """

    port: Port = 5432
    """Its port."""
    bin_dir: AbsolutePath | None = None
    """Where its programs are, such as pg_ctl."""
    data_dir: AbsolutePath | None = None
    """The data directory."""
    service: Unit = ""
    """The systemd unit that runs it; without one, pg_ctl and signals are used."""
    debian_cluster: DebianCluster = ""
    """On Debian its name in pg_lsclusters, such as 15/main. The unit is then postgresql@15-main,
    unless `service` names another."""
    start_command: Words = ()
    """Starts it, on its host, instead of the unit or pg_ctl."""
    stop_command: Words = ()
    """Stops it cleanly; what is left gets signals."""
    command_timeout: Span = duration("10s")
    """For each of these two."""
    become: Prefix = ()
    """Where the SSH user doesn't own the data directory: what to put before commands, such as `sudo
    -n -u postgres`."""
    superuser: Line = "postgres"
    """The superuser as whom that owner logs in over the Unix socket."""
    socket_dir: AbsolutePath = Path("/var/run/postgresql")
    """The directory of the Unix socket."""
    server_log: MaybePath = ""
    """Its log file, quoted in reports; empty: the server is asked for it."""
    unrelated_managers: list[Manager] = []
    """Failover managers on its host that don't manage this server: patroni, repmgrd, pg_autoctl,
    pacemakerd or stolon-keeper."""
    host_state_dir: MaybePath = ""
    """Where its host keeps the number of the latest failover; empty: ~/.failoverd of the SSH
    user."""


class Sql(Section):
    """The role that watches; `failoverd grants` prints how to make it."""

    user: Line = "failoverd"
    """The role's name."""
    password_file: AbsolutePath | None = None
    """A file with the password alone; else /etc/failoverd/password, if it is there."""
    password: Secret | None = None
    """The password from another place."""
    database: Line = "postgres"
    """The database to connect to."""
    sslmode: Literal["disable", "prefer", "require", "verify-ca", "verify-full"] = "prefer"
    """As in libpq; only verify-full is safe from somebody in between."""
    sslrootcert: AbsolutePath | None = None
    """The certificate authorities for verify-ca and verify-full."""


class Detection(Section):
    """How failoverd notices that the primary has failed."""

    interval: Span = duration("1s")
    """Between the beginnings of two rounds of looks."""
    fresh_interval: Span = duration("1s")
    """How often a new connection is tried beside the open session; to a standby no more often than
    its host is looked at, and in doubt always."""
    timeout: Span = duration("1s")
    """For each look."""
    failures: Annotated[int, Field(ge=2, le=1000)] = 3
    """Failed rounds in a row until evidence that isn't conclusive counts."""
    write_check: bool = True
    """Commit a WAL message on the primary now and then, and in doubt."""
    write_check_interval: Span = duration("10s")
    """How often."""
    fast_path: bool = True
    """Conclusive evidence, seen twice, doesn't wait for `failures`."""
    busy_limit: Duration = duration("60s")
    """A primary that has only refused for so long raises an alert."""
    recovery_limit: Duration = duration("5min")
    """So long the primary may take for its own crash recovery."""
    half_hung_after: Duration = duration("30s")
    """New connections must hang for so long before `failover.on_half_hung` counts."""


class Failover(Section):
    """When to act, and at what price."""

    mode: Annotated[Mode, Field(strict=False)] = Mode.AUTOMATIC
    """automatic | manual (alerts, and waits for you) | observe (acts on nothing)."""
    max_data_loss: Size = size("16MB")
    """WAL that a failover may lose at most; 0: none."""
    cooldown: Duration = duration("10min")
    """No second automatic failover for so long."""
    max_per_day: Annotated[int, Field(ge=1)] = 3
    """Automatic failovers in 24 hours."""
    salvage: bool = True
    """Bring missing WAL over from the old primary's disk before the promotion."""
    salvage_rate: Size = size("0")
    """At most so much a second over the network, compressed; 0: as fast as it goes."""
    rto: Duration | None = None
    """The longest outage that you accept; `failoverd check` fails where it could take longer
    (docs/readiness.md)."""
    on_clean_stop: Annotated[Choice, Field(strict=False)] = Choice.FAILOVER
    """failover | wait, if the primary was shut down cleanly and stays down."""
    on_half_hung: Annotated[Choice, Field(strict=False)] = Choice.WAIT
    """failover | wait, if only new connections hang."""
    on_unwritable: Annotated[Choice, Field(strict=False)] = Choice.WAIT
    """failover | wait, if it can be read and not written."""
    on_split_brain: Annotated[OnSplitBrain, Field(strict=False)] = OnSplitBrain.ALERT
    """alert | fence: stop a former primary that takes writes beside its successor. One that was
    fenced before is stopped in any case."""


class Agent(Section):
    """Turns the host off by a program of the standard fence-agent interface."""

    name: ClassVar = "agent"

    path: AbsolutePath
    """The program, such as /usr/sbin/fence_ipmilan."""
    options: Options = {}
    """Options for all nodes; those of one node (ip, plug) stand at the node."""
    secrets: dict[OptionName, Secret] = {}
    """Secret options: `password: {file: /etc/failoverd/bmc}`."""
    timeout: Span = duration("20s")
    """For `off` and for `status`, each."""

    @property
    def limit_s(self) -> float:
        return 2 * self.timeout


class OwnCommand(Section):
    """A program of your own. Its exit status 0 is your word that the node takes no more writes."""

    name: ClassVar = "command"

    argv: Annotated[Words, Field(min_length=1)]
    """Program and arguments; its environment says which node (docs/fencing.md)."""
    timeout: Span = duration("20s")
    """Then it is killed."""

    @property
    def limit_s(self) -> float:
        return self.timeout


class Stop(Section):
    """Guard the data directory and stop the server, over SSH."""

    name: ClassVar = "stop"
    limit_s: ClassVar = 0.0
    """The step's own limit is its limit."""


class DeadMan(Section):
    """A process on the primary's host that stops the server once it is cut off from everybody."""

    name: ClassVar = "dead_man"

    ttl: Span = duration("5s")
    """Without a sign of failoverd for so long it asks the standbys; 3s to 30s."""
    standbys: Annotated[list[Name], Field(min_length=1)] | None = None
    """The standbys that it asks; null: all that may take over."""

    @field_validator("ttl")
    @classmethod
    def _in_bounds(cls, ttl: float) -> float:
        if not SHORTEST_TTL_S <= ttl <= LONGEST_TTL_S:
            raise WrongValueError(
                f"is too {'short' if ttl < SHORTEST_TTL_S else 'long'}", "3s to 30s"
            )
        return ttl

    @property
    def limit_s(self) -> float:
        return self.ttl + FIRES_WITHIN_S + FROZEN_WITHIN_S


AnyRung = Stop | Agent | OwnCommand | DeadMan


class Rung(OneOf):
    """One way to fence: exactly one of these. `stop` may be written as a word."""

    WRONG, NONE = "must be one way to stop a server", "is no way to stop a server"
    INSTEAD = "stop, {agent: {...}}, {command: {...}} or {dead_man: {...}}"

    stop: Stop | None = None
    """Guard the data directory and stop the server, over SSH. It comes first."""
    agent: Agent | None = None
    """Turn the host off."""
    command: OwnCommand | None = None
    """Your own program."""
    dead_man: DeadMan | None = None
    """The primary stops itself. Last, and only beside `stop`."""

    @model_serializer(mode="wrap")
    def _as_written(self, dump: SerializerFunctionWrapHandler) -> Any:
        return "stop" if self.stop is not None else dump(self)

    @model_validator(mode="before")
    @classmethod
    def _from_word(cls, written: Any) -> Any:
        words = written if isinstance(written, list | dict) else [written]
        for word, why in _REFUSED_RUNGS.items():
            if word in words:
                raise WrongValueError(why, cls.INSTEAD)
        if isinstance(written, dict):  # `- dead_man:` with nothing below it
            return {kind: {} if keys is None else keys for kind, keys in written.items()}
        return {"stop": {}} if written == "stop" else written

    @property
    def section(self) -> AnyRung:
        found: AnyRung = next(iter(self.written().values()))
        return found


_REFUSED_RUNGS = {
    "quorum": "is not available before it has been simulated: it proves only that commits wait"
}


class Fencing(Section):
    """How the old primary is kept from taking writes (docs/fencing.md)."""

    require: Literal["proof"] = "proof"
    """Without a proof nobody is promoted."""
    ladder: Annotated[list[Rung], Field(min_length=1, json_schema_extra={"default": ["stop"]})] = (
        Field(default_factory=lambda: [Rung(stop=Stop())])
    )
    """What is tried, in this order."""

    @property
    def dead_man(self) -> DeadMan | None:
        return next((rung.dead_man for rung in self.ladder if rung.dead_man is not None), None)


class Limits(Section):
    """How long a step may take before it counts as failed and is tried again."""

    fence: Span = duration("20s")
    """Stop the old primary, and prove it."""
    freeze: Span = duration("5s")
    """Detach a standby."""
    promote: Span = duration("60s")
    """Until the standby is out of recovery."""
    stop_fast: Span = duration("5s")
    """Of `fence`: a clean stop, before SIGQUIT; only if the server may answer."""
    stop_immediate: Span = duration("2s")
    """Of `fence`: from SIGQUIT to SIGKILL."""
    start: Span = duration("60s")
    """Until an old primary that is started again answers."""
    confirm: Span = duration("10s")
    """A committed write on the new primary."""
    salvage: Duration = duration("60s")
    """Bring missing WAL over; what isn't there in time counts as lost."""
    redirect: Span = duration("10s")
    """Lead the applications over; what is late is tried again beside the watch."""
    rejoin: Span = duration("12h")
    """pg_rewind, pg_basebackup and the replay before them, each."""


class NodeAgent(Section):
    """What the fence agent is told of this node alone."""

    options: Options = {}
    """Such as ip or plug."""
    secrets: dict[OptionName, Secret] = {}
    """Secret options."""


class Node(Section):
    """One server of the cluster."""

    host: Host
    """Its address, for SQL, SSH and replication."""
    replication_host: Host | None = None
    """Its address in primary_conninfo, if replication has a network of its own."""
    priority: Priority = 100
    """Between equal standbys the higher one takes over; never: this one doesn't."""
    transport: Literal["ssh", "local"] | None = None
    """If it differs from the cluster's."""
    postgres: Annotated[Postgres, OVER] = Postgres()
    """Keys of `postgres` that differ here."""
    ssh: Annotated[Ssh, OVER] = Ssh()
    """Keys of `ssh` that differ here."""
    sql: Annotated[Sql, OVER] = Sql()
    """Keys of `sql` that differ here."""
    agent: NodeAgent = NodeAgent()


class Replication(Section):
    """How a standby connects to the primary, when failoverd sets it up."""

    user: Annotated[str, Field(pattern=r"^[^\x00-\x1f]*$")] = ""
    """A role with REPLICATION and the functions of pg_rewind (`failoverd grants --replication
    ROLE`). Without one there is no switchover, and no old primary comes back."""
    password_file: AbsolutePath | None = None
    """A file on the daemon's host with the password alone."""
    password: Secret | None = None
    """The password from another place."""
    database: Line = "postgres"
    """The database that pg_rewind connects to."""
    sslmode: Literal["disable", "prefer", "require", "verify-ca", "verify-full"] = "prefer"
    """As libpq has it."""
    sslrootcert: MaybePath = ""
    """Certificate authorities; this file and the next two are on the database hosts."""
    sslcert: MaybePath = ""
    """The role's certificate, if the servers ask for one."""
    sslkey: MaybePath = ""
    """Its key."""


class Switchover(Section):
    """Limits of a planned change of the primary."""

    max_lag: Size = size("16MB")
    """The standby may be so far behind, received or replayed, when it begins."""
    checkpoint: Span = duration("60s")
    """For the checkpoint before the stop; one that takes longer ends the switchover."""


class Cluster(Section):
    """One primary and its standbys."""

    nodes: Annotated[dict[Name, Node], Field(min_length=2)]
    """By name, which is also a standby's application_name."""
    transport: Literal["ssh", "local"] = "ssh"
    """ssh, or local if the daemon runs on the database host."""
    postgres: Postgres = Postgres()
    sql: Sql = Sql()
    ssh: Ssh = Ssh()
    detection: Detection = Detection()
    failover: Failover = Failover()
    fencing: Fencing = Fencing()
    limits: Limits = Limits()
    synchronous: Literal["unmanaged", "managed"] = "unmanaged"
    """unmanaged: you set synchronous_standby_names, and it is honoured; managed: failoverd keeps it
    at ANY `synchronous_count` of the standbys that keep up."""
    synchronous_count: Annotated[int, Field(ge=1, le=100)] = 1
    """So many standbys a commit waits for, if so many keep up."""
    replication: Replication = Replication()
    rejoin: Annotated[RejoinChoice, Field(strict=False)] = RejoinChoice.AUTO
    """auto | manual (`failoverd rejoin NODE`): how an old primary, or a standby that has diverged,
    comes back. It needs `replication`."""
    rejoin_delay: Duration = duration("60s")
    """It stays stopped for so long first, so that somebody can look at it; doubled with each
    failure."""
    switchover: Switchover = Switchover()
    redirect: list[Target] = []
    """What leads applications to the primary (docs/redirect.md); nothing is needed if they use
    target_session_attrs."""


class Configuration(Section):
    """The whole file."""

    clusters: Annotated[dict[Name, Cluster], Field(min_length=1)]
    """By name."""
    daemon: Daemon = Daemon()
