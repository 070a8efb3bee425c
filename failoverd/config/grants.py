"""Generates the SQL of `failoverd grants` for the monitoring and replication roles.

The monitoring role is not a superuser and cannot replicate. It gets ALTER SYSTEM for at most one
setting, and only on request, because standby settings are changed on the host by the owner of the
data directory. The control data functions, the LSN functions and pg_logical_emit_message are
public, but pg_promote must be granted.

Source: PostgreSQL documentation, "Predefined Roles", "Recovery Control Functions" and "pg_rewind".
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import re
import secrets

from failoverd.core.readiness.server_checks import grant_statements, wanted_privileges
from failoverd.text import sql_identifier

ITERATIONS = 4096
_VERIFIER = re.compile(
    r"SCRAM-SHA-256\$[0-9]+:[A-Za-z0-9+/=]+\$[A-Za-z0-9+/=]{44}:[A-Za-z0-9+/=]{44}"
)
SALT_BYTES = 16


def verifier(password: str, salt: bytes | None = None) -> str:
    """Return the SCRAM verifier of a password, so that SQL never contains the plain text.

    A password that is already a verifier is returned unchanged, as in PostgreSQL. Raises ValueError
    if the password would need SASLprep (RFC 4013).

    Source: RFC 5802, section 3; PostgreSQL, src/common/scram-common.c (scram_build_secret).
    """
    if _VERIFIER.fullmatch(password):
        return password
    if not (password.isascii() and password.isprintable()):
        raise ValueError("a password with other than printable ASCII is set by: \\password ROLE")
    salt = secrets.token_bytes(SALT_BYTES) if salt is None else salt
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), salt, ITERATIONS)
    client_key = hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
    told = (salt, client_key, hmac.digest(salted, b"Server Key", "sha256"))
    kept_salt, stored_key, server_key = (base64.b64encode(one).decode() for one in told)
    return f"SCRAM-SHA-256${ITERATIONS}:{kept_salt}${stored_key}:{server_key}"


OLDEST_MAJOR, NEWEST_MAJOR = 13, 19
RESERVED_CONNECTIONS_SINCE = 16

OF_PG_REWIND = (
    "pg_ls_dir(text, boolean, boolean)",
    "pg_stat_file(text, boolean)",
    "pg_read_binary_file(text)",
    "pg_read_binary_file(text, bigint, bigint, boolean)",
)

_APART = "-- The password is set apart, so that it stands in no file: \\password {}"

_COMMENTS = {
    "pg_signal_backend": (
        "-- So that sessions that hold up a promotion can be ended (never those of superusers):",
    ),
    "pg_checkpoint": ("-- So that the old primary can be rewound at once:",),
    "synchronous_standby_names": ("-- For synchronous: managed:",),
}


def grants(
    major: int,
    user: str,
    *,
    managed: bool = False,
    password: str | None = None,
    exists: bool = False,
) -> str:
    """Return one transaction that sets up the monitoring role.

    It must run on the primary, in the database `sql.database`. `managed` adds the privileges for
    `synchronous: managed`; what a version cannot grant is done on the host instead. `password` is
    included as a SCRAM verifier, unless it is None. `exists` alters the role instead of creating
    it.

    Raises ValueError for an unsupported version or an invalid role name.
    """
    if not OLDEST_MAJOR <= major <= NEWEST_MAJOR:
        raise ValueError(f"PostgreSQL {major} is not known; {OLDEST_MAJOR} to {NEWEST_MAJOR} are")
    name, make = quoted(user), "ALTER" if exists else "CREATE"
    lines = [
        f"-- For PostgreSQL {major}; on the primary, in the database of sql.database.",
        *([_APART.format(name)] if password is None else []),
        "-- Every node's pg_hba.conf must let the role in from failoverd's host.",
        "BEGIN;",
        f"{make} ROLE {name} LOGIN CONNECTION LIMIT 20{_kept(password)};",
        "-- So that no object of another user's can be taken for one of PostgreSQL's own:",
        f"ALTER ROLE {name} SET search_path = pg_catalog;",
    ]
    for one in wanted_privileges(major, managed=managed):
        lines += [*_COMMENTS.get(one, ()), *grant_statements(one, user)]
    if major >= RESERVED_CONNECTIONS_SINCE:
        lines += [
            "-- So that a server whose connection slots are full can still be watched, where its",
            "-- setting reserved_connections is above 0 (the default is 0):",
            f"GRANT pg_use_reserved_connections TO {name};",
        ]
    return "\n".join([*lines, "COMMIT;"])


def _kept(password: str | None) -> str:
    return "" if password is None else f" PASSWORD '{verifier(password)}'"


def replication_grants(user: str, *, password: str | None = None, exists: bool = False) -> str:
    """Return one transaction that sets up the replication role, for any supported version.

    The arguments are those of `grants`. Raises ValueError for an invalid role name.
    """
    name, make = quoted(user), "ALTER" if exists else "CREATE"
    lines = [
        "-- By this one standbys stream, and an old primary is rewound or copied.",
        *([_APART.format(name)] if password is None else []),
        "-- Every node's pg_hba.conf must let the role in from every node, for replication and for",
        "-- the database of replication.database.",
        "BEGIN;",
        f"{make} ROLE {name} LOGIN REPLICATION{_kept(password)};",
        f"ALTER ROLE {name} SET search_path = pg_catalog;",
        "-- For pg_rewind, which reads any file of the data directory by them:",
    ]
    lines += [f"GRANT EXECUTE ON FUNCTION pg_catalog.{it} TO {name};" for it in OF_PG_REWIND]
    return "\n".join([*lines, "COMMIT;"])


def has_password(stored: str, password: str) -> bool:
    """Return whether the stored SCRAM verifier matches the password. MD5 never matches."""
    if _VERIFIER.fullmatch(stored) is None:
        return False
    salt = stored.partition(":")[2].partition("$")[0]
    return stored == verifier(password, base64.b64decode(salt))


def quoted(name: str) -> str:
    """Return a role name as an SQL identifier, or raise ValueError if it is invalid."""
    if not name or any(ord(character) < ord(" ") for character in name):
        raise ValueError("a role's name is one line of text")
    return sql_identifier(name)
