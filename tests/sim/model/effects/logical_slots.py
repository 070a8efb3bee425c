"""Simulates the effects on logical slots."""

from __future__ import annotations

from typing import TYPE_CHECKING

from failoverd.core.facts.cluster import Evidence, Outcome
from failoverd.core.facts.logical_slots import HOLD_SLOT, SYNCHRONIZES_SINCE, SlotFate, SlotOutcome
from failoverd.core.state.effects import MaintainSlots, Promote, SalvageSlots
from failoverd.core.state.results import SlotsMaintained, SlotsSalvaged
from tests.sim.model.connections import call, session_outcome
from tests.sim.model.effects.on_host import LOOK_LIMIT_S, act_now, failed, look_at
from tests.sim.model.host_request import BUSY, Act
from tests.sim.model.kernel import Steps
from tests.sim.model.postgres import position_of

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon


def maintain_slots(d: Daemon, effect: MaintainSlots) -> Steps:
    assert not effect.advances, "the model has no temporary copy"
    verb = "drop_logical_slots" if effect.drop else "synchronize_slots"
    heard = yield from act_now(d, effect.node, verb, effect.epoch, standbys=effect.awaited or ())
    return SlotsMaintained(Evidence("done")) if heard.done else failed("not_set", heard.why)


def disable_slots(d: Daemon, effect: Promote) -> Steps:
    slots, node = d.world.logical, effect.candidate
    assert slots is not None
    verb = "synchronize_slots" if slots.version >= SYNCHRONIZES_SINCE else "drop_logical_slots"
    heard = yield from act_now(d, node, verb, effect.epoch, standbys=(HOLD_SLOT,))
    if not heard.done:
        slots.could_not_disable.add(node)


def salvage_slots(d: Daemon, effect: SalvageSlots) -> Steps:
    world, node, end, wal = d.world, effect.node, position_of(effect.end.end), ()
    assert world.logical is not None
    if effect.source is not None:
        heard = yield from call(world, d.name, effect.source, Act("wal_end"), LOOK_LIMIT_S)
        yield world.random.uniform(0.05, 0.5)
        is_sent = heard.done and effect.source in world.logical.holders
        if is_sent and world.server(node).lets_in(world.now):
            wal = heard.answer.fields["wal"]
    for _ in range(10):
        heard = yield from act_now(
            d, node, "slots_install", effect.epoch, timeout_s=20, carried=wal
        )
        if heard.answer is None or heard.answer.reason != BUSY:
            break
    while session_outcome(d, node) is not Outcome.OK or world.server(node).received < end:
        yield 0.2
        _, seen = yield from look_at(d, node)
        if seen is None or not seen.processes:
            return failed("not_copied", "the standby did not start again")
    is_kept = heard.done and heard.answer.fields["copied_at"] == end
    outcome = SlotOutcome.KEPT if is_kept else SlotOutcome.LOST
    return SlotsSalvaged(Evidence(outcome), tuple(SlotFate(n, outcome) for n in effect.slots))
