"""Validates an application's libpq connection string, in keyword or URI form.

Error messages never quote the string, because it may contain a password. Source: PostgreSQL,
"Connection Strings".
"""

import re
from dataclasses import dataclass, field
from pathlib import Path

from failoverd.config.conninfo import NotUnderstood, parse_conninfo

SSL_MODES = ("disable", "allow", "prefer", "require", "verify-ca", "verify-full")
DEFAULT_PORT, HIGHEST_PORT = 5432, 65535

_USED = (
    "host", "port", "dbname", "user", "sslmode", "sslrootcert", "sslcert", "sslkey", "options",
    "target_session_attrs",
)  # fmt: skip
_IGNORED = frozenset(
    {
        "application_name", "fallback_application_name", "client_encoding", "connect_timeout",
        "keepalives", "keepalives_count", "keepalives_idle", "keepalives_interval",
        "load_balance_hosts", "tcp_user_timeout",
    }
)  # fmt: skip
"""The libpq parameters that are accepted but ignored, because they do not affect a login."""

_HOST = re.compile(r"[A-Za-z0-9_:][A-Za-z0-9._:%-]*")


class ConnectionStringError(ValueError):
    """An unusable connection string, with the problem and what to write instead."""

    def __init__(self, wrong: str, instead: str) -> None:
        super().__init__(f"{wrong}; {instead}")
        self.wrong, self.instead = wrong, instead


@dataclass(frozen=True, slots=True)
class ConnectionString:
    """The parameters of a connection string that decide where and how a client logs in."""

    endpoints: tuple[tuple[str, int], ...]
    """The hosts and ports, in the order in which libpq tries them."""
    user: str
    database: str
    sslmode: str = "prefer"
    sslrootcert: Path | None = None
    sslcert: Path | None = None
    sslkey: Path | None = None
    options: str = ""
    skips_standbys: bool = False
    """Whether `target_session_attrs` makes the client try the next host if it finds a standby."""
    has_sslmode: bool = field(default=False, compare=False)


def parse_connection_string(text: str) -> ConnectionString:
    """Parse a connection string, or raise ConnectionStringError."""
    try:
        values = parse_conninfo(text)
    except NotUnderstood:
        raise ConnectionStringError(
            "the value of `connection` is not a connection string",
            "write host=NAME dbname=NAME user=NAME, or postgresql://USER@HOST/DATABASE",
        ) from None
    if values.keys() & {"password", "passfile", "sslpassword"}:
        raise ConnectionStringError(
            "the connection string contains a password",
            "write password: {file: /path} as a separate key",
        )
    if values.keys() - {*_USED, *_IGNORED}:
        raise ConnectionStringError(
            "the connection string has an unsupported parameter", f"write only {', '.join(_USED)}"
        )
    if any(not value.isprintable() for value in values.values()):
        raise ConnectionStringError(
            "the connection string has a control character", "write one line of text"
        )
    if not (values.get("host") and values.get("user")):
        raise ConnectionStringError(
            "the connection string lacks a host or a user", "write host=NAME dbname=NAME user=NAME"
        )
    sslmode = values.get("sslmode") or "prefer"
    if sslmode not in SSL_MODES:
        raise ConnectionStringError(
            "the connection string has an unknown sslmode", f"write one of {', '.join(SSL_MODES)}"
        )
    wanted = values.get("target_session_attrs") or "any"
    if wanted not in ("any", "read-write", "primary"):
        raise ConnectionStringError(
            "the connection string has a target_session_attrs that does not select the primary",
            "write target_session_attrs=read-write, or omit it",
        )
    if bool(values.get("sslcert")) != bool(values.get("sslkey")):
        raise ConnectionStringError(
            "the connection string has only one of sslcert and sslkey", "write both or neither"
        )
    uses_system_cas = values.get("sslrootcert") == "system"
    return ConnectionString(
        endpoints=_endpoints(values["host"], values.get("port", "")),
        user=values["user"],
        database=values.get("dbname") or values["user"],
        sslmode="verify-full" if uses_system_cas else sslmode,
        sslrootcert=None if uses_system_cas else _path(values.get("sslrootcert")),
        sslcert=_path(values.get("sslcert")),
        sslkey=_path(values.get("sslkey")),
        options=values.get("options", ""),
        skips_standbys=wanted != "any",
        has_sslmode=uses_system_cas or bool(values.get("sslmode")),
    )


def _endpoints(host_list: str, port_list: str) -> tuple[tuple[str, int], ...]:
    hosts = host_list.split(",")
    ports = [port or str(DEFAULT_PORT) for port in port_list.split(",")]
    if not all(map(_HOST.fullmatch, hosts)):
        raise ConnectionStringError(
            "the connection string has an invalid host", "write host names or IP addresses"
        )
    if not all(
        re.fullmatch("[0-9]{1,5}", port) and 0 < int(port) <= HIGHEST_PORT for port in ports
    ):
        raise ConnectionStringError(
            "the connection string has an invalid port",
            f"write a port number from 1 to {HIGHEST_PORT}",
        )
    if len(ports) not in (1, len(hosts)):
        raise ConnectionStringError(
            "the connection string has more or fewer ports than hosts",
            "write one port for all hosts, or one for each host",
        )
    return tuple((host, int(ports[index % len(ports)])) for index, host in enumerate(hosts))


def _path(text: str | None) -> Path | None:
    if text and not text.startswith("/"):
        raise ConnectionStringError(
            "the connection string has a relative path", "write paths that begin with /"
        )
    return Path(text) if text else None


def pooled_database(name: str, parameters: str) -> str:
    """Return the PostgreSQL database to which an entry in PgBouncer's [databases] section maps.

    That is the entry's `dbname` parameter if it has one, and otherwise the entry's own name.
    """
    real = re.search(r"(?:^|\s)dbname\s*=\s*(?:'((?:[^']|'')*)'|(\S+))", parameters)
    return name if real is None else real[2] or real[1].replace("''", "'")
