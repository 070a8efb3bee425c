"""Track the standbys that no consumer of a failover slot can get ahead of (rule 28)."""

from __future__ import annotations

from dataclasses import replace

from failoverd.core.facts.cluster import NodeName, ServerFacts
from failoverd.core.policy import Policy
from failoverd.core.state.machine import Machine


def update_logical_slots(machine: Machine, policy: Policy) -> Machine:
    """Record the standbys for which the primary's failover slots wait, by the latest poll."""
    memory = machine.memory
    if not (memory.slots_wait_for or any(slot.failover for slot in memory.slots)):
        return machine
    primary = machine.view.server(memory.primary)
    if primary is None or primary.in_recovery or primary.written_lsn is None:
        return machine
    waits = {
        node: memory.slots_wait_for.get(node, primary.written_lsn)
        for node in _awaited(machine, primary, policy)
    }
    if waits == memory.slots_wait_for:
        return machine
    return replace(machine, memory=replace(memory, slots_wait_for=waits))


def _awaited(machine: Machine, primary: ServerFacts, policy: Policy) -> list[NodeName]:
    """Return the standbys whose slots the primary's `synchronized_standby_slots` names."""
    memory, settings = machine.memory, primary.slot_settings
    if settings is None or not any(slot.failover for slot in memory.slots):
        return []
    standbys = sorted(policy.nodes.keys() - {memory.primary, *memory.upstreams})
    return [node for node in standbys if memory.slot_of(node) in settings.awaited]
