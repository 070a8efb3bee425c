"""Parse and write replication connection strings the way libpq does.

Source: PostgreSQL documentation, "Connection Strings", "The Password File";
src/interfaces/libpq/fe-connect.c, which the tests compare against; GUC_scanstr in
src/backend/utils/misc/guc-file.l for quoted settings.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from urllib.parse import unquote_to_bytes

from failoverd.config.models import Replication


def replication_options(role: Replication, host: str, port: int) -> dict[str, str]:
    """Return the options for connecting to a server as `role`, without the password."""
    options = {"host": host, "port": str(port), "user": role.user, "sslmode": role.sslmode}
    files = {"sslrootcert": role.sslrootcert, "sslcert": role.sslcert, "sslkey": role.sslkey}
    return {**options, **{name: file for name, file in files.items() if file}}


def setting(name: str, value: str) -> str:
    """Format a setting as a line of postgresql.auto.conf."""
    return f"{name} = '" + value.replace("\\", "\\\\").replace("'", "''") + "'"


def passfile_line(password: str) -> str:
    """Format a password file line. It matches any host, as only one connection uses the file."""
    return "*:*:*:*:" + password.replace("\\", "\\\\").replace(":", "\\:")


class NotUnderstood(ValueError):  # noqa: N818  # named after the outcome
    """Raised for a connection string that libpq would reject. The message never includes it."""

    def __init__(self, why: str = "the standby's primary_conninfo could not be parsed") -> None:
        super().__init__(why)


def conninfo_to(conninfo: str, host: str, port: int) -> str:
    """Return the connection string with its host and port replaced. Raises NotUnderstood.

    A string that already lists `host` among several hosts keeps its list, since libpq tries each.
    """
    options = parse_conninfo(conninfo)
    hosts = options.get("host", "").split(",")
    if len(hosts) > 1 and host in hosts:
        return write_conninfo(options)
    kept = {k: v for k, v in options.items() if k not in ("host", "hostaddr", "port")}
    return write_conninfo({"host": host, "port": str(port), **kept})


def write_conninfo(options: Mapping[str, str]) -> str:
    return " ".join(f"{key}={_value(value)}" for key, value in options.items())


def _value(value: str) -> str:
    if re.fullmatch(r"[^\s'\\]+", value):
        return value
    return "'" + value.replace("\\", "\\\\").replace("'", "\\'") + "'"


def parse_conninfo(conninfo: str) -> dict[str, str]:
    """Parse a connection string or URI into its options. Raises NotUnderstood."""
    prefix = re.match(r"postgres(ql)?://", conninfo)
    return _parse_pairs(conninfo) if prefix is None else _parse_uri(conninfo[prefix.end() :])


_PAIR = re.compile(
    r"""([^\s=]+) \s*=\s*+ (?: '((?:[^'\\]|\\.)*)' | (?!')((?:[^\s\\]|\\.?)*) ) \s*""",
    re.ASCII | re.DOTALL | re.VERBOSE,
)


def _parse_pairs(conninfo: str) -> dict[str, str]:
    options: dict[str, str] = {}
    rest = conninfo.lstrip(" \t\n\v\f\r")
    while rest:
        pair = _PAIR.match(rest)
        if pair is None:
            raise NotUnderstood
        name, quoted, plain = pair.groups()
        value = plain if quoted is None else quoted
        options[name] = re.sub(r"\\(.?)", r"\1", value, flags=re.DOTALL)
        rest = rest[pair.end() :]
    return options


_HOST_AND_PORT = re.compile(r"(?:\[([^]]+)\]|(?!\[)([^:/?,]*))(?::([^/?,]*))?")


def _parse_uri(rest: str) -> dict[str, str]:
    """Parse the part of a connection URI that follows `postgresql://`."""
    account = re.match(r"([^@/]*)@", rest)
    user, _, password = account[1].partition(":") if account else ("", "", "")
    rest = rest[account.end() :] if account else rest
    hosts, ports, more = list[str](), list[str](), True
    while more:
        address = _HOST_AND_PORT.match(rest)
        if address is None:
            raise NotUnderstood
        hosts.append(address[1] or address[2] or "")
        ports.append(address[3] or "")
        more = rest[address.end() :].startswith(",")
        rest = rest[address.end() + more :]
    path, _, query = rest.partition("?")
    if path and not path.startswith("/"):
        raise NotUnderstood
    options = {"user": user, "password": password, "host": ",".join(hosts)}
    options |= {"port": ",".join(ports), "dbname": path[1:]}
    options = {name: _decoded(value) for name, value in options.items() if value}
    for parameter in query.removesuffix("&").split("&") if query else ():
        name, equals, value = parameter.partition("=")
        if not equals or "=" in value:
            raise NotUnderstood
        if (_decoded(name), _decoded(value)) == ("ssl", "true"):  # libpq accepts this JDBC spelling
            name, value = "sslmode", "require"
        options[_decoded(name)] = _decoded(value)
    return options


def _decoded(text: str) -> str:
    if re.search(r"%(?![0-9A-Fa-f]{2})|%00", text):
        raise NotUnderstood
    return unquote_to_bytes(text.encode(errors="surrogateescape")).decode(errors="surrogateescape")
