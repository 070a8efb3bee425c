"""Maps each effect to its simulation, which follows failoverd/effects step by step.

A simulated effect probes before it acts, its request can expire, and its answer can be lost. The
simulator refuses to run an effect that has no entry here.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from failoverd.core.facts.cluster import Evidence
from failoverd.core.state import effects
from failoverd.core.state.results import EffectFailed
from tests.sim.model.effects import (
    dead_man,
    fence,
    keeper,
    logical_slots,
    new_primary,
    old_primary,
    redirects,
    restart,
    standbys,
)
from tests.sim.model.kernel import Steps

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon


def run_effect(d: Daemon, effect: effects.Effect) -> Steps:
    """Simulate an effect and return exactly one result."""
    handler = HANDLERS.get(type(effect))
    if handler is None:
        name = type(effect).__name__
        raise AssertionError(f"add a simulation of {name} to tests/sim/model/effect_runner.py")
    return handler(d, effect) if d.may_act else _not_leading()


def _not_leading() -> Steps:
    yield 0.001
    return EffectFailed("not_leading", Evidence("this daemon does not hold the leadership"))


HANDLERS: dict[type, Callable[[Daemon, Any], Steps]] = {
    effects.Fence: fence.fence,
    effects.ReadSettings: standbys.read_settings,
    effects.Freeze: standbys.freeze,
    effects.FreezeKeeper: keeper.freeze_keeper,
    effects.Thaw: standbys.thaw,
    effects.Salvage: standbys.salvage,
    effects.Promote: new_primary.promote,
    effects.Confirm: new_primary.confirm,
    effects.Redirect: redirects.redirect,
    effects.CloseTarget: redirects.close_target,
    effects.Repoint: standbys.repoint,
    effects.PreparePrimary: new_primary.prepare_primary,
    effects.Unguard: old_primary.unguard_alone,
    effects.WriteRecord: dead_man.write_record,
    effects.ArmDeadMan: dead_man.arm,
    effects.DisarmDeadMan: dead_man.disarm,
    effects.KeepDown: old_primary.keep_down,
    effects.Retire: standbys.retire,
    effects.Checkpoint: new_primary.checkpoint,
    effects.MeasureLoss: redirects.measure_loss,
    effects.Rejoin: standbys.rejoin,
    effects.SetSynchronous: new_primary.set_synchronous,
    effects.MaintainSlots: logical_slots.maintain_slots,
    effects.SalvageSlots: logical_slots.salvage_slots,
    effects.MeasureDivergence: standbys.measure,
    effects.SetGate: restart.set_gate,
    effects.Restart: restart.restart,
    effects.StopAndStart: restart.stop_and_start,
    effects.Unfence: old_primary.unfence,
    effects.Quarantine: old_primary.quarantine,
}
"""The simulation of each effect. A test checks that every effect of the core has one."""
