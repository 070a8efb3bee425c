"""Simulated redirect targets, and the daemon's probes of them."""

import asyncio
from dataclasses import dataclass
from types import SimpleNamespace
from typing import TYPE_CHECKING

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import NodeName, TargetName
from failoverd.core.state.effects import CloseTarget, Redirect
from failoverd.core.state.jobs import TargetReport
from failoverd.daemon.polling import LOOK_EVERY_S
from failoverd.effects.context import RedirectAttempt, RedirectFailed, RedirectTarget
from tests.sim.model.connections import look
from tests.sim.model.kernel import Process, Steps

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon

LIMIT_S = 2.0


@dataclass(slots=True, eq=False)
class Target:
    """A proxy such as HAProxy, which sends applications to one server or to none."""

    name: TargetName
    leads_to: NodeName | None = None
    down: bool = False
    """Whether its control interface is down. It keeps routing as before."""


class SimulatedTarget(RedirectTarget):
    """The control interface through which real effects query and change a target."""

    config = SimpleNamespace(timeout=LIMIT_S)

    def __init__(self, d: Daemon, target: Target) -> None:
        self._d, self._target = d, target

    async def look(self, attempt: RedirectAttempt) -> TargetReport:
        began = attempt.context.monotonic()
        await self._reach()
        leads_to = self._target.leads_to
        return attempt.seen(began, frozenset({leads_to} - {None}), f"it leads to {leads_to}")

    async def lead(self, effect: Redirect, attempt: RedirectAttempt) -> str:
        d, target = self._d, self._target
        await self._reach()
        target.leads_to = effect.primary
        d.world.log(target.name, f"leads to {effect.primary}, by {d.name}")
        d.announce("redirected", (target, d))
        return "redirected"

    async def close(self, effect: CloseTarget, attempt: RedirectAttempt) -> str:
        await self._reach()
        if self._target.leads_to == effect.primary:
            self._target.leads_to = None
            self._d.world.log(self._target.name, f"is closed by {self._d.name}")
        return "closed"

    async def _reach(self) -> None:
        await asyncio.sleep(0.01)
        if self._target.down:
            await asyncio.sleep(LIMIT_S)
            raise RedirectFailed("it does not answer")


class TargetProbes:
    """One daemon process's probes of the targets. Results accompany the next cluster view."""

    def __init__(self, d: Daemon) -> None:
        self.d = d
        self.seen: dict[TargetName, TargetReport] = {}
        self.hurried: set[TargetName] = set()
        self.watchers: dict[TargetName, Process] = {}

    def watches(self, name: TargetName) -> Steps:
        d = self.d
        target = d.world.targets[name]
        while True:
            self.hurried.discard(name)
            began, due = d.monotonic(), d.world.now + LOOK_EVERY_S
            outcome = Outcome.TIMED_OUT if target.down else Outcome.OK
            yield LIMIT_S if target.down else 0.01
            leads = frozenset({target.leads_to} if target.leads_to is not None else ())
            found = look(outcome, began, d.monotonic())
            self.seen = {**self.seen, name: TargetReport(name, found, leads)}
            if name not in self.hurried:
                yield max(0.001, due - d.world.now)

    def hasten(self) -> None:
        for name, process in self.watchers.items():
            self.hurried.add(name)
            self.d.world.kernel.poke(process)
