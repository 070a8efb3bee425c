"""The types of configuration values, with their validation."""

import ipaddress
import re
from pathlib import Path
from typing import Annotated, Any, Literal

from pydantic import (
    AfterValidator,
    BeforeValidator,
    Field,
    PlainSerializer,
    PlainValidator,
    WithJsonSchema,
)

from failoverd.text import typed_size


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


def at_least(minimum: float, wrong: str, instead: str) -> AfterValidator:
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

Span = Annotated[Duration, at_least(0.01, "is too short", "10ms")]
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


def matching(pattern: str, wrong: str, instead: str) -> AfterValidator:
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
    return value or "never"  # Patroni and repmgr never promote a node with priority 0 either.


NAME = "[a-z0-9][a-z0-9_-]{0,62}"

Name = Annotated[
    str,
    Field(json_schema_extra={"pattern": f"^{NAME}$"}),
    matching(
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
    matching(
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
    matching(
        "[A-Za-z_][A-Za-z0-9_]*",
        "the value is not an environment variable name",
        "write only letters, digits and _",
    ),
]

Credential = Annotated[
    str,
    matching(
        r"(?!\.\.?$)[^/\x00-\x1f]+",
        "the value is not a credential name",
        "write the name without a path",
    ),
]

Unit = Annotated[
    str,
    matching(
        r"([A-Za-z0-9:_@][A-Za-z0-9:_.@\\-]*)?",
        "the value is not a systemd unit",
        "write a unit name, such as postgresql-17",
    ),
]

DebianCluster = Annotated[
    str,
    matching(
        r"([0-9]+(\.[0-9]+)?/[A-Za-z0-9_][A-Za-z0-9_.-]*)?",
        "the value is not a Debian cluster name",
        "write the version and name from pg_lsclusters, such as 15/main",
    ),
]

OptionName = Annotated[
    str,
    matching(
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
    matching(
        "[A-Za-z0-9_.:-]+",
        "the value is not a valid HAProxy name",
        "write only letters, digits, _ . : and -",
    ),
]

DatabaseWords = Annotated[
    str,
    matching(
        "[A-Za-z0-9_-]+",
        "the database name contains characters other than letters, digits, _ and -",
        "write a simpler name here and in PgBouncer, and pass the real name as dbname=...",
    ),
]

Interface = Annotated[
    str,
    matching(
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

AuthorityPath = Annotated[str, AfterValidator(lambda t: t if t == "system" else _maybe_path(t))]
"""A value of libpq's `sslrootcert`: an absolute path, `system` or the empty string."""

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
    matching(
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
