"""Lists the kinds of setup steps, and says when two steps make the same change."""

import enum
from collections.abc import Mapping


class Kind(enum.StrEnum):
    """What a step changes. The values are stored in setup.json."""

    ACCESS_RULES = "access_rules"
    AUTHORIZED_KEY = "authorized_key"
    CONNINFO = "conninfo"
    EDIT = "edit"
    FILE = "file"
    HEALTH_RESPONDER = "health_responder"
    KEPT_WAL = "kept_wal"
    LINES = "lines"
    MOVE_ASIDE = "move_aside"
    NEW_STANDBY = "new_standby"
    OLD_VERSION = "old_version"
    RELOAD = "reload"
    REREAD_SECRETS = "reread_secrets"
    RETIRE = "retire"
    ROLE = "role"
    SERVICE = "service"
    SQL = "sql"
    START_GATE = "start_gate"
    SUDO_RULES = "sudo_rules"
    SYNCHRONOUS = "synchronous"
    TLS = "tls"

    @property
    def is_sql(self) -> bool:
        return self in (Kind.SQL, Kind.ROLE, Kind.KEPT_WAL)

    @property
    def needs_server(self) -> bool:
        """Return whether the server must run. A new standby gets such a change with its copy."""
        return self.is_sql or self in (Kind.CONNINFO, Kind.TLS)

    @property
    def script(self) -> str:
        """Return the name of the script in `steps/` that makes the change."""
        return "sql" if self.is_sql else "file" if self is Kind.SUDO_RULES else self.value

    @property
    def undoes_partly(self) -> bool:
        """Return whether the undo script runs even if someone has modified the step's result.

        The script must then decide itself what to remove and what to keep.
        """
        return self in (
            Kind.ACCESS_RULES, Kind.HEALTH_RESPONDER, Kind.LINES, Kind.SERVICE, Kind.START_GATE,
            Kind.SYNCHRONOUS,
        )  # fmt: skip


_IDENTIFYING_ARGUMENTS: Mapping[str, tuple[str, ...]] = {
    Kind.ACCESS_RULES: ("hba_file", "from"),
    Kind.AUTHORIZED_KEY: ("owner", "from", "key"),
    Kind.EDIT: ("path", "old_sum", "sum"),
    Kind.FILE: ("path",),
    Kind.HEALTH_RESPONDER: ("path",),
    Kind.KEPT_WAL: (),
    Kind.LINES: ("path", "text"),
    Kind.ROLE: ("role",),
    Kind.START_GATE: ("path", "unit"),
    Kind.SUDO_RULES: ("path", "sum"),
}


def subject_of(kind: str, arguments: Mapping[str, str]) -> tuple[str, ...]:
    """Return what identifies a change on its host, so that a newer version can replace it."""
    names = _IDENTIFYING_ARGUMENTS.get(kind, sorted(arguments))
    return kind, *(arguments.get(name, "") for name in names)
