"""Simulates redirects, and the loss measurement, which no decision depends on."""

from __future__ import annotations

from typing import TYPE_CHECKING

from failoverd.core.facts.cluster import Evidence
from failoverd.core.state.effects import CloseTarget, MeasureLoss, Redirect
from failoverd.core.state.results import NotConfigured, Redirected, TargetClosed
from tests.sim.model.effects.on_host import failed
from tests.sim.model.kernel import Steps
from tests.sim.model.targets import LIMIT_S

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon


def redirect(d: Daemon, effect: Redirect) -> Steps:
    if not effect.target:
        yield 0.01
        return NotConfigured(Evidence("applications find it by themselves"))
    target = d.world.targets[effect.target]
    yield d.world.random.uniform(0.005, 0.1)
    if target.down:
        yield LIMIT_S
        return failed("not_redirected", f"{target.name} does not answer")
    target.leads_to = effect.primary
    d.world.log(target.name, f"leads to {effect.primary}, by {d.name}")
    d.world.happened("redirected", (target, d))
    return Redirected(Evidence("it leads there, and was looked at"))


def close_target(d: Daemon, effect: CloseTarget) -> Steps:
    target = d.world.targets[effect.target]
    yield d.world.random.uniform(0.005, 0.1)
    if target.down:
        yield LIMIT_S
        return failed("not_closed", f"{target.name} does not answer")
    if target.leads_to == effect.primary:
        target.leads_to = None
        d.world.log(target.name, f"is closed by {d.name}")
    return TargetClosed(Evidence("it lets nobody through"))


def measure_loss(d: Daemon, effect: MeasureLoss) -> Steps:
    yield 0.01
    return failed("not_measured", "not of this world")
