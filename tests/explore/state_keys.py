"""Builds keys that are equal for states that differ only in absolute time or retry counts."""

import dataclasses
import enum
from collections.abc import Callable, Hashable, Mapping
from operator import attrgetter
from typing import Any

from failoverd.core.diagnosis.memory import CommitStall, Memory
from failoverd.core.facts.dead_man import SLOW_TTL_S, Arming
from failoverd.core.facts.divergence import DivergenceCount
from failoverd.core.facts.evidence import Frozen, SavedSettings
from failoverd.core.facts.keeper import KeptWal
from failoverd.core.facts.sync_guarantee import SyncChange, SyncGuarantee
from failoverd.core.facts.values import Lsn
from failoverd.core.state.effects import Effect
from failoverd.core.state.jobs import NodeJob, TargetJob
from failoverd.core.state.machine import Machine
from failoverd.core.state.recovery import Gate, PendingPowerOff, PrimaryRecord, ServerRestart
from tests.explore.memo import Memo
from tests.explore.node import LONG, Node, node_of

SKIPPED = frozenset(
    {
        "evidence", "why", "sentence", "advice", "view", "entered_at", "visit", "by", "since",
        "peak_wal_rate", "reason_text", "highest_epoch", "calibrations", "version", "server_log",
        "looked_at", "primary_lsn_at", "frozen_at", "targets_seen", "number", "dead_man_number",
        "name", "reading", "armed_for", "failed",
        "stopping_since", "unproved_since", "off_since", "said", "plan_ended", "failures", "paused",
        "freezes_from", "inherited_at", "keep_power_on", "mean_wal_rate",
    }
)  # fmt: skip
ENOUGH = 3
"""Attempt counts from this number on are treated as equal."""

Shape = Callable[[Any, float, int | None], Hashable]


_MACHINE_KEYS: Memo[int] = Memo()


def key(node: Node) -> int:
    machine, now = node.machine, node.now
    daemon = _MACHINE_KEYS.call((id(machine), now), _machine_key, machine, now), _pending_key(node)
    return hash((daemon, node.world, node.seen, node.budget, node.changed_by_hand))


def _machine_key(machine: Machine, now: float) -> int:
    return hash(shape(machine, now))


def daemon_key(node: Node, digits: int | None = None) -> Hashable:
    """Return a key for the daemon's machine and pending effects, with times cut to `digits`."""
    return shape(node.machine, node.now, digits), _pending_key(node, digits)


def _pending_key(node: Node, digits: int | None = None) -> Hashable:
    m, now = node.machine, node.now
    visit = m.visit
    return (
        min(LONG, round(now - node.seen_at, digits)),
        tuple(
            sorted(
                (v == visit, v >= m.freezes_from, repr_of(e), round(now - t, digits))
                for v, e, t in node.under_way
            )
        ),
        frozenset(repr_of(e) for v, e in node.answered if v == visit),
    )


def repr_of(effect: Effect) -> str:
    variant = getattr(effect, "mode", getattr(effect, "closed", getattr(effect, "names", "")))
    return f"{type(effect).__name__} {variant} {node_of(effect)}"


def shape(value: object, now: float, digits: int | None = None) -> Hashable:
    kind = type(value)
    how = _SHAPES.get(kind)
    if how is None:
        how = _SHAPES[kind] = _shape_of(kind)
    return how(value, now, digits)


def _shape_of(kind: type) -> Shape:
    """Return the function that builds keys for values of this type."""
    plain = (enum.Enum, str, int, frozenset, Lsn, SavedSettings, KeptWal, SyncGuarantee, type(None))
    if issubclass(kind, plain):
        PLAIN.add(kind)
        return _itself
    for base, how in _BY_BASE:
        if issubclass(kind, base):
            return how
    return _of_fields(kind)


def _itself(value: Any, now: float, digits: int | None) -> Hashable:
    return value  # type: ignore[no-any-return]


def _moment(value: float, now: float, digits: int | None) -> Hashable:
    """Return a time relative to now. It is never negative, because hash(-1) == hash(-2)."""
    return max(0, min(2 * LONG, LONG + round(value - now, digits)))


def _memory(value: Memory, now: float, digits: int | None) -> Hashable:
    heard: float = 0
    if value.last_alive_at is not None:
        heard = LONG + max(-5, round(value.last_alive_at - now, digits))
    return (
        value.primary, value.timeline, value.seen_healthy, heard, min(4, value.failed_rounds),
        tuple(sorted(value.standby_timelines.items())), value.primary_lsn,
        value.primary_since > now - 1, shape(value.maintenance, now, digits),
        value.promise, value.keep_from, _receivers_away_s(value), value.claims_epoch_zero,
        _stall(value.commit_stall),
    )  # fmt: skip


def _stall(stall: CommitStall | None) -> Hashable:
    """Return a key that stops growing soon after the limit of the scenarios."""
    if stall is None:
        return None
    return min(5, round(stall.lasted_s)), min(2, round(stall.worked_s)), stall.is_due


def _receivers_away_s(memory: Memory) -> Hashable:
    return tuple(
        (
            None
            if progress.away_since is None
            else min(4, int(progress.seen_at - progress.away_since)),
            None if progress.goal is None else min(4, int(progress.seen_at - progress.goal.since)),
            progress.is_prompt,
        )
        for progress in memory.keeping.values()
    )


def _sync_change(value: SyncChange, now: float, digits: int | None) -> Hashable:
    return value.names, value.standby, value.retry_at is not None


def _node_job(value: NodeJob, now: float, digits: int | None) -> Hashable:
    """Return a job's key without its attempt count and its retry time."""
    return value.job, value.epoch, value.told, value.was_shut_down, value.retry_at is not None


def _gate(value: Gate, now: float, digits: int | None) -> Hashable:
    return value.closed, value.confirmed, value.retry_at is not None


def _arming(value: Arming, now: float, digits: int | None) -> Hashable:
    evidence = bool(value.marker), value.gated, value.supervised, value.standbys, value.refused
    is_settled = value.ttl_s == SLOW_TTL_S and now - value.since > SLOW_TTL_S
    length = value.is_sized, value.ttl_s, is_settled
    return value.node, value.epoch, value.phase, evidence, length, value.retry_at is not None


def _record(value: PrimaryRecord, now: float, digits: int | None) -> Hashable:
    return value.node, value.timeline, value.confirmed, value.retry_at is not None


def _frozen(value: Frozen, now: float, digits: int | None) -> Hashable:
    return value.position, value.timeline, value.saved, value.received


def _restart(value: ServerRestart, now: float, digits: int | None) -> Hashable:
    waits = value.retry_at is not None and value.retry_at > now
    return value.phase, value.as_primary, len(value.failed_starts), value.request is None, waits


def _power_off(value: PendingPowerOff, now: float, digits: int | None) -> Hashable:
    return True


def _counted(value: DivergenceCount, now: float, digits: int | None) -> Hashable:
    known = value.divergence
    return known is not None, known is not None and known.running, value.retry_at is not None


def _target_job(value: TargetJob, now: float, digits: int | None) -> Hashable:
    return value.points_at, min(1, value.failures), shape(value.retry_at, now, digits)


def _mapping(value: Mapping[Any, Any], now: float, digits: int | None) -> Hashable:
    return tuple(sorted((str(k), shape(v, now, digits)) for k, v in value.items())) if value else ()


def _items(value: tuple[Any, ...], now: float, digits: int | None) -> Hashable:
    return tuple([item if type(item) in PLAIN else shape(item, now, digits) for item in value])


_BY_BASE: tuple[tuple[type, Shape], ...] = (
    (float, _moment),
    (Memory, _memory),
    (NodeJob, _node_job),
    (SyncChange, _sync_change),
    (Gate, _gate),
    (Arming, _arming),
    (PrimaryRecord, _record),
    (Frozen, _frozen),
    (ServerRestart, _restart),
    (PendingPowerOff, _power_off),
    (DivergenceCount, _counted),
    (TargetJob, _target_job),
    (Mapping, _mapping),
    (tuple, _items),
)
_SHAPES: dict[type, Shape] = {}
PLAIN: set[type] = set()
"""The types that are their own key, because they hold no time and no skipped field."""


def _of_fields(kind: type) -> Shape:
    names = [f.name for f in dataclasses.fields(kind) if f.name not in SKIPPED]
    if "attempt" in names:
        names = ["attempt", *(name for name in names if name != "attempt")]
    word = kind.__name__
    if not names:
        return lambda value, now, digits: word
    if len(names) == 1:
        names = [*names, names[0]]
    read, tried = attrgetter(*names), names[0] == "attempt"

    def shaped(value: Any, now: float, digits: int | None) -> Hashable:
        parts = [part if type(part) in PLAIN else shape(part, now, digits) for part in read(value)]
        if tried:
            parts[0] = min(ENOUGH, parts[0])  # type: ignore[type-var]
        return (word, *parts)

    return shaped
