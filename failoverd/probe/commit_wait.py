"""Find out whether a primary's commits wait for the receivers in `synchronous_standby_names`.

The setting alone does not show that. Commits wait only once the checkpointer has reloaded its
configuration and set a flag in shared memory, which it does not do during an immediate or late
checkpoint, or a checkpoint's sync phase. The flag cannot be read, but a session in the wait event
`SyncRep` proves that it is set. Source: src/backend/replication/syncrep.c (SyncRepWaitForLSN),
src/backend/postmaster/checkpointer.c (CheckpointWriteDelay).
"""

from __future__ import annotations

import asyncio

from failoverd.transport.postgres import SqlSession

WRITER_WAIT_S = 0.2
"""How long a round of probes waits for the trial's commits. They end by themselves later."""

TRIAL_COMMITS = """
do $$ begin
  for i in 1..20 loop
    perform pg_sleep(0.001);
    exit when clock_timestamp() > statement_timestamp() + interval '100 ms';
    set local synchronous_commit = on;
    perform pg_logical_emit_message(true, 'failoverd', 'write check');
    commit;
  end loop;
end $$
"""

TRIAL_LIMIT = "set statement_timeout = '1s'"
"""Ends the trial on the server if its receivers disappear, even if the daemon has died.

The timeout does not interrupt the wait of an ordinary commit, but does inside a DO block.
"""

AWAIT_WAITER = """
with recursive samples(is_waiting, at) as (
  select false, clock_timestamp()
  union all
  select exists (select from pg_stat_get_activity(nullif(samples.is_waiting::int, 0))
                  where wait_event = 'SyncRep'), clock_timestamp()
    from samples
   where not is_waiting and at < statement_timestamp() + interval '100 ms')
select bool_or(is_waiting) as is_waiting from samples
"""
"""Samples the wait events until a commit waits, because a wait may last only microseconds.

The argument is always null, which means all sessions. It refers to the previous sample only so that
the function is called again each time.
"""


async def sees_commit_wait(observer: SqlSession, writer: SqlSession, timeout_s: float) -> bool:
    """Commit a few WAL messages in `writer`, and return whether any commit was seen to wait."""
    if not (await writer.run(TRIAL_LIMIT, timeout_s=timeout_s)).ok:
        return False
    seen, _ = await asyncio.gather(
        observer.row(AWAIT_WAITER, timeout_s=timeout_s),
        writer.run(TRIAL_COMMITS, timeout_s=min(timeout_s, WRITER_WAIT_S)),
    )
    return bool(seen.row.get("is_waiting"))
