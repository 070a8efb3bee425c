"""Runs failoverd's own coroutines in virtual time, so that the simulator tests them and no copy.

A module is executed a second time, and that instance gets simulated clocks, sleeps and transports.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Awaitable
from dataclasses import dataclass
from types import CodeType, ModuleType, SimpleNamespace
from typing import TYPE_CHECKING, Any, Self

from failoverd.core.facts.cluster import CommandRun, NodeName
from failoverd.transport.host import HostAnswer
from tests.sim.model.connections import CallResult, call
from tests.sim.model.host_request import Act
from tests.sim.model.kernel import Join, Process, Steps

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon


@dataclass(frozen=True, slots=True)
class Awaited:
    """Makes the steps of a simulated process awaitable."""

    steps: Steps

    def __await__(self) -> Steps:
        return self.steps


def steps_of(awaitable: Awaitable[Any]) -> Steps:
    return (yield from awaitable.__await__())


def sleep(seconds: float) -> Awaited:
    def steps() -> Steps:
        yield seconds

    return Awaited(steps())


def instance_of(module: ModuleType, **replacements: object) -> Any:
    """Return a new instance of the module, in which the given global names are replaced."""
    instance = ModuleType(module.__name__)
    exec(_code_of(module), vars(instance))
    missing = replacements.keys() - vars(instance).keys()
    assert not missing, f"{module.__name__} no longer uses {sorted(missing)}"
    vars(instance).update(replacements)
    return instance


@functools.cache
def _code_of(module: ModuleType) -> CodeType:
    loader: Any = module.__loader__
    code: CodeType = loader.get_code(module.__name__)
    return code


def simulated_asyncio(d: Daemon) -> SimpleNamespace:
    """Return the parts of asyncio that the coroutines use. Their tasks end with the daemon."""

    def gather(*awaitables: Awaitable[Any]) -> Steps:
        tasks = [d.spawn(steps_of(awaitable)) for awaitable in awaitables]
        for task in tasks:
            yield Join(task, math.inf)
        return [task.value for task in tasks]

    return SimpleNamespace(
        sleep=sleep, gather=lambda *tasks: Awaited(gather(*tasks)), TaskGroup=lambda: _TaskGroup(d)
    )


class _TaskGroup:
    """An asyncio.TaskGroup: the first exception of a task ends the others and the body."""

    def __init__(self, d: Daemon) -> None:
        self._d, self._body = d, d.world.kernel.running
        self._tasks: list[Process] = []

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, error_type: object, *_: object) -> None:
        if error_type is None:
            await Awaited(self._wait())

    def create_task(self, awaitable: Awaitable[Any]) -> SimpleNamespace:
        task = self._d.spawn(self._run(awaitable))
        self._tasks.append(task)
        return SimpleNamespace(cancel=lambda: setattr(task, "done", True))

    def _wait(self) -> Steps:
        for task in self._tasks:
            if not task.done:
                yield Join(task, math.inf)

    def _run(self, awaitable: Awaitable[Any]) -> Steps:
        try:
            yield from steps_of(awaitable)
        except Exception as error:  # noqa: BLE001
            for task in self._tasks:
                task.done = True
            assert self._body is not None
            self._body.interruption = ExceptionGroup("a task failed", [error])
            self._d.world.kernel.poke(self._body)


async def call_host(d: Daemon, name: NodeName, act: Act, timeout_s: float) -> HostAnswer:
    """Call the simulated host program, and return its reply as the real transport would."""
    result: CallResult = await Awaited(call(d.world, d.name, name, act, timeout_s))
    answer = result.answer
    if answer is None:
        return HostAnswer(result.outcome, None, {}, CommandRun(name, act.verb, result.why, 0.0))
    fields = {key: (str(value),) for key, value in answer.fields.items()}
    run = CommandRun(name, act.verb, answer.reason, 0.0, answer.status)
    return HostAnswer(result.outcome, answer.status, {**fields, "reason": (answer.reason,)}, run)
