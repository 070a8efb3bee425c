"""Keep a switchover from losing a logical slot, with `logical_slots: keep` (rule 28)."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from failoverd.core.facts.cluster import NodeName
from failoverd.core.facts.logical_slots import (
    Obstacle,
    SlotFate,
    SlotOutcome,
    fate_of,
    logical,
    obstacle_to,
)
from failoverd.core.failover.fence_proof import go_back
from failoverd.core.policy import Policy
from failoverd.core.state.events import Trigger
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import BlockReason, Promoting, Reverting
from failoverd.text import listed


def why_slots_forbid(machine: Machine, node: NodeName, policy: Policy) -> str:
    """Return why a switchover to this standby needs `--lose-slots`, or "" if it does not."""
    if not policy.keeps_slots:
        return ""
    memory, standby = machine.memory, machine.view.server(node)
    return _refusal(
        node, (fate_of(s, obstacle_to(s, standby, memory.version)) for s in logical(memory.slots))
    )


def _refusal(node: NodeName, fates: Iterable[SlotFate]) -> str:
    lost = [
        f"{fate.name} ({fate.why})"
        for fate in fates
        if fate.outcome is SlotOutcome.LOST and fate.why != Obstacle.INVALID.value
    ]
    if not lost:
        return ""
    noun = "slots" if len(lost) > 1 else "slot"
    return f"{node} would lack the logical {noun} {listed(lost)}. To accept that, add --lose-slots"


def before_promotion(promoting: Promoting, machine: Machine) -> Promoting | Reverting:
    """Undo a switchover that turns out to lose a slot. A failover always goes on."""
    incident = machine.incident
    if not machine.keeps_slots or incident is None:
        return promoting
    why = _refusal(promoting.candidate, replace(machine, state=promoting).slot_fates)
    if not why or incident.trigger is not Trigger.SWITCHOVER or incident.lose_slots:
        return promoting
    return replace(go_back(promoting.proof, BlockReason.NO_CANDIDATE, why, machine), then=None)
