"""The command with which an operator allows asynchronous commits without failoverd's help."""

from failoverd.core.facts.cluster import ClusterView, ServerFacts

_LOGIN_TRIGGERS_VERSION = 170000

_ALTER_SYSTEM = "alter system set synchronous_standby_names = ''"
_APPEND_TO_FILE = (
    "copy (values (''), ('synchronous_standby_names = '''''))"
    " to program 'cat >>postgresql.auto.conf'"
)
"""The program runs in the data directory. The empty row ends a last line that has no newline."""


def clear_setting_psql(server: ServerFacts | None) -> str:
    """Return the psql command that empties `synchronous_standby_names` on such a server.

    It connects as a WAL sender, because waiting sessions may have taken every other connection. A
    login event trigger that writes would wait like them.
    """
    connection = "replication=database"
    if server is not None and server.version >= _LOGIN_TRIGGERS_VERSION:
        connection = f"'{connection} options=-cevent_triggers=off'"
    change = _ALTER_SYSTEM if server is None or server.allows_alter_system else _APPEND_TO_FILE
    return f"psql {connection} -c \"{change}\" -c 'select pg_reload_conf()'"


def clear_setting_command(node: str, server: ServerFacts | None) -> str:
    """Return that command with a comment that says where to run it."""
    return f"{clear_setting_psql(server)}   # on {node} as postgres"


def last_facts(view: ClusterView, node: str) -> ServerFacts | None:
    """Return the node's latest facts, or else those of another node, which has the same version."""
    reports = sorted(view.nodes.values(), key=lambda report: report.name != node)
    return next(filter(None, (report.server or report.last_server for report in reports)), None)
