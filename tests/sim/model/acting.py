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
from tests.sim.model.effects import dead_man, fence, new_primary, standbys, way_back, ways
from tests.sim.model.kernel import Steps

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon


def acting(d: Daemon, effect: effects.Effect) -> Steps:
    """Simulate an effect and return exactly one result."""
    conduct = CONDUCT.get(type(effect))
    if conduct is None:
        name = type(effect).__name__
        raise AssertionError(f"add a simulation of {name} to tests/sim/model/effect_runner.py")
    return conduct(d, effect) if d.may_act else _not_leading()


def _not_leading() -> Steps:
    yield 0.001
    return EffectFailed("not_leading", Evidence("this daemon does not hold the leadership"))


CONDUCT: dict[type, Callable[[Daemon, Any], Steps]] = {
    effects.Fence: fence.fence,
    effects.ReadSettings: standbys.read_settings,
    effects.Freeze: standbys.freeze,
    effects.Thaw: standbys.thaw,
    effects.Salvage: standbys.salvage,
    effects.Promote: new_primary.promote,
    effects.Confirm: new_primary.confirm,
    effects.Redirect: ways.redirect,
    effects.CloseTarget: ways.close_target,
    effects.Repoint: standbys.repoint,
    effects.PreparePrimary: new_primary.equip,
    effects.Unguard: way_back.unguard_alone,
    effects.ArmDeadMan: dead_man.watch_over,
    effects.DisarmDeadMan: dead_man.watch_over,
    effects.KeepDown: way_back.keep_down,
    effects.Retire: standbys.retire,
    effects.Checkpoint: new_primary.checkpoint,
    effects.MeasureLoss: ways.measure_loss,
    effects.Rejoin: standbys.rejoin,
    effects.SetSynchronous: new_primary.set_synchronous,
    effects.MeasureDivergence: standbys.measure,
    effects.Unfence: way_back.unfence,
    effects.Quarantine: way_back.quarantine,
}
"""The simulation of each effect. A test checks that every effect of the core has one."""
