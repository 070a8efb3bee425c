"""Remember the slots that a new primary still needs, and the standbys' own slot names."""

from dataclasses import replace

from failoverd.core.diagnosis.consumer_slots import still_owed
from failoverd.core.facts.reserved_names import FROZEN_SLOT, slot_name
from failoverd.core.facts.values import NodeName
from failoverd.core.policy import Mode, Policy
from failoverd.core.state.machine import Machine, mode_of


def update_owed_slots(machine: Machine, primary: NodeName, policy: Policy) -> Machine:
    memory, server = machine.memory, machine.view.server(primary)
    is_being_prepared = primary in machine.jobs and mode_of(machine, policy) is not Mode.OBSERVE
    if not memory.slots_owed or server is None or is_being_prepared:
        return machine
    owed = still_owed(memory, server, policy.nodes)
    return replace(machine, memory=replace(memory, slots_owed=owed))


def remember_custom_slots(machine: Machine, policy: Policy) -> Machine:
    """Remember the standbys' custom slot names, which a stopped or detached server cannot report.

    The stored name is not updated while a node is being rejoined or repointed. That work may still
    need the name, and may itself have changed the setting.
    """
    memory = machine.memory
    slots = dict(memory.custom_slots)
    for node, report in machine.view.nodes.items():
        server = report.server
        if server is None or node in machine.jobs or node not in policy.nodes:
            continue
        name = server.primary_slot_name if server.in_recovery else ""
        if name.startswith(FROZEN_SLOT) or memory.is_of_another_cluster(server):
            continue
        if name in ("", node) or name == slot_name(node):
            slots.pop(node, None)
        else:
            slots[node] = name
    if slots == memory.custom_slots:
        return machine
    return replace(machine, memory=replace(memory, custom_slots=slots))


def remember_single_senders(machine: Machine, policy: Policy) -> Machine:
    """Remember the standbys that can have only one WAL sender, because they use a slot (rule 5l).

    A standby may have counted twice before it got its slot, so it is added only while enough
    receivers have caught up.
    """
    memory, count = machine.memory, policy.synchronous_count
    if count == 1 and not memory.single_senders:
        return machine
    is_caught_up = sum(progress.is_prompt for progress in memory.keeping.values()) >= count
    standbys = set(memory.single_senders.intersection(policy.nodes))
    for node in policy.nodes:
        server = machine.view.server(node)
        if server is None or server.primary_slot_name.startswith(FROZEN_SLOT):
            continue
        if not (server.in_recovery and server.primary_slot_name):
            standbys.discard(node)
        elif is_caught_up:
            standbys.add(node)
    if frozenset(standbys) == memory.single_senders:
        return machine
    return replace(machine, memory=replace(memory, single_senders=frozenset(standbys)))
