"""Pydantic models that define every key of the configuration file.

The docstring under each key is published in the configuration reference and the JSON Schema.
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

from failoverd.config.connection_string import ConnectionStringError, parse_connection_string
from failoverd.config.default_paths import CONTROL_SOCKET, STATE_DIR
from failoverd.core.facts.dead_man import (
    FIRES_WITHIN_S,
    FROZEN_WITHIN_S,
    LONGEST_TTL_S,
    SHORTEST_TTL_S,
)
from failoverd.core.policy import Choice, CooldownMode, Mode, OnCrash, OnSplitBrain, RejoinChoice
from failoverd.text import typed_size


# Value types.
class WrongValueError(ValueError):
    """An invalid value, with one clause for the problem and one for what to write instead."""

    def __init__(self, wrong: str, instead: str) -> None:
        super().__init__(f"{wrong}; {instead}")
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
    """Parse a duration such as `5s` into seconds, or raise WrongValueError."""
    match = _QUANTITY.fullmatch(value) if isinstance(value, str) else None
    # Reject a capital M, which means months in systemd.
    suffix = "" if match is None or match[2] == "M" else match[2].lower()
    unit = next((u for u, words in _UNITS_OF_TIME.items() if re.fullmatch(words, suffix)), None)
    if match is None or unit is None:
        raise WrongValueError(
            "the value is not a duration",
            "write a number with its unit, such as 250ms, 5s, 10min or 1h",
        )
    seconds = float(match[1]) * _SECONDS[unit]
    if seconds > _LONGEST_S:
        raise WrongValueError("the duration is too long", "write at most 366d")
    return seconds


def size(value: Any) -> int:
    """Parse a size such as `16MB` into bytes, or raise WrongValueError.

    Units are powers of 1024, as in PostgreSQL.
    """
    if value == "0" or (value == 0 and not isinstance(value, bool)):
        return 0
    match = _QUANTITY.fullmatch(value) if isinstance(value, str) else None
    suffix = "" if match is None else re.sub("(?<=[kmgt])(i?b)?$", "b", match[2].lower())
    unit = next((u for u in _BYTES if u.lower() == suffix), None)
    if match is None or unit is None:
        raise WrongValueError(
            "the value is not a size", "write a number with its unit, such as 64kB, 16MB, 1GB, or 0"
        )
    return round(float(match[1]) * _BYTES[unit])


def copy_rate(value: Any) -> int:
    """Parse a copy rate such as `100MB` into bytes per second.

    The rate must be 0 for no limit, or in the range that pg_basebackup accepts.
    """
    rate = size(value)
    if rate and not 32 * _BYTES["kB"] <= rate <= _BYTES["GB"]:
        raise WrongValueError(
            "the value is out of range", "write a rate from 32kB to 1GB, or 0 for no limit"
        )
    return rate


def show_duration(seconds: float) -> str:
    """Format seconds in the syntax that `duration` parses, rounded to the millisecond."""
    if seconds < 1:
        return f"{seconds * 1000:.0f}ms"
    for unit in ("d", "min"):
        if seconds >= 2 * _SECONDS[unit] and seconds % _SECONDS[unit] == 0:
            return f"{seconds / _SECONDS[unit]:.0f}{unit}"
    return f"{seconds:.3f}".rstrip("0").rstrip(".") + "s"


def _at_least(minimum: float, wrong: str, instead: str) -> AfterValidator:
    def check(value: float) -> float:
        if value < minimum:
            raise WrongValueError(f"the value {wrong}", f"write at least {instead}")
        return value

    return AfterValidator(check)


Duration = Annotated[
    float,
    BeforeValidator(duration),
    PlainSerializer(show_duration, return_type=str, when_used="json"),
    WithJsonSchema({"type": "string", "pattern": r"^[0-9]+(\.[0-9]+)? ?(ms|s|min|h|d)$"}),
]
"""A duration in seconds. Zero is allowed."""

Span = Annotated[Duration, _at_least(0.01, "is too short", "10ms")]
"""A duration in seconds of at least 10 ms, which rules out busy loops and zero timeouts."""

Size = Annotated[
    int,
    BeforeValidator(size),
    PlainSerializer(typed_size, return_type=str, when_used="json"),
    WithJsonSchema(
        {"anyOf": [{"type": "string", "pattern": "^([0-9]+ ?(B|kB|MB|GB|TB)|0)$"}, {"const": 0}]}
    ),
]
"""A size in bytes."""

_LONGEST_SOCKET_PATH = 107
"""Maximum length of a Unix socket path in bytes. Source: unix(7), sun_path."""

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
        raise WrongValueError(
            "the value is empty or has a control character", "write one line of text"
        )
    return text


def _path(value: Any) -> Any:
    if not isinstance(value, str):
        return value
    if not value.startswith("/"):
        raise WrongValueError(
            "the value is not an absolute path", "write a path that begins with /"
        )
    return Path(_one_line(value))


def _maybe_path(text: str) -> str:
    return str(_path(text)) if text else text


def _socket(path: Path) -> Path:
    if len(str(path).encode()) > _LONGEST_SOCKET_PATH:
        raise WrongValueError(
            "the path is too long for a Unix socket", "write a path of at most 107 bytes"
        )
    return path


def wrong_name(text: str) -> str:
    """Return why the text is not a valid host name, or "" if it is (RFC 1035, 2.3.4)."""
    labels = text.removesuffix(".").split(".")
    if not all(labels):
        return "the name has two dots in a row, or begins with a dot"
    if any(len(label) > _LONGEST_LABEL for label in labels) or len(text) > _LONGEST_NAME:
        return (
            f"the name is too long for a DNS name (at most {_LONGEST_LABEL} characters between"
            " dots)"
        )
    return ""


_LONGEST_LABEL, _LONGEST_NAME = 63, 253


def _zone(text: str) -> str:
    wrong = wrong_name(text)
    if wrong or re.search(r"[^A-Za-z0-9._-]", text):
        raise WrongValueError(
            wrong or "the value is not a DNS zone", "write a zone name, such as example.com"
        )
    return text.removesuffix(".")


def _record(text: str) -> str:
    if text == "@":
        return text
    if text.endswith("."):
        raise WrongValueError(
            "the record name ends with a dot",
            "write the name relative to the zone, or @ for the zone itself",
        )
    wrong = wrong_name(text)
    if wrong or re.search(r"[^A-Za-z0-9._*-]", text):
        raise WrongValueError(
            wrong or "the value is not a DNS record name",
            "write a record name such as primary, or @",
        )
    return text


def _host(text: str) -> str:
    if re.fullmatch(r"\[[^\]]*:[^\]]*\]", text):
        text = text[1:-1]  # an IPv6 address in URL notation
    if re.fullmatch(r"[^\s/:\[\]]+:[0-9]+", text):
        raise WrongValueError(
            "the address includes a port",
            "write only the address, and set the port with postgres: {port: N}",
        )
    if _HOST.fullmatch(text) is None:
        raise WrongValueError(
            "the value is not a valid address", "write a host name or an IP address"
        )
    wrong = "" if ":" in text else wrong_name(text)
    if wrong:
        raise WrongValueError(wrong, "write a host name or an IP address")
    return text


def _ipv4_with_prefix(text: str) -> str:
    address, slash, _ = text.partition("/")
    try:
        ipaddress.IPv4Interface(text)
        ipaddress.IPv4Address(address)
    except ValueError:
        slash = ""
    if not slash:
        raise WrongValueError(
            "the value is not an IPv4 address with a prefix length",
            "write an address such as 192.0.2.100/24",
        )
    return text


def _listen(text: str) -> str:
    host, _, port = text.rpartition(":")
    plain = re.fullmatch(r"\[[0-9a-fA-F:.]+\]|[^\s:\[\]]+", host) is not None
    if not plain or not re.fullmatch("[0-9]{1,5}", port) or int(port) > _HIGHEST_PORT:
        raise WrongValueError(
            "the value is not an address with a port",
            "write an address such as 127.0.0.1:9187 or [::1]:9187",
        )
    return text


def _words(value: Any) -> Any:
    if isinstance(value, str):
        return tuple(value.split())
    return tuple(value) if isinstance(value, list) else value


def _options(value: Any) -> Any:
    """Convert fence agent options to text (`true` becomes `1`) and reject inline secrets."""
    if not isinstance(value, dict):
        return value
    for key in value:
        if _SECRET_OPTION.search(str(key)) and not str(key).endswith(("_script", "_file")):
            raise WrongValueError(
                f"this section contains the secret {key}",
                f"write secrets: {{{key}: {{file: /path}}}}",
            )
    return {
        key: str(int(option)) if isinstance(option, int) else option
        for key, option in value.items()
    }


def _priority(value: Any) -> Any:
    if value == "never":
        return value
    if not isinstance(value, int) or isinstance(value, bool):
        raise WrongValueError("the value is not a priority", "write a whole number, or never")
    if not 0 <= value <= _HIGHEST_PRIORITY:
        raise WrongValueError(
            "the value is out of range", f"write a number from 0 to {_HIGHEST_PRIORITY}, or never"
        )
    return value


NAME = "[a-z0-9][a-z0-9_-]{0,62}"

Name = Annotated[
    str,
    Field(json_schema_extra={"pattern": f"^{NAME}$"}),
    _matches(
        NAME,
        "the value is not a valid name",
        "write at most 63 characters from a-z, 0-9, _ and -, beginning with a letter or a digit",
    ),
]

NODE_NAME = "[A-Za-z0-9][A-Za-z0-9._-]{0,62}"
"""The pattern of a node's name, which may be a host name.

It is limited to 63 characters, because PostgreSQL truncates a longer application_name.
"""

NameOfNode = Annotated[
    str,
    Field(json_schema_extra={"pattern": f"^{NODE_NAME}$"}),
    _matches(
        NODE_NAME,
        "the value is not a valid node name",
        "write at most 63 characters from A-Z, a-z, 0-9, ., _ and -, beginning with a letter or a"
        " digit",
    ),
]

Line = Annotated[str, AfterValidator(_one_line)]
"""One non-empty line of text."""

Variable = Annotated[
    str,
    _matches(
        "[A-Za-z_][A-Za-z0-9_]*",
        "the value is not an environment variable name",
        "write only letters, digits and _",
    ),
]

Credential = Annotated[
    str,
    _matches(
        r"(?!\.\.?$)[^/\x00-\x1f]+",
        "the value is not a credential name",
        "write the name without a path",
    ),
]

Unit = Annotated[
    str,
    _matches(
        r"([A-Za-z0-9:_@][A-Za-z0-9:_.@\\-]*)?",
        "the value is not a systemd unit",
        "write a unit name, such as postgresql-17",
    ),
]

DebianCluster = Annotated[
    str,
    _matches(
        r"([0-9]+(\.[0-9]+)?/[A-Za-z0-9_][A-Za-z0-9_.-]*)?",
        "the value is not a Debian cluster name",
        "write the version and name from pg_lsclusters, such as 15/main",
    ),
]

OptionName = Annotated[
    str,
    _matches(
        "(?!action$)[A-Za-z][A-Za-z0-9_.-]*",
        "this is not an allowed fence agent option",
        "write a name from the agent's `metadata` output",
    ),
]

Options = Annotated[
    dict[OptionName, Line],
    BeforeValidator(_options),
    WithJsonSchema(
        {"type": "object", "additionalProperties": {"type": ["string", "integer", "boolean"]}}
    ),
]
"""Fence agent options, converted to text because agents read them as text."""

Word = Annotated[
    str,
    _matches(
        "[A-Za-z0-9_.:-]+",
        "the value is not a valid HAProxy name",
        "write only letters, digits, _ . : and -",
    ),
]

DatabaseWords = Annotated[
    str,
    _matches(
        "[A-Za-z0-9_-]+",
        "the database name contains characters other than letters, digits, _ and -",
        "write a simpler name here and in PgBouncer, and pass the real name as dbname=...",
    ),
]

Interface = Annotated[
    str,
    _matches(
        r"[A-Za-z0-9_.:-]{1,15}",
        "the value is not a network interface",
        "write an interface name such as eth0",
    ),
]

Ipv4WithPrefix = Annotated[str, AfterValidator(_ipv4_with_prefix)]
Port = Annotated[int, Field(ge=1, le=_HIGHEST_PORT)]
AbsolutePath = Annotated[Path, BeforeValidator(_path)]
MaybePath = Annotated[str, AfterValidator(_maybe_path)]
"""An absolute path or the empty string."""

SocketPath = Annotated[AbsolutePath, AfterValidator(_socket)]
Host = Annotated[str, AfterValidator(_host)]
ZoneName = Annotated[str, AfterValidator(_zone)]
RecordName = Annotated[str, AfterValidator(_record)]
Listen = Annotated[str, AfterValidator(_listen)]

_LIST_OR_STRING = WithJsonSchema(
    {"anyOf": [{"type": "array", "items": {"type": "string"}}, {"type": "string"}]}
)
Words = Annotated[tuple[Line, ...], BeforeValidator(_words), _LIST_OR_STRING]
PlainWord = Annotated[
    str,
    _matches(
        r"[^\s'\"\\$`*?\[]+",
        "the value contains whitespace or a shell metacharacter",
        "write a plain word",
    ),
]
Prefix = Annotated[tuple[PlainWord, ...], BeforeValidator(_words), _LIST_OR_STRING]
"""A command prefix such as `sudo -n`, which the host's shell uses without quoting."""

Priority = Annotated[
    int | Literal["never"],
    PlainValidator(_priority),
    WithJsonSchema(
        {"anyOf": [{"type": "integer", "minimum": 0, "maximum": _HIGHEST_PRIORITY},
                   {"const": "never"}]}
    ),
]  # fmt: skip


_TRUE, _FALSE = ("true", "on", "yes", "y"), ("false", "off", "no", "n")
_SYNONYMS = {"warn": "warning", "auto": "automatic", "automatic": "auto"}
"""Alternative spellings that are accepted for enum values."""


def _coerce(written: str, annotation: Any) -> Any:
    """Convert text such as `on`, `'5432'` or `WARN` to the key's boolean, integer or enum type."""
    normalized = written.lower()
    for option in (annotation, *get_args(annotation)):
        if option is bool and normalized in _TRUE + _FALSE:
            return normalized in _TRUE
        if option is int and re.fullmatch("0|[1-9][0-9]{0,17}", normalized):
            return int(normalized)
        is_enum = isinstance(option, type) and issubclass(option, enum.Enum)
        words = [str(w) for w in option] if is_enum else get_args(option)
        if is_enum or get_origin(option) is Literal:
            normalized = normalized.replace("_", "-")
            matches = (word for word in words if word in (normalized, _SYNONYMS.get(normalized)))
            return next(matches, written)
    return written


def _is_empty_by_default(field: FieldInfo | None) -> bool:
    """Return whether the field defaults to a section or to an empty list, map or string."""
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
    def _normalize(cls, written: Any) -> Any:
        """Convert text to boolean, integer and enum values, and accept keys without a value.

        A key such as `redirect:` has no value when everything under it is commented out.
        """
        if not isinstance(written, dict):
            return written
        fields = cls.model_fields
        return {
            key: _coerce(value, fields[key].annotation)
            if key in fields and isinstance(value, str)
            else value
            for key, value in written.items()
            if value is not None or not _is_empty_by_default(fields.get(key))
        }


NODE_OVERRIDE = Field(json_schema_extra={"default": {}})
"""Marks a per-node configuration section whose missing keys inherit the cluster's values."""


class OneOf(Section):
    """A section in which exactly one key must be set, apart from the optional `name`."""

    WRONG: ClassVar[str]
    """The error message for a section in which none or several of its alternative keys are set."""
    NONE: ClassVar[str] = ""
    """The error message for a scalar or a list that was written where this section belongs."""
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
        """Return the keys that are set, with their values, excluding `name` and `site`."""
        return {k: value for k, value in self if k not in ("name", "site") and value is not None}

    @property
    def called(self) -> str:
        """Return this item's `name` or, if it has none, its only other key (such as `haproxy`)."""
        return getattr(self, "name", None) or next(iter(self.written()))


class Secret(OneOf):
    """The source of a secret. Set exactly one of these keys."""

    WRONG, INSTEAD = (
        "a secret must have exactly one source",
        "write one of the keys file, env and credential",
    )

    file: AbsolutePath | None = None
    """Path of a file whose first line is the secret."""
    env: Variable | None = None
    """Name of an environment variable that holds the secret."""
    credential: Credential | None = None
    """Name of a systemd credential (`LoadCredential=`) that holds the secret."""


class Ssh(Section):
    """SSH access to the database hosts. Host keys are always verified."""

    user: Line = "postgres"
    """SSH user, preferably the owner of the data directory."""
    port: Port = 22
    """SSH port."""
    key_file: AbsolutePath | None = None
    """Private key file. Defaults to /etc/failoverd/id_ed25519."""
    known_hosts: AbsolutePath | None = None
    """File with the trusted host keys. Defaults to /etc/failoverd/known_hosts."""
    connect_timeout: Span = duration("5s")
    """Timeout for opening an SSH connection."""

    @property
    def key(self) -> Path:
        """Return the path of the private key, configured or default."""
        return self.key_file or Path("/etc/failoverd/id_ed25519")

    @property
    def host_keys(self) -> Path:
        """Return the path of the known_hosts file, configured or default."""
        return self.known_hosts or Path("/etc/failoverd/known_hosts")


# The `redirect` section: targets that route applications to the primary.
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
    """How long to wait for open transactions to end.

    After a failover, sessions that take longer are killed.
    """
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
    """Redirects applications with dynamic DNS updates (RFC 2136). Requires the `dns` extra."""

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


# The `daemon` section: HTTP access, leadership, notifications and logging.
class Tls(Section):
    """Serves HTTPS instead of HTTP on `listen`."""

    cert_file: AbsolutePath
    """PEM file with the server certificate and any intermediate certificates."""
    key_file: AbsolutePath
    """Private key of the server certificate."""
    client_ca_file: AbsolutePath | None = None
    """If set, clients must present a certificate signed by one of the CAs in this file."""


def _has_valid_address(url: str) -> bool:
    """Return whether the URL's host name and port are syntactically valid."""
    try:
        parts = urlsplit(url)
        host = parts.hostname or ""
        return parts.port != 0 and (":" in host or not wrong_name(host))
    except ValueError:
        return False


def _endpoint(text: str) -> str:
    form = r"https?://(\[[0-9a-fA-F:.]+\]|[A-Za-z0-9._-]+):[0-9]{1,5}/?"
    if re.fullmatch(form, text) is None or not _has_valid_address(text):
        raise WrongValueError(
            "the value is not an etcd endpoint", "write a URL such as https://192.0.2.21:2379"
        )
    return text.rstrip("/")


class Leadership(Section):
    """Leader election among several daemons (docs/several-daemons.md)."""

    kind: Literal["none", "etcd"] = "none"
    """`none` for a single daemon, or `etcd` to let the holder of an etcd lease act."""
    endpoints: list[Annotated[Line, AfterValidator(_endpoint)]] = []
    """URLs of all etcd members, such as `https://192.0.2.21:2379`."""
    ttl: Span = duration("5s")
    """Duration of the lease, from 4s to 30s.

    After the leader dies, no daemon acts for up to this long.
    """
    user: Line | None = None
    """User name, if etcd requires authentication."""
    password_file: AbsolutePath | None = None
    """File with the etcd user's password."""
    ca_file: AbsolutePath | None = None
    """CA certificates for verifying the etcd members. Defaults to the system's CAs."""
    cert_file: AbsolutePath | None = None
    """Client certificate, if etcd requires one."""
    key_file: AbsolutePath | None = None
    """Private key of the client certificate."""
    plaintext: bool = False
    """Allow http:// endpoints on other hosts.

    Anyone who can intercept that traffic can take over the leadership.
    """
    prefix: Annotated[
        str,
        _matches(
            "/[A-Za-z0-9._/-]*/",
            "the value is not an etcd key prefix",
            "write a prefix that begins and ends with /",
        ),
    ] = "/failoverd/"
    """Prefix of all etcd keys. It must be the same for all daemons of a cluster."""
    name: Line | None = None
    """Name by which the other daemons know this one. Defaults to the host name."""
    address: Line | None = None
    """URL of this daemon's status page. Defaults to `listen`, unless that is loopback."""

    @model_validator(mode="after")
    def _require_endpoints(self) -> Self:
        if self.kind == "etcd" and not self.endpoints:
            raise WrongValueError(
                "this section has no endpoints", "write endpoints: [https://192.0.2.21:2379]"
            )
        return self


class Webhook(Section):
    """Sends each notification as a JSON POST request, retried until the status is 2xx."""

    url: Line | None = None
    """URL of the webhook. Set either this or `url_secret`."""
    url_secret: Secret | None = None
    """Source of the URL, if the URL is itself a secret, as with most chat services."""
    secret: Secret | None = None
    """If set, the body is signed with this key.

    The header is `X-Failoverd-Signature: sha256=` followed by the HMAC in hexadecimal.
    """
    timeout: Span = duration("5s")
    """Timeout for one attempt."""

    @field_validator("url")
    @classmethod
    def _over_http(cls, url: str | None) -> str | None:
        if url is not None and not url.startswith(("http://", "https://")):
            raise WrongValueError(
                "the value is not an HTTP URL", "write a URL such as https://example.com/hook"
            )
        if url is not None and not _has_valid_address(url):
            raise WrongValueError(
                "the URL has an invalid host or port",
                "write a URL such as https://example.com/hook",
            )
        return url

    @model_validator(mode="after")
    def _exactly_one(self) -> Self:
        if (self.url is None) == (self.url_secret is None):
            raise WrongValueError(
                "a webhook must have exactly one URL", "write either url or url_secret"
            )
        return self


class NotifyCommand(Section):
    """Runs a program with each notification as JSON on stdin, retried until it exits with 0."""

    argv: Annotated[Words, Field(min_length=1)]
    """Program and arguments.

    The environment contains `FAILOVERD_KIND`, `FAILOVERD_CLUSTER`, `FAILOVERD_SENTENCE` and
    `FAILOVERD_INCIDENT`.
    """
    timeout: Span = duration("20s")
    """Time after which the program is killed."""


class Notify(OneOf):
    """A notification target. Set exactly one of `webhook` and `command`."""

    WRONG, NONE = (
        "each entry must be exactly one notification target",
        "this entry is not a notification target",
    )
    INSTEAD = "write {webhook: {...}} or {command: {...}}"

    name: Name | None = None
    """Name of the target in the log and in metrics. Defaults to its kind."""
    webhook: Webhook | None = None
    """Send an HTTP request."""
    command: NotifyCommand | None = None
    """Run a custom program."""


class Log(Section):
    """Logging. The log is written to standard output."""

    format: Literal["json", "console"] = "json"
    """`json` for log collectors or `console` for people. A terminal defaults to `console`."""
    level: Literal["debug", "info", "warning", "error"] = "info"
    """Lowest severity that is logged."""


class Daemon(Section):
    """Settings of the daemon that apply to all clusters."""

    listen: Listen = "127.0.0.1:9187"
    """Address and port of the status page, metrics and HTTP API."""
    tls: Tls | None = None
    """Serve HTTPS instead of HTTP."""
    token_file: AbsolutePath | None = None
    """File with the token that authorizes commands over HTTPS (docs/http-api.md)."""
    state_dir: AbsolutePath = STATE_DIR
    """Directory for the journal and reports. It must be on a local disk.

    A user who cannot write to the default directory gets ~/.local/state/failoverd.
    """
    journal_size: Annotated[Size, _at_least(32 << 20, "is too small", "32MB")] = size("1GB")
    """Maximum size of the journal, at least 32MB.

    The oldest entries are deleted first. The last ten failovers of each cluster are always kept.
    """
    journal_age: Span = duration("366d")
    """Age at which journal entries are deleted, except each cluster's last ten failovers."""
    control_socket: SocketPath = CONTROL_SOCKET
    """Unix socket through which the command line reaches the daemon.

    A user who cannot write to the default directory gets ~/.local/state/failoverd/control.sock.
    """
    ssh_connections: Annotated[int, Field(ge=1, le=100_000)] = 400
    """Maximum number of idle SSH connections kept open, across all clusters."""
    site: Name | None = None
    """The site of this daemon and its keepers. It may be one without nodes (docs/sites.md)."""
    log: Log = Log()
    leadership: Leadership = Leadership()
    notify: list[Notify] = []
    """Targets that are notified of events that need an operator (docs/monitoring.md)."""


# The sections of a cluster.
Manager = Literal["patroni", "repmgrd", "pg_autoctl", "pacemakerd", "stolon-keeper"]


class Postgres(Section):
    """How PostgreSQL is installed.

    If `bin_dir` or `data_dir` is omitted, omitted paths and the service are detected from the
    running server.
    """

    port: Port = 5432
    """Port on which PostgreSQL listens."""
    bin_dir: AbsolutePath | None = None
    """Directory with the PostgreSQL binaries, such as pg_ctl."""
    data_dir: AbsolutePath | None = None
    """The data directory."""
    service: Unit = ""
    """The systemd unit that runs the server. If empty, pg_ctl and signals are used."""
    debian_cluster: DebianCluster = ""
    """On Debian, the version and name from pg_lsclusters, such as 15/main.

    The unit then defaults to postgresql@15-main, unless `service` is set.
    """
    start_command: Words = ()
    """Command that starts the server on its host, replacing the unit or pg_ctl."""
    stop_command: Words = ()
    """Command that stops the server cleanly. Remaining processes are stopped with signals."""
    command_timeout: Span = duration("10s")
    """Timeout for `start_command` and for `stop_command`."""
    become: Prefix = ()
    """Command prefix for switching to the owner of the data directory.

    Set it, for example to `sudo -n -u postgres`, if the SSH user is not the owner.
    """
    superuser: Line = "postgres"
    """Superuser role that the data directory's owner uses over the Unix socket."""
    socket_dir: AbsolutePath = Path("/var/run/postgresql")
    """Directory of PostgreSQL's Unix socket."""
    server_log: MaybePath = ""
    """Server log file, quoted in reports. If empty, the path is queried from the server."""
    unrelated_managers: list[Manager] = []
    """Failover managers that run on the host but do not manage this server.

    Allowed values are patroni, repmgrd, pg_autoctl, pacemakerd and stolon-keeper.
    """
    host_state_dir: MaybePath = ""
    """Directory on the database host that stores the number of the latest failover.

    If empty, ~/.failoverd of the SSH user is used.
    """


class Sql(Section):
    """The monitoring role. `failoverd grants` prints the SQL that creates it."""

    user: Line = "failoverd"
    """Name of the monitoring role."""
    password_file: AbsolutePath | None = None
    """File that contains only the password. Defaults to /etc/failoverd/password if it exists."""
    password: Secret | None = None
    """Source of the password, as an alternative to `password_file`."""
    database: Line = "postgres"
    """The database to connect to."""
    sslmode: Literal["disable", "prefer", "require", "verify-ca", "verify-full"] = "prefer"
    """TLS mode, as in libpq. Only `verify-full` prevents man-in-the-middle attacks."""
    sslrootcert: AbsolutePath | None = None
    """CA certificates for `verify-ca` and `verify-full`.

    If set, `require` also verifies the server's certificate, as `verify-ca` does.
    """
    sslcert: AbsolutePath | None = None
    """Client certificate of the monitoring role. If set, `prefer` acts as `require`."""
    sslkey: AbsolutePath | None = None
    """Private key of `sslcert`, without a passphrase. Only its owner may have access to it."""


class Detection(Section):
    """How failoverd detects that the primary has failed."""

    interval: Span = duration("1s")
    """Polling interval, measured from the start of one round of probes to the next."""
    fresh_interval: Span = duration("1s")
    """How often a new connection is tested in addition to the persistent session.

    A standby is tested no more often than its host is probed. When a failure is suspected, every
    round tests one.
    """
    timeout: Span = duration("1s")
    """Timeout for each probe."""
    failures: Annotated[int, Field(ge=2, le=1000)] = 3
    """Consecutive failed rounds before a failover, unless the primary is proven to be dead."""
    write_check: bool = True
    """Test writes by committing a WAL message on the primary.

    The test runs periodically and whenever a failure is suspected.
    """
    write_check_interval: Span = duration("10s")
    """Interval between periodic write checks."""
    fast_path: bool = True
    """Fail over once two rounds prove the primary dead, without waiting for `failures` rounds."""
    busy_limit: Duration = duration("60s")
    """How long a running primary may refuse connections before an alert is raised."""
    recovery_limit: Duration = duration("5min")
    """How long the primary may spend in its own crash recovery."""
    half_hung_after: Duration = duration("30s")
    """How long new connections must hang before `failover.on_half_hung` applies."""


class Failover(Section):
    """When to fail over, and how much data loss is acceptable."""

    mode: Annotated[Mode, Field(strict=False)] = Mode.AUTOMATIC
    """`automatic` fails over, `manual` alerts and waits for you, `observe` never acts."""
    max_data_loss: Size = size("16MB")
    """Maximum amount of WAL that a failover may lose. 0 allows no loss."""
    cooldown: Duration = duration("10min")
    """Minimum time after a failover before another automatic one."""
    max_per_day: Annotated[int, Field(ge=1)] = 3
    """Maximum number of automatic failovers in 24 hours."""
    cooldown_mode: Annotated[CooldownMode, Field(strict=False)] = CooldownMode.STRICT
    """What `cooldown` and `max_per_day` do when the primary cannot be restarted.

    `strict` waits for an operator. `prefer_restart` fails over anyway (docs/restarts.md).
    """
    max_unseen_writes: Duration | None = None
    """Longest period of writes that may be lost if the primary keeps running while unreachable.

    If it is set, `max_data_loss` limits only the replication lag at the last contact. Otherwise
    those writes are estimated from the peak WAL rate and count against `max_data_loss`.
    """
    restart: bool = True
    """Restart crashed servers where that cannot create a second primary (docs/restarts.md)."""
    restart_without_standbys: bool = False
    """Restart a crashed primary even while a standby is unreachable.

    If that standby was promoted by hand in the meantime, there are then two primaries.
    """
    on_crash: Annotated[OnCrash, Field(strict=False)] = OnCrash.FAILOVER
    """Whether to try `failover` or `restart` first if the primary has crashed."""
    across_sites: Literal["manual", "automatic"] = "manual"
    """Whether a standby in another site takes over only on command, or also automatically."""
    salvage: bool = True
    """Copy missing WAL from the old primary's disk to the standby before promoting it."""
    salvage_rate: Size = size("0")
    """Maximum compressed bytes per second for copying missing WAL. 0 means unlimited."""
    rto: Duration | None = None
    """Recovery time objective, the longest acceptable outage.

    `failoverd check` fails if a failover could take longer (docs/readiness.md).
    """
    on_clean_stop: Annotated[Choice, Field(strict=False)] = Choice.FAILOVER
    """Whether to `failover` or `wait` if the primary was shut down cleanly and stays down."""
    on_half_hung: Annotated[Choice, Field(strict=False)] = Choice.WAIT
    """Whether to `failover` or `wait` if new connections hang but open sessions work."""
    on_unwritable: Annotated[Choice, Field(strict=False)] = Choice.WAIT
    """Whether to `failover` or `wait` if the primary serves reads but cannot commit writes."""
    on_split_brain: Annotated[OnSplitBrain, Field(strict=False)] = OnSplitBrain.ALERT
    """Whether to `alert` or `fence` if a former primary accepts writes beside its successor.

    A node that was fenced before is stopped with either setting.
    """


class Agent(Section):
    """Powers the host off with a program that follows the standard fence agent interface."""

    name: ClassVar = "agent"

    path: AbsolutePath
    """Path of the fence agent, such as /usr/sbin/fence_ipmilan."""
    options: Options = {}
    """Options for all nodes. Set per-node options (ip, plug) in the node's `agent` section."""
    secrets: dict[OptionName, Secret] = {}
    """Options whose values are secret, such as `password: {file: /etc/failoverd/bmc}`."""
    timeout: Span = duration("20s")
    """Timeout for each of the `off` and `status` actions."""

    @property
    def limit_s(self) -> float:
        return 2 * self.timeout


class OwnCommand(Section):
    """Fences with a custom program. Exit status 0 asserts that the node accepts no writes."""

    name: ClassVar = "command"

    argv: Annotated[Words, Field(min_length=1)]
    """Program and arguments. Environment variables identify the node (docs/fencing.md)."""
    timeout: Span = duration("20s")
    """Time after which the program is killed."""

    @property
    def limit_s(self) -> float:
        return self.timeout


class Stop(Section):
    """Stops the server over SSH and ensures that it can only restart as a standby."""

    name: ClassVar = "stop"
    limit_s: ClassVar = 0.0
    """The time that this fencing method needs in addition to `limits.fence`, which is none."""


class DeadMan(Section):
    """A dead-man switch, which stops the primary from its own host once it is isolated."""

    name: ClassVar = "dead_man"

    ttl: Span = duration("5s")
    """How long the primary keeps running without contact with failoverd or a standby.

    The range is 3s to 30s.
    """
    standbys: Annotated[list[NameOfNode], Field(min_length=1)] | None = None
    """Standbys that may vouch for the primary. Defaults to all reachable standbys."""

    @field_validator("ttl")
    @classmethod
    def _in_bounds(cls, ttl: float) -> float:
        if not SHORTEST_TTL_S <= ttl <= LONGEST_TTL_S:
            raise WrongValueError(
                f"the duration is too {'short' if ttl < SHORTEST_TTL_S else 'long'}",
                "write a duration from 3s to 30s",
            )
        return ttl

    @property
    def limit_s(self) -> float:
        return self.ttl + FIRES_WITHIN_S + FROZEN_WITHIN_S


AnyRung = Stop | Agent | OwnCommand | DeadMan


class Rung(OneOf):
    """One fencing method. Set exactly one of these keys, or write the plain word `stop`."""

    WRONG, NONE = (
        "each entry must be exactly one fencing method",
        "this entry is not a fencing method",
    )
    INSTEAD = "write stop, {agent: {...}}, {command: {...}} or {dead_man: {...}}"

    stop: Stop | None = None
    """Stop the server over SSH, so that it can only restart as a standby. List it first."""
    agent: Agent | None = None
    """Power the host off with a fence agent."""
    command: OwnCommand | None = None
    """Run a custom program."""
    dead_man: DeadMan | None = None
    """Let an isolated primary stop itself. This must be last and requires `stop`."""

    @model_serializer(mode="wrap")
    def _as_written(self, dump: SerializerFunctionWrapHandler) -> Any:
        return "stop" if self.stop is not None else dump(self)

    @model_validator(mode="before")
    @classmethod
    def _from_word(cls, written: Any) -> Any:
        words = written if isinstance(written, list | dict) else [written]
        for word, reason in _REFUSED_RUNGS.items():
            if word in words:
                raise WrongValueError(reason, f"{cls.INSTEAD} instead (docs/fencing.md)")
        if isinstance(written, dict):  # `- dead_man:` with nothing below it
            return {kind: {} if keys is None else keys for kind, keys in written.items()}
        return {"stop": {}} if written == "stop" else written

    @property
    def section(self) -> AnyRung:
        section: AnyRung = next(iter(self.written().values()))
        return section


_REFUSED_RUNGS = {
    "quorum": "quorum is not supported as a fencing method. Cutting the old primary off from its"
    " synchronous standbys only makes its commits hang. A fencing method must prove that the server"
    " has stopped"
}


class Fencing(Section):
    """How the old primary is prevented from accepting writes (docs/fencing.md)."""

    require: Literal["proof"] = "proof"
    """No standby is promoted without proof that the old primary is fenced."""
    ladder: Annotated[list[Rung], Field(min_length=1, json_schema_extra={"default": ["stop"]})] = (
        Field(default_factory=lambda: [Rung(stop=Stop())])
    )
    """Fencing methods, tried in order until one succeeds."""

    @property
    def dead_man(self) -> DeadMan | None:
        return next((rung.dead_man for rung in self.ladder if rung.dead_man is not None), None)


class Limits(Section):
    """Timeouts after which a step counts as failed and is retried."""

    fence: Span = duration("20s")
    """Timeout for stopping the old primary and verifying that it is stopped."""
    freeze: Span = duration("5s")
    """Timeout for detaching a standby from the old primary."""
    promote: Span = duration("60s")
    """Timeout for the promoted standby to leave recovery."""
    stop_fast: Span = duration("5s")
    """How long fencing waits for a clean shutdown before it sends SIGQUIT.

    It counts toward `fence`, and applies only if the server may still respond.
    """
    stop_immediate: Span = duration("2s")
    """How long fencing waits after SIGQUIT before it sends SIGKILL. It counts toward `fence`."""
    start: Span = duration("60s")
    """Timeout for a restarted old primary to respond."""
    confirm: Span = duration("10s")
    """Timeout for committing a test write on the new primary."""
    salvage: Duration = duration("60s")
    """Timeout for copying missing WAL. WAL that is not copied in time counts as lost."""
    slots: Span = duration("30s")
    """Timeout for copying logical slots with their WAL. A slot that takes longer is lost.

    It also limits the WAL that the standby may have to replay after its restart, at 40 MB/s.
    """
    redirect: Span = duration("10s")
    """Timeout for redirecting applications. Late targets are retried in the background."""
    rejoin: Span | None = None
    """Timeout for each step of a rejoin or a rebuild: WAL replay, pg_rewind or the copy.

    By default, a step may take any time while it makes progress.
    """
    stall: Annotated[Duration, _at_least(2.0, "is too short", "2s")] = duration("10min")
    """How long a WAL replay, pg_rewind or a copy may make no progress before it fails."""


class NodeAgent(Section):
    """Fence agent options that apply only to this node."""

    options: Options = {}
    """Options that identify the node, such as `ip` or `plug`."""
    secrets: dict[OptionName, Secret] = {}
    """Options whose values are secret."""


class Node(Section):
    """One server of the cluster."""

    host: Host
    """Host name or IP address, used for SQL, SSH and replication."""
    replication_host: Host | None = None
    """Address to use in primary_conninfo, if replication uses a separate network."""
    site: Name | None = None
    """A name for the nodes that can fail together. Set it on all nodes or none (docs/sites.md)."""
    priority: Priority = 100
    """Tiebreaker between equally current standbys, where the higher value wins.

    `never` excludes the node from promotion.
    """
    transport: Literal["ssh", "local"] | None = None
    """Overrides the cluster's `transport` for this node."""
    postgres: Annotated[Postgres, NODE_OVERRIDE] = Postgres()
    """Overrides keys of the cluster's `postgres` section for this node."""
    ssh: Annotated[Ssh, NODE_OVERRIDE] = Ssh()
    """Overrides keys of the cluster's `ssh` section for this node."""
    sql: Annotated[Sql, NODE_OVERRIDE] = Sql()
    """Overrides keys of the cluster's `sql` section for this node."""
    agent: NodeAgent = NodeAgent()


class Replication(Section):
    """How a standby that failoverd configures connects to the primary."""

    user: Annotated[str, Field(pattern=r"^[^\x00-\x1f]*$")] = ""
    """Role with REPLICATION and access to the functions that pg_rewind needs.

    `failoverd grants --replication ROLE` prints the SQL. Switchover and rejoin require this role.
    """
    password_file: AbsolutePath | None = None
    """File on the daemon's host that contains only the password."""
    password: Secret | None = None
    """Source of the password, as an alternative to `password_file`."""
    database: Line = "postgres"
    """The database that pg_rewind connects to."""
    sslmode: Literal["disable", "prefer", "require", "verify-ca", "verify-full"] = "prefer"
    """TLS mode for replication connections, as in libpq."""
    sslrootcert: MaybePath = ""
    """Path of the CA certificates on the database hosts."""
    sslcert: MaybePath = ""
    """Path of the role's client certificate on the database hosts, if one is required."""
    sslkey: MaybePath = ""
    """Path of the client certificate's private key on the database hosts."""


class Keeper(Section):
    """Keeps WAL on failoverd's host, which then acknowledges commits like a standby."""

    directory: AbsolutePath | None = None
    """Where the WAL is stored, in a subdirectory for each cluster.

    The default is `wal` in `daemon.state_dir`. A disk of its own can be mounted there.
    """
    max_size: Annotated[Size, _at_least(64 << 20, "is too small", "64MB")] = size("8GB")
    """Maximum size of the directory. It fills while the standby is away."""


class PgBackRest(Section):
    """Restores the latest backup from a pgBackRest repository."""

    stanza: Annotated[
        str,
        _matches(
            r"[\w.-]+",
            "the value is not a pgBackRest stanza name",
            "write a stanza name such as main",
        ),
    ]
    """The stanza that holds this cluster's backups."""
    options: Words = ()
    """Further options of `pgbackrest restore`, such as `--process-max=4`."""


class Rebuild(Section):
    """How `add`, `rebuild` and `rejoin` make a full copy of the cluster (docs/rebuild.md)."""

    automatic: bool = False
    """With `rejoin: auto`, also rebuild a standby that has fallen behind the primary's oldest WAL.

    `failoverd setup` sets this for a new cluster.
    """
    max_rate: Annotated[Size, AfterValidator(lambda rate: copy_rate(f"{rate}B"))] = 0
    """Maximum transfer rate of pg_basebackup per second, such as 50MB, or 0 for no limit."""
    pgbackrest: PgBackRest | None = None
    """Restore from pgBackRest, and use pg_basebackup only if that fails."""
    command: Words = ()
    """Command that restores a backup into the empty directory `{data_dir}`.

    It runs on the node's host. If it fails, pg_basebackup is used.
    """

    @model_validator(mode="after")
    def _has_one_restore(self) -> Self:
        if self.pgbackrest is not None and self.command:
            raise WrongValueError(
                "this section has both pgbackrest and command", "write only one of the two keys"
            )
        return self

    @property
    def restore_argv(self) -> tuple[str, ...]:
        """The command that restores a backup, with placeholders. Empty if none is configured."""
        if self.pgbackrest is None:
            return self.command
        stanza, options = f"--stanza={self.pgbackrest.stanza}", self.pgbackrest.options
        into = ("--pg1-path={data_dir}", "{tablespace_map}")
        return ("pgbackrest", stanza, *options, "--type=standby", *into, "restore")


class Switchover(Section):
    """Limits for a planned switchover."""

    max_lag: Size = size("16MB")
    """Maximum receive or replay lag of the standby when a switchover begins."""
    checkpoint: Span = duration("60s")
    """Timeout for the checkpoint before the primary is stopped.

    The switchover is aborted if the checkpoint takes longer.
    """


class HealthChecks(Section):
    """Patroni-compatible health checks that the daemon serves, with one port per node."""

    listen: Host = "127.0.0.1"
    """Address on which failoverd listens for health checks."""
    ports: Annotated[dict[NameOfNode, Port], Field(min_length=1)]
    """Maps each node to the port on which the load balancer checks it."""


LONGEST_APPLICATION_TIMEOUT_S = 6.0
"""The largest `application.timeout`, which lets `failoverd check` finish within 10 s."""


class Application(Section):
    """A login and query that test the application's access (docs/redirect.md#the-application)."""

    connection: str
    """The application's libpq connection string or URI, without the password."""
    password: Secret | None = None
    """Source of the application's password."""
    query: Annotated[
        str,
        _matches(r"\s*[^\s\x00][^\x00]*", "the value is not a query", "write one SQL statement"),
    ] = "select 1"
    """One SQL statement to test with. It runs read-only, and passes if it raises no error."""
    timeout: Span = duration("3s")
    """Timeout for the login and the query together, at most 6s."""

    @field_validator("timeout")
    @classmethod
    def _in_bounds(cls, timeout: float) -> float:
        if timeout > LONGEST_APPLICATION_TIMEOUT_S:
            raise WrongValueError(
                "the duration is too long", "write at most 6s, and use a faster query if necessary"
            )
        return timeout

    @model_validator(mode="after")
    def _check_connection(self) -> Self:
        """Validate the connection string here, so that the error does not quote its text."""
        try:
            parse_connection_string(self.connection)
        except ConnectionStringError as error:
            raise WrongValueError(error.wrong, error.instead) from None
        return self


class Cluster(Section):
    """One primary and its standbys."""

    nodes: Annotated[dict[NameOfNode, Node], Field(min_length=1)]
    """The servers by name. A standby's application_name must match its name here."""
    transport: Literal["ssh", "local"] = "ssh"
    """How host commands run: `ssh`, or `local` if the daemon runs on the database host."""
    postgres: Postgres = Postgres()
    sql: Sql = Sql()
    ssh: Ssh = Ssh()
    detection: Detection = Detection()
    failover: Failover = Failover()
    fencing: Fencing = Fencing()
    limits: Limits = Limits()
    synchronous: Literal["unmanaged", "managed", "strict"] = "unmanaged"
    """Who maintains synchronous_standby_names.

    With `unmanaged`, you set it and failoverd respects it. With `managed`, failoverd keeps it at
    ANY `synchronous_count` of the standbys that are caught up. `strict` does the same, but lets
    commits wait instead of becoming asynchronous.
    """
    synchronous_count: Annotated[int, Field(ge=1, le=100)] = 1
    """With `synchronous: managed` or `strict`, the number of standbys that each commit waits for.

    The keeper counts as one. With `managed`, the number is lower while fewer are caught up.
    """
    synchronous_from: Literal["any", "other_site"] = "any"
    """With `synchronous: managed` or `strict`, whether commits must reach another site."""
    logical_slots: Literal["report", "keep"] = "report"
    """Whether to `report` what logical slots would survive, or also `keep` them.

    `keep` maintains slot synchronization on PostgreSQL 17 and later. Before that, it copies the
    slots from the old primary, which restarts the standby (docs/logical-slots.md).
    """
    keeper: Keeper | None = None
    """Lets failoverd's host keep WAL and acknowledge commits (docs/keeper.md). `{}` enables it."""
    replication: Replication = Replication()
    rejoin: Annotated[RejoinChoice, Field(strict=False)] = RejoinChoice.AUTO
    """How an old primary or a diverged standby rejoins the cluster.

    The values are `auto` and `manual` (`failoverd rejoin NODE`). Both require `replication`.
    """
    rejoin_delay: Duration = duration("60s")
    """How long an old primary stays stopped for inspection before it rejoins.

    Unless this key is set, an old primary rejoins at once if the new primary has all its commits.
    The delay grows after each failed attempt.
    """
    rebuild: Rebuild = Rebuild()
    accept_differences: list[Annotated[str, Field(min_length=1)]] = []
    """Differences between the nodes that `failoverd check` ignores (docs/differences.md).

    Each entry is a key as `failoverd diff` or `check` prints it. `*` matches any text.
    """
    switchover: Switchover = Switchover()
    redirect: list[Target] = []
    """Targets that route applications to the primary (docs/redirect.md).

    None is needed if applications use target_session_attrs.
    """
    application: Application | None = None
    """Tests the application's own login, before and after each failover or switchover."""
    health_checks: HealthChecks | None = None
    """Serves /primary, /replica and similar paths to load balancers (docs/load-balancers.md)."""


class Configuration(Section):
    """The top level of the configuration file."""

    clusters: Annotated[dict[Name, Cluster], Field(min_length=1)]
    """The clusters to monitor, by name."""
    daemon: Daemon = Daemon()
