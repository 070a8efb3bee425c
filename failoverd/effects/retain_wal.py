"""Make standbys retain the WAL that the primary's consumers need, and verify that they do.

The consumers are the clients of physical slots, such as backup servers, and the primary's archiver.
All positions are rounded down to a segment, because a server removes whole segments, and a consumer
resumes at the start of one.
"""

import asyncio
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from failoverd.core.diagnosis.consumer_slots import RETAINING_SLOT, consumer_slots
from failoverd.core.facts.values import Instant, Lsn, NodeName
from failoverd.core.state.effects import RetainWal
from failoverd.core.state.results import SlotsMaintained
from failoverd.effects.attempt import Attempt
from failoverd.effects.context import EffectContext
from failoverd.text import listed, size
from failoverd.transport.host import HostAnswer

POLL_S = 0.5

POSITIONS = """
select pg_size_bytes(current_setting('wal_segment_size')) as segment_bytes,
       (select redo_lsn::text from pg_control_checkpoint()) as redo,
       (select coalesce(json_agg(c order by name), '[]')::text
          from (select s.slot_name as name, s.active,
                       coalesce(r.flush_lsn, r.write_lsn, s.restart_lsn)::text as position
                  from pg_replication_slots s
                  left join pg_stat_replication r on r.pid = s.active_pid
                 where s.slot_name = any($1::text[]) and s.wal_status <> 'lost') c) as slots
"""
"""A query for the positions from which the consumers of the slots in $1 would resume.

pg_receivewal moves its slot only when it has completed a segment.
"""

RETAINED = """
select max(restart_lsn)::text as start from pg_replication_slots
 where slot_name = $1 and wal_status <> 'lost'
"""

UNARCHIVED = r"""
select pg_size_bytes(current_setting('wal_segment_size')) as segment_bytes,
       min(substr(name, 9, 16)) as oldest
  from pg_ls_archive_statusdir() where name ~ '^[0-9A-F]{24}\.ready$'
"""

KEPT_FOR_ARCHIVER = """
select min(substr(name, 9, 16)) as oldest, pg_last_wal_replay_lsn()::text as replayed,
       (select redo_lsn::text from pg_control_checkpoint()) as redo,
       pg_size_bytes(current_setting('wal_keep_size')) as keep_bytes
  from pg_ls_waldir() where name ~ '^[0-9A-F]{24}$'
"""
"""A query for the WAL that a standby keeps until it has been promoted and takes over archiving."""


@dataclass(frozen=True, slots=True)
class Shortfall:
    """WAL that a consumer needs, and that a standby does not retain."""

    consumer: str
    lacking_bytes: int | None
    """None if a server could not be asked."""
    may_catch_up: bool = False
    """Whether the consumer is connected, or has yet to reconnect after a change of primary."""

    def __str__(self) -> str:
        amount = "the" if self.lacking_bytes is None else f"{size(self.lacking_bytes)} of"
        return f"{amount} WAL that {self.consumer} still needs"


def shortfall_text(node: NodeName, shortfalls: Sequence[Shortfall]) -> str:
    is_verified = all(shortfall.lacking_bytes is not None for shortfall in shortfalls)
    verb = "does not retain" if is_verified else "could not be verified to retain"
    return f"{node} {verb} {listed(map(str, shortfalls))}"


@dataclass(frozen=True, slots=True)
class _Positions:
    """The start of the first segment that each slot's consumer needs, in bytes."""

    starts: Mapping[str, int]
    connected: frozenset[str]
    redo: Lsn
    segment_bytes: int


def _slot_names(context: EffectContext) -> list[str]:
    memory = context.memory
    return [slot.name for slot in consumer_slots(memory.slots, memory, context.nodes)]


async def _read_positions(primary: Attempt, slots: Sequence[str]) -> _Positions | None:
    answer = await primary.select(POSITIONS, list(slots), at_hand=True)
    if not answer.ok:
        return None
    rows, segment_bytes = json.loads(answer.row["slots"]), answer.row["segment_bytes"]
    starts = {row["name"]: _round_down(Lsn.parse(row["position"]), segment_bytes) for row in rows}
    connected = frozenset(row["name"] for row in rows if row["active"])
    return _Positions(starts, connected, Lsn.parse(answer.row["redo"]), segment_bytes)


def _round_down(position: Lsn, segment_bytes: int) -> int:
    return position.bytes // segment_bytes * segment_bytes


def _start_of(segment: str, segment_bytes: int) -> int:
    """Return the position of a WAL file, given its name without the timeline."""
    return (int(segment[:8], 16) << 32) + int(segment[8:], 16) * segment_bytes


async def _retain(attempt: Attempt, starts: Mapping[str, int]) -> HostAnswer:
    start = str(Lsn(min(starts.values()))) if starts else ""
    limit_s = attempt.context.limits.freeze_s
    return await attempt.act_now("retain_wal", limit_s, start=start, slots=" ".join(starts))


async def retain_wal(effect: RetainWal, context: EffectContext) -> SlotsMaintained:
    """Move a node's slot to the position of the slowest consumer, or drop it. Safe to repeat."""
    attempt = Attempt(context, effect.node, "not_set", effect.epoch)
    starts: Mapping[str, int] = {}
    if effect.slots:
        primary = context.memory.primary
        positions = primary and await _read_positions(attempt.at(primary), effect.slots)
        if not positions:
            raise attempt.not_done("the primary's replication slots could not be read")
        if not positions.starts:  # As after `remove`. The next poll shows what is left to retain.
            sentence = f"The primary no longer retains WAL for the slot {listed(effect.slots)}"
            return SlotsMaintained(attempt.evidence(sentence))
        starts = positions.starts
    answer = attempt.done(await _retain(attempt, starts))
    sentence = f"{effect.node} no longer needs the slot {RETAINING_SLOT}"
    if start := answer.field("retained_from"):
        sentence = f"{effect.node} retains WAL from {start} for the slot {listed(starts)}"
    return SlotsMaintained(attempt.evidence(sentence))


async def _slot_shortfalls(standby: Attempt, positions: _Positions | None) -> list[Shortfall]:
    if positions is None:
        return [Shortfall(_consumer_of(slot), None) for slot in _slot_names(standby.context)]
    answer = await standby.select(RETAINED, RETAINING_SLOT, at_hand=True)
    # Without the slot, its next restartpoint can remove all WAL before the primary's checkpoint.
    start = Lsn.parse(text) if (text := answer.row.get("start")) else positions.redo
    kept_from = _round_down(start, positions.segment_bytes)
    expected = positions.connected | {slot.name for slot in standby.context.memory.slots_owed}
    return [
        Shortfall(_consumer_of(slot), kept_from - needed_from, slot in expected)
        if answer.ok
        else Shortfall(_consumer_of(slot), None)
        for slot, needed_from in positions.starts.items()
        if needed_from < kept_from
    ]


def _consumer_of(slot: str) -> str:
    return f"the consumer of the slot {slot}"


async def _archiver_shortfalls(primary: Attempt, standby: Attempt) -> list[Shortfall]:
    archiver = f"the archiver of {primary.name}"
    unarchived = await primary.select(UNARCHIVED, at_hand=True)
    if unarchived.ok and unarchived.row["oldest"] is None:
        return []
    kept = await standby.select(KEPT_FOR_ARCHIVER, at_hand=True)
    if not (unarchived.ok and kept.ok and kept.row["replayed"]):
        return [Shortfall(archiver, None)]
    segment_bytes = unarchived.row["segment_bytes"]
    protected_from = min(
        _round_down(Lsn.parse(kept.row["redo"]), segment_bytes),
        _round_down(Lsn.parse(kept.row["replayed"]), segment_bytes) - kept.row["keep_bytes"],
    )
    kept_from = max(protected_from, _start_of(kept.row["oldest"], segment_bytes))
    lacking_bytes = kept_from - _start_of(unarchived.row["oldest"], segment_bytes)
    return [Shortfall(archiver, lacking_bytes)] if lacking_bytes > 0 else []


async def find_shortfalls(
    primary: Attempt, standbys: Sequence[NodeName], *, archives: bool
) -> dict[NodeName, list[Shortfall]]:
    """Return what the consumers would miss after each standby's promotion. Changes nothing."""
    slots = _slot_names(primary.context)
    positions = await _read_positions(primary, slots) if slots and standbys else None

    async def find_on(standby: Attempt) -> list[Shortfall]:
        of_slots = await _slot_shortfalls(standby, positions) if slots else []
        return of_slots + (await _archiver_shortfalls(primary, standby) if archives else [])

    results = await asyncio.gather(*(find_on(primary.at(node)) for node in standbys))
    return {node: result for node, result in zip(standbys, results, strict=True) if result}


async def secure_consumers(
    primary: Attempt, successors: Sequence[NodeName], until: Instant, *, archives: bool
) -> dict[NodeName, str]:
    """Before a switchover, wait for the consumers that need WAL which a successor does not retain.

    Return what each successor still lacks at the end.
    """
    while True:
        lacking = await find_shortfalls(primary, successors, archives=archives)
        is_worth_waiting = any(all(s.may_catch_up for s in each) for each in lacking.values())
        if not is_worth_waiting or primary.context.monotonic() >= until:
            break
        await asyncio.sleep(POLL_S)
    slots = _slot_names(primary.context) if len(lacking) < len(successors) else []
    if slots and (positions := await _read_positions(primary, slots)) and positions.starts:
        # The primary keeps its slot as a standby, and can take over again before a consumer has
        # reconnected. A successor's slot must not lag behind it, or that would look like a gap.
        nodes = (primary, *map(primary.at, successors))
        await asyncio.gather(*(_retain(node, positions.starts) for node in nodes))
        # A standby drops its slot in that call if it has no limit.
        lacking = await find_shortfalls(primary, successors, archives=archives)
    return {node: shortfall_text(node, shortfalls) for node, shortfalls in lacking.items()}
