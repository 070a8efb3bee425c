"""Decide whether the test of a new connection needs a whole login.

`log_connections` writes three lines for a login, but only one for a connection that ends at the
password prompt. By then, the server has forked a backend, negotiated TLS, found a free process
slot, applied pg_hba.conf and read the role. The rest depends on our password, the catalogs, the
settings and the number of sessions, so it is repeated when one of them changes. It is also repeated
after any rollback, which is how the statistics count another client's login that failed late.
Before PostgreSQL 15, reading them can block, so every test logs in unless connections are logged.
Source: src/backend/utils/init/postinit.c (InitPostgres), src/backend/libpq/auth.c (auth_failed).
"""

import math
from collections.abc import Mapping
from typing import Any

from failoverd.core.facts.values import Instant
from failoverd.transport.postgres import SqlAddress, SqlSession

LOG_IN_EVERY_S = 600.0
"""The longest time between logins. A password can expire without any change on the server."""

IS_LOGGED = "select current_setting('log_connections')::bool as is_logged"


class LastLogin:
    """Remembers the conditions of the last successful login to one server."""

    def __init__(self, address: SqlAddress) -> None:
        self._address = address
        self._at = -math.inf
        self._status: Mapping[str, Any] = {}
        self._password: object = None
        self._is_logged = False

    async def read_logging(self, session: SqlSession, timeout_s: float) -> None:
        """Read `log_connections` if it matters. Only a new session has its current value."""
        if self._status and self._status["rollbacks"] is None:
            answer = await session.row(IS_LOGGED, timeout_s=timeout_s)
            self._is_logged = bool(answer.row.get("is_logged"))

    def record(self, status: Mapping[str, Any], at: Instant) -> None:
        """Note a login. `status` is the status query's row from before it."""
        self._at, self._status, self._password = at, status, self._read_password()

    def forget(self) -> None:
        self._status = {}

    def still_applies(self, status: Mapping[str, Any], now: Instant) -> bool:
        """Return whether nothing that a login depends on has changed since the last one."""
        return (
            bool(self._status)
            and (status["rollbacks"] is not None or self._is_logged)
            and now - self._at < LOG_IN_EVERY_S
            and all(
                status[column] == self._status[column]
                for column in ("inserted_lsn", "replayed_lsn", "settings_loaded", "rollbacks")
            )
            and status["other_sessions"] <= self._status["other_sessions"]
            and self._read_password() == self._password
        )

    def _read_password(self) -> object:
        try:
            return self._address.password()
        except Exception as error:  # noqa: BLE001  # It equals nothing, so a login reports it.
            return error
