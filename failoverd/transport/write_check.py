"""Test that a primary can commit, without making an idle one write WAL.

Any commit makes `archive_timeout` complete a WAL file, and causes a checkpoint. A routine check
therefore writes only if the server is busy, or if an application may be unable to write.
"""

from collections.abc import Awaitable, Callable

from failoverd.core.facts.cluster import LOCK_NOT_AVAILABLE, NOT_TRIED, Look, Outcome
from failoverd.core.facts.commits import SLOW_COMMIT_S
from failoverd.transport.budget import MOST_UNANSWERED, ServerBudget
from failoverd.transport.postgres import SqlSession

USE_ROOM = """
set local temp_tablespaces = '';
set local work_mem = '64kB';
select count(*) from generate_series(1, 3000);"""
"""Statements that need room on the data disk, for a temporary file of about 40 kB.

WAL files are allocated in advance, so they still take commits while every insert fails.
"""

WRITE_WITH_ROOM = f"""
begin read write;
set local synchronous_commit = local;{USE_ROOM}
select pg_logical_emit_message(true, 'failoverd', 'write check');
commit
"""
"""The test write: a durable local commit that needs no table and waits for no standby."""

WRITE_CHECK = WRITE_WITH_ROOM.replace(USE_ROOM, "")
"""The routine test write. Temporary files would show in the server's statistics."""

TEMP_FILE_LIMIT, DISK_FULL = "53400", "53100"

WRITE_ACTIVITY = """
select pg_snapshot_xmax(pg_current_snapshot())::text::int8 as transactions,
       pg_current_wal_insert_lsn() - pg_current_wal_flush_lsn() > 40
       or exists (select from pg_stat_get_activity(null)
                   where datid is not null and not starts_with(application_name, 'failoverd')
                     and coalesce(backend_type, 'client backend') = 'client backend'
                     and (starts_with(state, 'idle')
                          or state_change > now() - interval '0.5 s') is not true)
       or exists (select from pg_database where age(datfrozenxid) > 2000000000)
       or exists (select from pg_proc where proname = 'pg_logical_emit_message'
                     and not has_function_privilege(oid, 'execute')) as may_fail
"""
"""A query for the number of write transactions so far, and for any sign that a write may fail.

The signs are unflushed WAL (a page header has at most 40 bytes), a statement that is slow or whose
state is hidden from us, transaction IDs that are about to run out, and a missing privilege.
"""

BUSY_TRANSACTIONS = 10
"""How many write transactions between two checks make a server busy.

Fewer may be the checks of several daemons, which must not keep triggering each other.
"""


async def commit_test_write(
    session: SqlSession, script: str, timeout_s: float, counts: Callable[[str], bool]
) -> Look:
    """Run a test write, and leave the session outside a transaction.

    Temporary files may have storage of their own, which commits do not need. The write is therefore
    repeated without one, unless `counts` accepts the error's SQLSTATE.
    """
    answer = await session.run(script, timeout_s=timeout_s)
    if answer.ok or answer.look.outcome is Outcome.TIMED_OUT or not session.usable:
        return answer.look
    await session.run("rollback", timeout_s=timeout_s)
    if USE_ROOM in script and (answer.sqlstate == TEMP_FILE_LIMIT or not counts(answer.sqlstate)):
        return await commit_test_write(session, script.replace(USE_ROOM, ""), timeout_s, counts)
    return answer.look


class WriteCheck:
    """Runs the write checks of one session."""

    def __init__(self, session: SqlSession, budget: ServerBudget) -> None:
        self._session, self._budget = session, budget
        self._has_passed = False
        self._transactions: int | None = None

    async def run(
        self,
        timeout_s: float,
        writer: Callable[[], Awaitable[SqlSession | None]],
        *,
        is_routine: bool,
        do_writes_abort: bool = False,
    ) -> Look:
        """Commit the test write. Return NOT_TRIED if there is no reason to, or no way to tell.

        The result of the previous check then stands, as it does while two statements still hang.
        `writer` supplies the session to write in, which a hung disk will keep.
        """
        session = self._session
        stuck = self._budget.abandoned_statements
        if {WRITE_CHECK, WRITE_WITH_ROOM} & set(stuck) and len(stuck) >= MOST_UNANSWERED:
            return NOT_TRIED
        is_routine = is_routine and self._has_passed
        if is_routine:
            activity = await session.again(WRITE_ACTIVITY, timeout_s=timeout_s)
            if activity.look.outcome is Outcome.TIMED_OUT or not session.usable:
                return activity.look
            if activity.ok:
                earlier, self._transactions = self._transactions, activity.row["transactions"]
                count = 0 if earlier is None else activity.row["transactions"] - earlier
                if count < BUSY_TRANSACTIONS and not activity.row["may_fail"]:
                    return NOT_TRIED
        if (own := await writer()) is None:
            return NOT_TRIED
        script = WRITE_CHECK if is_routine else WRITE_WITH_ROOM
        look = await commit_test_write(own, script, timeout_s, lambda _: do_writes_abort)
        if look.code == LOCK_NOT_AVAILABLE:
            return NOT_TRIED
        self._has_passed = look.ok and look.ended_at - look.began_at <= SLOW_COMMIT_S
        return look
