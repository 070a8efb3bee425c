"""Tells the invariants which effect sent a statement or a host call."""

from contextvars import ContextVar
from dataclasses import dataclass
from typing import TYPE_CHECKING

from failoverd.core.state.effects import Effect
from failoverd.effects.context import EffectContext

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon


@dataclass(slots=True, eq=False)
class RunningEffect:
    d: Daemon
    effect: Effect
    context: EffectContext
    began: float


CURRENT_EFFECT: ContextVar[RunningEffect | None] = ContextVar("current effect", default=None)
"""The effect that the running task belongs to. A renewal of the dead-man switch has none."""
