"""Keep failover slots synchronized, and their consumers behind the standbys (rule 28).

`synchronized_standby_slots` waits for all the slots that it names, so one dead standby stops every
consumer. It therefore names only the standbys that keep up. Before a name is removed,
the journal records that consumers no longer wait for that standby. An operator's own names stay,
and pass to each new primary. They are left out only while that server lacks their slots.

Only candidates that stream from the primary are set up. PostgreSQL cannot synchronize slots from a
standby, and the feedback of a standby that is never promoted would hold back VACUUM for nothing.

With `logical_slots: report`, the setting is only observed. Without logical slots, nothing runs.
"""

from collections.abc import Iterator
from dataclasses import replace

from failoverd.core.diagnosis.streaming import streams_directly, streams_on
from failoverd.core.facts.backoff import Backoff
from failoverd.core.facts.cluster import ServerFacts
from failoverd.core.facts.logical_slots import HOLD_SLOT, LOST, SYNCHRONIZES_SINCE, Wait, is_set_up
from failoverd.core.facts.reserved_names import slot_name
from failoverd.core.facts.values import NodeName, Now, is_due
from failoverd.core.policy import Mode, Policy
from failoverd.core.reconcile.receiver_progress import note_progress
from failoverd.core.state import results
from failoverd.core.state.effects import MaintainSlots
from failoverd.core.state.epochs import with_epoch, with_owned_epoch
from failoverd.core.state.events import Replied
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.recovery import SlotChange

AWAY_LIMIT_S = 30.0
"""How long consumers wait for a standby that makes no progress."""

BACKOFF = Backoff(first_s=2.0, longest_s=60.0)


def update_logical_slots(machine: Machine, now: Now, policy: Policy) -> Machine:
    """Request the changes that the latest poll calls for, and record whom consumers wait for."""
    machine = _track_awaited_slots(machine, policy)
    memory = machine.memory
    has_work = memory.slots_wait_for or machine.unsafe_slots or machine.slot_changes
    has_leftover = any(_has_leftover(machine, node, policy) for node in policy.nodes)
    if not (has_work or has_leftover or has_failover_slots(machine)):
        return machine
    primary = machine.view.server(memory.primary)
    if primary is None or primary.in_recovery or primary.written_lsn is None:
        return machine
    change = machine.slot_changes.get(machine.primary_report.name)
    was_changing = change is not None and not change.request.advances
    may_act = machine.paused_by is None and mode_of(machine, policy) is not Mode.OBSERVE
    if may_act and (policy.keeps_slots or machine.unsafe_slots):
        machine = _request_changes(machine, primary, now, policy)
    else:
        machine = replace(machine, slot_changes={})
    waits = {
        node: memory.slots_wait_for.get(node, primary.written_lsn)
        for node in _awaited(machine, primary, policy)
        # The poll may not show a change that has just been made.
        if node in memory.slots_wait_for or not was_changing
    }
    return replace(machine, memory=replace(machine.memory, slots_wait_for=waits))


def has_failover_slots(machine: Machine) -> bool:
    return any(slot.failover for slot in machine.memory.slots)


def _track_awaited_slots(machine: Machine, policy: Policy) -> Machine:
    """Tell an operator's names in the primary's setting from those that failoverd has added."""
    memory, primary = machine.memory, machine.view.server(machine.memory.primary)
    if not policy.keeps_slots or primary is None or primary.in_recovery:
        return machine
    settings, known = primary.slot_settings, memory.awaited_slots
    if settings is None or not (settings.awaited or known):
        return machine
    # A change that is under way may still remove a name which this poll shows.
    change, staying = machine.slot_changes.get(machine.primary_report.name), _usable_slots(primary)
    if change is not None and change.request.awaited is not None:
        staying &= set(change.request.awaited)
    waits: dict[str, Wait] = {name: wait for name, wait in known.items() if wait is Wait.OWED}
    for name in set(settings.awaited) - {HOLD_SLOT}:
        if _is_of_node(name, machine, policy):
            waits[name] = Wait.FOR_NODE
        else:
            waits[name] = Wait.BY_OPERATOR if name in staying else Wait.OWED
    if waits == known:
        return machine
    return replace(machine, memory=replace(memory, awaited_slots=waits))


def _is_of_node(name: str, machine: Machine, policy: Policy) -> bool:
    memory = machine.memory
    is_configured = any(name in (slot_name(node), memory.slot_of(node)) for node in policy.nodes)
    return is_configured or memory.awaited_slots.get(name) is Wait.FOR_NODE


def _usable_slots(server: ServerFacts) -> set[str]:
    return {slot.name for slot in server.slots if not slot.logical and slot.wal_status != LOST}


def _names_to_keep(machine: Machine, server: ServerFacts, policy: Policy) -> tuple[str, ...]:
    """Return the operator's names for a server's setting, as far as it has their slots.

    Consumers would wait for ever for a missing slot, and early releases of PostgreSQL 17 reject it.
    """
    names = set(() if server.slot_settings is None else server.slot_settings.awaited)
    if not server.in_recovery:
        names |= machine.memory.operators_awaited_slots
    names = (names & _usable_slots(server)) - {HOLD_SLOT}
    return tuple(sorted(name for name in names if not _is_of_node(name, machine, policy)))


def _has_leftover(machine: Machine, node: NodeName, policy: Policy) -> bool:
    """Return whether `synchronized_standby_slots` is left from a promotion or a former role."""
    server = machine.view.server(node) if policy.keeps_slots else None
    settings = None if server is None else server.slot_settings
    if server is None or settings is None or not settings.awaited:
        return False
    if node == machine.memory.primary:
        return HOLD_SLOT in settings.awaited
    is_left = settings.synchronizes and settings.awaited != _names_to_keep(machine, server, policy)
    return is_left and node not in machine.jobs and streams_on(server, machine.memory)


def _awaited(machine: Machine, primary: ServerFacts, policy: Policy) -> list[NodeName]:
    """Return the standbys that `synchronized_standby_slots` names, and is not about to drop."""
    memory, settings = machine.memory, primary.slot_settings
    if settings is None or not has_failover_slots(machine):
        return []
    names, change = set(settings.awaited), machine.slot_changes.get(machine.primary_report.name)
    if change is not None and change.request.awaited is not None:
        names &= set(change.request.awaited)
    standbys = sorted(policy.nodes.keys() - {memory.primary, *memory.upstreams})
    return [node for node in standbys if memory.slot_of(node) in names]


def _request_changes(machine: Machine, primary: ServerFacts, now: Now, policy: Policy) -> Machine:
    """Replace each node's change once it has been answered and has had time to take effect."""
    name = machine.primary_report.name
    # A slot that is gone from the primary may be created again, and must not be dropped then.
    if not {slot.name for slot in primary.slots} & set(machine.unsafe_slots.get(name, ())):
        machine = machine.with_unsafe_slots(name, ())
    for node in machine.unsafe_slots.keys() - {name}:
        # A standby that was not promoted synchronizes its copies again.
        is_following = streams_on(machine.view.server(node), machine.memory)
        if is_following and machine.memory.version >= SYNCHRONIZES_SINCE:
            machine = machine.with_unsafe_slots(node, ())
    if policy.keeps_slots and has_failover_slots(machine):
        machine = note_progress(machine, primary, policy)
        # Arming the dead-man switch would otherwise overtake a request, if it takes an epoch.
        if machine.can_choose_epoch:
            machine = with_owned_epoch(machine)
    machine = with_epoch(machine)
    changes: dict[NodeName, SlotChange] = {}
    for node in policy.nodes:
        old = machine.slot_changes.get(node)
        request = _wanted_change(machine, node, primary, policy)
        is_retry = old is not None and replace(old.request, attempt=0) == request
        if old and not is_due(old.retry_at, now) and (is_retry or not old.request.advances):
            changes[node] = old
        elif request:
            attempt = old.request.attempt + 1 if old is not None and is_retry else 0
            changes[node] = SlotChange(replace(request, attempt=attempt))
    return replace(machine, slot_changes=changes)


def _wanted_change(
    machine: Machine, node: NodeName, primary: ServerFacts, policy: Policy
) -> MaintainSlots | None:
    server, nothing = machine.view.server(node), MaintainSlots(node, machine.epoch)
    if server is None or machine.kept_out(node):
        return None
    if node in machine.unsafe_slots:
        may_drop = server is primary or machine.memory.version < SYNCHRONIZES_SINCE
        return replace(nothing, drop=machine.unsafe_slots[node]) if may_drop else None
    settings = server.slot_settings
    kept = _names_to_keep(machine, server, policy)
    reset = replace(nothing, awaited=kept) if _has_leftover(machine, node, policy) else None
    if settings is None or not (policy.keeps_slots and has_failover_slots(machine)):
        return reset
    followers = {n: machine.memory.slot_of(n) for n in _followers(machine, policy)}
    existing = {slot.name for slot in primary.slots if not slot.logical}
    if server is primary:
        missing = tuple(sorted(set(followers.values()) - existing))
        awaited = tuple(sorted((*kept, *_slots_to_await(machine, primary, policy))))
        if not settings.synchronizes or awaited != settings.awaited or missing:
            return replace(nothing, awaited=awaited, create=missing)
        consumed = {slot.name for slot in primary.slots if slot.failover and slot.active}
        copies = (s for n in followers if (f := machine.view.server(n)) for s in f.slots)
        is_pending = any(copy.temporary and copy.name in consumed for copy in copies)
        return replace(nothing, advances=True) if is_pending else None
    if followers.get(node) not in existing or is_set_up(server):
        return reset
    is_connected = settings.has_dbname and server.primary_slot_name
    return replace(nothing, awaited=kept, stream_from="" if is_connected else followers[node])


def _followers(machine: Machine, policy: Policy) -> Iterator[NodeName]:
    """Yield the candidates that are able to synchronize slots now.

    Early releases of PostgreSQL 17 shut down if that is enabled while `wal_level` is not logical.
    """
    primary = machine.primary_report.name
    for node in policy.nodes.keys() - {primary, *machine.jobs, *machine.saved}:
        report = machine.view.report(node)
        settings = None if report.server is None else report.server.slot_settings
        if settings is None or not settings.is_logical or policy.nodes[node].never:
            continue
        if streams_on(report.server, machine.memory) and streams_directly(report, primary, policy):
            yield node


def _slots_to_await(machine: Machine, primary: ServerFacts, policy: Policy) -> Iterator[str]:
    """Yield the slots of the candidates that keep up, or are named and were away only briefly."""
    memory, slots = machine.memory, {slot.name: slot for slot in primary.slots}
    named = () if primary.slot_settings is None else primary.slot_settings.awaited
    for node in policy.nodes.keys() & memory.keeping.keys() - memory.maintenance.keys():
        slot, away = slots.get(memory.slot_of(node)), memory.keeping[node].away_since
        if slot is None or slot.logical or slot.wal_status == LOST:
            continue
        if policy.nodes[node].never or machine.kept_out(node):
            continue
        is_brief = away is not None and primary.seen_at - away < AWAY_LIMIT_S
        if (away is None and slot.active) or (is_brief and slot.name in named):
            yield slot.name


def slot_effects(machine: Machine) -> Iterator[MaintainSlots]:
    """Yield the requested changes that have not been answered."""
    for _, change in sorted(machine.slot_changes.items()):
        if change.retry_at is None:
            yield change.request


def record_slot_change(
    machine: Machine, reply: Replied, effect: MaintainSlots, now: Now
) -> Machine:
    """Record the reply to a change. A later poll shows whether it must be repeated."""
    change = machine.slot_changes.get(effect.node)
    if change is None or change.request != effect:
        return machine
    if effect.drop and isinstance(reply.result, results.SlotsMaintained):
        machine = machine.with_unsafe_slots(effect.node, ())
    change = SlotChange(effect, BACKOFF.retry_at(now, effect.attempt))
    return replace(machine, slot_changes={**machine.slot_changes, effect.node: change})
