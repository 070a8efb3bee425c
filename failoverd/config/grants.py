"""Generates the SQL of `failoverd grants` for the monitoring and replication roles.

The monitoring role is not a superuser and cannot replicate. It gets ALTER SYSTEM for at most one
setting, and only on request, because standby settings are changed on the host by the owner of the
data directory. The control data functions, the LSN functions and pg_logical_emit_message are
public, but pg_promote must be granted.

Source: PostgreSQL documentation, "Predefined Roles", "Recovery Control Functions" and "pg_rewind".
"""

import base64
import hashlib
import hmac
import re
import secrets

from failoverd.core.facts.versions import NEWEST_MAJOR, OLDEST_MAJOR
from failoverd.core.readiness.server_checks import PRIVILEGES, grant_statements, wanted_privileges
from failoverd.text import sql_identifier, sql_literal

HEALTH_ROLE = "failoverd_health"
"""The role that `failoverd setup` creates for the health checks."""

ITERATIONS = 4096
MOST_ITERATIONS = 10_000_000
"""The highest SCRAM iteration count for which a password is checked. More would take too long."""

_VERIFIER = re.compile(
    r"SCRAM-SHA-256\$[0-9]+:[A-Za-z0-9+/=]+\$[A-Za-z0-9+/=]{44}:[A-Za-z0-9+/=]{44}"
)
SALT_BYTES = 16


def verifier(password: str, salt: bytes | None = None, iterations: int = ITERATIONS) -> str:
    """Return the SCRAM verifier of a password, so that SQL never contains the plain text.

    A password that is already a verifier is returned unchanged, as in PostgreSQL. Raises ValueError
    if the password would need SASLprep (RFC 4013).

    Source: RFC 5802, section 3; PostgreSQL, src/common/scram-common.c (scram_build_secret).
    """
    if _VERIFIER.fullmatch(password):
        return password
    if not (password.isascii() and password.isprintable()):
        raise ValueError("the password is not printable ASCII; set it in psql: \\password ROLE")
    salt = secrets.token_bytes(SALT_BYTES) if salt is None else salt
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), salt, iterations)
    client_key = hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
    parts = (salt, client_key, hmac.digest(salted, b"Server Key", "sha256"))
    encoded_salt, stored_key, server_key = (base64.b64encode(part).decode() for part in parts)
    return f"SCRAM-SHA-256${iterations}:{encoded_salt}${stored_key}:{server_key}"


RESERVED_CONNECTIONS_SINCE = 16

OF_PG_REWIND = (
    "pg_ls_dir(text, boolean, boolean)",
    "pg_stat_file(text, boolean)",
    "pg_read_binary_file(text)",
    "pg_read_binary_file(text, bigint, bigint, boolean)",
)

_PASSWORD_HINT = "-- Set the password separately, to keep it out of files: \\password {}"  # noqa: S105

_COMMENTS = {
    "pg_signal_backend": ("-- Allows terminating non-superuser sessions that delay a promotion:",),
    "pg_checkpoint": ("-- Allows a checkpoint, so that the old primary can be rewound at once:",),
    "synchronous_standby_names": (
        "-- Allows failoverd to change synchronous_standby_names (for synchronous: managed):",
    ),
}


def grants(
    major: int,
    user: str,
    *,
    managed: bool = False,
    password: str | None = None,
    exists: bool | None = False,
) -> str:
    """Return the SQL transaction that sets up the monitoring role.

    It must run on the primary, in the database `sql.database`.

    If `managed` is true, it also grants the privileges for `synchronous: managed`. Where a
    PostgreSQL version cannot grant them, failoverd makes the change on the host instead.
    `password`, if given, is included as a SCRAM verifier. If `exists` is true, the role is altered
    instead of created. If it is None, the SQL works in both cases.

    Raises ValueError for an unsupported version or an invalid role name.
    """
    if not OLDEST_MAJOR <= major <= NEWEST_MAJOR:
        raise ValueError(
            f"PostgreSQL {major} is not supported; use {OLDEST_MAJOR} to {NEWEST_MAJOR}"
        )
    name = quoted(user)
    lines = [
        f"-- For PostgreSQL {major}. Run this on the primary, in the database of sql.database.",
        *([_PASSWORD_HINT.format(name)] if password is None else []),
        "-- pg_hba.conf on every node must allow this role from failoverd's host.",
        "BEGIN;",
        *_define_role(
            user, f"LOGIN CONNECTION LIMIT 20{_password_clause(password)}", exists=exists
        ),
        _grant_connect(user),
        "-- Prevents other users' objects from shadowing the system catalog:",
        f"ALTER ROLE {name} SET search_path = pg_catalog;",
    ]
    for privilege in wanted_privileges(major, managed=managed):
        lines += [*_COMMENTS.get(privilege, ()), *grant_statements(privilege, user)]
    if major >= RESERVED_CONNECTIONS_SINCE:
        lines += [
            "-- Allows monitoring when all connection slots are in use, provided that",
            "-- reserved_connections is above 0 (the default is 0):",
            f"GRANT pg_use_reserved_connections TO {name};",
        ]
    return "\n".join([*lines, "COMMIT;"])


def predefined_roles(major: int) -> list[str]:
    """Return the predefined roles that `grants` uses on this version, but not on the oldest."""
    since = {
        "pg_checkpoint": PRIVILEGES["pg_checkpoint"][0],
        "pg_use_reserved_connections": RESERVED_CONNECTIONS_SINCE,
    }
    return [role for role in since if major >= since[role]]


def _define_role(user: str, options: str, *, exists: bool | None) -> list[str]:
    """Return the statements that create or alter a role. `exists` is None if that is unknown."""
    if exists is not None:
        return [f"{'ALTER' if exists else 'CREATE'} ROLE {quoted(user)} {options};"]
    body = f"BEGIN CREATE ROLE {quoted(user)}; EXCEPTION WHEN duplicate_object THEN NULL; END"
    return [_do_block(body), f"ALTER ROLE {quoted(user)} {options};"]


def _grant_connect(user: str) -> str:
    """Return SQL that admits a role to the current database, even if PUBLIC may not connect."""
    names = f"pg_catalog.current_database(), {sql_literal(user)}"
    grant = f"pg_catalog.format('GRANT CONNECT ON DATABASE %I TO %I', {names})"
    return _do_block(f"BEGIN EXECUTE {grant}; END")


def _do_block(body: str) -> str:
    quote = "$$"
    while quote in body:
        quote = f"${quote[1:-1]}x$"
    return f"DO {quote}{body}{quote};"


def _password_clause(password: str | None) -> str:
    return "" if password is None else f" PASSWORD '{verifier(password)}'"


def replication_grants(user: str, *, password: str | None = None, exists: bool = False) -> str:
    """Return one transaction that sets up the replication role, for any supported version.

    The arguments are those of `grants`. Raises ValueError for an invalid role name.
    """
    name, verb = quoted(user), "ALTER" if exists else "CREATE"
    lines = [
        "-- Standbys stream with this role, and it is used to rewind or copy an old primary.",
        *([_PASSWORD_HINT.format(name)] if password is None else []),
        "-- pg_hba.conf on each node must allow this role from every node, for replication and for",
        "-- the database of replication.database.",
        "BEGIN;",
        f"{verb} ROLE {name} LOGIN REPLICATION{_password_clause(password)};",
        _grant_connect(user),
        f"ALTER ROLE {name} SET search_path = pg_catalog;",
        "-- pg_rewind uses these functions, which can read any file in the data directory:",
    ]
    lines += [
        f"GRANT EXECUTE ON FUNCTION pg_catalog.{function} TO {name};" for function in OF_PG_REWIND
    ]
    return "\n".join([*lines, "COMMIT;"])


def is_md5(stored: str) -> bool:
    return stored.startswith("md5")


def has_password(stored: str, password: str, role: str = "") -> bool:
    """Return whether the stored secret matches the password. An MD5 hash includes the role."""
    if is_md5(stored):
        text = f"{password}{role}".encode(errors="surrogateescape")
        return stored == f"md5{hashlib.md5(text, usedforsecurity=False).hexdigest()}"
    if _VERIFIER.fullmatch(stored) is None:
        return False
    iterations, _, salt = stored.split("$")[1].partition(":")
    if not 0 < int(iterations) <= MOST_ITERATIONS:
        return False
    return stored == verifier(password, base64.b64decode(salt), int(iterations))


def quoted(name: str) -> str:
    """Return a role name as an SQL identifier, or raise ValueError if it is invalid."""
    if not name or any(ord(character) < ord(" ") for character in name):
        raise ValueError("a role name must be one non-empty line of text")
    return sql_identifier(name)
