"""Make each candidate retain the WAL that the primary's consumers have yet to receive.

A backup server's slot exists only on the primary. Each standby that could be promoted therefore has
one slot, `RETAINING_SLOT`, which follows the slowest consumer. A promotion copies the consumers'
slots from it. It is advanced only in large steps, because each costs a call and a journal entry.

Without consumers, nothing here runs.
"""

from collections.abc import Iterator
from dataclasses import replace

from failoverd.core.diagnosis.consumer_slots import (
    RETAINING_SLOT,
    SEGMENT_BYTES,
    backup_gap,
    consumer_slots,
    retaining_slot,
    slots_to_inherit,
    unretained_consumers,
)
from failoverd.core.diagnosis.streaming import streams_on
from failoverd.core.facts.backoff import Backoff
from failoverd.core.facts.cluster import ServerFacts, Slot
from failoverd.core.facts.unreplicated import Inventory, Unreplicated
from failoverd.core.facts.values import NodeName, Now, is_due
from failoverd.core.policy import Mode, Policy
from failoverd.core.state.effects import RetainWal
from failoverd.core.state.epochs import with_owned_epoch
from failoverd.core.state.events import Replied
from failoverd.core.state.machine import Machine, is_calm, mode_of
from failoverd.core.state.recovery import WalRetention
from failoverd.core.state.results import EffectFailed

MIN_STEP_BYTES = 32 * 2**20
BACKOFF_AFTER_SUCCESS = Backoff(first_s=2.0, longest_s=60.0)
BACKOFF_AFTER_FAILURE = Backoff(first_s=2.0, longest_s=300.0)
"""The limit is short, because nothing tells the daemon that `setup` has updated a host."""


def update_wal_retention(machine: Machine, now: Now, policy: Policy) -> Machine:
    """Request a change of each node whose slot is missing, outdated or no longer needed."""
    memory, primary = machine.memory, machine.view.server(machine.memory.primary)
    of_consumers = consumer_slots(slots_to_inherit(memory), memory, policy.nodes)
    consumers = tuple(sorted(slot.name for slot in of_consumers))
    has_slot = any(_has_slot(report.server) for report in machine.view.nodes.values())
    if not (consumers or has_slot or machine.wal_retention):
        return machine
    # A new primary shows its consumers only once it has been prepared.
    is_settled = is_calm(machine) and memory.primary not in machine.jobs
    may_act = machine.can_choose_epoch and mode_of(machine, policy) is not Mode.OBSERVE
    if primary is None or not (is_settled and may_act):
        return machine
    # Arming the dead-man switch would otherwise overtake a request, if it takes an epoch.
    machine = with_owned_epoch(machine)
    retention: dict[NodeName, WalRetention] = {}
    for node, settings in policy.nodes.items():
        server = machine.view.server(node)
        if server is None or machine.kept_out(node) or memory.is_of_another_cluster(server):
            continue
        slots = () if server is primary or settings.never else consumers
        # A standby that does not stream gets no slot, but one that it has is still advanced.
        if _has_slot(server) or (slots and streams_on(server, memory)):
            request, last = RetainWal(node, machine.epoch, slots), machine.wal_retention.get(node)
            retention[node] = _next_retention(request, last, server, primary, now)
    return replace(machine, wal_retention=retention)


def update_backup_gaps(machine: Machine, policy: Policy) -> Machine:
    """Note what each standby's promotion would cost the consumers, which no later poll can show."""
    memory, primary = machine.memory, machine.view.server(machine.memory.primary)
    if primary is None or primary.written_lsn is None:
        return machine
    gaps: dict[NodeName, Inventory] = {}
    for node in policy.nodes.keys() - {memory.primary}:
        report = machine.view.report(node)
        gap = memory.backup_gaps.get(node, Inventory())
        if report.server is not None and report.server.received_lsn is not None:
            oldest = None if report.host.facts is None else report.host.facts.oldest_wal
            slots = unretained_consumers(primary, report.server, memory, policy.nodes)
            kept_bytes = None if oldest is None else primary.written_lsn - oldest
            gap = Inventory(tuple(_gap_of(slot, kept_bytes) for slot in slots))
        if gap.objects:
            gaps[node] = gap
    if gaps == memory.backup_gaps:
        return machine
    return replace(machine, memory=replace(memory, backup_gaps=gaps))


def _gap_of(slot: Slot, kept_bytes: int | None) -> Unreplicated:
    # A connected consumer may yet catch up, and WAL that no slot retains may still be on disk.
    is_removed = kept_bytes is not None and (slot.retained_bytes or 0) > kept_bytes + SEGMENT_BYTES
    return backup_gap(slot.name, is_certain=is_removed and not slot.active)


def _has_slot(server: ServerFacts | None) -> bool:
    return server is not None and any(slot.name == RETAINING_SLOT for slot in server.slots)


def _next_retention(
    request: RetainWal,
    last: WalRetention | None,
    server: ServerFacts,
    primary: ServerFacts,
    now: Now,
) -> WalRetention:
    # After a reload or a restart, the host verifies again that the slot has a limit.
    if last is None or last.settings_loaded != server.settings_loaded:
        return WalRetention(request, server.settings_loaded)
    if replace(last.request, attempt=0) != request:
        return WalRetention(request, server.settings_loaded)
    if last.retry_at is None:
        return last
    if request.slots and _is_current(request.slots, server, primary) and not last.has_failed:
        return replace(last, request=request)
    if not is_due(last.retry_at, now):
        return last
    return WalRetention(replace(request, attempt=last.request.attempt + 1), server.settings_loaded)


def _is_current(consumers: tuple[str, ...], standby: ServerFacts, primary: ServerFacts) -> bool:
    """Return whether the standby's slot is valid, and retains little that no consumer needs."""
    slot = retaining_slot(standby)
    if slot is None:
        return False
    needed_bytes = max(
        (other.retained_bytes or 0 for other in primary.slots if other.name in consumers), default=0
    )
    # A standby keeps about max_wal_size anyway.
    max_wal_bytes = 0 if standby.slot_settings is None else standby.slot_settings.max_wal_bytes
    return (slot.retained_bytes or 0) - needed_bytes < max(MIN_STEP_BYTES, max_wal_bytes // 4)


def wal_retention_effects(machine: Machine) -> Iterator[RetainWal]:
    """Yield the requests that have not been answered, unless a failover has outdated them."""
    for _, retention in sorted(machine.wal_retention.items()):
        if retention.retry_at is None and retention.request.epoch == machine.epoch:
            yield retention.request


def record_wal_retention(machine: Machine, reply: Replied, effect: RetainWal, now: Now) -> Machine:
    """Record the reply to a request. A later poll shows when it must be repeated."""
    retention = machine.wal_retention.get(effect.node)
    if retention is None or retention.request != effect:
        return machine
    has_failed = isinstance(reply.result, EffectFailed)
    backoff = BACKOFF_AFTER_FAILURE if has_failed else BACKOFF_AFTER_SUCCESS
    retry_at = backoff.retry_at(now, effect.attempt)
    retention = replace(retention, retry_at=retry_at, has_failed=has_failed)
    return replace(machine, wal_retention={**machine.wal_retention, effect.node: retention})
