"""Point a standby at a new upstream, after creating its replication slot there.

Only the host and port change. The user, password file, application_name and other options are kept.
If the new upstream refuses those credentials, the standby gets the `replication` role's instead.
Later polls show whether the standby is streaming.

The checkpoint after a promotion removes WAL that no slot retains, and a standby that needs that WAL
would wait forever. So a retry first checks that the upstream still has it. Source: PostgreSQL
documentation, "Streaming Replication"; src/backend/access/transam/xlog.c, RemoveOldXlogFiles.
"""

import asyncio
import base64

from failoverd.config.conninfo import NotUnderstood
from failoverd.core.facts.evidence import SavedSettings
from failoverd.core.facts.reserved_names import SLOT_NAME
from failoverd.core.facts.values import NodeName
from failoverd.core.state.effects import Repoint
from failoverd.core.state.results import WAL_GONE, Repointed
from failoverd.effects.archive_bypass import bypass_archive, bypass_note
from failoverd.effects.attempt import Attempt, failure_text
from failoverd.effects.conninfo import conninfo_to, passfile_line, split_password, write_conninfo
from failoverd.effects.context import EffectContext, Node
from failoverd.effects.credentials import try_credentials
from failoverd.effects.freeze import settings_to_restore
from failoverd.effects.unused_slots import drop_unused_slots
from failoverd.transport.host import HostAnswer

STALL_CHECK_S = 1.0

# The standby's WAL position. No row is returned if the standby may still advance without its
# upstream, because it is paused, delayed or still replaying WAL from its disk or an archive. It
# counts as stalled once it is waiting to retry all of its WAL sources. Source:
# PostgreSQL documentation, "The Cumulative Statistics System", wait events of type Timeout.
POSITION = """
select (greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) - '0/0')::bigint as bytes,
       greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn())::text as position
 where pg_is_in_recovery()
   and not exists (select from pg_stat_wal_receiver)
   and not pg_is_wal_replay_paused()
   and exists (select from pg_stat_activity where backend_type = 'startup'
               and wait_event = 'RecoveryRetrieveRetryInterval')
"""

RETAINED = """
with segment as (select setting::bigint as bytes from pg_settings where name = 'wal_segment_size')
select exists (
         select from pg_ls_waldir() as file, segment
          where file.name ~ '^[0-9A-F]{24}$'
            and ('x' || substr(file.name, 9, 8))::bit(32)::bigint * 4294967296
                + ('x' || substr(file.name, 17, 8))::bit(32)::bigint * segment.bytes
                = $1::bigint / segment.bytes * segment.bytes) as retained
"""


async def missing_wal(attempt: Attempt, upstream: NodeName) -> str | None:
    """Return a message if `upstream` certainly lacks WAL that the standby needs, or else None."""
    first = await attempt.select(POSITION)
    if not first.ok or not first.row:
        return None
    await asyncio.sleep(STALL_CHECK_S)
    again = await attempt.select(POSITION)
    if not again.ok or again.row != first.row:
        return None
    position = again.row["position"]
    answer = await attempt.at(upstream).select(RETAINED, again.row["bytes"])
    attempt.runs.add_sql(
        upstream, f"check for WAL from {position}", answer.look, str(dict(answer.row))
    )
    if not answer.ok or answer.row["retained"]:
        return None
    return f"{upstream} no longer has the WAL that {attempt.name} needs (from {position})"


CONNINFO, SLOT = "primary_conninfo", "primary_slot_name"
DELAYS = ("max_standby_archive_delay", "max_standby_streaming_delay")


async def repoint(effect: Repoint, context: EffectContext) -> Repointed:
    """Create the standby's slot on the new upstream and reconfigure it. Safe to repeat."""
    attempt = Attempt(context, effect.node, "not_told", effect.epoch)
    node, upstream, limit_s = attempt.node, context.nodes[effect.upstream], context.limits.freeze_s
    current = attempt.done(await attempt.ask("upstream", limit_s))
    if current.field("in_recovery") != "true":
        raise attempt.not_done(f"{node.name} is not a standby")
    if effect.attempt and effect.upstream == context.memory.primary:
        lacking = await missing_wal(attempt, effect.upstream)
        if lacking is not None:
            raise attempt.not_done(lacking, WAL_GONE, f"failoverd rebuild {node.name}")
    if current.field("frozen") == "yes" and effect.saved is None:
        raise attempt.not_done(
            "an earlier failover detached the standby from the primary, and this daemon does not"
            " have its original replication settings"
        )
    slot = own_setting(SLOT, effect.saved, current)
    try:
        conninfo = _conninfo(own_setting(CONNINFO, effect.saved, current), upstream)
    except NotUnderstood as error:
        raise attempt.not_done(str(error), advice=_manual_advice(node, upstream)) from None
    if slot and not SLOT_NAME.fullmatch(slot):
        raise attempt.not_done("the standby's primary_slot_name is not a valid slot name")
    # Test the login concurrently, so that it does not delay a standby whose credentials work.
    login = asyncio.create_task(try_credentials(attempt, conninfo, upstream))
    try:
        await _create_slot(attempt, slot, upstream)
        await follow(attempt, conninfo, slot, effect.saved)
        credentials = await login
    finally:
        login.cancel()
    if credentials.fallback:
        await follow(attempt, credentials.fallback, slot, effect.saved)
    with_slot = f" with its slot {slot}" if slot else ""
    sentence = f"{node.name} is now configured to follow {upstream.name}{with_slot}"
    dropped = await drop_unused_slots(attempt, slot, upstream.name)
    sentence += (credentials.note and f", {credentials.note}") + (dropped and f"; {dropped}")
    if effect.attempt and (position_bytes := current.number("restores_after")):
        sentence += await _bypass_needless_archive(attempt, upstream.name, position_bytes)
    return Repointed(attempt.evidence(sentence))


async def _bypass_needless_archive(
    attempt: Attempt, upstream: NodeName, position_bytes: int
) -> str:
    """Free a standby that waits for its archive although the upstream has the WAL that it needs."""
    answer = await attempt.at(upstream).select(RETAINED, position_bytes)
    return bypass_note(await bypass_archive(attempt)) if answer.row.get("retained") else ""


async def _create_slot(attempt: Attempt, slot: str, upstream: Node) -> None:
    # Create no slot for a standby that used none, because retained WAL could fill the disk.
    if not slot:
        return
    limit_s = attempt.context.limits.freeze_s
    created = await attempt.at(upstream.name).act_now("slots", limit_s, slots=slot)
    if not created.done:
        why = (
            f"the standby's slot could not be created on {upstream.name} ({failure_text(created)})"
        )
        raise attempt.not_done(why, "no_slot")


async def follow(attempt: Attempt, conninfo: str, slot: str, saved: SavedSettings | None) -> None:
    """Apply the settings. The host moves a password to a file, because a reload would log it."""
    options, password = split_password(conninfo)
    if password:  # The host expects it last.
        conninfo = write_conninfo({**options, "password": password})
    delays = [pair for pair in saved.values if pair[0] in DELAYS] if saved else []
    settings = settings_to_restore([(CONNINFO, conninfo), (SLOT, slot), *delays])
    settings |= {"secret_passfile": passfile_line(password)} if password else {}
    attempt.done(await attempt.act_now("follow", attempt.context.limits.freeze_s, **settings))


def _conninfo(own: str, upstream: Node) -> str:
    if not own.strip():
        raise NotUnderstood(
            "the standby's primary_conninfo is empty or unknown, so failoverd cannot change the"
            " host in it"
        )
    return conninfo_to(own, upstream.upstream_host, upstream.address.port)


def own_setting(setting: str, saved: SavedSettings | None, current: HostAnswer) -> str:
    """Return the value that a standby's setting had before failoverd detached the standby.

    If it was not detached, return the current value.

    If postgresql.auto.conf has no value, the one from postgresql.conf is used.
    """
    base_value = _decoded(current.field(f"saved_below_{setting}_b64"))
    if saved is not None:
        before = dict(saved.values).get(setting)
        return base_value if before is None else before
    return _decoded(current.field(f"saved_{setting}_b64")) or base_value


def _decoded(text: str) -> str:
    return base64.b64decode(text).decode(errors="surrogateescape")


def _manual_advice(node: Node, upstream: Node) -> str:
    host, port = upstream.upstream_host, upstream.address.port
    return (
        f"on {node.name}: ALTER SYSTEM SET primary_conninfo = 'host={host} port={port} user=...';"
        " SELECT pg_reload_conf();"
    )
