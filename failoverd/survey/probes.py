"""Collect readiness facts from a server, its host and the failoverd host.

primary_conninfo is never read in full, because it may contain a password.
"""

import asyncio
import json
import os
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from failoverd.config.certificates import CertificateFile, certificate_ends
from failoverd.core.facts.cluster import (
    LOCK_NOT_AVAILABLE,
    NO_DATA_DIR,
    Look,
    Outcome,
)
from failoverd.core.facts.values import WallTime
from failoverd.core.readiness.server_checks import SETTINGS
from failoverd.core.readiness.steps import GATE
from failoverd.core.readiness.survey import (
    DaemonHostReadiness,
    GateStatus,
    HostReadiness,
    OwnCertificate,
    Reader,
    ServerReadiness,
)
from failoverd.host_program.program import digest, start_gate_sum
from failoverd.journal.database_file import DAMAGED
from failoverd.survey.neighbors import parse_neighbors
from failoverd.survey.own_service import runs_in_disabled_unit
from failoverd.transport.budget import Purpose
from failoverd.transport.host import Host, HostAnswer
from failoverd.transport.inventory import parse_inventory
from failoverd.transport.postgres import HAS_STATISTICS, Monotonic, SqlAddress, SqlSession, connect

CENTISECONDS = 100.0


async def look_at_host_readiness(
    host: Host,
    arguments: Mapping[str, str],
    monotonic: Monotonic,
    wall: Callable[[], WallTime],
    timeout_s: float,
    previous: HostReadiness | None = None,
) -> tuple[Look, HostReadiness | None]:
    """Collect the facts that the readiness checks need from a database host.

    It runs the host program's operations `readiness` and `gate_status`. If the `previous` result is
    given, the host does not run unchanged PostgreSQL programs again to learn their versions.
    """
    arguments = {**arguments, "mode": "routine"}
    if previous and previous.tools_stamp and previous.tools and all(previous.tools.values()):
        arguments = {**arguments, "tools_stamp": previous.tools_stamp}
    began, began_at = monotonic(), wall()
    answer = await host.call_in_turn("readiness", arguments, timeout_s=timeout_s)
    ended, ended_at = monotonic(), wall()
    if not answer.done:
        rejected = answer.outcome is Outcome.OK
        outcome = Outcome.REJECTED if rejected else answer.outcome
        detail = answer.field("reason") or answer.run.output[:200]
        code = NO_DATA_DIR if answer.lacks_data_directory else answer.code
        return Look(outcome, began, ended, detail, code), None
    try:
        readiness = host_readiness(answer, answer.run.duration_s, began_at, ended_at)
    except ValueError:
        return Look(Outcome.UNKNOWN, began, ended, "the reply could not be parsed"), None
    if previous is not None and readiness.tools_stamp == arguments.get("tools_stamp"):
        readiness = replace(readiness, tools=previous.tools)
    answer = await host.call_in_turn("gate_status", arguments, timeout_s=timeout_s)
    gate = gate_status(answer)
    if answer.timed_out:
        readiness = replace(readiness, timed_out=readiness.timed_out | {GATE.name})
    return Look(Outcome.OK, began, ended), replace(readiness, start_gate=gate)


async def inspect_databases(
    host: Host, arguments: Mapping[str, str], limit_s: float, mode: str = "databases"
) -> HostAnswer:
    """Have a host list each database's unreplicated objects and missing extensions.

    The mode `unlogged` skips the databases that have no unlogged relation.
    """
    arguments = {**arguments, "address": "", "mode": mode, "seconds": f"{limit_s:.0f}"}
    return await host.call_in_turn("readiness", arguments, timeout_s=limit_s)


def with_databases(readiness: HostReadiness, answer: HostAnswer) -> HostReadiness:
    """Add the reply of `inspect_databases` to a host's facts."""
    return replace(
        readiness,
        inventory=parse_inventory(answer.fields),
        missing_extensions=answer.fields.get("missing_extension", ()),
        inspected_databases=len(answer.fields.get("inspected", ())),
        database_count=answer.number("database_count"),
    )


def gate_status(answer: HostAnswer) -> GateStatus | None:
    """Parse a host's reply about its start gate, or return None if the request failed."""
    if not answer.done:
        return None
    is_attached = answer.field("attached") == "yes"
    lacks_watcher = answer.field("lacks_watcher") == "yes"
    state, problem = answer.field("start_gate"), answer.field("reason")
    lacks_shutdown_unit = answer.field("lacks_shutdown_unit") == "yes"
    tunnels = tuple(sorted(set(answer.fields.get("unordered_tunnel", ()))))
    return GateStatus(
        state, is_attached, problem, lacks_watcher, lacks_shutdown_unit, tunnels,
        unknown_tunnels=tuple(sorted(set(answer.fields.get("unknown_tunnel", ())))),
        shutdown_unit=answer.field("shutdown_unit"),
        is_from_other_release=bool({*answer.fields.get("script_sum", ())} - {start_gate_sum()}),
    )  # fmt: skip


def host_readiness(
    answer: HostAnswer, round_trip_s: float, asked_at: WallTime, answered_at: WallTime
) -> HostReadiness:
    """Parse a host's reply to the `readiness` request. Raises ValueError if it is malformed."""
    owns = answer.field("owns_data") == "yes"
    return HostReadiness(
        user=answer.field("user"),
        owns_data=owns,
        major=int(answer.field("major")) if owns else 0,
        tools={
            name.removeprefix("tool_"): values[0]
            for name, values in answer.fields.items()
            if name.startswith("tool_")
        },
        tools_stamp=answer.field("tools_stamp"),
        data_free_bytes=_number(answer.field("data_free")),
        wal_free_bytes=_number(answer.field("wal_free")),
        kept_directories=answer.fields.get("kept_directory", ()),
        local_sql=answer.field("local_sql"),
        epoch_kept=answer.field("epoch_kept"),
        full_directory=answer.field("full_directory"),
        directory_on_spares=answer.field("on_spares"),
        mistake=answer.field("mistake"),
        mistake_at=answer.field("mistake_at"),
        unarchived=answer.number("unarchived") or 0,
        timed_out=frozenset(answer.fields.get("timed_out", ())),
        unreadable=answer.fields.get("unreadable", ()),
        restore_command_ends=answer.number("restore_command_ends"),
        archive_timeline=answer.number("archive_timeline"),
        is_archiver_late=answer.field("archiver_late") == "yes",
        unit=answer.field("unit"),
        unit_loaded=answer.field("unit_load") in ("", "loaded", "masked"),
        restart=answer.field("unit_restart"),
        shared_unit=answer.field("shared_unit"),
        own_unit=answer.field("own_unit"),
        loses_memory_of=answer.field("loses_memory_of"),
        kills_processes_of=answer.field("kills_processes_of"),
        in_container=answer.field("container") == "yes",
        head_reads_ahead=answer.field("head_reads_ahead") == "yes",
        broken_utilities=answer.fields.get("broken_utility", ()),
        syncs_everything=answer.field("syncs_everything") == "yes",
        sudo={"yes": True, "no": False}.get(answer.field("sudo")),
        sudo_error=answer.field("sudo_error"),
        address_secondary=answer.field("address") == "secondary",
        main_address=answer.field("main_address"),
        neighbors=parse_neighbors(answer),
        program_outdated=answer.field("program") != digest(),
        stale_settings=tuple(answer.field("stale_pins").split()),
        login_s=max(0.0, round_trip_s - int(answer.field("took")) / CENTISECONDS),
        clock_ahead_s=_clock_ahead_s(int(answer.field("clock")), asked_at, answered_at),
    )


def _number(text: str) -> int | None:
    return int(text) if text else None


def _clock_ahead_s(host_time: int, asked_at: WallTime, answered_at: WallTime) -> float:
    """Return by at least how many seconds the host's clock is ahead of ours.

    The result is negative if it is behind.

    The host reports whole seconds, read at some point between the request and the reply.
    """
    if host_time + 1 < asked_at:
        return host_time + 1 - asked_at
    return max(0.0, host_time - answered_at)


async def daemon_host_readiness(
    state_dir: Path, files: Iterable[CertificateFile], *, in_daemon: bool
) -> DaemonHostReadiness:
    """Collect the readiness facts of the host that failoverd runs on."""
    return await asyncio.to_thread(_read_daemon_host, state_dir, files, in_daemon=in_daemon)


def _read_daemon_host(
    state_dir: Path, files: Iterable[CertificateFile], *, in_daemon: bool
) -> DaemonHostReadiness:
    path = str(state_dir)
    certificates = tuple(
        OwnCertificate(str(file.path), ends_at, file.is_needed)
        for file in files
        if (ends_at := certificate_ends(file)) is not None
    )
    try:
        disk = os.statvfs(state_dir)
    except OSError as error:
        return DaemonHostReadiness(in_daemon, path, error.strerror or str(error))
    fault = "" if os.access(state_dir, os.W_OK | os.X_OK) else "permission denied"
    damaged = next((str(file) for file in state_dir.glob(DAMAGED)), "")
    free = disk.f_bavail * disk.f_frsize
    readiness = DaemonHostReadiness(in_daemon, path, fault, free, damaged, certificates)
    return replace(readiness, is_unit_disabled=in_daemon and runs_in_disabled_unit())


NAMED = "failoverd check"
"""The `application_name` of the connections that the readiness checks open.

It differs from that of a monitoring session, so that other daemons do not mistake a check for a
competing daemon.
"""


async def connect_for_check(
    address: SqlAddress, monotonic: Monotonic, timeout_s: float
) -> tuple[Look, SqlSession | None]:
    named = replace(address, application_name=NAMED)
    return await connect(named, monotonic, timeout_s, purpose=Purpose.CHECK)


def _as_timeout(look: Look) -> Look:
    """Report a locked catalog like a slow answer, after which the earlier result stands."""
    return replace(look, outcome=Outcome.TIMED_OUT) if look.code == LOCK_NOT_AVAILABLE else look


ON_PARAMETER_SINCE = 150000

READINESS = rf"""
select current_setting('server_version_num')::int as version,
       current_user::text as role,
       (extract(epoch from pg_postmaster_start_time()) * 1000000)::int8 as started_us,
       (select jsonb_object_agg(name, setting)::text from pg_settings
         where name in ('wal_log_hints', 'data_checksums', 'full_page_writes', 'max_wal_senders',
                        'max_replication_slots', 'hot_standby', 'recovery_target_timeline',
                        'synchronous_standby_names', 'synchronous_commit', 'fsync',
                        'allow_alter_system', 'archive_mode', 'wal_keep_size',
                        'synchronized_standby_slots', 'wal_segment_size', 'max_slot_wal_keep_size')
            or name = any($1)) as settings,
       array_remove(array[
         case when pg_has_role('pg_monitor', 'usage') then 'pg_monitor' end,
         case when has_function_privilege('pg_catalog.pg_promote(boolean,integer)', 'execute')
              then 'pg_promote' end,
         case when pg_has_role('pg_signal_backend', 'usage') then 'pg_signal_backend' end,
         (select 'pg_checkpoint' from pg_roles
           where rolname = 'pg_checkpoint' and pg_has_role(oid, 'usage'))], null) as privileges,
       (select row_to_json(o)::text
          from (select a.pid, coalesce(a.usename, '') as "user",
                       coalesce(a.application_name, '') as application,
                       extract(epoch from clock_timestamp() - a.xact_start)::float8 as seconds,
                       coalesce(r.rolsuper, false) as superuser
                  from pg_stat_activity a left join pg_roles r on r.oid = a.usesysid
                 where a.backend_type = 'client backend' and a.backend_xmin is not null
                   and a.pid <> pg_backend_pid() and a.xact_start is not null
                 order by a.xact_start limit 1) o) as reader,
       (select array_agg(distinct coalesce(host(client_addr), 'its own host'))
          from pg_stat_activity
         where application_name like 'failoverd/%'
           and client_addr is distinct from inet_client_addr()
           and clock_timestamp() - state_change < interval '30 seconds') as other_daemons,
       coalesce(host(inet_server_addr()), '') as server_address,
       coalesce(inet_server_port(), 0) as server_port,
       exists (select from pg_event_trigger where evtevent = 'login' and evtenabled <> 'D')
         as has_login_trigger,
       (select coalesce(substring(setting from '.*application_name\s*=\s*''?([^''\s&]+)'),
                        nullif(current_setting('cluster_name'), ''))
          from pg_settings where name = 'primary_conninfo') as own_name,
       (select setting from pg_settings where name = 'restore_command') as restore_command,
       (select json_object_agg(slot_name, age(xmin))::text from pg_get_replication_slots()
         where not active and xmin is not null) as held_transactions,
       (select json_object_agg(rolname, extract(epoch from rolvaliduntil))::text from pg_roles
         where (rolname = current_user or rolreplication) and isfinite(rolvaliduntil))
         as password_ends,
       case when {HAS_STATISTICS} then
       (select last_failed_wal from pg_stat_archiver
         where last_failed_time > coalesce(last_archived_time, '-infinity')) end as archiving_fails
"""  # noqa: S608 - only a constant is inserted

MAY_SET_SYNCHRONOUS = """
select has_parameter_privilege('synchronous_standby_names', 'alter system')
       and has_function_privilege('pg_catalog.pg_reload_conf()', 'execute') as granted
"""

SIZE = """
select case when not pg_is_in_recovery() and pg_has_role('pg_read_all_stats', 'usage')
            then (select sum(pg_database_size(oid))::int8 from pg_database) end as databases_bytes
"""
"""A query for the total size of the primary's databases.

It makes the server stat every file, which is slow if there are many tables.
"""


async def measure_databases(
    address: SqlAddress, monotonic: Monotonic, limit_s: float
) -> tuple[Look, int | None]:
    """Return the total size of a primary's databases."""
    look, session = await connect_for_check(address, monotonic, limit_s)
    if session is None:
        return look, None
    try:
        # The server would go on after we have given up.
        await session.run(f"set statement_timeout = '{limit_s + 1:.0f}s'", timeout_s=limit_s)
        answer = await session.row(SIZE, timeout_s=limit_s)
    finally:
        await session.close()
    return _as_timeout(answer.look), answer.row["databases_bytes"] if answer.ok else None


async def look_at_server_readiness(
    address: SqlAddress, monotonic: Monotonic, timeout_s: float
) -> tuple[Look, ServerReadiness | None]:
    """Connect, collect a server's readiness facts and disconnect.

    This takes at most about three times the timeout.
    """
    look, session = await connect_for_check(address, monotonic, timeout_s)
    if session is None:
        return look, None
    try:
        return await _query_readiness(session, timeout_s)
    finally:
        await session.close()


async def _query_readiness(
    session: SqlSession, timeout_s: float
) -> tuple[Look, ServerReadiness | None]:
    answer = await session.row(READINESS, [name for name, *_ in SETTINGS], timeout_s=timeout_s)
    if not answer.ok:
        return _as_timeout(answer.look), None
    readiness = replace(
        server_readiness(answer.row), certificate_ends_at=session.certificate_ends_at()
    )
    if readiness.version < ON_PARAMETER_SINCE:
        return answer.look, readiness
    granted = await session.row(MAY_SET_SYNCHRONOUS, timeout_s=timeout_s)
    if (look := _as_timeout(granted.look)).outcome is Outcome.TIMED_OUT:
        return look, None
    if granted.ok and granted.row["granted"]:
        privileges = readiness.privileges | {"synchronous_standby_names"}
        readiness = replace(readiness, privileges=privileges)
    return answer.look, readiness


def server_readiness(row: Mapping[str, Any]) -> ServerReadiness:
    """Parse the row that the readiness query (`READINESS`) returned from a server."""
    reader = json.loads(row["reader"]) if row["reader"] else None
    return ServerReadiness(
        version=row["version"],
        settings=json.loads(row["settings"] or "{}"),
        privileges=frozenset(row["privileges"]),
        role=row["role"],
        started_us=row["started_us"],
        reader=None if reader is None else Reader(**reader),
        other_daemons=tuple(sorted(row["other_daemons"] or ())),
        server_address=row["server_address"],
        server_port=row["server_port"],
        own_name=row["own_name"] or "",
        restore_command=row["restore_command"] or "",
        held_transactions=json.loads(row.get("held_transactions") or "{}"),
        password_ends=json.loads(row.get("password_ends") or "{}"),
        has_login_trigger=bool(row.get("has_login_trigger")),
        archiving_fails=row["archiving_fails"] or "",
    )
