"""Write replication connection strings, settings and password file lines.

Source: PostgreSQL documentation, "Connection Strings", "The Password File"; GUC_scanstr in
src/backend/utils/misc/guc-file.l for quoted settings.
"""

import re
from collections.abc import Mapping

from failoverd.config.conninfo import NotUnderstood, parse_conninfo
from failoverd.config.models import Replication
from failoverd.core.facts.encryption import CHANNEL_BINDING
from failoverd.transport.addresses import fallback_address

REVOCATION_LISTS = ("sslcrl", "sslcrldir")
PASSFILE = "pgsql_tmp/replication.pgpass"
"""The file that holds the password for primary_conninfo, relative to the data directory.

Base backups omit a directory of that name, and PostgreSQL never empties the one at this level.
Source: PostgreSQL documentation, "Backing Up the Data Directory".
"""
EARLIER_PASSFILE = "replication.pgpass"

NO_FILE = "/nonexistent"
BINDING = {
    "sslmode": "require", "channel_binding": "require", "sslrootcert": NO_FILE, "sslcert": NO_FILE,
}  # fmt: skip
"""libpq's options for CHANNEL_BINDING.

The last two keep it out of ~/.postgresql. A login would fail if that cannot be entered, or has a
root.crt that is meant for other servers.
"""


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
    if role.sslmode == CHANNEL_BINDING:
        options |= BINDING
        del files["sslrootcert"]
    return {**options, **{name: file for name, file in files.items() if file}}


def tls_level(options: Mapping[str, str]) -> int:
    """Rank what libpq's options demand: nothing (0), TLS, a trusted issuer, or the host's name."""
    authority = options.get("sslrootcert", "").removeprefix(NO_FILE)
    mode = options.get("sslmode", "verify-full" if authority == "system" else "prefer")
    return {"require": 2 if authority else 1, "verify-ca": 2, "verify-full": 3}.get(mode, 0)


def lacks_verification(options: Mapping[str, str]) -> bool:
    """Return whether a login over the network neither verifies its server nor has chosen not to.

    `prefer` is no choice, because pg_basebackup writes it. A client certificate is one.
    """
    is_remote = (options.get("hostaddr") or options.get("host") or "/")[0] not in "/@"
    declines = "disable" in (options.get("sslmode"), options.get("channel_binding"))
    verifies = tls_level(options) > 1 or options.get("channel_binding") == "require"
    return is_remote and not (declines or verifies or options.get("sslcert"))


def stricter_tls(options: Mapping[str, str], role: Replication) -> dict[str, str]:
    """Return the `sslmode` and `sslrootcert` of these options, if they demand more than `role`."""
    is_ours = options.get("sslrootcert") == NO_FILE
    if is_ours or tls_level(options) <= tls_level(replication_options(role, "", 0)):
        return {}
    names = ("sslmode", "sslrootcert")
    return {"sslmode": "verify-full"} | {name: options[name] for name in names if options.get(name)}


def setting(name: str, value: str) -> str:
    """Format a setting as a line of postgresql.auto.conf."""
    return f"{name} = '" + value.replace("\\", "\\\\").replace("'", "''") + "'"


def passfile_line(password: str) -> str:
    """Format a password file line. It matches any host, as only one connection uses the file."""
    return "*:*:*:*:" + password.replace("\\", "\\\\").replace(":", "\\:")


def passfile_password(line: str) -> str:
    """Return the password in a result of `passfile_line`."""
    return re.sub(r"\\(.)", r"\1", line.removeprefix("*:*:*:*:"))


def has_stored_password(options: Mapping[str, str]) -> bool:
    """Return whether the password is in the options or in PASSFILE, where `setup` replaces it."""
    file_name = options.get("passfile", "").rpartition("/")[2]
    return "password" in options or file_name == PASSFILE.rpartition("/")[2]


def split_password(conninfo: str) -> tuple[dict[str, str], str]:
    """Return a connection string's other options, and its password. Both are empty without one."""
    try:
        options = parse_conninfo(conninfo)
    except NotUnderstood:
        return {}, ""
    if not (password := options.pop("password", "")) or "\n" in password:
        return {}, ""
    options.pop("passfile", None)  # libpq ignores it beside a password.
    return options, password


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
