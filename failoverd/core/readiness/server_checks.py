"""Checks of each server's settings and of the monitoring role's privileges."""

from __future__ import annotations

from collections.abc import Mapping

from failoverd.core.facts.cluster import NodeName
from failoverd.core.readiness.fixes import RELOAD, Fix, alter_system, as_postgres, here, psql
from failoverd.core.readiness.survey import (
    Check,
    OfServer,
    Row,
    ServerReadiness,
    Survey,
    fails,
    passes,
    warns,
)
from failoverd.text import span, sql_identifier, sql_literal

MANAGED = "synchronous_standby_names"
PRIVILEGES: Mapping[str, tuple[int, str, tuple[str, ...]]] = {
    "pg_monitor": (0, "to see replication, settings and sessions", ("pg_monitor",)),
    "pg_promote": (0, "to promote by SQL",
                   ("EXECUTE ON FUNCTION pg_catalog.pg_promote(boolean, integer)",)),
    "pg_signal_backend": (0, "to end sessions that hold up a promotion", ("pg_signal_backend",)),
    "pg_checkpoint": (15, "to make a checkpoint before a rewind", ("pg_checkpoint",)),
    MANAGED: (15, "to keep synchronous replication, where that is managed",
              (f"ALTER SYSTEM ON PARAMETER {MANAGED}",
               "EXECUTE ON FUNCTION pg_catalog.pg_reload_conf()")),
}  # fmt: skip
"""The monitoring role's privileges: first major version, purpose, and what to grant."""


def wanted_privileges(major: int, *, managed: bool) -> list[str]:
    """Return the needed privileges that this major version can grant."""
    return [
        name
        for name, (since, _, _) in PRIVILEGES.items()
        if major >= since and (managed or name != MANAGED)
    ]


def grant_statements(name: str, role: str) -> list[str]:
    return [f"GRANT {one} TO {sql_identifier(role)};" for one in PRIVILEGES[name][2]]


SPARE_SENDERS = 2
"""WAL senders reserved for pg_basebackup or pg_rewind of a rejoining node."""


def privileges(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """The monitoring role has the privileges it needs."""
    # Privileges are the same across the cluster, so check only the primary if it responds.
    if survey.primary in survey.found.servers and node != survey.primary:
        return None
    wanted = wanted_privileges(server.version // 10000, managed=survey.policy.synchronous_managed)
    missing = [name for name in wanted if name not in server.privileges]
    if not missing:
        return passes("failoverd's role has the rights that it needs")
    told = "; ".join(f"{name} ({PRIVILEGES[name][1]})" for name in missing)
    granted = " ".join(one for name in missing for one in grant_statements(name, server.role))
    primary = survey.primary or "the primary"
    fix = as_postgres(primary, psql(granted), "in the database of sql.database")
    if "pg_monitor" in missing:
        return fails(f"failoverd's role lacks {told}", fix)
    return warns(f"failoverd's role lacks {told}, and has to do it over SSH, which is slower", fix)


def rewind(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """An old primary can rejoin with `pg_rewind` instead of a new base backup.

    This requires `full_page_writes`, and either `wal_log_hints` or data checksums.
    """
    told = server.settings
    if "wal_log_hints" not in told:
        return None
    if told.get("full_page_writes") == "off":
        return warns("full_page_writes is off: after a failover it must be copied anew as a whole",
                     alter_system(node, "full_page_writes", "on"))  # fmt: skip
    if "on" in (told["wal_log_hints"], told.get("data_checksums")):
        return passes("after a failover pg_rewind could make it a standby again")
    return warns(
        "neither wal_log_hints nor data checksums are on: after a failover it must be copied anew"
        " as a whole",
        alter_system(node, "wal_log_hints", "on", restart=True),
    )


def max_wal_senders(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """As the primary, the node could serve all standbys and a rejoin at the same time."""
    if not server.settings.get("max_wal_senders", "").isdecimal():
        return None
    senders = int(server.settings["max_wal_senders"])
    slots = int(server.settings.get("max_replication_slots", "0") or 0)
    others = len(survey.policy.nodes) - 1
    enough = others + SPARE_SENDERS
    if senders < others:
        return fails(
            f"max_wal_senders is {senders}: as the primary it could not serve {others} standbys",
            alter_system(node, "max_wal_senders", str(enough), restart=True),
        )
    if senders < enough:
        return warns(
            f"max_wal_senders is {senders}: none would be left to copy a node anew",
            alter_system(node, "max_wal_senders", str(enough), restart=True),
        )
    if slots < others:
        return warns(
            f"max_replication_slots is {slots}: as the primary it could not keep the WAL that"
            f" {others} standbys need",
            alter_system(node, "max_replication_slots", str(enough), restart=True),
        )
    return passes(f"{senders} WAL senders are enough")


def hot_standby(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """As a standby, the node accepts queries."""
    if "hot_standby" not in server.settings:
        return None
    if server.settings["hot_standby"] == "on":
        return passes("as a standby it answers queries")
    fix = alter_system(node, "hot_standby", "on", restart=True)
    return warns("hot_standby is off: as a standby it answers nobody, and never takes over", fix)


def allow_alter_system(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """Settings can be changed with ALTER SYSTEM."""
    if server.settings.get("allow_alter_system", "on") == "on":
        return passes("settings can be changed by ALTER SYSTEM")
    return fails(
        "allow_alter_system is off: failoverd can't make it follow another primary",
        as_postgres(node, psql(RELOAD), "when allow_alter_system = on is in postgresql.conf"),
    )


def durability(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """Neither `fsync` nor `synchronous_commit` is off."""
    for setting, lost in (
        ("fsync", "a crash of its host may ruin the data directory"),
        ("synchronous_commit", "commits are acknowledged before they are on disk"),
    ):
        if server.settings.get(setting) == "off":
            return warns(f"{setting} is off: {lost}", alter_system(node, setting, "on"))
    return passes("commits are on disk before they are acknowledged")


LAST_HARMLESS_STATUS = 125
"""A restore_command that exits with a higher status aborts recovery.

Source: PostgreSQL documentation, "Archive Recovery".
"""


def restore_command(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """`restore_command` can run and does not fetch from another node of the cluster."""
    if not server.restore_command:
        return None
    host = survey.found.hosts.get(node)
    ends = None if host is None else host.restore_command_ends
    if ends is not None and ends > LAST_HARMLESS_STATUS:
        return fails(
            f"its restore_command cannot run (exit status {ends}): the standby would shut itself"
            " down as soon as its primary is gone",
            as_postgres(
                node,
                psql("alter system reset restore_command", RELOAD),
                "or have it end with 1 where the archive has no such file",
            ),
        )
    for name, other in sorted(survey.policy.nodes.items()):
        if name == node or survey.view.server(node) is None:
            continue
        if _names_host(server.restore_command, other.host):
            return warns(
                f"its restore_command fetches from {name}: if that host is lost, so is the archive",
                here(f"keep the archive on another host, and change restore_command of {node}"),
            )
    return passes("its restore_command names no other node")


def _names_host(command: str, host: str) -> bool:
    """Return whether a command mentions the host, as a word or as in user@host:path."""
    at = command.find(host)
    while at >= 0:
        before, after = command[:at][-1:], command[at + len(host) :][:1]
        if not (before.isalnum() or before in ("-", ".") or after.isalnum() or after == "-"):
            return True
        at = command.find(host, at + 1)
    return False


MANY_FILES = 20


def archiver(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """The primary archives its WAL without errors."""
    if server.settings.get("archive_mode", "off") == "off" or node != survey.primary:
        return None
    host = survey.found.hosts.get(node)
    waiting = 0 if host is None else host.unarchived
    look = as_postgres(node, psql("select * from pg_stat_archiver"), "and its log says why")
    if server.archiving_fails:
        return warns(
            f"{server.archiving_fails} could not be archived: WAL fills its disk, and {waiting}"
            " files would be missing in the archive if its host were lost",
            look,
        )
    if waiting > MANY_FILES:
        return warns(f"{waiting} WAL files wait to be archived, and a switchover waits, too", look)
    return passes("its WAL is archived")


def long_readers(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """No query on a standby has run for five minutes. A long query can delay a promotion."""
    if node == survey.primary:
        return None
    reader = server.reader
    if reader is None or reader.seconds < LONG_READER_S:
        return passes("no query there has been running for long")
    who = f"session {reader.pid} of {reader.user} ({reader.application or 'no name'})"
    ended = "which only a superuser may end" if reader.superuser else "and then end it"
    return warns(
        f"{who} has been running a query for {span(reader.seconds)}: a failover to this node may"
        f" have to wait for it, {ended}",
        as_postgres(node, psql(f"select pg_terminate_backend({reader.pid})")),
    )


LONG_READER_S = 300.0


def other_failoverd(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """No independent failoverd daemon monitors the same servers and could act on them."""
    if not server.other_daemons:
        return passes("no other failoverd watches it")
    where = " and ".join(server.other_daemons)
    if survey.shared is not None and len(server.other_daemons) <= len(survey.shared.others):
        return passes(f"failoverd watches it from {where}, too, and one of them is in charge")
    if not survey.found.own.in_daemon:
        return warns(f"failoverd watches it from {where}", here("failoverd status", "there"))
    if survey.policy.mode == "observe":
        return passes(f"another failoverd watches it from {where}")
    return fails(
        f"another failoverd watches it from {where}: each would stop the primary that the other"
        " one promoted",
        here("stop one of them, or give it failover.mode: observe"),
    )


SET, UNLIKE_PRIMARY = "set", "not the primary's"
SETTINGS: tuple[tuple[str, str, str, str], ...] = (
    ("track_activities", "what holds up a promotion isn't seen", "`off`", "on"),
    ("update_process_title", "how far a crash recovery is isn't seen", "`off`", "on"),
    ("restart_after_crash", "the crash of one session costs a failover", "`off`", "on"),
    ("synchronous_commit", "commits don't wait for a standby", "`local`", "on"),
    ("wal_receiver_status_interval", "nobody hears how far the standby is", "`0`", "'10s'"),
    ("wal_receiver_timeout", "a standby doesn't notice that its primary is gone", "`0`", "'60s'"),
    ("wal_sender_timeout", "commits wait for a standby that is gone", "`0`", "'60s'"),
    ("promote_trigger_file", "whoever makes that file makes a second primary", SET, "''"),
    ("recovery_end_command", "each promotion waits for its end", SET, "''"),
    ("wal_level", "logical replication may end with a failover", UNLIKE_PRIMARY, ""),
    ("shared_preload_libraries", "what applications use may be missing", UNLIKE_PRIMARY, ""),
)
"""Settings that harm a failover and that only an operator can change.

Each row has the name, the harm, the harmful value, and a better value as SQL. An empty better value
means the primary's value, and needs a restart.

Settings that our own sessions need are set in each session (transport/postgres.py), and those that
a decision depends on are read by every probe. No other setting of PostgreSQL 13 to 19 matters.
"""


def settings(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """No [setting](#settings-that-harm-a-failover) harms a failover."""
    primary = survey.found.servers.get(survey.primary or node, server)
    said: list[str] = []
    fixes: list[Fix] = []
    for name, harm, where, better in SETTINGS:
        value = server.settings.get(name)
        if value is None:
            continue
        theirs = primary.settings.get(name, value)
        if {SET: value != "", UNLIKE_PRIMARY: value != theirs}.get(where, where == f"`{value}`"):
            unlike = "" if better else f", and on the primary {theirs or 'empty'}"
            said.append(f"{name} is {value or 'empty'}{unlike}: {harm}")
            change = better or sql_literal(theirs)
            fixes.append(alter_system(node, name, change, restart=not better))
    return warns("; ".join(said), *fixes) if said else passes("no setting is in a failover's way")


ROWS: tuple[Row, ...] = (
    *map(OfServer, (privileges, rewind, max_wal_senders, hot_standby, allow_alter_system,
                    durability, restore_command, archiver, long_readers, other_failoverd,
                    settings)),
)  # fmt: skip
