"""Promote the chosen standby by repeating one conditional statement until it leaves recovery.

`pg_promote` cannot be revoked, so the statement itself checks the server's identity, its WAL
position and the request's expiry time. The server may sleep for seconds before acting on a single
request; repeating the request every 100 ms wakes it. Source:
src/backend/access/transam/xlogrecovery.c (WaitForWALToBecomeAvailable,
wal_retrieve_retry_interval).

A session that blocks replay also blocks the promotion. Detaching the standby from its upstream sets
the max_standby_*_delay settings to 0, but a wait that has already begun lasts as long as the
blocking session. Such sessions are terminated and reported. Source: PostgreSQL documentation,
"Handling Query Conflicts".

So is the slot synchronization worker. A promotion waits for it to exit, which in some releases of
PostgreSQL 17 and 18 it does not do while it waits for a lost primary. Source:
src/backend/replication/logical/slotsync.c (ShutDownSlotSync).
"""

import asyncio
import math

from failoverd.core.facts.cluster import Look, Outcome
from failoverd.core.facts.evidence import PROOF_LIFETIME_S, ProofKind
from failoverd.core.leadership import frozen_slot
from failoverd.core.state.effects import Promote
from failoverd.core.state.results import REPLAYING, Promoted
from failoverd.effects.archive_bypass import bypass_archive, bypass_note
from failoverd.effects.attempt import ROLE, Attempt, CommandLog, NotDone, failure_text
from failoverd.effects.context import NOT_LEADING, EffectContext, Node
from failoverd.effects.fence import still_off
from failoverd.effects.maintain_slots import disable_slots
from failoverd.effects.own_primary import accepts_our_writes
from failoverd.effects.prepare_primary import SETTING, alter_system, reserve_wal_for_consumers
from failoverd.effects.received_wal import replay_position
from failoverd.effects.repoint import POSITION
from failoverd.text import size, span
from failoverd.transport.postgres import SqlSession

REPLAY_IS_BLOCKED = """
select count(*) > 0 as held_up from pg_stat_get_activity(null)
 where backend_type = 'startup'
   and (wait_event like 'RecoveryConflict%' or wait_event = 'ReplicationSlotsyncShutdown'
        or wait_event_type in ('Lock', 'BufferPin', 'Buffer'))
"""
"""A query for whether recovery is waiting for a lock, a conflict or slot synchronization.

PostgreSQL 19 renames the wait event type `BufferPin` to `Buffer`, so both are listed.
"""

READERS = """
select array_agg(a.pid order by a.pid) as pids,
       string_agg(format('%s (%s, %s, for %s s)', a.pid, coalesce(a.usename, a.backend_type),
                         a.application_name,
                         extract(epoch from clock_timestamp() - a.xact_start)::int),
                  ', ' order by a.pid) as sessions
  from pg_stat_activity s
  join pg_stat_activity a
    on a.pid <> pg_backend_pid()
   and case when s.wait_event = 'ReplicationSlotsyncShutdown'
            then a.backend_type = 'slotsync worker'
            else a.backend_type = 'client backend'
             and (a.backend_xmin is not null or a.pid = any(pg_blocking_pids(s.pid))) end
 where s.backend_type = 'startup'
"""

TERMINATE = "select bool_and(pg_terminate_backend(pid)) as done from unnest($1::int[]) as pid"


class ReplayBlockers:
    """Terminates sessions that block replay in two consecutive checks.

    A session seen only once may be about to end by itself.
    """

    def __init__(self) -> None:
        self._seen: frozenset[int] = frozenset()

    async def end(self, attempt: Attempt, session: SqlSession) -> None:
        context, runs = attempt.context, attempt.runs
        waits = await session.row(REPLAY_IS_BLOCKED, timeout_s=context.poll_timeout_s)
        if not waits.row.get("held_up"):
            self._seen = frozenset()
            return
        blockers = await session.row(READERS, timeout_s=context.poll_timeout_s)
        pids = frozenset(blockers.row.get("pids") or ()) if blockers.ok else frozenset[int]()
        persistent, self._seen = pids & self._seen, pids - self._seen
        if not persistent:
            return
        runs.add_sql(
            attempt.name,
            "list sessions blocking replay",
            blockers.look,
            str(blockers.row["sessions"]),
        )
        ended = await session.row(TERMINATE, sorted(persistent), timeout_s=context.poll_timeout_s)
        runs.add_sql(attempt.name, f"terminate {sorted(persistent)}", ended.look, "terminated")
        if ended.sqlstate == INSUFFICIENT_PRIVILEGE:
            pid_list = " ".join(str(pid) for pid in sorted(persistent))
            await attempt.act_now("end_readers", context.limits.freeze_s, pids=pid_list)


LOOK_EVERY_S = 0.005
REPEAT_REQUEST_S = 0.1
AFTER_LOST_SESSION_S = 1.0
INSUFFICIENT_PRIVILEGE = "42501"
"""The SQLSTATE for a missing privilege. Source: "PostgreSQL Error Codes"."""

MAYBE_ASKED = "maybe_asked"
"""The host's result code if `pg_ctl promote` failed but may still have requested a promotion."""

RECOVERY_IS_OVER = "55000"
"""The SQLSTATE from pg_promote if recovery ended just after the statement checked for it."""

GUARDED = """
select pg_is_in_recovery() as in_recovery,
       case when pg_is_in_recovery()
             and (select system_identifier::text from pg_control_system()) = $1
             and greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) >= $2::text::pg_lsn
             and current_setting('primary_slot_name') = $3
             and not exists (select from pg_stat_wal_receiver)
             and extract(epoch from clock_timestamp()) < $4::float8
            then pg_promote(false) end as asked,
       extract(epoch from clock_timestamp()) >= $4::float8 as late
"""

EXPIRES = "select extract(epoch from clock_timestamp() + interval '2 s')::float8 as at"
"""A query for the time at which a promote request expires, by the server's own clock.

The 2 s match ACT_LIFETIME_S. A request that is delayed in transit past this time has no effect.
"""

READ_CLOCK_EVERY_S = 0.5


async def promote(effect: Promote, context: EffectContext) -> Promoted:
    """Promote the chosen standby and wait until it leaves recovery.

    This requires evidence that the old primary was fenced in this same failover.
    """
    attempt = Attempt(context, effect.candidate, "no_answer", effect.epoch)
    if effect.proof.epoch != effect.epoch:
        why = (
            "the old primary was verified as stopped during another failover, but not during"
            " this one"
        )
        raise attempt.not_done(why, "stale_proof")
    if effect.unsafe_slots:
        await disable_slots(attempt, effect.unsafe_slots)
    await reserve_wal_for_consumers(attempt, effect.proof.node)
    archive = _ArchiveWait(effect, attempt)
    try:
        return await _connect_and_ask(effect, attempt, archive)
    except _StandbyRestarted:
        await _wait_for_replay(effect, attempt)
        return await _connect_and_ask(effect, attempt, archive)


async def _skip_used_timelines(effect: Promote, attempt: Attempt) -> None:
    """Make a standby on an earlier timeline choose a number above the old primary's."""
    limit_s = attempt.context.limits.freeze_s
    answer = await attempt.act_now("timelines", limit_s, timeline=str(effect.above))
    if not answer.done:
        why = (
            f"{attempt.name} was not promoted, because it could take timeline {effect.above} a"
            f" second time: {failure_text(answer)}"
        )
        raise attempt.not_done(why, "refused")


class _StandbyRestarted(Exception):  # noqa: N818  # named after the outcome
    """Raised when a restart has ended the session and discarded the promote request."""


HAS_ARCHIVE = """
select current_setting('restore_command') <> '' as has_archive,
       current_setting('restore_command') !~ '^$|pgbackrest|wal-g|barman' as may_truncate
"""
"""A query for the kind of archive. The named programs store each file atomically."""

ARCHIVE_PATIENCE_S = 1.0


class _ArchiveWait:
    """Bypasses the archive, at most once, if a requested promotion is waiting for it."""

    def __init__(self, effect: Promote, attempt: Attempt) -> None:
        self._attempt = attempt
        self._may_lack_from = None if effect.has_all_wal else effect.position
        self._is_guaranteed = effect.is_guaranteed
        self.began_at = attempt.context.monotonic()
        self._due_at = self.began_at + ARCHIVE_PATIENCE_S
        self.verdict = ""
        """The host's latest result code. With "needed", the archive has WAL to replay first."""
        self.note = ""
        self.may_reuse_timeline = False

    async def end(self, session: SqlSession) -> None:
        context = self._attempt.context
        if context.monotonic() < self._due_at:
            return
        self._due_at = math.inf
        setting = await session.row(HAS_ARCHIVE, timeout_s=context.poll_timeout_s)
        if setting.row.get("has_archive"):
            await self.bypass()

    async def avoid_truncated_segment(self, session: SqlSession) -> None:
        """Bypass a segment that a lost primary was archiving. It would abort the promotion."""
        context = self._attempt.context
        if self._may_lack_from is None or self.verdict:
            return
        setting = await session.row(HAS_ARCHIVE, timeout_s=context.poll_timeout_s)
        if setting.row.get("may_truncate"):
            await self.bypass(only_if_truncated=True)

    async def bypass(self, *, only_if_truncated: bool = False) -> None:
        if self._may_lack_from is not None:
            replayed = await replay_position(self._attempt)
            self._may_lack_from = max(self._may_lack_from, replayed or self._may_lack_from)
        answer = await bypass_archive(
            self._attempt,
            self._may_lack_from,
            is_guaranteed=self._is_guaranteed,
            only_if_truncated=only_if_truncated,
        )
        self._due_at = math.inf
        self.note, self.verdict = bypass_note(answer), answer.field("verdict")
        self.may_reuse_timeline = "timelines" in answer.fields.get("unanswered", ())
        if answer.field("restarted"):
            raise _StandbyRestarted
        is_wait_untested = only_if_truncated and self.verdict != "bypassed"
        if is_wait_untested or self.verdict in ("needed", "not_waiting", "busy"):
            self._due_at = self._attempt.context.monotonic() + ARCHIVE_PATIENCE_S


async def _wait_for_replay(effect: Promote, attempt: Attempt) -> None:
    """Wait until a restarted standby is back at its position, or has replayed all its WAL."""
    deadline = attempt.context.monotonic() + attempt.context.limits.promote_s
    while attempt.context.monotonic() < deadline:
        replayed = await replay_position(attempt)
        if replayed and (replayed >= effect.position or (await attempt.select(POSITION)).row):
            return
        await asyncio.sleep(REPEAT_REQUEST_S)
    why = "the standby is still replaying WAL after a restart that ended its restore_command"
    raise attempt.not_done(why, REPLAYING)


async def _connect_and_ask(effect: Promote, attempt: Attempt, archive: _ArchiveWait) -> Promoted:
    node, runs = attempt.node, attempt.runs
    async with attempt.session(at_hand=True) as (opened, session):
        if session is None:
            await _check_proof(effect, attempt)
            runs.add_sql(node.name, "connect", opened)
            if opened.outcome is Outcome.STARTING_UP and not archive.verdict:
                await archive.bypass()  # A start waits for the archive too.
            raise attempt.not_done(f"{node.name} is not responding")
        if not opened.ok:
            runs.add_sql(node.name, "connect (falling back to the monitoring session)", opened)
        await archive.avoid_truncated_segment(session)
        if effect.above:
            await _skip_used_timelines(effect, attempt)
        promoted = await _ask_until_promoted(effect, attempt, session, archive)
    evidence = runs.evidence(promoted.evidence.sentence + archive.note)
    return Promoted(evidence, archive.note, archive.may_reuse_timeline)


async def _check_proof(effect: Promote, attempt: Attempt, expiry: _Expiry | None = None) -> None:
    """Check just before a promotion that no other node can be a primary.

    Raises NotDone if the old primary was powered off but may be on again, or if another node
    accepts writes.

    If `expiry` is given, this also starts the time limit of the promote request. The limit starts
    before the other nodes are probed, so it includes the time that the probes take.
    """
    name, context = effect.proof.node, attempt.context
    powered_off = effect.proof.kind is ProofKind.POWERED_OFF
    if powered_off and not await still_off(context, context.nodes[name], attempt.runs):
        raise attempt.still_alive(f"no fence agent confirms that {name} is still off")
    if expiry is not None:
        await expiry.read()
    await _check_no_other_primary(effect, attempt)


async def _check_no_other_primary(effect: Promote, attempt: Attempt) -> None:
    """Raise NotDone if another node accepts writes, as it may if this daemon was suspended."""
    for name, writes in (await attempt.of_others(accepts_our_writes)).items():
        if writes and name == effect.proof.node:
            raise attempt.still_alive(f"{name} is accepting writes again")
        if writes:
            raise attempt.still_alive(f"{name} is accepting writes: someone else has promoted it")


async def _ask_until_promoted(
    effect: Promote, attempt: Attempt, session: SqlSession, archive: _ArchiveWait
) -> Promoted:
    context, node, runs = attempt.context, attempt.node, attempt.runs
    now, began = context.monotonic(), archive.began_at
    deadline = min(now + context.limits.promote_s, effect.proof.proved_at + PROOF_LIFETIME_S)
    arguments = (
        context.memory.system_identifier,
        str(effect.position),
        frozen_slot(effect.epoch, context.owner),
    )
    accepted = False
    expiry = _Expiry(session, context)
    readers = ReplayBlockers()
    if effect.synchronous is not None:
        await _set_synchronous_standbys(effect, attempt, session)
    while context.monotonic() < deadline:
        # The first request cannot be revoked, so it expires 2 s after these checks.
        await (expiry.keep_fresh() if accepted else _check_proof(effect, attempt, expiry))
        if not context.may_act():
            raise attempt.not_done(NOT_LEADING, "not_leading")
        parameters = (*arguments, expiry.at)
        answer = await session.row(GUARDED, *parameters, timeout_s=context.poll_timeout_s)
        if answer.ok and not answer.row["in_recovery"]:
            return _promoted(node, runs, began, answer.look)
        if answer.ok and answer.row["late"] and answer.row["asked"] is None:
            expiry.forget()
            continue  # and check all nodes again
        if (
            answer.look.outcome is Outcome.MISCONFIGURED
            and answer.sqlstate == INSUFFICIENT_PRIVILEGE
        ):
            if not accepted:
                runs.add_sql(node.name, "pg_promote", answer.look)
            await _promote_by_host(effect, attempt, first=not accepted)
            accepted = True  # a later refusal may just mean that it has left recovery
        elif not answer.ok and answer.sqlstate != RECOVERY_IS_OVER:
            runs.add_sql(node.name, "pg_promote", answer.look)
            if look := await _promoted_after_session_ended(attempt, answer.look):
                return _promoted(node, runs, began, look)
            why = (
                f"the standby did not respond ({answer.look.outcome.words}), and its promotion may"
                " still take effect"
            )
            raise attempt.not_done(why)
        elif answer.ok and answer.row["asked"] is None and not accepted:
            runs.add_sql(
                node.name, "pg_promote, unless the standby has changed", answer.look, "not safe"
            )
            why = (
                f"{node.name} was not promoted, because its system identifier, WAL position,"
                " replication slot or upstream has changed since it was chosen for promotion"
            )
            raise attempt.not_done(why, "refused")
        if answer.ok and answer.row["asked"] is not None and not accepted:
            runs.add_sql(
                node.name, "select pg_promote(false), if it is safe", answer.look, "requested"
            )
            accepted = True
        await archive.end(session)
        if look := await _left_recovery(context, session):
            return _promoted(node, runs, began, look)
        await readers.end(attempt, session)
    raise await _why_pending(attempt, session, archive)


class _Expiry:
    """The time at which a promote request expires, by the clock of the server that receives it."""

    def __init__(self, session: SqlSession, context: EffectContext) -> None:
        self._session = session
        self._context = context
        self._read_at: float | None = None
        self.at = 0.0

    async def read(self) -> None:
        """Make the promote request expire 2 s from now by the server's clock.

        If that clock cannot be read, the request counts as already expired.
        """
        self._read_at = self._context.monotonic()
        answer = await self._session.row(EXPIRES, timeout_s=self._context.poll_timeout_s)
        self.at = answer.row["at"] if answer.ok else 0.0

    async def keep_fresh(self) -> None:
        now = self._context.monotonic()
        if self._read_at is None or now - self._read_at > READ_CLOCK_EVERY_S:
            await self.read()

    def forget(self) -> None:
        self._read_at = None


NAMES = "select current_setting('synchronous_standby_names') as names"


async def _set_synchronous_standbys(effect: Promote, attempt: Attempt, session: SqlSession) -> None:
    """Set synchronous_standby_names on the standby that is being promoted.

    Otherwise its commits could wait for the old primary's standbys. If the change fails, the
    setting is corrected later, but with `strict` the standby must first have some value.
    """
    context = attempt.context
    current = await session.row(NAMES, timeout_s=context.poll_timeout_s)
    if current.ok and current.row["names"] != effect.synchronous:
        await alter_system(effect.synchronous or "", attempt, session)
    deadline = context.monotonic() + context.poll_timeout_s
    while effect.is_strict and not current.row.get("names"):
        if context.monotonic() > deadline:
            why = f"{attempt.name} was not promoted, because {SETTING} could not be set on it"
            raise attempt.not_done(why, "refused")
        await asyncio.sleep(LOOK_EVERY_S)
        current = await session.row(NAMES, timeout_s=context.poll_timeout_s)


BACKLOG = """
select pg_wal_lsn_diff(greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()),
                       pg_last_wal_replay_lsn())::int8 as left,
       pg_last_wal_replay_lsn()::text as at
"""

RATE_SAMPLE_S = 0.5


async def _why_pending(attempt: Attempt, session: SqlSession, archive: _ArchiveWait) -> NotDone:
    """Explain why the promotion is still pending.

    If replay is advancing, the failover keeps waiting. Otherwise it may give up on this standby.
    """
    if archive.verdict == "needed":
        return attempt.not_done("the standby is fetching missing WAL from its archive", REPLAYING)
    if archive.note:
        reason = REPLAYING if archive.verdict == "bypassed" else "pending"
        return attempt.not_done(f"the server is still a standby{archive.note}", reason)
    timeout_s = attempt.context.poll_timeout_s
    first = await session.row(BACKLOG, timeout_s=timeout_s)
    await asyncio.sleep(RATE_SAMPLE_S)
    second = await session.row(BACKLOG, timeout_s=timeout_s)
    sentence = "the server is still a standby"
    if not (first.ok and second.ok) or second.row["at"] is None:
        return attempt.not_done(sentence, "pending")
    replayed_bytes = first.row["left"] - second.row["left"]
    backlog = f"{size(second.row['left'])} of WAL remains to be replayed"
    if first.row["at"] == second.row["at"]:
        return attempt.not_done(f"{sentence}, its replay has stalled, and {backlog}", "pending")
    seconds = second.row["left"] * RATE_SAMPLE_S / replayed_bytes if replayed_bytes > 0 else 0.0
    estimate = f", which will take about {span(seconds)}" if seconds else ""
    return attempt.not_done(f"{sentence}, and {backlog}{estimate}", REPLAYING)


async def _left_recovery(context: EffectContext, session: SqlSession) -> Look | None:
    """Poll the server every 5 ms, and return the probe that shows that it has left recovery.

    Give up when a query fails, or when it is time to repeat the promote request.
    """
    until = context.monotonic() + REPEAT_REQUEST_S
    while context.monotonic() < until:
        answer = await session.again(ROLE, timeout_s=context.poll_timeout_s)
        if answer.ok and not answer.row["in_recovery"]:
            return answer.look
        if not answer.ok:
            return None
        await asyncio.sleep(LOOK_EVERY_S)
    return None


async def _promoted_after_session_ended(attempt: Attempt, failure: Look) -> Look | None:
    """Return a probe that shows the promotion, if one does soon. The request is not repeated.

    A recovery conflict can end this daemon's own session just after it has made the request.
    """
    until = attempt.context.monotonic() + AFTER_LOST_SESSION_S
    while failure.outcome is not Outcome.TIMED_OUT and attempt.context.monotonic() < until:
        answer = await attempt.select(ROLE, limit_s=AFTER_LOST_SESSION_S)
        if not answer.ok or not answer.row["in_recovery"]:
            return answer.look if answer.ok else None
        await asyncio.sleep(4 * LOOK_EVERY_S)
    return None


async def _promote_by_host(effect: Promote, attempt: Attempt, *, first: bool) -> None:
    """Run `pg_ctl promote` on the host, for a role that may not call pg_promote.

    A request cannot be revoked, and its reply may be lost after it took effect. So a failure counts
    as "refused" only if the request was certainly not made.
    """
    status, facts = await attempt.status()
    if facts is None:
        if first:
            why = f"failoverd's role may not call pg_promote, and {failure_text(status)}"
            raise attempt.not_done(why, "refused")
        return
    if first:
        await _check_no_other_primary(effect, attempt)
    answer = await attempt.act("promote", facts, attempt.context.limits.freeze_s)
    if first and not answer.done:
        refused = answer.outcome is Outcome.OK and answer.field("verdict") != MAYBE_ASKED
        why = f"failoverd's role may not call pg_promote, and pg_ctl failed: {failure_text(answer)}"
        raise attempt.not_done(why, "refused" if refused else "no_answer")


def _promoted(node: Node, runs: CommandLog, began: float, look: Look) -> Promoted:
    duration_s = max(0.0, look.ended_at - began)
    runs.add_sql(node.name, ROLE, look, "in_recovery=False")
    return Promoted(runs.evidence(f"{node.name} was promoted in {duration_s * 1000:.0f} ms"))
