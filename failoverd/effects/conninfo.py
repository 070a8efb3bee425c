"""Write replication connection strings, settings and password file lines.

Source: PostgreSQL documentation, "Connection Strings", "The Password File"; GUC_scanstr in
src/backend/utils/misc/guc-file.l for quoted settings.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from failoverd.config.conninfo import parse_conninfo
from failoverd.config.models import Replication
from failoverd.transport.addresses import fallback_address

REVOCATION_LISTS = ("sslcrl", "sslcrldir")
PASSFILE = "replication.pgpass"
"""The file in the data directory that holds the password for a primary_conninfo of failoverd's."""


def host_options(host: str) -> dict[str, str]:
    """Return the options that reach a host now, at its last known address if its name is gone."""
    address = fallback_address(host)
    return {"host": host, "hostaddr": address} if address else {"host": host}


def write_primary_conninfo(options: Mapping[str, str]) -> str:
    """Write a connection string that may outlast the address in `host_options`.

    The name is tried first, so that it wins once it resolves again.
    """
    if address := options.get("hostaddr"):
        options = {**options, "host": "{0},{0}".format(options["host"]), "hostaddr": f",{address}"}
    return write_conninfo(options)


def replication_options(role: Replication, host: str, port: int) -> dict[str, str]:
    """Return the options for connecting to a server as `role`, without the password."""
    options = {**host_options(host), "port": str(port), "user": role.user, "sslmode": role.sslmode}
    files = {"sslrootcert": role.sslrootcert, "sslcert": role.sslcert, "sslkey": role.sslkey}
    return {**options, **{name: file for name, file in files.items() if file}}


def tls_level(options: Mapping[str, str]) -> int:
    """Rank what libpq's options demand: nothing (0), TLS, a trusted issuer, or the host's name."""
    authority = options.get("sslrootcert")
    mode = options.get("sslmode", "verify-full" if authority == "system" else "prefer")
    return {"require": 2 if authority else 1, "verify-ca": 2, "verify-full": 3}.get(mode, 0)


def stricter_tls(options: Mapping[str, str], role: Replication) -> dict[str, str]:
    """Return the `sslmode` and `sslrootcert` of these options, if they demand more than `role`."""
    if tls_level(options) <= tls_level(replication_options(role, "", 0)):
        return {}
    names = ("sslmode", "sslrootcert")
    return {"sslmode": "verify-full"} | {name: options[name] for name in names if options.get(name)}


def setting(name: str, value: str) -> str:
    """Format a setting as a line of postgresql.auto.conf."""
    return f"{name} = '" + value.replace("\\", "\\\\").replace("'", "''") + "'"


def passfile_line(password: str) -> str:
    """Format a password file line. It matches any host, as only one connection uses the file."""
    return "*:*:*:*:" + password.replace("\\", "\\\\").replace(":", "\\:")


def has_stored_password(options: Mapping[str, str]) -> bool:
    """Return whether the password is in the options or in PASSFILE, where `setup` replaces it."""
    return "password" in options or options.get("passfile", "").rpartition("/")[2] == PASSFILE


def conninfo_to(conninfo: str, host: str, port: int) -> str:
    """Return the connection string with its host and port replaced. Raises NotUnderstood.

    A string that already lists `host` among several hosts keeps its list, since libpq tries each.
    """
    options = parse_conninfo(conninfo)
    hosts = options.get("host", "").split(",")
    if len(set(hosts)) > 1 and host in hosts:
        return write_conninfo(options)
    kept = {k: v for k, v in options.items() if k not in ("host", "hostaddr", "port")}
    return write_primary_conninfo({**host_options(host), "port": str(port), **kept})


def write_conninfo(options: Mapping[str, str]) -> str:
    return " ".join(f"{key}={_value(value)}" for key, value in options.items())


def _value(value: str) -> str:
    if re.fullmatch(r"[^\s'\\]+", value):
        return value
    return "'" + value.replace("\\", "\\\\").replace("'", "\\'") + "'"
