"""Prepare a new primary: replication slots, WAL archive, synchronous standbys and a checkpoint.

Missing physical slots are created and retain WAL from then on. Changes that a missing logical slot
had not delivered are lost, which is reported. Without a checkpoint, pg_rewind would think that the
new primary is still on the old timeline (PostgreSQL 15 and older report "no rewind required").
Source: PostgreSQL documentation, "Logical Replication Failover", "pg_rewind".
"""

from __future__ import annotations

import base64

from failoverd.core.facts.cluster import SLOT_NAME, NodeName, Outcome, slot_name
from failoverd.core.state.effects import PreparePrimary, SetSynchronous
from failoverd.core.state.results import PrimaryPrepared, SynchronousSet
from failoverd.effects.context import NOT_LEADING, Attempt, EffectContext, failure_text
from failoverd.text import size, sql_literal
from failoverd.transport.postgres import SqlSession, connect

CHECKPOINT = "checkpoint"
CHECKPOINT_S = 20.0
"""How long to wait for the checkpoint. It continues on the server after this timeout."""

SLOTS = """
select coalesce(array_agg(slot_name::text order by slot_name), '{}') as names,
       current_setting('primary_slot_name') as own,
       coalesce(current_setting('synchronized_standby_slots', true), '') as awaited
  from pg_replication_slots
"""
"""`own` is the slot this node used on the old primary. Here it would only retain WAL unused."""


async def prepare_primary(effect: PreparePrimary, world: EffectContext) -> PrimaryPrepared:
    """Create the missing slots, take over WAL archiving and run a checkpoint. Safe to repeat."""
    attempt = Attempt(world, effect.node, "not_equipped", effect.epoch)
    there = await attempt.select(SLOTS)
    attempt.runs.add_sql(
        effect.node, "which slots are there", there.look, str(there.row.get("names"))
    )
    if not there.ok:
        raise attempt.not_done(f"its slots: {there.look.outcome}")
    names, awaited = set(there.row["names"]), there.row["awaited"]
    stopped = await _stopped_nodes(attempt)
    lost = sorted(s.name for s in effect.slots if s.logical and s.name not in names)
    kept = sorted(s.name for s in effect.slots if s.logical and s.name in names)
    physical = {s for s in effect.slots if not s.logical and SLOT_NAME.fullmatch(s.name)}
    absent = {s for s in physical if s.name not in (*names, there.row["own"])}
    # Nodes that will rejoin also need a slot, to retain the WAL written since the promotion.
    returning = {slot_name(n) for n in stopped if world.nodes[n].replication} - names
    missing = sorted({s.name for s in absent if s.active} | returning)
    unused = sorted(s.name for s in absent if not s.active and s.name not in returning)
    if missing:
        made = await attempt.act_now("slots", world.limits.freeze_s, slots=" ".join(missing))
        if not made.done:
            why = f"its replication slots could not be made ({failure_text(made)})"
            raise attempt.not_done(why)
    archive, bound = await _take_over_archive(attempt, stopped)
    checkpoint = await _checkpoint(attempt)
    said = [
        f"replication slots made: {', '.join(missing)}" if missing else "",
        f"not made, since nobody used them: {', '.join(unused)}" if unused else "",
        f"failover slots kept: {', '.join(kept)}" if kept else "",
        f"their subscribers wait until standbys use {awaited} (synchronized_standby_slots)"
        if kept and awaited
        else "",
        f"logical slots LOST with the old primary: {', '.join(lost)}" if lost else "",
        bound,
        archive,
        await _to_reindex(attempt),
        checkpoint,
    ]
    return PrimaryPrepared(
        attempt.evidence(f"{effect.node}: {'; '.join(one for one in said if one)}")
    )


async def _stopped_nodes(attempt: Attempt) -> dict[NodeName, tuple[str, ...]]:
    """Return the nodes stopped in this incident, each with the WAL files it had not archived."""
    epoch, limit_s = {"epoch": str(attempt.epoch)}, attempt.world.limits.freeze_s
    answers = await attempt.of_others(lambda one: one.call("unarchived", epoch, limit_s))
    found: dict[NodeName, tuple[str, ...]] = {}
    for name, answer in answers.items():
        if answer.done and answer.field("verdict") == "read":
            attempt.runs.add(answer)
            found[name] = tuple(answer.fields.get("unarchived", ()))
    return found


NAMED = 20


async def _take_over_archive(
    attempt: Attempt, stopped: dict[NodeName, tuple[str, ...]]
) -> tuple[str, str]:
    """Archive the WAL that the stopped nodes had not, before a checkpoint removes it.

    Returns two notes for the operator: one on the archive and one on the WAL retention limit.
    """
    segments = [name for left in stopped.values() for name in left]
    limit_s = attempt.world.limits.freeze_s
    done = await attempt.act_now("take_over", limit_s, segments=" ".join(segments))
    kept = done.field("slots_keep_mb")
    most = size(int(kept) << 20) if kept else ""
    bound = f"its slots may keep {most} of WAL (max_slot_wal_keep_size)" if kept else ""
    missing = done.fields.get("missing", ()) if done.done else segments
    if not missing:
        return (f"{len(segments)} WAL files are archived here now" if segments else ""), bound
    named = ", ".join(missing[:NAMED]) + (" ..." if len(missing) > NAMED else "")
    return (
        f"{len(missing)} WAL files are MISSING in the archive: copy them there from pg_wal of"
        f" {' or '.join(stopped)}, or take a new base backup ({named})",
        bound,
    )


# Source: PostgreSQL documentation, "ALTER DATABASE", REFRESH COLLATION VERSION (15 and later).
SORTED_OTHERWISE = """
select coalesce(array_agg(datname::text order by datname), '{}') as names from pg_database
 where datallowconn and datcollversion <> pg_database_collation_actual_version(oid)
"""


async def _to_reindex(attempt: Attempt) -> str:
    """Return advice to reindex any databases that were built with another collation version."""
    if attempt.world.memory.version < VERSIONS_SINCE:
        return ""
    found = await attempt.select(SORTED_OTHERWISE)
    names = found.row.get("names") if found.ok else None
    if not names:
        return ""
    attempt.runs.add_sql(
        attempt.name, "whose text is sorted otherwise here", found.look, ", ".join(names)
    )
    return (
        f"its libraries sort text otherwise than the indexes of {', '.join(names)} are sorted: in"
        " each of these, REINDEX DATABASE, then ALTER DATABASE ... REFRESH COLLATION VERSION"
    )


VERSIONS_SINCE = 150000


async def _checkpoint(attempt: Attempt) -> str:
    """Run a checkpoint by SQL if our role may (pg_checkpoint, PostgreSQL 15), else on the host."""
    world, node, runs = attempt.world, attempt.node, attempt.runs
    # Use a separate session, because the checkpoint would block polling in a shared one.
    opened, session = await connect(node.address, world.monotonic, world.poll_timeout_s)
    if session is None:
        runs.add_sql(node.name, "connect", opened)
        raise attempt.not_done(f"checkpoint: {opened.outcome}")
    try:
        done = await session.run(CHECKPOINT, timeout_s=CHECKPOINT_S)
    finally:
        await session.close()
    runs.add_sql(node.name, CHECKPOINT, done.look, "done")
    if done.ok:
        return "checkpoint done"
    if done.look.outcome is Outcome.TIMED_OUT:
        return "a checkpoint is being made"
    asked = await attempt.act_now("checkpoint", world.limits.freeze_s)
    if not asked.done:
        raise attempt.not_done(f"checkpoint failed: {failure_text(asked)}")
    return "a checkpoint is being made"


SETTING = "synchronous_standby_names"


async def set_synchronous(effect: SetSynchronous, world: EffectContext) -> SynchronousSet:
    """Set synchronous_standby_names by SQL if our role may, otherwise on the host.

    The next poll shows whether the setting is in effect. ALTER SYSTEM never waits for a standby,
    and also works on a hot standby. Source: PostgreSQL documentation, "ALTER SYSTEM", "GRANT ... ON
    PARAMETER" (15 and later).
    """
    attempt = Attempt(world, effect.node, "not_set", effect.epoch)
    node, runs = attempt.node, attempt.runs
    async with attempt.session() as (opened, session):
        if session is None:
            runs.add_sql(node.name, "connect", opened)
            raise attempt.not_done(f"{node.name} does not answer", "no_answer")
        failed = await alter_system(effect.names, attempt, session)
    if failed is not None:
        raise attempt.not_done(failed)
    return SynchronousSet(runs.evidence(f"{node.name} now has {SETTING} = '{effect.names}'"))


async def alter_system(names: str, attempt: Attempt, session: SqlSession) -> str | None:
    """Write and reload synchronous_standby_names. Return None on success, or else the reason."""
    world, node, runs = attempt.world, attempt.node, attempt.runs
    if not world.may_act():
        return NOT_LEADING
    statement = f"alter system set {SETTING} = {sql_literal(names)}"
    by_role = await session.row(statement, timeout_s=world.poll_timeout_s)
    runs.add_sql(node.name, statement, by_role.look, "done")
    if by_role.ok:
        reload = await session.row("select pg_reload_conf()", timeout_s=world.poll_timeout_s)
        runs.add_sql(node.name, "select pg_reload_conf()", reload.look, "done")
        if reload.ok:
            return None
    told = base64.b64encode(names.encode()).decode()
    done = await attempt.act_now("synchronous", world.limits.freeze_s, names_b64=told)
    return None if done.done else failure_text(done)
