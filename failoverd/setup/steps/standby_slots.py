"""Plans a replication slot for each standby that lacks one, without I/O.

The keeper has no slot. If it is away together with a standby, only that standby's slot keeps the
primary from removing WAL that both lack. A slot also keeps a standby from counting twice.
"""

from collections.abc import Iterator, Sequence

from failoverd.config.models import Cluster
from failoverd.core.facts.reserved_names import slot_name
from failoverd.setup.hosts.findings import Member, streams_from
from failoverd.setup.steps.steps import RELOAD, Step, sql_step
from failoverd.text import sql_literal, typed_size

LIMIT_RECORD = "max_slot_wal_keep_size.record"


def needs_slots(cluster: Cluster) -> bool:
    """Return whether the cluster's kind of replication depends on the standbys' slots."""
    return cluster.keeper is not None or cluster.synchronous_count > 1


def slot_steps(servers: Sequence[Member]) -> Iterator[Step]:
    """Yield the steps that limit the WAL that slots retain, create the slots, and use them."""
    primary = servers[0]
    standbys = [standby for standby, obstacle in _without_slot(servers) if not obstacle]
    backlog_mb = primary.server.sql["unlimited_slots_mb"]
    if standbys and backlog_mb is not None and primary.server.slot_room_mb:
        # From here on, the daemon keeps the limit current (host_program/probes/derived.sh).
        limit_mb = backlog_mb + int(primary.server.slot_room_mb)
        purpose = "a slot is invalidated before it fills the disk"
        setting = "max_slot_wal_keep_size"
        yield _record_step(primary, limit_mb).routine(setting)
        yield _setting_step(primary, setting, typed_size(limit_mb << 20), purpose)
    for standby in standbys:
        slot = slot_name(standby.name)
        existing = f"from pg_replication_slots where slot_name = {sql_literal(slot)}"
        yield sql_step(
            primary,
            f"the replication slot {slot}: retains WAL while {standby.name} is away",
            f"select count(*) = 1 {existing} and restart_lsn is not null",
            f"select pg_drop_replication_slot(slot_name) {existing} and restart_lsn is null;\n"
            f"select pg_create_physical_replication_slot({sql_literal(slot)}, true);",
        ).routine(f"the slot {slot}")
        yield _setting_step(standby, "primary_slot_name", slot, "its WAL receiver reconnects")


def _record_step(member: Member, limit_mb: int) -> Step:
    path = f"{member.server.data_dir}/{LIMIT_RECORD}"
    return sql_step(
        member,
        f"{path}: records that the limit of {limit_mb}MB is failoverd's",
        f"select pg_read_file('{LIMIT_RECORD}', 0, 20, true) = '{limit_mb}' || chr(10)",
        f"copy (select {limit_mb}) to {sql_literal(path)};",
    ).routine("a record of the slot limit")


def slot_warnings(servers: Sequence[Member]) -> Iterator[str]:
    """Yield a warning for each standby that is left without a slot."""
    for standby, obstacle in _without_slot(servers):
        if obstacle:
            yield (
                f"WARNING: {standby.name} has no replication slot. If it is away together with the"
                " keeper, the primary may remove WAL that both lack.\nTo give it one,"
                f" {obstacle}, then run: failoverd setup"
            )


def _without_slot(servers: Sequence[Member]) -> Iterator[tuple[Member, str]]:
    """Yield each standby without a slot, and what the operator must do first, if anything."""
    primary, sql = servers[0], servers[0].server.sql
    is_active = {slot["name"]: slot["active"] for slot in sql["slots"]}
    free = sql["free_slots"]
    for standby in servers[1:]:
        slot = slot_name(standby.name)
        if standby.server.sql["slot"] or any(streams_from(standby, m) for m in servers[1:]):
            continue
        if primary.host.managers:
            yield standby, "stop the other failover manager"
        elif not streams_from(standby, primary):
            yield standby, f"make it stream from {primary.name}"
        elif is_active.get(slot) or slot in sql["logical_slots"]:
            yield standby, f"move the consumer of the slot {slot} to another slot"
        elif slot not in is_active and free < 1:
            yield standby, "raise max_replication_slots"
        else:
            free -= slot not in is_active
            yield standby, ""


def _setting_step(member: Member, name: str, value: str, remark: str) -> Step:
    return sql_step(
        member,
        f"{name} = {value}: {remark}",
        f"select current_setting('{name}') = {sql_literal(value)}",
        f"alter system set {name} = {sql_literal(value)};\n{RELOAD}",
    ).routine(name)
