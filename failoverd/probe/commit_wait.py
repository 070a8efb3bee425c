"""Find out whether a primary's commits wait for the receivers in `synchronous_standby_names`.

The setting alone does not show that. Commits wait only once the checkpointer has reloaded its
configuration and set a flag in shared memory, which it does not do during an immediate or late
checkpoint, or a checkpoint's sync phase. The flag cannot be read, but a session in the wait event
`SyncRep` proves that it is set. Source: src/backend/replication/syncrep.c (SyncRepWaitForLSN),
src/backend/postmaster/checkpointer.c (CheckpointWriteDelay).
"""

import asyncio

from failoverd.transport.postgres import SqlSession

MOST_COMMITS = 20
LAST_COMMIT_S = 0.1
"""How long the trial's last commit may take after the sampling, before its wait is canceled."""

TRIAL_COMMIT = """
begin;
set local synchronous_commit = on;
select pg_logical_emit_message(true, 'failoverd', 'write check');
commit
"""

AWAIT_WAITER = """
with recursive samples(is_waiting, elapsed_s) as (
  select false, 0::float8
  union all
  select exists (select from pg_sleep(case when elapsed_s < 0.1 then 0 else 0.001 end),
                             pg_stat_get_activity($1 + is_waiting::int)
                  where wait_event = 'SyncRep'),
         extract(epoch from clock_timestamp() - statement_timestamp())::float8
    from samples
   where not is_waiting and elapsed_s < $2)
select bool_or(is_waiting) as is_waiting from samples
"""
"""Samples the wait event of the backend $1 until its commit waits, for at most $2 seconds.

A wait may last only microseconds, so there is at first no pause between samples. The function's
argument refers to the previous sample only so that the function is called again each time.
"""


async def sees_commit_wait(
    observer: SqlSession, writer: SqlSession, sample_s: float, timeout_s: float
) -> bool:
    """Commit WAL messages in `writer` for up to `sample_s`, and return whether one waited.

    If the daemon dies meanwhile, at most one commit is left waiting.
    """
    pid = (await writer.row("select pg_backend_pid() as pid", timeout_s=timeout_s)).row.get("pid")
    if pid is None:
        return False
    async with asyncio.TaskGroup() as group:
        sampling = group.create_task(observer.row(AWAIT_WAITER, pid, sample_s, timeout_s=timeout_s))
        ends_at = asyncio.get_running_loop().time() + sample_s + LAST_COMMIT_S
        is_committed = True
        for _ in range(MOST_COMMITS):
            await asyncio.wait({sampling}, timeout=sample_s / MOST_COMMITS)
            if sampling.done() or not is_committed:
                break
            left_s = max(LAST_COMMIT_S, ends_at - asyncio.get_running_loop().time())
            is_committed = (await writer.run(TRIAL_COMMIT, timeout_s=left_s)).ok
    is_seen = bool(sampling.result().row.get("is_waiting"))
    if is_seen and not is_committed:
        await observer.row("select pg_cancel_backend($1)", pid, timeout_s=timeout_s)
    return is_seen
