"""Prepare a new primary: replication slots, WAL archive, synchronous standbys and a checkpoint.

Missing physical slots are created and retain WAL from then on. Without a checkpoint, pg_rewind
would think that the new primary is still on the old timeline (PostgreSQL 15 and older report "no
rewind required"). Source: PostgreSQL documentation, "pg_rewind".
"""

import base64
from dataclasses import replace

from failoverd.core.diagnosis.consumer_slots import FOR_REJOIN, consumer_slots, slots_to_inherit
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.reserved_names import SLOT_NAME, slot_name
from failoverd.core.facts.secret_settings import RELOAD_UNLESS_SECRET
from failoverd.core.facts.unreplicated import (
    UNLOGGED,
    UNREAD,
    Inventory,
    Unreplicated,
    UnreplicatedKind,
)
from failoverd.core.facts.values import NodeName
from failoverd.core.readiness.end_to_end import Reach, Verification
from failoverd.core.state.effects import PreparePrimary, SetSynchronous
from failoverd.core.state.results import PrimaryPrepared, SynchronousSet
from failoverd.effects.attempt import Attempt, failure_text
from failoverd.effects.context import NOT_LEADING, EffectContext
from failoverd.effects.own_primary import IDENTIFIER
from failoverd.effects.unused_slots import drop_unused_slots
from failoverd.text import listed, size, sql_literal
from failoverd.transport.budget import ServerBudget
from failoverd.transport.inventory import parse_inventory
from failoverd.transport.postgres import SqlSession, connect

CHECKPOINT = "checkpoint"
CHECKPOINT_S = 20.0
"""How long to wait for the checkpoint. It continues on the server after this timeout."""

SLOTS = """
select coalesce(array_agg(slot_name::text order by slot_name), '{}') as names,
       current_setting('primary_slot_name') as own,
       current_setting('archive_mode') <> 'off' as archives,
       pg_size_bytes(current_setting('max_slot_wal_keep_size')) as limit_bytes
  from pg_replication_slots
"""
"""A query for the new primary's replication slots.

The column `own` is the slot that this node used on the old primary. It is not created here, because
it would only retain WAL. `limit_bytes` is negative if slots may retain any amount.
"""


NAMES_S = 15.0
RESERVE_S = 1.0
"""How long a promotion may wait for the slots of WAL consumers."""


async def reserve_wal_for_consumers(attempt: Attempt, old_primary: NodeName) -> None:
    """Create the slots of WAL consumers on a standby that is about to be promoted.

    They inherit the WAL that the standby has retained for them. Otherwise they retain WAL from the
    last restartpoint, which the promotion's checkpoint would remove. If this fails,
    `prepare_primary` creates them. Source: ReplicationSlotReserveWal in
    src/backend/replication/slot.c.

    If the old primary has left WAL unarchived, its own slot retains that WAL for the archiver.
    """
    context, memory = attempt.context, attempt.context.memory
    names = [slot.name for slot in consumer_slots(slots_to_inherit(memory), memory, context.nodes)]
    inherited = " ".join(names)
    wal, node = context.wal.get(old_primary), context.nodes.get(old_primary)
    if wal and wal.epoch == attempt.epoch and wal.unarchived and node and node.replication:
        names.append(slot_name(old_primary))
    if names:
        await attempt.act_now("slots", RESERVE_S, slots=" ".join(names), inherited=inherited)


async def prepare_primary(effect: PreparePrimary, context: EffectContext) -> PrimaryPrepared:
    """Create the missing slots, take over WAL archiving and run a checkpoint. Safe to repeat."""
    attempt = Attempt(context, effect.node, "not_equipped", effect.epoch)
    existing = await attempt.select(SLOTS)
    attempt.runs.add_sql(
        effect.node, "list replication slots", existing.look, str(existing.row.get("names"))
    )
    if not existing.ok:
        raise attempt.not_done(
            f"could not list the new primary's replication slots ({existing.look.outcome.words})"
        )
    names = set(existing.row["names"])
    stopped = await _stopped_nodes(attempt)
    physical = {s for s in effect.slots if not s.logical and SLOT_NAME.fullmatch(s.name)}
    absent = {s for s in physical if s.name not in (*names, existing.row["own"])}
    # Nodes that will rejoin also need a slot, to retain the WAL written since the promotion.
    fenced = {*stopped, *_fenced_nodes(attempt)}
    returning = {slot_name(n) for n in fenced if context.nodes[n].replication} - names
    of_lost = {s.name for s in absent if s.wal_status == FOR_REJOIN} - returning
    absent = {s for s in absent if s.name not in of_lost}
    of_consumers = consumer_slots(absent, context.memory, context.nodes)
    missing = sorted({s.name for s in absent if s.active or s in of_consumers} | returning)
    unused = sorted(s.name for s in absent if s.name not in missing)
    # This limits what slots retain, so it comes first: the daemon may stop at any point.
    archive, retention = await _take_over_archive(
        attempt, [name for files in stopped.values() for name in files]
    )
    if missing:
        # Those that the promotion has created count too, so that the retaining slot is dropped.
        consumers = {slot.name for slot in consumer_slots(physical, context.memory, context.nodes)}
        inherited = " ".join(sorted(consumers & {*names, *missing}))
        created = await attempt.act_now(
            "slots", context.limits.freeze_s, slots=" ".join(missing), inherited=inherited
        )
        if not created.done:
            why = (
                "the new primary's replication slots could not be created"
                f" ({failure_text(created)})"
            )
            raise attempt.not_done(why)
    limit_bytes = None if retention else existing.row["limit_bytes"]
    for_lost = await _retain_for_lost_nodes(attempt, of_lost, limit_bytes)
    if existing.row["archives"] and not stopped:
        archive = await _search_archive(attempt)
    emptied = await _emptied_relations(attempt)
    checkpoint = await _checkpoint(attempt)
    notes = [
        f"replication slots created: {', '.join(missing)}" if missing else "",
        f"inactive slots not created: {', '.join(unused)}" if unused else "",
        for_lost,
        await drop_unused_slots(attempt, existing.row["own"], None),
        retention,
        archive,
        await _reindex_advice(attempt),
        checkpoint,
    ]
    gap = context.archive_gaps.get(effect.epoch)
    return PrimaryPrepared(
        attempt.evidence(f"{effect.node}: {'; '.join(note for note in notes if note)}"),
        "" if gap is None else gap.detail,
        emptied,
    )


async def _emptied_relations(attempt: Attempt) -> Inventory | None:
    """Look up the unlogged relations that the promotion has reset, unless none held data.

    The catalog is replicated, so this finds even a table that no inspection has seen. If the
    lookup fails, the result is a possible loss.
    """
    losses = (loss for loss in attempt.context.memory.losses if loss.new_primary == attempt.name)
    loss = next((loss for loss in losses if loss.awaits_names), None)
    if loss is None:
        return None
    request = {"mode": "emptied", "pages": " ".join(loss.unlogged_files), "address": ""}
    answer = await attempt.ask("readiness", NAMES_S + 5, seconds=f"{NAMES_S:.0f}", **request)
    inventory = parse_inventory(answer.fields)
    known = loss.objects.only(UNLOGGED)
    if inventory is None:
        is_settled = loss.unlogged_files or answer.field("init_forks") == "none"
        unread = Unreplicated(UnreplicatedKind.UNINSPECTED_DISK, UNREAD[0])
        return None if is_settled else known.plus([unread])
    if not loss.unlogged_files:
        inventory = inventory.doubted(known)
    uninspected = {item.name for item in inventory.of_kind(UnreplicatedKind.UNINSPECTED_DATABASE)}
    return inventory.only(UNLOGGED).plus(i for i in known.objects if i.database in uninspected)


async def _retain_for_lost_nodes(attempt: Attempt, slots: set[str], limit_bytes: int | None) -> str:
    """Create slots for nodes that may never return, unless that could fill the disk.

    `limit_bytes` is None if failoverd has just fitted the limit to the disk. A failure is only
    noted, because a node without its WAL can still rejoin from a full copy.
    """
    context = attempt.context
    nodes = sorted(
        n for n, node in context.nodes.items() if node.replication and slot_name(n) in slots
    )
    if not nodes:
        return ""
    problem = "max_slot_wal_keep_size would let it fill the disk"
    if limit_bytes is None or await _fits_on_disk(attempt, limit_bytes):
        names = " ".join(map(slot_name, nodes))
        answer = await attempt.act_now("slots", context.limits.freeze_s, slots=names)
        problem = "" if answer.done else failure_text(answer)
    return (
        f"no slot retains WAL for {listed(nodes)}, which may need a full copy ({problem})"
        if problem
        else f"a slot retains WAL for the rejoin of {listed(nodes)}"
    )


async def _fits_on_disk(attempt: Attempt, limit_bytes: int) -> bool:
    if limit_bytes < 0:
        return False
    answer = await attempt.ask("status", attempt.context.limits.freeze_s, free_space="yes")
    return limit_bytes < min(map(int, answer.fields.get("free_bytes", ())), default=0)


def _fenced_nodes(attempt: Attempt) -> set[NodeName]:
    """Return the nodes that answered this failover's fence. A host may have shut down since."""
    context = attempt.context
    read = {node for node, wal in context.wal.items() if wal.epoch == attempt.epoch}
    others = context.nodes.keys() - {attempt.name, *context.memory.forked}
    return {node for node in read & others if not context.view.report(node).is_standby}


async def _stopped_nodes(attempt: Attempt) -> dict[NodeName, tuple[str, ...]]:
    """Return the nodes that this failover stopped, each with the WAL files it had not archived."""
    unarchived = await attempt.of_others(_unarchived_files)
    return {name: files for name, files in unarchived.items() if files is not None}


async def _unarchived_files(node: Attempt) -> tuple[str, ...] | None:
    """Return a node's unarchived WAL files, or None if this failover did not stop the node."""
    context = node.context
    answer = await node.call("unarchived", {"epoch": str(node.epoch)}, context.limits.freeze_s)
    if node.name in context.memory.forked or not answer.done or answer.field("verdict") != "read":
        return None
    node.runs.add(answer)
    return tuple(answer.fields.get("unarchived", ()))


async def hand_over_archiving(old: Attempt, primary: Attempt) -> None:
    """Let the new primary take over an old primary's unarchived WAL before that node rejoins.

    The rejoin after a switchover does not wait for `prepare_primary`, and moves whatever was not
    taken over out of pg_wal. Another switchover would then miss those files. A failure here loses
    nothing, and `prepare_primary` reports any gap.
    """
    wal = old.context.wal.get(old.name)
    has_unarchived_wal = wal is not None and wal.epoch == old.epoch and wal.unarchived > 0
    if has_unarchived_wal and (files := await _unarchived_files(old)):
        await primary.act_now("take_over", old.context.limits.freeze_s, segments=" ".join(files))


MAX_LISTED_FILES = 20
SEARCH_S, LONG_SEARCH_S = 10, 30
TAKE_OVER_RETRIES = 3


async def _search_archive(attempt: Attempt) -> str:
    """Find and archive the WAL files that an unreachable old primary left unarchived.

    Archiving a file twice can block the archiver, so only those known to be absent are taken over.
    """
    limit_s = SEARCH_S + attempt.context.limits.freeze_s
    answer = await attempt.ask("search_archive", limit_s, seconds=str(SEARCH_S))
    if not answer.done:
        return _record_unfinished_search(attempt, failure_text(answer))
    segments = sorted(answer.fields.get("unarchived", ()))
    # The promotion's checkpoint may remove these files, so they do not wait for the longer search.
    note = (await _take_over_archive(attempt, segments))[0] if segments else ""
    if start := answer.field("archived"):
        seconds, limit_s = str(LONG_SEARCH_S), LONG_SEARCH_S + attempt.context.limits.freeze_s
        answer = await attempt.ask("search_archive", limit_s, seconds=seconds, start=start)
        if skipped := answer.fields.get("unarchived"):
            note, _ = await _take_over_archive(attempt, sorted([*skipped, *segments]))
        if not answer.done and attempt.epoch not in attempt.context.archive_gaps:
            return _record_unfinished_search(attempt, failure_text(answer))
    return note


def _record_unfinished_search(attempt: Attempt, why: str) -> str:
    note = (
        f"the archive may lack the old primary's last WAL files ({why}):"
        " verify it, or take a new base backup"
    )
    return _record_gap(attempt, Reach.UNVERIFIED, note)


def _record_gap(attempt: Attempt, reach: Reach, note: str) -> str:
    attempt.context.archive_gaps[attempt.epoch] = Verification(reach, note)
    return note


async def _take_over_archive(attempt: Attempt, segments: list[str]) -> tuple[str, str]:
    """Archive the WAL files that the old primary left unarchived, before they are removed.

    Returns two notes for the operator: one on the archive and one on the WAL retention limit.
    """
    limit_s = attempt.context.limits.freeze_s
    answer = await attempt.act_now("take_over", limit_s, segments=" ".join(segments))
    # A new primary's host is busy, and giving up leaves a permanent gap in the archive.
    for _ in range(TAKE_OVER_RETRIES if segments else 0):
        if not answer.done:
            answer = await attempt.act_now("take_over", 2 * limit_s, segments=" ".join(segments))
    kept = answer.field("slots_keep_mb")
    limit = size(int(kept) << 20) if kept else ""
    retention = (
        f"replication slots may retain up to {limit} of WAL (max_slot_wal_keep_size)"
        if kept
        else ""
    )
    missing = answer.fields.get("missing", ()) if answer.done else segments
    if not missing:
        return (
            f"the new primary took over archiving {len(segments)} WAL files that had been left"
            " unarchived"
            if segments
            else ""
        ), retention
    named = ", ".join(missing[:MAX_LISTED_FILES]) + (
        " ..." if len(missing) > MAX_LISTED_FILES else ""
    )
    note = (
        f"{len(missing)} WAL files are MISSING from the archive ({named}): take a new base backup,"
        " or archive them from the old primary, whose rejoin saves them in a directory that it logs"
    )
    return _record_gap(attempt, Reach.FAILED, note), retention


# Source: PostgreSQL documentation, "ALTER DATABASE", REFRESH COLLATION VERSION (15 and later).
COLLATION_MISMATCHES = """
select coalesce(array_agg(datname::text order by datname), '{}') as names from pg_database
 where datallowconn and datcollversion <> pg_database_collation_actual_version(oid)
"""


async def _reindex_advice(attempt: Attempt) -> str:
    """Return advice to reindex any databases that were built with another collation version."""
    if attempt.context.memory.version < COLLATION_VERSIONS_SINCE:
        return ""
    answer = await attempt.select(COLLATION_MISMATCHES)
    names = answer.row.get("names") if answer.ok else None
    if not names:
        return ""
    attempt.runs.add_sql(
        attempt.name,
        "list databases with a collation version mismatch",
        answer.look,
        ", ".join(names),
    )
    return (
        "the new primary's collation version differs from the one used by the indexes of"
        f" {', '.join(names)}: in each database, run REINDEX DATABASE, then ALTER DATABASE ..."
        " REFRESH COLLATION VERSION"
    )


COLLATION_VERSIONS_SINCE = 150000


async def _checkpoint(attempt: Attempt) -> str:
    """Run a checkpoint by SQL if our role may (pg_checkpoint, PostgreSQL 15), else on the host."""
    context, node, runs = attempt.context, attempt.node, attempt.runs
    # Use a separate session, because the checkpoint would block polling in a shared one.
    # It is meant to outlast its timeout, so the server's budget must not take it for a stall.
    address = replace(node.address, budget=ServerBudget())
    opened, session = await connect(address, context.monotonic, context.poll_timeout_s)
    if session is None:
        runs.add_sql(node.name, "connect", opened)
        raise attempt.not_done(f"could not connect to run a checkpoint ({opened.outcome.words})")
    try:
        done = await session.run(CHECKPOINT, timeout_s=CHECKPOINT_S)
    finally:
        await session.close()
    runs.add_sql(node.name, CHECKPOINT, done.look, "done")
    if done.ok:
        return "checkpoint done"
    if done.look.outcome is Outcome.TIMED_OUT:
        return "checkpoint in progress"
    answer = await attempt.act_now("checkpoint", context.limits.freeze_s)
    if not answer.done:
        raise attempt.not_done(f"checkpoint failed: {failure_text(answer)}")
    return "checkpoint in progress"


SETTING = "synchronous_standby_names"
RELOAD = "select pg_reload_conf() as is_reloaded"


async def set_synchronous(effect: SetSynchronous, context: EffectContext) -> SynchronousSet:
    """Set synchronous_standby_names by SQL if our role may, otherwise on the host.

    The next poll shows whether the setting is in effect. ALTER SYSTEM never waits for a standby,
    and also works on a hot standby. Source: PostgreSQL documentation, "ALTER SYSTEM", "GRANT ... ON
    PARAMETER" (15 and later).
    """
    attempt = Attempt(context, effect.node, "not_set", effect.epoch)
    node, runs = attempt.node, attempt.runs
    async with attempt.session() as (opened, session):
        if session is None:
            runs.add_sql(node.name, "connect", opened)
            if opened.outcome is not Outcome.TOO_MANY_CONNECTIONS:
                raise attempt.not_done(f"{node.name} is not responding", "no_answer")
            failed = await _set_on_host(effect.names, attempt)
        else:
            failed = await alter_system(effect.names, attempt, session)
    if failed is not None:
        raise attempt.not_done(failed)
    if not effect.names and effect.node == context.memory.primary:
        # If this fails, commits go on as soon as the checkpointer has read the setting.
        await attempt.act_now("release_commits", context.poll_timeout_s)
    return SynchronousSet(runs.evidence(f"{node.name} now has {SETTING} = '{effect.names}'"))


async def alter_system(names: str, attempt: Attempt, session: SqlSession) -> str | None:
    """Write and reload synchronous_standby_names. Return None on success, or else the reason."""
    context, node, runs = attempt.context, attempt.node, attempt.runs
    if not context.may_act():
        return NOT_LEADING
    # The address may have begun to lead to another cluster. The host checks the identifier too.
    cluster = await session.row(IDENTIFIER, timeout_s=context.poll_timeout_s)
    if not cluster.ok:
        return await _set_on_host(names, attempt)
    if (identifier := cluster.row["system_identifier"]) != context.memory.system_identifier:
        return f"{node.name} belongs to another cluster (system identifier {identifier})"
    statement = f"alter system set {SETTING} = {sql_literal(names)}"
    by_role = await session.row(statement, timeout_s=context.poll_timeout_s)
    runs.add_sql(node.name, statement, by_role.look, "done")
    if not by_role.ok:
        return await _set_on_host(names, attempt)
    if await _reload(RELOAD_UNLESS_SECRET, attempt, session):
        return None
    # Only the host can keep a secret out of the log. If it fails too, commits must not wait.
    failed = await _set_on_host(names, attempt)
    if failed and context.may_act() and await _reload(RELOAD, attempt, session):
        return None
    return failed


async def _reload(statement: str, attempt: Attempt, session: SqlSession) -> bool:
    answer = await session.row(statement, timeout_s=attempt.context.poll_timeout_s)
    is_reloaded = answer.ok and bool(answer.row["is_reloaded"])
    outcome = "done" if is_reloaded else "skipped, because it would log a secret"
    attempt.runs.add_sql(attempt.node.name, "select pg_reload_conf()", answer.look, outcome)
    return is_reloaded


async def _set_on_host(names: str, attempt: Attempt) -> str | None:
    encoded, limit_s = base64.b64encode(names.encode()).decode(), attempt.context.limits.freeze_s
    answer = await attempt.act_now("synchronous", limit_s, names_b64=encoded)
    return None if answer.done else failure_text(answer)
