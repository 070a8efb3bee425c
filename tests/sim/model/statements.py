"""What a simulated server does with each SQL statement that an effect sends.

A plain select list is evaluated from EXPRESSIONS. Any other statement needs an entry in STATEMENTS,
or in COMMANDS if it ends in a literal.
"""

import functools
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

import asyncpg

from failoverd.core.facts.reserved_names import MARKER_SLOT, slot_name
from failoverd.core.facts.values import Lsn
from failoverd.effects import (
    confirm_primary,
    drain_logical_slots,
    fence,
    fence_evidence,
    lease_session,
    own_primary,
    prepare_primary,
    promote,
    received_wal,
    rejoin,
    repoint,
    retain_wal,
    salvage_slots,
    wal_consumers,
)
from failoverd.host_program import status_query
from failoverd.probe import last_login
from failoverd.probe import server as server_probe
from failoverd.transport import write_check
from tests.sim.model import logical_slots
from tests.sim.model.kernel import Steps
from tests.sim.model.postgres import PORT, RECORD_BYTES, Host, Server, lsn
from tests.sim.model.probes import ProbeState, facts_of_server
from tests.sim.model.running_effect import RunningEffect
from tests.sim.model.select_list import compile_select
from tests.sim.model.standby_verbs import request_promotion, set_synchronous
from tests.sim.model.upkeep_verbs import consumer_positions
from tests.sim.model.world import World

Row = Mapping[str, Any]


@dataclass(slots=True)
class Query:
    world: World
    host: Host
    statement: str
    arguments: tuple[Any, ...]
    running: RunningEffect | None

    @property
    def server(self) -> Server:
        return self.host.server

    @property
    def replayed(self) -> Lsn:
        return lsn(self.server.received)

    @property
    def literal(self) -> str:
        return self.statement.split("'")[1]


Simulate = Callable[[Query], Any]


@functools.lru_cache(256)
def simulation_of(statement: str) -> Simulate:
    """Return a function that returns the statement's row, or steps that wait and then return it."""
    if simulate := STATEMENTS.get(statement) or COMMANDS.get(statement.partition(" = '")[0]):
        return simulate
    try:
        select = compile_select(statement, EXPRESSIONS)
    except KeyError as unknown:
        raise AssertionError(f"add {unknown} to tests/sim/model/statements.py") from None
    return _privileged(select) if "pg_promote" in statement else select


def _privileged(simulate: Simulate) -> Simulate:
    def check(q: Query) -> Any:
        if q.server.privileges_revoked:
            raise asyncpg.InsufficientPrivilegeError("permission denied")
        return simulate(q)

    return check


def _promote(q: Query) -> bool:
    request_promotion(q.world, q.server, q.running)
    return True


def _receiver(q: Query) -> Row:
    stream = q.server.stream
    return {
        "received": str(q.replayed),
        "heard": stream and str(stream.heard_at),
        "host": stream and q.world.address(stream.upstream),
        "port": stream and PORT,
    }


def _replayed_by_standby(q: Query) -> Row | None:
    is_ours = q.server.recovery and q.server.system == q.arguments[0]
    return {"lsn": str(q.replayed)} if is_ours else None


def _stalled_position(q: Query) -> Row | None:
    server = q.server
    may_advance = server.stream or server.replay_paused or server.replayed < len(server.wal)
    if may_advance or not server.recovery:
        return None
    return {"bytes": q.replayed.bytes, "position": str(q.replayed)}


def _sender(q: Query) -> Row | None:
    if q.server.recovery:
        return None
    sends = q.world.connected(q.server, q.arguments[0])
    connected_s = rejoin.SETTLED_S if sends else None  # The model keeps no age of a stream.
    return {"sends": sends, "connected_s": connected_s, "timeline": q.server.timeline}


def _replayed_with_slots(q: Query) -> Row:
    assert q.world.logical is not None
    return {
        "position": str(q.replayed),
        "is_complete": q.replayed >= Lsn.parse(q.arguments[0]),
        "slots": [logical_slots.NAME] if q.host.name in q.world.logical.holders else [],
    }


def _check_writable(q: Query) -> None:
    if q.server.recovery:
        raise asyncpg.ObjectNotInPrerequisiteStateError("recovery is in progress")
    if q.host.disk_full:
        raise asyncpg.DiskFullError("no space left on device")


def _write_locally(q: Query) -> None:
    _check_writable(q)
    q.world.commit(q.server, "check local")
    q.world.release(q.server)
    q.world.happened("wrote", q.server)


def _write_and_wait(q: Query) -> Steps:
    """Wait for the synchronous standbys to have the WAL written so far, or for the client to go."""
    _check_writable(q)
    position, until = len(q.server.wal), q.world.now + 2 * confirm_primary.DEFAULT_COMMIT_S

    def wait() -> Steps:
        while q.world.now < until and not q.world.held(q.server, q.server.sync, position):
            yield 0.025
            if not q.server.postmaster:
                return
            q.world.happened("wrote", q.server)  # The commit is still in progress.

    return wait()


def _status(q: Query) -> Row:
    if q.host.is_disk_hung and not q.server.recovery:
        q.host.notifications += 1
    written = len(q.server.wal) + q.host.notifications
    return {
        "facts": facts_of_server(q.world, q.host.name, 0.0, ProbeState()),
        "inserted_lsn": str(lsn(len(q.server.wal))),
        "next_xid": q.server.received if q.server.recovery else written,
        "outcomes": "c",
        "replayed_lsn": q.server.received,
        "settings_loaded": "",
        "other_sessions": 0,
    }


def _read_catalogs(q: Query) -> Row:
    if q.server.is_catalog_locked:
        raise asyncpg.LockNotAvailableError("canceling statement due to lock timeout")
    return {"rollbacks": 0}


def _lock_wait(q: Query) -> Row | None:
    if not (q.server.is_catalog_locked and any(b.is_waiting for b in q.host.backends)):
        return None
    return {"pid": 1, "statement": "vacuum full pg_authid", "is_idle": False}


def _write_check(q: Query) -> Steps | None:
    _check_writable(q)
    life = q.server.life

    def wait_for_disk() -> Steps:
        while q.host.is_disk_hung and q.server.life == life and q.server.postmaster:
            yield 0.25

    if q.host.is_disk_hung:
        return wait_for_disk()
    q.world.commit(q.server, "check local")
    q.world.release(q.server)
    return None


def _alter_system(q: Query) -> None:
    q.server.unloaded_sync = q.literal


def _reload(q: Query) -> Row:
    if q.server.unloaded_sync is not None:
        set_synchronous(q.world, q.server, q.server.unloaded_sync)
    return {"is_reloaded": True}


def _watcher_session(q: Query) -> Row | None:
    watcher = q.host.watcher
    shown = None if watcher is None else watcher.shown or watcher.shown_release
    if shown is None or shown[2] != q.server.life:
        return None
    name, at, _ = shown
    return {"name": f"{name} {int(q.host.uptime(at) * 100)}", "age": q.world.now - at}


def _name_session(q: Query, name: str) -> None:
    """Pass on to the watcher what a daemon has written to its session's application_name."""
    request, epoch, subject, *length = name.split()
    assert request in ("failoverd_renews", "failoverd_renews_for", "failoverd_releases"), request
    if q.host.watcher is None:
        return
    if request != "failoverd_releases":
        at, length_s = q.host.booted_at + int(subject) / 100, int(*length) / 100 or None
        q.host.watcher.renewal = (int(epoch), at, length_s, q.server.life)
    else:
        q.host.watcher.release_request = (int(epoch), subject, q.world.now)


EXPRESSIONS: dict[str, Simulate] = {
    "current_setting('default_transaction_read_only') = 'on'": lambda q: False,
    "null": lambda q: None,
    "0": lambda q: 0,
    "pg_is_in_recovery()": lambda q: q.server.recovery,
    "(select system_identifier::text from pg_control_system())": lambda q: q.server.system,
    "pg_current_wal_lsn()": lambda q: lsn(len(q.server.wal)),
    "('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::int":
        lambda q: q.server.timeline,
    "pg_last_wal_replay_lsn()": lambda q: q.replayed,
    "pg_last_wal_replay_lsn() >= $1::text::pg_lsn":
        lambda q: q.replayed >= Lsn.parse(q.arguments[0]),
    "greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) >= $2::text::pg_lsn":
        lambda q: q.replayed >= Lsn.parse(q.arguments[1]),
    "current_setting('primary_slot_name')": lambda q: q.server.slot,
    "current_setting('synchronous_standby_names')":
        lambda q: "" if q.server.sync is None else q.server.sync.setting,
    "exists (select from pg_stat_wal_receiver)": lambda q: q.server.stream is not None,
    "coalesce((select status from pg_stat_wal_receiver), '')":
        lambda q: "streaming" if q.server.stream else "",
    "coalesce((select received_tli from pg_stat_wal_receiver), 0)":
        lambda q: q.server.timeline if q.server.stream else 0,
    "exists (select from pg_replication_slots where slot_name = $3)":
        lambda q: q.arguments[2].removeprefix(MARKER_SLOT) in q.server.marker_slots,
    "exists (select from pg_replication_slots where slot_name = $4 and not active)":
        lambda q: q.arguments[3].removeprefix(MARKER_SLOT) in q.server.marker_slots,
    "extract(epoch from clock_timestamp() + interval '2 s')::float8": lambda q: q.world.now + 2,
    "extract(epoch from clock_timestamp()) < $4::float8": lambda q: q.world.now < q.arguments[3],
    "extract(epoch from clock_timestamp()) >= $4::float8": lambda q: q.world.now >= q.arguments[3],
    "pg_promote(false)": _promote,
    "set_config('application_name', $1, false)": lambda q: _name_session(q, q.arguments[0]),
}  # fmt: skip

STATEMENTS: dict[str, Simulate] = {
    own_primary.IDENTIFIER: lambda q: {"system_identifier": q.server.system},
    fence.STREAMS: _receiver,
    fence_evidence.RECEIVED: _receiver,
    received_wal.REPLAYED: _replayed_by_standby,
    salvage_slots.REPLAYED: _replayed_with_slots,
    promote.BACKLOG: lambda q: {
        "left": (len(q.server.wal) - q.server.received) * RECORD_BYTES,
        "at": str(q.replayed),
    },
    confirm_primary.LOCAL_WRITE: _write_locally,
    confirm_primary.DEFAULT_WRITE: _write_and_wait,
    prepare_primary.SLOTS: lambda q: {
        "names": sorted((*map(slot_name, q.server.slots), *q.server.backup_slots)),
        "own": q.server.slot,
        "archives": False,
        "limit_bytes": -1,
    },
    prepare_primary.CHECKPOINT: _privileged(lambda q: None),
    prepare_primary.RELOAD: _reload,
    prepare_primary.RELOAD_UNLESS_SECRET: _reload,
    repoint.POSITION: _stalled_position,
    repoint.RETAINED: lambda q: {"retained": lsn(q.server.oldest).bytes <= q.arguments[0]},
    rejoin.SENDS: _sender,
    lease_session.READ_WATCHER: _watcher_session,
    promote.HAS_ARCHIVE: lambda q: {"has_archive": False, "may_truncate": False},
    # The model has no readers on standbys, no collations, and no consumer that delays a shutdown.
    promote.REPLAY_IS_BLOCKED: lambda q: {"held_up": False},
    prepare_primary.COLLATION_MISMATCHES: lambda q: {"names": []},
    wal_consumers.SENDERS: lambda q: {"senders": "[]"},
    drain_logical_slots.BACKLOG: lambda q: {"target": str(q.replayed), "backlog_bytes": 0},
    # Its backup server never lags, and it has no archive.
    retain_wal.POSITIONS: lambda q: consumer_positions(q.server),
    retain_wal.RETAINED: lambda q: {"start": None},
    retain_wal.UNARCHIVED: lambda q: {"oldest": None},
    retain_wal.KEPT_FOR_ARCHIVER: lambda q: {"replayed": None},
    # Only the real probes send these.
    status_query.STATUS: _status,
    status_query.CATALOGS: _read_catalogs,
    status_query.LOCK_WAIT: _lock_wait,
    server_probe.FIRST_LOOK: lambda q: None,
    last_login.IS_LOGGED: lambda q: None,
    write_check.WRITE_ACTIVITY: lambda q: {"transactions": len(q.server.wal), "may_fail": False},
    write_check.WRITE_CHECK: _write_check,
    write_check.WRITE_WITH_ROOM: _write_check,
    "rollback": lambda q: None,
}

COMMANDS: dict[str, Simulate] = {
    "alter system set synchronous_standby_names": _privileged(_alter_system),
    "set application_name": lambda q: _name_session(q, q.literal),
}
