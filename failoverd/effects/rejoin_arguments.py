"""Build the arguments with which the host program starts a rejoin or a rebuild."""

from failoverd.config.models import Replication
from failoverd.core.policy import StepLimits
from failoverd.core.state.rebuild import RebuildRequest
from failoverd.effects.conninfo import (
    passfile_line,
    replication_options,
    setting,
    write_conninfo,
    write_primary_conninfo,
)
from failoverd.effects.context import Node
from failoverd.transport.host import HostAnswer


def following_arguments(
    node: Node,
    replication: Replication,
    primary: Node,
    ready: HostAnswer,
    secret: str | None,
    slot: str,
) -> dict[str, str]:
    """Return the host program arguments that tell a rejoining node how to follow the primary.

    `ready` is the reply in which the primary's host has reported its timeline, size and
    tablespaces.
    """
    options = replication_options(replication, primary.upstream_host, primary.address.port)
    # PostgreSQL 17 and later need dbname to synchronize failover slots.
    standby_options = {**options, "dbname": replication.database, "application_name": node.name}
    if secret is not None:
        standby_options["password"] = secret  # the host program expects it last
    lines = (
        setting("primary_conninfo", write_primary_conninfo(standby_options)),
        setting("primary_slot_name", slot),
    )
    return {
        "source": primary.name,
        "history": " ".join(ready.fields.get("history", ())),
        "timeline": ready.field("timeline"),
        "total": ready.field("size_kb"),
        "tablespaces": ready.field("tablespaces"),
        "locations": "\n".join(ready.fields.get("location", ())),
        "wal_location": ready.field("wal_location"),
        "slot": slot,
        "start": ready.field("retained_from"),
        "oldest_wal": ready.field("oldest_wal"),
        "taken_from": ready.field("taken_from"),
        "source_conninfo": _conninfo(replication, primary),
        "secret_passfile": "" if secret is None else passfile_line(secret),
        "secret_settings": "\n".join(lines),
        "forward": " ".join(node.arguments),
    }


def copy_arguments(
    node: Node,
    replication: Replication,
    source: Node,
    request: RebuildRequest | None,
    *,
    again: bool,
) -> dict[str, str]:
    """Return the host program arguments that say how to make a full copy of the cluster.

    `again` means that an earlier attempt produced a standby that does not stream. The restore
    command is then skipped in favor of pg_basebackup.
    """
    rate = None if request is None else request.max_rate_bytes
    restores = bool(node.copy.restore_argv) and (request is None or request.may_restore)
    return {
        "request": "" if request is None else str(request.number),
        "in_place": _flag(request is not None and request.in_place),
        "again": _flag(again),
        "rate": str((node.copy.max_rate if rate is None else rate) // 1024),
        "restore": _flag(restores and not again),
        "copy_command": "\n".join(node.copy.restore_argv),
        "copy_from": source.name,
        "copy_conninfo": _conninfo(replication, source),
    }


def limit_arguments(limits: StepLimits) -> dict[str, str]:
    return {"limit": str(max(1, int(limits.rejoin_s))), "stall": str(int(limits.stall_s))}


def _flag(is_set: bool) -> str:  # noqa: FBT001
    return "yes" if is_set else ""


def _conninfo(replication: Replication, source: Node) -> str:
    options = replication_options(replication, source.upstream_host, source.address.port)
    options |= {"dbname": replication.database, "connect_timeout": "10"}
    return write_conninfo({**options, "application_name": "failoverd"})
