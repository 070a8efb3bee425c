"""Confirm a promotion: check the identity and timeline, commit a write, and read the server log."""

import asyncio
import base64
import re

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import Lsn, Timeline, TimelineHistory
from failoverd.core.state.effects import Confirm
from failoverd.core.state.results import Confirmed
from failoverd.effects.attempt import ROLE, Attempt
from failoverd.effects.context import EffectContext
from failoverd.transport.host_facts import timeline_history
from failoverd.transport.postgres import SqlSession
from failoverd.transport.write_check import DISK_FULL, WRITE_WITH_ROOM, commit_test_write

DEFAULT_COMMIT_S = 1.0
RETRY_S = 0.05

PRIMARY = """
select pg_is_in_recovery() as in_recovery,
       (select system_identifier::text from pg_control_system()) as system_identifier,
       case when pg_is_in_recovery() then 0
            else ('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::int
       end as timeline,
       case when pg_is_in_recovery() then null else pg_current_wal_lsn() end::text as written_lsn,
       pg_last_wal_replay_lsn()::text as replayed_lsn,
       current_setting('default_transaction_read_only') = 'on' as read_only
"""

LOCAL_WRITE = WRITE_WITH_ROOM.replace("'write check'", "'confirm'")

DEFAULT_WRITE = "select pg_logical_emit_message(true, 'failoverd', 'confirm')"


async def confirm(effect: Confirm, context: EffectContext) -> Confirmed:
    """Verify that the promoted standby is a working primary, retrying until the timeout."""
    attempt = Attempt(context, effect.candidate, "unconfirmed")
    deadline = context.monotonic() + context.limits.confirm_s
    while True:
        async with attempt.session() as (opened, session):
            if session is None:
                result: Confirmed | str = f"the server is not responding ({opened.outcome.words})"
            else:
                result = await _check_primary(effect, attempt, session)
        if isinstance(result, Confirmed):
            return result
        if context.monotonic() >= deadline:
            why = f"the promotion of {effect.candidate} is not confirmed, because {result}"
            raise attempt.not_done(why)
        await asyncio.sleep(RETRY_S)


async def _check_primary(effect: Confirm, attempt: Attempt, session: SqlSession) -> Confirmed | str:
    context, node, runs = attempt.context, attempt.node, attempt.runs
    timeout_s = context.poll_timeout_s
    role = await session.row(PRIMARY, timeout_s=timeout_s)
    if not role.ok:
        return f"the server is not responding ({role.look.outcome.words}: {role.look.detail})"
    if role.row["in_recovery"]:
        return "the server reports that it is a standby"
    if role.row["system_identifier"] != context.memory.system_identifier:
        identifier = role.row["system_identifier"]
        return f"the server belongs to another cluster (system identifier {identifier})"
    timeline = Timeline(role.row["timeline"])
    if timeline <= effect.old_timeline:
        return f"the server has not switched to a new timeline (it is on timeline {timeline})"
    runs.add_sql(node.name, "timeline and role", role.look, f"timeline {timeline}, not in recovery")
    local = await commit_test_write(session, LOCAL_WRITE, timeout_s, lambda code: code == DISK_FULL)
    runs.add_sql(node.name, "test write with synchronous_commit = local", local, "committed")
    if not local.ok:
        return f"a test write failed ({local.outcome.words}: {local.detail})"
    sync_blocked = effect.commits_wait
    if not sync_blocked:
        default = await session.row(DEFAULT_WRITE, timeout_s=DEFAULT_COMMIT_S)
        statement = "test write with the default synchronous_commit"
        runs.add_sql(node.name, statement, default.look, "committed")
        sync_blocked = default.look.outcome is Outcome.TIMED_OUT
        if not default.ok and not sync_blocked:
            return f"a test write failed ({default.look.outcome.words}: {default.look.detail})"
        # A commit also times out if the host has just been lost. The promotion then still counts,
        # so that an ordinary failover can follow.
        sync_blocked = sync_blocked and (await attempt.select(ROLE, at_hand=True)).ok
    (lines, unreadable), history = await asyncio.gather(
        _server_log(attempt, timeline), _history(attempt, timeline)
    )
    is_read_only = bool(role.row.get("read_only"))  # The test writes have overridden that.
    state = "is read-only" if is_read_only else "accepts writes"
    return Confirmed(
        timeline=timeline,
        written_lsn=Lsn.parse(role.row["written_lsn"]),
        sync_blocked=sync_blocked,
        server_log=lines,
        server_log_unreadable=unreadable,
        evidence=runs.evidence(f"{node.name} is the primary on timeline {timeline} and {state}"),
        is_read_only=is_read_only,
        switch_point=_switch_point(effect, history, context.memory),
        history=history,
        replayed_lsn=Lsn.parse(replayed) if (replayed := role.row.get("replayed_lsn")) else None,
    )


async def _server_log(attempt: Attempt, timeline: Timeline) -> tuple[tuple[str, ...], str]:
    """Return the server log since the last promote request, or the reason it is unreadable."""
    answer = await attempt.ask("log", attempt.context.limits.freeze_s)
    if not answer.done or answer.field("readable") == "no":
        return (), answer.field("reason") or f"not readable ({answer.outcome.words})"
    lines = [
        base64.b64decode(line).decode(errors="replace")
        for line in answer.fields.get("line_b64", ())
    ]
    starts = [n for n, line in enumerate(lines) if "received promote request" in line]
    lines = lines[starts[-1] :] if starts else lines[-4:]
    selected = re.findall(r"selected new timeline ID: (\d+)", "\n".join(lines))
    if selected and int(selected[-1]) != timeline:
        return (), "the log shows only an earlier promotion"
    return tuple(lines), ""


def _switch_point(effect: Confirm, history: TimelineHistory | None, memory: Memory) -> Lsn | None:
    """Return the LSN at which the old timeline ended, if the new one descends from it.

    The old timeline need not be the last entry, because a server may have been promoted twice. In
    the history of a forked server, an entry with that number belongs to another timeline.
    """
    return (
        None if effect.candidate in memory.forked else dict(history or ()).get(effect.old_timeline)
    )


async def _history(attempt: Attempt, timeline: Timeline) -> TimelineHistory | None:
    limit_s = attempt.context.limits.freeze_s
    return timeline_history(await attempt.ask("history", limit_s, timeline=str(timeline)))
