"""Let connected logical consumers catch up before a switchover stops the primary.

A clean shutdown sends them the remaining changes, but it blocks writes and has a short time limit.
A backlog is therefore sent beforehand, while the primary still serves.
"""

import asyncio

from failoverd.core.facts.values import Instant
from failoverd.effects.attempt import Attempt
from failoverd.text import listed

POLL_S = 0.2

BACKLOG = """
select target::text, array_agg(name order by name) filter (where behind > 0) as slots,
       coalesce(sum(behind) filter (where behind > 0), 0)::int8 as backlog_bytes
  from (select coalesce($1::text::pg_lsn, pg_current_wal_flush_lsn()) as target) t
  left join lateral (select s.slot_name::text as name, target - r.sent_lsn as behind
                       from pg_replication_slots s
                       join pg_stat_replication r on r.pid = s.active_pid
                      where s.slot_type = 'logical') b on true
 group by target
"""
"""A query for the connected logical replication slots that still have WAL to be sent.

It compares them with the position $1 or, if that is null, with the current flush position.
"""


async def drain_logical_slots(attempt: Attempt, until: Instant) -> str:
    """Wait until logical replication consumers have been sent all WAL written so far.

    Return a description of the result.

    A consumer that is too slow does not prevent the switchover. Return "" if none is connected.
    """
    monotonic = attempt.context.monotonic
    if not any(slot.logical and slot.active for slot in attempt.context.memory.slots):
        return ""
    target = None
    while True:
        answer = await attempt.select(BACKLOG, target)
        if not answer.ok:
            return (
                "the lag of the logical replication slots could not be read"
                f" ({answer.look.outcome.words})"
            )
        target, backlog_bytes = answer.row["target"], answer.row["backlog_bytes"]
        if not backlog_bytes:
            return "no connected logical replication client has changes left to receive"
        # Do not give up early: `sent_lsn` stands still while one large transaction is being sent.
        if monotonic() >= until:
            return (
                f"the logical replication client of slot {listed(answer.row['slots'])} did not"
                " catch up"
            )
        await asyncio.sleep(POLL_S)
