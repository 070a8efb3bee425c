"""Checks of each server's settings and of the monitoring role's privileges."""

import re
from collections.abc import Iterator, Mapping

from failoverd.core.facts.values import NodeName
from failoverd.core.facts.versions import NEWEST_MAJOR
from failoverd.core.policy import Policy
from failoverd.core.readiness import decisions
from failoverd.core.readiness.backup_checks import partial_segment_fault
from failoverd.core.readiness.certificate_checks import CERTIFICATE_WARN_S
from failoverd.core.readiness.concerns import Concern
from failoverd.core.readiness.difference_checks import harmful_differences, report
from failoverd.core.readiness.fixes import RELOAD, alter_system, as_postgres, here, psql
from failoverd.core.readiness.rehearsal_checks import rehearsal_of
from failoverd.core.readiness.survey import (
    Check,
    OfServer,
    Row,
    ServerReadiness,
    Survey,
    combined,
    fails,
    passes,
    unfinished,
    warns,
)
from failoverd.text import span, sql_identifier, visible

MANAGED = "synchronous_standby_names"
PRIVILEGES: Mapping[str, tuple[int, str, tuple[str, ...]]] = {
    "pg_monitor": (0, "to see replication, settings and sessions", ("pg_monitor",)),
    "pg_promote": (0, "to promote a standby with SQL",
                   ("EXECUTE ON FUNCTION pg_catalog.pg_promote(boolean, integer)",)),
    "pg_signal_backend": (0, "to terminate sessions that delay a promotion",
                          ("pg_signal_backend",)),
    "pg_checkpoint": (15, "to run a checkpoint before a rewind", ("pg_checkpoint",)),
    MANAGED: (15, "to manage synchronous replication",
              (f"ALTER SYSTEM ON PARAMETER {MANAGED}",
               "EXECUTE ON FUNCTION pg_catalog.pg_reload_conf()",
               "EXECUTE ON FUNCTION pg_catalog.pg_show_all_file_settings()",
               "SELECT ON pg_catalog.pg_file_settings")),
}  # fmt: skip
"""The privileges that the monitoring role needs, by name.

Each entry has the first PostgreSQL major version that supports it, its purpose, and what to grant.
"""


def wanted_privileges(major: int, *, managed: bool) -> list[str]:
    """Return the privileges that the monitoring role needs on this PostgreSQL major version."""
    return [
        name
        for name, (since, _, _) in PRIVILEGES.items()
        if major >= since and (managed or name != MANAGED)
    ]


def grant_statements(name: str, role: str) -> list[str]:
    return [f"GRANT {grant} TO {sql_identifier(role)};" for grant in PRIVILEGES[name][2]]


SPARE_SENDERS = 2
"""WAL senders reserved for pg_basebackup or pg_rewind of a rejoining node."""


def privileges(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """The monitoring role has the privileges it needs.

    Its password, and that of each role with which a node replicates, is valid for two more weeks.
    """
    # Privileges are the same across the cluster, so check only the primary if it responds.
    if survey.primary in survey.found.servers and node != survey.primary:
        return None
    grants, expiries = _grants(survey, server), _expiring_passwords(survey, server)
    return combined([check for check in (grants, *expiries) if check.fixes]) or grants


def _expiring_passwords(survey: Survey, server: ServerReadiness) -> Iterator[Check]:
    """Yield the warnings. Once a password has expired, the logins show whether that matters."""
    trials = (t for rehearsal in survey.found.rehearsals.values() for t in rehearsal.logins or ())
    for role in sorted({server.role, *(t.user for t in trials)} & server.password_ends.keys()):
        if 0 < (left_s := server.password_ends[role] - survey.at) <= CERTIFICATE_WARN_S:
            extend = psql(f"alter role {sql_identifier(role)} valid until 'infinity'")
            yield warns(
                decisions.PASSWORD_EXPIRES,
                f"the password of the role {visible(role)} expires in {span(left_s)}",
                as_postgres(survey.primary or "the primary", extend, "or set a later date"),
            )


def _grants(survey: Survey, server: ServerReadiness) -> Check:
    wanted = wanted_privileges(server.version // 10000, managed=survey.policy.synchronous_managed)
    missing = [name for name in wanted if name not in server.privileges]
    if not missing:
        return passes("failoverd's role has the privileges it needs")
    lacking = "; ".join(f"{name} ({PRIVILEGES[name][1]})" for name in missing)
    granted = " ".join(grant for name in missing for grant in grant_statements(name, server.role))
    primary = survey.primary or "the primary"
    fix = as_postgres(primary, psql(granted), "run this in the database named by sql.database")
    if "pg_monitor" in missing:
        return fails(f"failoverd's role lacks {lacking}", fix)
    return warns(
        decisions.FALLS_BACK_TO_SSH,
        f"failoverd's role lacks {lacking}, so it falls back to SSH, which is slower",
        fix,
    )


def rewind(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """An old primary can rejoin with `pg_rewind` instead of a new base backup.

    This requires `full_page_writes`, and either `wal_log_hints` or data checksums.
    """
    values = server.settings
    if "wal_log_hints" not in values:
        return None
    if values.get("full_page_writes") == "off":
        return warns(
            decisions.NO_REWIND,
            "full_page_writes is off: after a failover this node would need a new base backup",
            alter_system(node, "full_page_writes", "on"),
        )
    if "on" in (values["wal_log_hints"], values.get("data_checksums")):
        return passes("after a failover this node could rejoin with pg_rewind")
    return warns(
        decisions.NO_REWIND,
        "wal_log_hints and data checksums are both off: after a failover this node would need a"
        " new base backup",
        here("failoverd set wal_log_hints=on", "this offers a rolling restart"),
    )


def enough_wal_senders(policy: Policy) -> int:
    return len(policy.nodes) - 1 + policy.keeper + SPARE_SENDERS


def max_wal_senders(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """As the primary, the node could serve all standbys and a rejoin at the same time."""
    if not server.settings.get("max_wal_senders", "").isdecimal():
        return None
    senders = int(server.settings["max_wal_senders"])
    slots = int(server.settings.get("max_replication_slots", "0") or 0)
    others = len(survey.policy.nodes) - 1
    enough = enough_wal_senders(survey.policy)
    if senders < others:
        return fails(
            f"max_wal_senders is {senders}: as the primary this node could not serve {others}"
            " standbys",
            alter_system(node, "max_wal_senders", str(enough), restart=True),
        )
    if senders < enough:
        return warns(
            decisions.FEW_WAL_SENDERS,
            f"max_wal_senders is {senders}: too few WAL senders would be left for a base backup",
            alter_system(node, "max_wal_senders", str(enough), restart=True),
        )
    if slots < others:
        return warns(
            decisions.FEW_WAL_SENDERS,
            f"max_replication_slots is {slots}: as the primary this node could not keep the WAL"
            f" that {others} standbys need",
            alter_system(node, "max_replication_slots", str(enough), restart=True),
        )
    return passes(f"max_wal_senders is {senders}, which is enough")


def hot_standby(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """As a standby, the node accepts queries."""
    if "hot_standby" not in server.settings:
        return None
    if server.settings["hot_standby"] == "on":
        return passes("as a standby this node accepts queries")
    fix = alter_system(node, "hot_standby", "on", restart=True)
    return warns(
        decisions.NO_HOT_STANDBY,
        "hot_standby is off: as a standby this node refuses queries and is never promoted",
        fix,
    )


def durability(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """Neither `fsync` nor `synchronous_commit` is off."""
    for setting, concern, risk in (
        ("fsync", decisions.NO_FSYNC, "a host crash may corrupt the data directory"),
        (
            "synchronous_commit",
            decisions.UNFLUSHED_COMMITS,
            "commits are acknowledged before they are on disk",
        ),
    ):
        if server.settings.get(setting) == "off":
            return warns(concern, f"{setting} is off: {risk}", alter_system(node, setting, "on"))
    return passes("commits are on disk before they are acknowledged")


TIMED_OUT_STATUS = 124
LAST_HARMLESS_STATUS = 125
"""A restore_command that exits with a higher status aborts recovery.

Source: PostgreSQL documentation, "Archive Recovery".
"""


def restore_command(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """`restore_command` answers promptly, finds no later timeline, and uses no other node.

    It does not pass `-P` or `--partial` to Barman.
    """
    if not server.restore_command:
        return None
    if fault := partial_segment_fault(node, server.restore_command, survey.memory.version):
        return fault
    host = survey.found.hosts.get(node)
    tried = survey.found.rehearsals.get(node) if node == survey.primary else host
    exit_status = None if tried is None else tried.restore_command_ends
    if exit_status is not None and exit_status > LAST_HARMLESS_STATUS:
        problem = f"this node's restore_command cannot run (exit status {exit_status})"
        fix = as_postgres(
            node,
            psql("alter system reset restore_command", RELOAD),
            "or make restore_command exit with status 1 if the file is not in the archive",
        )
        if node == survey.primary:
            message = f"{problem}: this node could not start as a standby"
            return warns(decisions.RESTORE_COMMAND_ABORTS, message, fix)
        return fails(f"{problem}: the standby would shut down as soon as it loses its primary", fix)
    if exit_status == TIMED_OUT_STATUS:
        return warns(
            decisions.SLOW_ARCHIVE,
            "this node's restore_command did not answer within 3 s: a change of roles would take"
            " longer, and could restart this node and miss WAL or timelines in the archive",
            as_postgres(node, psql("show restore_command"), "make this command answer promptly"),
        )
    primary = survey.view.server(survey.primary)
    if tried and primary and (tried.archive_timeline or 0) > primary.timeline:
        return warns(
            decisions.LATER_TIMELINE,
            f"this node's restore_command finds timeline {tried.archive_timeline}, but the primary"
            f" is on timeline {primary.timeline}: a restore or a restarted standby would try to"
            " follow the wrong one",
            here("failoverd switchover", "this moves the cluster to a later timeline"),
        )
    for name, other in sorted(survey.policy.nodes.items()):
        if name == node or survey.view.server(node) is None:
            continue
        if _names_host(server.restore_command, other.host):
            return warns(
                decisions.ARCHIVE_ON_NODE,
                f"this node's restore_command fetches from {name}: if that host is lost, so is the"
                " archive",
                here(f"keep the archive on another host, and change restore_command of {node}"),
            )
    if _ENDS_WITH_SSH.search(server.restore_command):
        return warns(
            decisions.RESTORE_COMMAND_ABORTS,
            "this node's restore_command uses SSH, which exits with status 255 if the archive is"
            " unreachable: a standby would then shut down as soon as it loses its primary",
            as_postgres(node, psql("show restore_command"), "append `|| exit 1` to this command"),
        )
    return passes("this node's restore_command does not mention the host of another node")


_ENDS_WITH_SSH = re.compile(r"(^|[\s/])((ssh|scp|sftp)\s|rsync\s[^|;:]*:(?!:|//))[^|;]*$")
"""Matches a command whose exit status can be that of ssh."""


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
    """The primary archives its WAL without errors, and a standby could do so too."""
    if server.settings.get("archive_mode", "off") == "off":
        return None
    if node != survey.primary:
        return _archiver_of_standby(survey, node)
    host = survey.found.hosts.get(node)
    waiting = 0 if host is None else host.unarchived
    fix = as_postgres(node, psql("select * from pg_stat_archiver"), "also check the server log")
    if server.archiving_fails:
        return warns(
            decisions.NOT_ARCHIVING,
            f"{server.archiving_fails} could not be archived: WAL is accumulating, and {waiting}"
            " files would be missing from the archive if this node's host were lost",
            fix,
        )
    if waiting > MANY_FILES:
        return warns(
            decisions.NOT_ARCHIVING,
            f"{waiting} WAL files are waiting to be archived, which delays a switchover",
            fix,
        )
    if host is not None and host.is_archiver_late:
        return warns(
            decisions.NOT_ARCHIVING,
            "a WAL file has waited over 2 minutes for archive_command, which delays a switchover",
            fix,
        )
    return passes("archiving shows no failure and no lasting backlog")


def _archiver_of_standby(survey: Survey, node: NodeName) -> Check | None:
    if survey.policy.nodes[node].never:
        return None
    rehearsal = rehearsal_of(survey, node)
    if isinstance(rehearsal, Check):
        return rehearsal
    if rehearsal.role is None:
        return unfinished("the node's host has not completed this test")
    if not rehearsal.archive_problem:
        return passes("no problem was found with this standby's archive_command")
    return warns(
        decisions.COULD_NOT_ARCHIVE,
        f"as the primary this node could not archive WAL: {visible(rehearsal.archive_problem)}",
        as_postgres(node, psql("show archive_command"), "make this command work on that host"),
    )


def long_readers(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """No query on a standby has run for five minutes. A long query can delay a promotion."""
    if node == survey.primary:
        return None
    reader = server.reader
    if reader is None or reader.seconds < LONG_READER_S:
        return passes("this standby has no long-running queries")
    session = f"session {reader.pid} of {reader.user} ({reader.application or 'unnamed'})"
    outcome = (
        "and only a superuser can terminate that session"
        if reader.superuser
        else "then terminate it"
    )
    return warns(
        decisions.LONG_READER,
        f"{session} has been running a query for {span(reader.seconds)}: a failover to this node"
        f" may have to wait for it, {outcome}",
        as_postgres(node, psql(f"select pg_terminate_backend({reader.pid})")),
    )


LONG_READER_S = 300.0


def other_failoverd(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """No independent failoverd daemon monitors the same servers and could act on them."""
    if not server.other_daemons:
        return passes("no other failoverd monitors this node")
    where = " and ".join(server.other_daemons)
    if survey.shared is not None and len(server.other_daemons) <= len(survey.shared.others):
        return passes(
            f"failoverd also monitors this node from {where}, and only the leader acts"
            " (the daemons elect one through etcd)"
        )
    if not survey.found.own.in_daemon:
        return warns(
            decisions.WITHOUT_DAEMON,
            f"failoverd monitors this node from {where}, but these checks ran without that daemon",
            here("failoverd status", "run this on that host"),
        )
    if survey.policy.mode == "observe":
        return passes(f"another failoverd monitors this node from {where}")
    return fails(
        f"another failoverd monitors this node from {where}, and without etcd the two share no"
        " journal",
        here("stop one of the two daemons, or set its failover.mode to observe"),
    )


SET = "set"
SETTINGS: tuple[tuple[str, str, str, str], ...] = (
    ("track_activities", "queries that delay a promotion are not visible", "`off`", "on"),
    ("update_process_title", "crash recovery progress is not visible", "`off`", "on"),
    ("restart_after_crash", "a crash of one session causes a failover", "`off`", "on"),
    ("synchronous_commit", "commits do not wait for a standby", "`local`", "on"),
    ("wal_receiver_status_interval", "the standby does not report its position", "`0`", "'10s'"),
    ("wal_receiver_timeout", "a standby does not notice that its primary is gone", "`0`", "'60s'"),
    ("wal_sender_timeout", "commits wait for a standby that is gone", "`0`", "'60s'"),
    (
        "promote_trigger_file",
        "anyone who creates that file promotes the standby to a second primary",
        SET,
        "''",
    ),
    ("recovery_end_command", "every promotion waits for that command", SET, "''"),
    ("archive_cleanup_command", "a standby deletes archived WAL that backups may need", SET, "''"),
)
"""PostgreSQL settings that can harm a failover, and that only an operator can change.

Each row has the setting's name, the harm it does, the harmful value, and a better value as SQL.

Settings that failoverd's own sessions need are set in each session (transport/postgres.py), and
those that a decision depends on are read by every probe. No other setting of the tested versions
matters.
"""

_HAZARDOUS = ("wal_receiver_status_interval", "wal_receiver_timeout", "wal_sender_timeout",
              "archive_cleanup_command")  # fmt: skip


def concern_of_setting(name: str) -> Concern:
    return decisions.HARMFUL_SETTING if name in _HAZARDOUS else decisions.AWKWARD_SETTING


def settings(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """The server has no [setting that harms a failover](#settings-that-harm-a-failover).

    Its `wal_level` is high enough to replace the primary, and it preloads the same libraries.
    failoverd is tested on its major version.
    """
    unlike = report(node, harmful_differences(survey, node, "settings"))
    problems = [] if unlike is None else [unlike]
    if server.has_login_trigger and node == survey.primary:
        sentence = "if the login event trigger writes, failoverd cannot log in while commits hang"
        fix = here(
            "let that trigger return at once for failoverd's monitoring and replication roles",
            "in failoverd's database, psql lists it with \\dy",
        )
        problems.append(warns(decisions.LOGIN_TRIGGER, sentence, fix))
    if (major := server.version // 10000) > NEWEST_MAJOR:
        sentence = f"failoverd is tested only up to PostgreSQL {NEWEST_MAJOR}, and this is {major}"
        fix = here("upgrade failoverd", "or test a failover with: failoverd drill")
        problems.append(warns(decisions.UNTESTED_VERSION, sentence, fix))
    for name, harm, harmful, better in SETTINGS:
        value = server.settings.get(name)
        if value and harmful in (SET, f"`{value}`"):
            shown = SET if harmful == SET else value  # A command may contain a secret.
            fix = alter_system(node, name, better)
            problems.append(warns(concern_of_setting(name), f"{name} is {shown}: {harm}", fix))
    return combined(problems) or passes(
        "no PostgreSQL setting is known to interfere with a failover"
    )


ROWS: tuple[Row, ...] = (
    *map(OfServer, (privileges, rewind, max_wal_senders, hot_standby,
                    durability, restore_command, archiver, long_readers, other_failoverd,
                    settings)),
)  # fmt: skip
