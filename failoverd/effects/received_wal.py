"""Verify that the standby to be promoted can read the WAL that it has not replayed yet.

PostgreSQL treats a damaged record as the end of the WAL and completes a promotion there, which
silently discards every later commit. Source: src/backend/access/transam/xlogrecovery.c
(ReadRecord). Replayed WAL needs no check, so a standby that has caught up is not delayed.
"""

from failoverd.core.facts.values import Lsn, NodeName, Timeline
from failoverd.effects.attempt import Attempt
from failoverd.effects.context import EffectContext
from failoverd.effects.wal_on_disk import WalOnDisk, wal_on_disk

REPLAYED = """
select pg_last_wal_replay_lsn()::text as lsn from pg_control_system()
 where pg_is_in_recovery() and system_identifier::text = $1
"""

READ_ATTEMPTS = 3
"""How many times to read a standby's unreplayed WAL when checking it for damage.

A read can end early because the standby has replayed and removed a segment in the meantime.
"""


def was_seen_replayed(context: EffectContext, node: NodeName, position: Lsn) -> bool:
    """Return whether the latest probes already saw this standby's replay at `position`."""
    server = context.view.server(node)
    return server is not None and (server.replayed_lsn or Lsn(0)) >= position


async def replay_position(standby: Attempt) -> Lsn | None:
    """Return how far the standby has replayed, or None if it does not answer."""
    answer = await standby.select(REPLAYED, standby.context.memory.system_identifier, at_hand=True)
    position = answer.row.get("lsn")
    return Lsn.parse(position) if position else None


async def find_damage(
    standby: Attempt, received: Lsn, timeline: Timeline, limit_s: float
) -> Lsn | None:
    """Check a standby's unreplayed WAL for damage, and return the position of the damage.

    `received` is the position up to which the standby has received WAL. Return None if the WAL is
    readable up to there, or could not be checked.
    """
    if was_seen_replayed(standby.context, standby.name, received):
        return None
    deadline = standby.context.monotonic() + limit_s
    replayed = await replay_position(standby)
    for _ in range(READ_ATTEMPTS):
        if replayed is None or replayed >= received:
            return None
        wal = await _read_wal_end(standby, replayed, timeline, deadline)
        if wal is None or wal.end.end >= received:
            return None
        replayed = await replay_position(standby)
        if replayed is None or replayed <= wal.end.end:
            is_damaged = not await _ends_in_partial_record(standby, wal, received, deadline)
            return wal.end.end if is_damaged else None
    return None


async def _ends_in_partial_record(
    standby: Attempt, wal: WalOnDisk, received: Lsn, deadline: float
) -> bool:
    """Return whether the unreadable end of the WAL is just a record that was still arriving.

    A walsender stops either at the end of a record or at a page boundary. Source:
    src/backend/replication/walsender.c (XLogSendPhysical).
    """
    if received.bytes % wal.block_bytes:
        return False
    tail = await _read_wal_end(standby, received, wal.end.timeline, deadline)
    return tail is None or tail.end.end <= wal.end.end


async def _read_wal_end(
    standby: Attempt, start: Lsn, timeline: Timeline, deadline: float
) -> WalOnDisk | None:
    limit_s = max(1.0, deadline - standby.context.monotonic())
    answer = await standby.ask(
        "wal_end", limit_s, start=str(start), timeline=str(timeline), seconds=str(round(limit_s))
    )
    return wal_on_disk(answer, standby.epoch)
