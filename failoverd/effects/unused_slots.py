"""Drop the replication slots that a failover or switchover has left unused.

An unused slot retains WAL until the disk is full. Only a physical slot that served a node of this
cluster is dropped, only while it is inactive, and only if no other node may need it.
"""

from collections.abc import Collection

from failoverd.core.facts.cluster import ServerFacts
from failoverd.core.facts.reserved_names import FROZEN_SLOT, SLOT_NAME, slot_name
from failoverd.core.facts.values import NodeName
from failoverd.effects.attempt import Attempt
from failoverd.effects.context import EffectContext


def slot_for_rejoin(context: EffectContext, node: NodeName) -> str:
    """Return the slot that a rejoining node will use on the primary.

    The node keeps its own slot name, to which settings such as synchronized_standby_slots may
    refer. If it has none, or the name is taken on the primary, the slot is named after the node.
    """
    memory = context.memory
    own = memory.custom_slots.get(node, "")
    taken = {slot.name for slot in memory.slots if slot.logical} | {
        memory.custom_slots.get(other, slot_name(other))
        for other in context.nodes.keys() - {node, memory.primary, *memory.upstreams}
    }
    return own if SLOT_NAME.fullmatch(own) and own not in taken else slot_name(node)


async def drop_unused_slots(attempt: Attempt, slot: str, upstream: NodeName | None) -> str:
    """Drop the slots that a node used to stream from on other servers, and describe the result.

    The node now uses `slot` on `upstream`, which is None if the node has become the primary. A
    failure is only reported in the description, because replication works regardless.
    """
    context, node = attempt.context, attempt.name
    notes: list[str] = []
    own = {slot, slot_name(node), context.memory.custom_slots.get(node, slot)}
    for holder in sorted(context.nodes.keys() - {node}):
        names = own - ({slot} if holder == upstream else set())
        unused = _unused_slots_on(context, holder, node, names)
        if not unused:
            continue
        limit_s = context.limits.freeze_s
        answer = await attempt.at(holder).act_now("drop_slots", limit_s, slots=" ".join(unused))
        if not answer.done:
            notes.append(
                f"the unused replication slot {', '.join(unused)} on {holder} could not be dropped"
            )
        elif dropped := answer.fields.get("dropped"):
            notes.append(
                f"the unused replication slot {', '.join(dropped)} on {holder} was dropped"
            )
    return "; ".join(notes)


def _unused_slots_on(
    context: EffectContext, holder: NodeName, node: NodeName, names: Collection[str]
) -> list[str]:
    server, used = context.view.server(holder), _slots_in_use_on(context, holder, node)
    if server is None or context.memory.is_of_another_cluster(server):
        return []
    # If some standby's slot name is unknown, only the slot named after this node is safe to drop.
    return [
        slot.name
        for slot in server.slots
        if slot.name in names
        and not (slot.logical or slot.active or slot.name in used)
        and (None not in used or slot.name == slot_name(node))
    ]


def _slots_in_use_on(context: EffectContext, holder: NodeName, but: NodeName) -> set[str | None]:
    """Return the names of the slots on the server `holder` that other standbys may be using.

    The node `but` is left out. None in the result stands for a standby whose slot name is unknown.
    """
    memory = context.memory
    used: set[str | None] = set()
    for name in context.nodes.keys() - {holder, but, memory.primary}:
        server = _last_seen(context, name)
        if holder not in (memory.upstreams.get(name), memory.primary):
            continue
        if server is None or server.primary_slot_name.startswith(FROZEN_SLOT):
            used.add(None)
        elif server.in_recovery:
            used.add(server.primary_slot_name)
    return used


def _last_seen(context: EffectContext, node: NodeName) -> ServerFacts | None:
    report = context.view.report(node)
    return report.server or report.last_server
