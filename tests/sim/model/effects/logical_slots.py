"""Simulates the effects on logical slots."""

from __future__ import annotations

from typing import TYPE_CHECKING

from failoverd.core.facts.cluster import Evidence
from failoverd.core.state.effects import MaintainSlots
from failoverd.core.state.results import SlotsMaintained
from tests.sim.model.effects.on_host import act_now, failed
from tests.sim.model.kernel import Steps

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon


def maintain_slots(d: Daemon, effect: MaintainSlots) -> Steps:
    verb = "drop_logical_slots" if effect.drop else "synchronize_slots"
    heard = yield from act_now(d, effect.node, verb, effect.epoch, standbys=effect.awaited or ())
    return SlotsMaintained(Evidence("done")) if heard.done else failed("not_set", heard.why)
