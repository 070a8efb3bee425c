"""Parse a connection string or URI the way libpq does.

Source: PostgreSQL documentation, "Connection Strings", and src/interfaces/libpq/fe-connect.c,
which the tests compare against.
"""

import re
from urllib.parse import unquote_to_bytes


class NotUnderstood(ValueError):  # noqa: N818  # named after the outcome
    """Raised for a connection string that libpq would reject. The message never includes it."""

    def __init__(self, why: str = "the standby's primary_conninfo could not be parsed") -> None:
        super().__init__(why)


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
